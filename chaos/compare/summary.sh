#!/usr/bin/env bash
# Measures the figures of specs/benchmarks.md with one release build. It needs
# 10 GiB of memory. A part that lacks root, its peer or its data is skipped.
#
#   summary.sh [PART…]      all parts if none is named
#
# SPILLWAY_TRACES names the folder of the Philly trace. SPILLWAY_PROGRAMS names an existing build.
set -euo pipefail
cd "$(dirname "$0")/../.."
readonly all=(defaults two-sites large-site growth submissions short-jobs transfer throughput spilling gpu-faults)
readonly bin=${SPILLWAY_PROGRAMS:-${CARGO_TARGET_DIR:-$PWD/target}/release}
readonly trace=${SPILLWAY_TRACES:-}/philly_full_2vc_jobs.csv.gz

as_root() {
    if ((EUID == 0)); then "$@"; else echo "skipped: it needs root"; fi
}

spilling() {
    if [[ ! -f $trace ]]; then
        echo "skipped: set SPILLWAY_TRACES"
        return
    fi
    "$bin/federation" replay spill --jobs "$trace" --scenario s2 --load 1.2 --home 1000 --remote 10000 \
        --wait-budget 184s
}

measure() {
    case $1 in
    defaults) as_root federation/e2e/run "$bin" bench-speed ;;
    two-sites) "$bin/federation" bench --failovers 20 ;;
    large-site) "$bin/federation" bench --nodes 12500 --failovers 10 --skip memory,silence ;;
    growth) "$bin/federation" bench --nodes 1250 --growth 2000000 --skip idle,busy,listings,failover,restart,memory,silence ;;
    submissions) FEDERATION=$bin/federation cargo bench -q -p federation-controller --features etcd --bench against_etcd ;;
    short-jobs) as_root chaos/compare/short-jobs.sh --output --isolated "$bin" ;;
    transfer) as_root federation/e2e/run "$bin" bench-file-transfer ;;
    throughput) as_root federation/e2e/run "$bin" bench-throughput ;;
    spilling) spilling ;;
    gpu-faults) "$bin/plant-faults" --count 1050 --seed 11 ;;
    esac
}

(($# > 0)) || set -- "${all[@]}"
for part; do
    if [[ " ${all[*]} " != *" $part "* ]]; then
        echo "there is no part '$part'; the parts are: ${all[*]}" >&2
        exit 2
    fi
done
[[ -n ${SPILLWAY_PROGRAMS:-} ]] || cargo build --release
status=0
for part; do
    printf '\n== %s\n' "$part"
    measure "$part" || status=1
done
exit "$status"
