#!/usr/bin/env bash
# Runs the workflow tools against a site, in new network and PID namespaces that end with the tests. Needs root and
# iproute2.
#
#   WORKFLOWS=DIR run.sh BIN_DIR [TEST…]
#
# install.sh makes DIR. BIN_DIR has `federation` and `gpu-agent`.
set -euo pipefail
WORKFLOWS="$(realpath "${WORKFLOWS:?set WORKFLOWS to the directory that install.sh made}")"
PATH="$(realpath "${1:?usage: run.sh BIN_DIR [TEST…]}"):$WORKFLOWS/bin:$PATH"
export WORKFLOWS PATH
shift
cd "$(dirname "$0")"
export PYTHONPATH="$PWD/../trainers"
# The shell stays as the namespace's first process, and reaps orphans.
exec unshare --net --pid --kill-child --mount-proc \
    bash -c 'ip link set lo up && python -B test_workflows.py "$@"; exit' - "$@"
