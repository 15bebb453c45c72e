#!/usr/bin/env bash
# Tests engines and batch scripts against real Slurm, in namespaces that end with the tests.
#
#   run.sh BIN_DIR [test_slurm.py [TEST…] | test_failures.py [TEST…]]
#   TRAINERS=DIR run.sh BIN_DIR test_frameworks.py
#
# BIN_DIR has `federation` and `gpu-agent`. ../trainers/install.sh makes DIR. The tests need root, iproute2, and the
# packages slurmctld, slurmd, slurm-client and munge; without them, they are skipped.
set -euo pipefail
programs="$(realpath "${1:?usage: run.sh BIN_DIR [SCRIPT [TEST…]]}")"
shift
if ! hash ip munged sbatch slurmctld slurmd 2>/dev/null || ! unshare --net true 2>/dev/null; then
    echo "skipped: these tests need root and Slurm"
    exit 0
fi
# The users of jobs have to reach the programs.
copies="$(mktemp -d /var/tmp/spillway-programs-XXXXXX)"
trap 'rm -r "$copies"' EXIT
chmod 755 "$copies"
cp "$programs"/{federation,gpu-agent} "$copies"
cd "$(dirname "$0")"
export PATH="$copies:${TRAINERS:+$TRAINERS/bin:}$PATH" PYTHONPATH="$PWD/../trainers"
# The shell stays as the namespace's first process, and reaps orphans.
unshare --net --uts --pid --kill-child --mount-proc bash -c 'python3 -B "$@"; exit' - "${@:-test_slurm.py}"
