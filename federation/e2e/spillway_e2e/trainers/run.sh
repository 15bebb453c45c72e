#!/usr/bin/env bash
# Runs a script of this folder in new network, mount and PID namespaces, which end with it. Needs root and iproute2.
#
#   TRAINERS=DIR run.sh BIN_DIR [test_trainers.py [TEST…] | test_checkpoints.py | test_recalls.py |
#                                shutdown_benchmark.py [OPTION…]]
#
# install.sh makes DIR. BIN_DIR has `federation` and `gpu-agent`.
set -euo pipefail
TRAINERS="$(realpath "${TRAINERS:?set TRAINERS to the directory that install.sh made}")"
PATH="$(realpath "${1:?usage: run.sh BIN_DIR [SCRIPT [ARGUMENT…]]}"):$TRAINERS/bin:$PATH"
export TRAINERS PATH
shift
cd "$(dirname "$0")"
# The shell stays as the namespace's first process, and reaps orphans.
exec unshare --net --pid --kill-child --mount-proc bash -c 'python -B "$@"; exit' - "${@:-test_trainers.py}"
