#!/usr/bin/env bash
# Tests the engine, Job files and the chart against real Kubernetes, in namespaces that end with the tests.
#
#   KUBERNETES=DIR run.sh BIN_DIR [test_kubernetes.py [TEST…] | test_failures.py [TEST…]]
#   KUBERNETES=DIR IMAGE=FILE run.sh BIN_DIR test_chart.py
#
# install.sh makes DIR, and `deploy/package.sh image` makes FILE. BIN_DIR has `federation` and `gpu-agent`. Without
# root or DIR, the tests are skipped.
set -euo pipefail
programs="$(realpath "${1:?usage: run.sh BIN_DIR [SCRIPT [TEST…]]}")"
shift
if [[ ! -x ${KUBERNETES:-}/bin/kubelet ]] || ! hash containerd 2>/dev/null || ! unshare --net true 2>/dev/null; then
    echo "skipped: these tests need root, and KUBERNETES set to the directory that install.sh made"
    exit 0
fi
PATH="$programs:$(realpath "$KUBERNETES")/bin:$PATH"
[[ -z ${IMAGE:-} ]] || IMAGE="$(realpath "$IMAGE")"
LAB="$(mktemp -d /var/tmp/spillway-XXXXXX)"
clean() {
    local task
    # Only the cgroups of the containers outlive the namespaces.
    for task in "$LAB"/node*/state/io.containerd.runtime.v2.task/k8s.io/*; do
        rmdir /sys/fs/cgroup/{,*/}k8s.io/"${task##*/}" 2>/dev/null || true
    done
    rm -rf "$LAB"
}
trap clean EXIT
chmod 755 "$LAB"
cd "$(dirname "$0")"
export PATH LAB PYTHONPATH="$PWD/../../../harness/python"
# The shell stays as the namespace's first process, and reaps orphans.
unshare --net --pid --kill-child --mount-proc bash -c 'python3 -B "$@"; exit' - "${@:-test_kubernetes.py}"
