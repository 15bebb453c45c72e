#!/usr/bin/env bash
# A part of on-gpu.sh: runs the NCCL network check as the agents of a pair do, with GPUs 0 and 1 as the two nodes.
# The last line says what happened. Exits with 3 if something that the check needs is missing.
#
#   on-gpu-pair-check.sh AGENT
set -euo pipefail
readonly agent=$1 program=${ALL_REDUCE_PERF:-all_reduce_perf}
check="$(dirname "$0")/../deploy/nccl-pair-check"

skip() {
    echo "it needs $1"
    exit 3
}

for needed in "$check" python3 mpirun "$program"; do
    command -v "$needed" >/dev/null || skip "$needed"
done
(($("$agent" inventory -o json | grep -c '"index"') >= 2)) || skip "two GPUs"

SPILLWAY_PAIR_KEY=$(head -c 32 /dev/urandom | base64)
export SPILLWAY_PAIR_KEY SPILLWAY_PAIR_PARTNER=127.0.0.1 MASTER_ADDR=127.0.0.1 MASTER_PORT=${PORT:-7191}
# NCCL has to use its network transport, although the ranks share a machine.
export NCCL_P2P_DISABLE=1 NCCL_SHM_DISABLE=1 NCCL_TESTS_DEVICE=0
# This component of Open MPI 5 crashes if two daemons have one host name.
export OMPI_MCA_coll=^han
RANK=1 CUDA_VISIBLE_DEVICES=1 "$check" "$program" &
trap 'kill "$!" 2>/dev/null || true' EXIT
RANK=0 CUDA_VISIBLE_DEVICES=0 "$check" "$program" -b 64M -e 64M
