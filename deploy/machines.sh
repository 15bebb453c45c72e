# shellcheck shell=bash
# Sourced by the tests of packages: machines are containers of a bare Debian with systemd. `container` is the one that
# the commands here speak to. Leaves nothing behind but the image, and ROOTFS.
#
# Needs root, debootstrap and a Docker engine.

readonly rootfs="${ROOTFS:-target/package/debian}" image="${IMAGE:-spillway-bare}" packages_inside="${INSIDE:-systemd,systemd-sysv,dbus}"
containers=()
end_machines() {
    ((${#containers[@]} == 0)) || docker rm -f "${containers[@]}" >/dev/null 2>&1 || true
}
trap end_machines EXIT

make_image() {
    docker image inspect "$image" >/dev/null 2>&1 && return
    [[ -e $rootfs/sbin/init ]] || debootstrap --variant=minbase --include="$packages_inside" \
        bookworm "$rootfs" >/dev/null
    tar -C "$rootfs" -c . | docker import - "$image" >/dev/null
}

# Docker mounts the container's cgroups read-only.
# shellcheck disable=SC2016 # The container expands it.
readonly writable_cgroups='for point in /sys/fs/cgroup/*/; do mount -o remount,bind,rw "$point"; done; exec /sbin/init'

machine() { # name, arguments for `docker run`…; BOOT replaces the shell command that starts systemd
    local cgroup=/sys/fs/cgroup/systemd
    container=$1
    containers+=("$container")
    docker run -d --name "$container" --cap-add SYS_ADMIN --cap-add SYS_PTRACE --security-opt seccomp=unconfined \
        --security-opt apparmor=unconfined --ulimit nofile=1024:4096 --tmpfs /run --tmpfs /run/lock --tmpfs /tmp \
        -v "$cgroup:$cgroup:rw" -e container=docker --stop-signal SIGRTMIN+3 "${@:2}" "$image" \
        sh -c "${BOOT:-$writable_cgroups}" >/dev/null
    within 120 "systemd runs at $container" "systemctl is-system-running" running
}

inside() { docker exec "$container" bash -c "$1" 2>&1; }

fail() {
    printf 'FAILED: %s\n' "$1"
    inside "journalctl --no-pager -n 30 -u 'spillway-*'" || true
    exit 1
}

expect() { # what, command, text in its output
    local printed
    printed="$(inside "$2")" || true
    [[ $printed == *"$3"* ]] || fail "$1: $2: '$printed' lacks '$3'"
    printf 'ok  %s\n' "$1"
}

within() { # seconds, what, command, text in its output
    local end=$((SECONDS + $1)) printed
    until printed="$(inside "$3" || true)" && [[ $printed == *"$4"* ]]; do
        ((SECONDS < end)) || fail "$2: $3: '$printed' lacks '$4'"
        sleep 0.5
    done
    printf 'ok  %s\n' "$2"
}
