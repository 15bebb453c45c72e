#!/usr/bin/env bash
# The tests of ../test-vm.sh. They run as root in the guest, which this script reboots once and then powers off.
# shellcheck disable=SC2016 # Jobs and `bash -c` expand what is in single quotes.
set -uo pipefail
cd /test || exit
readonly patience_seconds=300
readonly image=oci-archive:/test/busybox.tar
export DEBIAN_FRONTEND=noninteractive NEEDRESTART_MODE=a

fail() {
    printf 'FAILED: %s\n' "$1"
    journalctl --no-pager -n 40 -u 'spillway-*'
    systemctl poweroff --force
    exit 1
}

expect() { # what, command, text in its output
    local printed
    printed="$(bash -c "$2" 2>&1)"
    if [[ $printed == *"$3"* ]]; then
        printf 'ok  %s\n' "$1"
        return
    fi
    printf 'FAILED: %s\n' "$1: $2: '$printed' lacks '$3'"
    touch failed
}

eventually() { # what, command, text in its output
    local end=$((SECONDS + patience_seconds)) printed
    until printed="$(bash -c "$2" 2>&1)"; [[ $printed == *"$3"* ]]; do
        ((SECONDS < end)) || fail "$1: $2: '$printed' lacks '$3'"
        sleep 2
    done
    printf 'ok  %s\n' "$1"
}

# Runs a script as a job, and prints its output, its errors and its exit code.
job() { # script, flags…
    printf '#!/bin/sh\n%s\n' "$1" >job.sh
    federation --timeout 10m job run --follow --retries 0 "${@:2}" job.sh
    echo "exit code $?"
}

job_pids() {
    pgrep -xf 'sleep 100000' | xargs
}
export -f job job_pids

write_cdi_file() {
    local link=/dev/dri/by-path/pci-0000:1b:00.0-card hooks='[]'
    if [[ -x nvidia-cdi-hook ]]; then
        hooks='[{"hookName": "createContainer", "path": "/test/nvidia-cdi-hook",
                 "args": ["nvidia-cdi-hook", "create-symlinks", "--link", "../card1::'$link'"]},
                {"hookName": "createContainer", "path": "/test/nvidia-cdi-hook",
                 "args": ["nvidia-cdi-hook", "update-ldcache", "--folder", "/usr/lib/x86_64-linux-gnu"]}]'
    fi
    mkdir -p /etc/cdi
    jq -n --argjson hooks "$hooks" '{kind: "nvidia.com/gpu", devices: [range(12) | {name: tostring}],
        containerEdits: {hooks: $hooks, deviceNodes: [{path: "/dev/dri/card1", major: 226, minor: 1}]}}' >/etc/cdi/nvidia.json
}

install_site() {
    expect "the kernel has only cgroup v2" "stat -fc %T /sys/fs/cgroup" cgroup2fs
    expect "the package installs" "dpkg -i spillway.deb" "Spillway is installed"
    write_cdi_file
    # A job's share of this is its process limit. Without KVM, thousands of threads take minutes.
    sysctl --quiet kernel.threads-max=12000
    printf '%s\n' 'declare = ["b200:12"]' 'address = "127.0.0.1"' 'mounts = ["/net", "/srv/data"]' >>/etc/spillway/agent.toml
    expect "a site starts" 'federation init --site berlin --trust declared --listen 127.0.0.1:7101 \
        --dir /var/lib/spillway/controller && systemctl enable --now spillway-controller &&
        federation --timeout 5m node enroll n1 >/etc/spillway/enrol.token && echo started' started
    eventually "its store is up" "federation store ls" " up "
    gpu-agent check
    expect "the check finds no problem" 'gpu-agent check -o json | jq -c "[.items[] | select(.advice != \"\")]"' "[]"
    expect "and leaves no unit" 'echo "[$(systemctl list-units --all --plain --no-legend "spillway-jobs-*")]"' "[]"
    expect "the agent starts" "systemctl enable --now spillway-agent && echo started" started
    eventually "the node is ready" "federation node ls" ready
}

test_limits() {
    expect "the memory limit ends a job" "job 'tail /dev/zero' --memory 64Mi" "its limit is 64 MiB"
    expect "the CPU limit throttles a job" \
        "job 'for _ in 1 2 3; do timeout 5 sha1sum /dev/zero & done; wait
grep -q \"^nr_throttled [1-9]\" /sys/fs/cgroup/cpu.stat' --cpus 1" "exit code 0"
    expect "a job cannot raise its limits" "job 'echo max >/sys/fs/cgroup/memory.max'" "Read-only file system"
    expect "the process limit ends a job" \
        "job 'python3 -c \"import threading; threading.stack_size(65536); event = threading.Event()
while True: threading.Thread(target=event.wait, daemon=True).start()\"' --memory 2Gi" "which is its limit"
    expect "threads get stacks of 8 MiB" "job 'ulimit -s'" 8192
    cat >limits.py <<'END'
import joblib, ray._common.utils, ray._private.utils
print("limits:", joblib.cpu_count(), ray._private.utils.get_num_cpus(), ray._common.utils.get_system_memory() >> 20)
END
    expect "Ray and joblib find 2 CPUs and 2 GiB" \
        "job 'PYTHONPATH=/opt/python python3 /test/limits.py' --cpus 2 --memory 2Gi" "limits: 2 2 2048"
}

test_containers() {
    local runtime
    for runtime in crun runc; do
        sed -i '/^container_runtime/d' /etc/spillway/agent.toml
        echo "container_runtime = '$runtime'" >>/etc/spillway/agent.toml
        systemctl restart spillway-agent
        eventually "the node runs images with $runtime" "federation node show n1" "with $runtime"
        expect "a container finds its limit" "job 'cat /sys/fs/cgroup/memory.max' --image $image --memory 256Mi" 268435456
        if [[ -x nvidia-cdi-hook ]]; then
            expect "NVIDIA's hook adds its link" "job 'readlink /dev/dri/by-path/*' --image $image" ../card1
        else
            echo "skipped  NVIDIA's hook adds its link: nvidia-cdi-hook is not on the PATH"
        fi
    done
}

test_automounts() {
    mkdir -p /srv/ada /srv/data/direct
    echo content >/srv/ada/file
    printf '%s\n' '/net /etc/auto.test' '/- /etc/auto.direct' >/etc/auto.master
    echo 'ada -fstype=bind :/srv/ada' >/etc/auto.test
    echo '/srv/data/direct -fstype=bind :/srv/ada' >/etc/auto.direct
    systemctl restart autofs
    expect "an autofs map is refused as a mount" "job 'cat /net/ada/file' --image $image --mount /net" 'such as `/net/NAME`'
    expect "a folder of it works" "job 'cat /net/ada/file' --image $image --mount /net/ada" content
    expect "an automount below a mount works" "job 'cat /srv/data/direct/file' --image $image --mount /srv/data" content
}

test_restarts_and_upgrades() {
    local before
    printf '#!/bin/sh\ntest $SPILLWAY_EPOCH != 1 || exec sleep 100000\n' >sleeper.sh
    expect "ten jobs are submitted" "federation --timeout 5m job run --array 10 --name sleeper --memory 64Mi sleeper.sh" job_
    eventually "ten jobs run" 'echo "$(job_pids | wc -w) jobs"' "10 jobs"
    before="$(job_pids)"
    expect "the agent restarts five times" 'for _ in 1 2 3 4 5; do
        systemctl daemon-reload && systemctl restart spillway-agent || exit; done; echo restarted' restarted
    expect "no job is disturbed" job_pids "$before"

    # This script's own service uses libc too.
    echo '$nrconf{override_rc}{qr(^guest-test)} = 0;' >/etc/needrestart/conf.d/test.conf
    expect "needrestart restarts services after an upgrade of libc" \
        "apt-get install --yes --reinstall ./libc6_*.deb" "systemctl restart"
    expect "it has found the unit of the jobs" "needrestart -r l -b" spillway-jobs-berlin-n1-
    expect "no job is disturbed" job_pids "$before"
    expect "the package is upgraded" \
        "apt-get install --yes --reinstall ./spillway.deb && systemctl restart spillway-agent && echo upgraded" upgraded
    expect "no job is disturbed" job_pids "$before"
    eventually "the site lists them as running" 'echo "$(federation job ls --state running -o name | wc -l) jobs"' "10 jobs"
}

after_reboot() {
    eventually "the node returns after a reboot" "federation node ls" ready
    expect "its jobs have started again and finish" "federation --timeout 5m job wait sleeper; echo exit code \$?" "exit code 0"
    expect "an image still runs" "job 'echo in an image' --image $image" "in an image"
    [[ ! -e failed ]] || fail "see above"
    echo "All passed."
    systemctl poweroff
}

if [[ -e rebooted ]]; then
    after_reboot
    exit
fi
install_site
read -ra names <selected
for name in "${names[@]}"; do "test_$name"; done
test_restarts_and_upgrades
touch rebooted
systemctl reboot
