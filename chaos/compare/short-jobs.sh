#!/usr/bin/env bash
# How many jobs a second that end at once: a real Slurm cluster, then a Spillway site, each with one controller and four nodes of
# eight GPUs. All jobs wait while the nodes are closed; the time runs from when they open until none is left.
#
#   short-jobs.sh [--output] [--isolated] [--no-slurm] BIN_DIR [THOUSANDS]      as root; the packages are those of slurm.sh
#
# With --output, each job prints one line, and the Spillway site has its built-in store.
# With --isolated, Spillway runs the jobs in sandboxes. JOB_NETWORKS=shared gives them no networks of their own.
set -euo pipefail
options=()
script='exit 0'
if [[ ${1:-} == --output ]]; then
    options=(--output)
    script='echo done'
    shift
fi
if [[ ${1:-} == --isolated ]]; then
    export SHORT_JOBS_RUN_AS=pool
    shift
fi
if [[ ${1:-} == --no-slurm ]]; then
    export SHORT_JOBS_SLURM=no
    shift
fi
bin=$(realpath "$1")
thousands=${2:-3}
here=$(cd "$(dirname "$0")" && pwd)
if [[ -z ${SHORT_JOBS:-} ]]; then
    # Whatever is started ends with this, and nobody else hears it.
    SHORT_JOBS=1 exec unshare --net --pid --fork --kill-child --mount-proc "$here/short-jobs.sh" "${options[@]}" "$bin" "$thousands"
fi
ip link set lo up
# Names are looked up only where there is another address than that of the loopback.
ip address add 10.255.255.1/32 dev lo
work=$(mktemp -d)
chmod 755 "$work" # the database has a user of its own
# A daemon that still writes would make the removal fail.
trap '{ jobs -p | xargs -r kill -KILL || true; wait; } 2>/dev/null; rm -rf "$work"' EXIT
export PATH=$PATH:/usr/sbin:/sbin HOME=$work XDG_CONFIG_HOME=$work/config SPILLWAY_CONFIG_DIR=$work/config

rate() { # name, nanoseconds since 1970
    awk -v name="$1" -v jobs=$((thousands * 1000)) -v span=$(($(date +%s%N) - $2)) \
        'BEGIN { printf "%-9s %d jobs in %.1f s: %.0f/s\n", name, jobs, span / 1e9, jobs * 1e9 / span }'
}

measure_slurm() {
    # shellcheck source=chaos/compare/slurm.sh
    source "$here/slurm.sh" "$work/lab"
    nodes[giga]=1
    set +e # as slurm.sh wants it
    start_accounting
    start_clusters
    at berlin scontrol update PartitionName=gpu State=DOWN
    local output=/dev/null
    if ((${#options[@]})); then output=$work/%j.out; fi
    # One by one, as tenants do; an array would be easier for both.
    export SLURM_CONF
    SLURM_CONF=$(config berlin)
    seq $((thousands * 1000)) | xargs -P 4 -I{} \
        sbatch -Q --clusters=berlin -o "$output" --gpus-per-node=1 --wrap "$script" >/dev/null
    local begun
    begun=$(date +%s%N)
    at berlin scontrol update PartitionName=gpu State=UP
    until [[ -z $(at berlin squeue -h --local) ]]; do sleep 1; done
    rate Slurm "$begun"
    pkill -KILL 'slurm|maria|munge'
    wait 2>/dev/null
    set -e
}

measure_spillway() {
    local names=(n1 n2 n3 n4) node begun ended
    # The previous release has no built-in store.
    local flags=()
    if [[ ${#options[@]} == 0 && $("$bin/federation" init --help) == *--no-store* ]]; then flags=(--no-store); fi
    if [[ -n ${JOB_NETWORKS:-} ]]; then flags+=(--job-networks "$JOB_NETWORKS"); fi
    "$bin/federation" init "${flags[@]}" --site short --trust declared --run-as "${SHORT_JOBS_RUN_AS:-agent}" --listen 127.0.0.1:7801 --dir "$work/c1" >/dev/null 2>&1
    "$bin/federation" serve --dir "$work/c1" >"$work/c1.log" 2>&1 &
    until "$bin/federation" node ls >/dev/null 2>&1; do sleep 0.2; done
    for node in "${names[@]}"; do
        "$bin/federation" node enroll "$node" >"$work/$node.token" 2>/dev/null
        "$bin/gpu-agent" run --dir "$work/$node" --token-file "$work/$node.token" --declare b200:8 >"$work/$node.log" 2>&1 &
    done
    until [[ $("$bin/federation" node ls | grep -c ready) == 4 ]]; do sleep 0.2; done
    "$bin/federation" node drain "${names[@]}" >/dev/null 2>&1
    cat >"$work/job.yaml" <<JOB
apiVersion: spillway/v1
kind: Job
metadata: {name: short}
spec:
  resources: {gpus: {count: 1}}
  run: {command: $script}
JOB
    seq $((thousands * 1000)) | xargs -P 4 -I{} "$bin/federation" job submit "$work/job.yaml" >/dev/null 2>&1
    begun=$(date +%s%N)
    "$bin/federation" node drain --undo "${names[@]}" >/dev/null 2>&1
    local left
    until left=$("$bin/federation" job ls --limit 1 -o name 2>/dev/null) && [[ -z $left ]]; do sleep 0.2; done
    rate Spillway "$begun"
    ended=$("$bin/federation" job ls --all --state finished --limit 100000 -o name | wc -l)
    ((ended == thousands * 1000)) || echo "only $ended of them were submitted and finished" >&2
}

if [[ ${SHORT_JOBS_SLURM:-} == no ]]; then
    echo "Slurm     skipped"
elif hash slurmctld slurmdbd slurmrestd mariadbd 2>/dev/null; then
    measure_slurm
else
    echo "Slurm     skipped: .ci/install slurm installs it"
fi
measure_spillway
