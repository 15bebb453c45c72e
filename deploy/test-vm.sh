#!/usr/bin/env bash
# Boots Debian under QEMU, with systemd and only cgroup v2, and tests the Debian package there. vm/guest.sh has the tests.
#
#   deploy/test-vm.sh [BIN_DIR]
#
# BIN_DIR has `federation`, `gpu-agent` and `chaos`; without it, a release is built. Needs root, qemu-system-x86, mmdebstrap,
# e2fsprogs, debhelper, busybox-static and pip. The guest's files are kept in target/package/vm; delete that to renew them.
# If `nvidia-cdi-hook` of NVIDIA's container toolkit is on the PATH, the container's test uses it.
# TESTS selects among `limits containers automounts`. Restarts, upgrades and the reboot are always tested.
set -euo pipefail
if (($# > 0)); then
    BUILT="$(realpath "$1")"
    export BUILT
fi
cd "$(dirname "$0")/.."
readonly work=target/package/vm
readonly rootfs=$work/rootfs
readonly packages=systemd-sysv,dbus,udev,kmod,linux-image-cloud-amd64,needrestart,podman,crun,runc,autofs,python3,jq,procps
readonly limit_seconds="${LIMIT_SECONDS:-3000}"

create_rootfs() {
    rm -rf "$work"
    mkdir -p "$work"
    # shellcheck disable=SC2016 # mmdebstrap passes the root directory to its hooks.
    mmdebstrap --quiet --variant=apt --include="$packages" \
        --customize-hook='mkdir "$1/test" && chroot "$1" sh -c "cd /test && apt-get -qq download libc6"' trixie "$rootfs"
    pip install --quiet --target "$rootfs/opt/python" --python-version 3.13 --only-binary :all: --no-compile ray joblib
    chroot "$rootfs" python3 -m compileall -qq /opt/python || true
    touch "$work/complete"
}

add_tests() {
    local hook
    rm -f "$rootfs"/test/spillway.deb "$rootfs"/test/nvidia-cdi-hook
    DPKG_DEB_COMPRESSOR_TYPE=none deploy/package.sh deb >/dev/null
    cp target/package/spillway_*.deb "$rootfs/test/spillway.deb"
    cp deploy/vm/guest.sh "$rootfs/test/"
    echo "${TESTS-limits containers automounts}" >"$rootfs/test/selected"
    gpu-agent/daemon/tests/images/build.sh "$rootfs/test/busybox.tar" '{}' add_busybox
    if hook="$(command -v nvidia-cdi-hook)"; then cp "$hook" "$rootfs/test/"; fi
    cp deploy/vm/guest-test.service "$rootfs/etc/systemd/system/guest-test.service"
    systemctl --quiet --root "$rootfs" enable guest-test.service
    systemctl --quiet --root "$rootfs" mask serial-getty@ttyS0.service
    echo node >"$rootfs/etc/hostname"
    echo '127.0.0.1 localhost' >"$rootfs/etc/hosts"
}

# Returns when the guest has powered off. Its console goes to a file, and its second serial port to standard output.
boot() {
    timeout "$limit_seconds" qemu-system-x86_64 -accel kvm -accel tcg -cpu max -smp 3 -m 6G -nodefaults -display none \
        -kernel "$rootfs"/boot/vmlinuz-* -initrd "$rootfs"/boot/initrd.img-* \
        -append 'root=/dev/vda rw console=ttyS0 cgroup_no_v1=all mitigations=off' \
        -drive "file=$work/disk,format=raw,if=virtio,cache=unsafe" -device virtio-rng-pci \
        -serial "file:$work/console.log" -serial stdio </dev/null
}

[[ -e $work/complete ]] || create_rootfs
add_tests
trap 'rm -f "$work/disk"' EXIT
rm -f "$work/disk"
mke2fs -q -t ext4 -d "$rootfs" "$work/disk" 16G
boot | tee "$work/test.log"
grep -q '^All passed' "$work/test.log" || { echo "The guest's console is in $work/console.log."; exit 1; }
