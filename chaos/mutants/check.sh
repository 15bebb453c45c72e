#!/usr/bin/env bash
# Puts each known bug back, one at a time, into a copy of the simulator and its cores, and requires
# that some seed finds it; the tree itself must be clean on the same seeds.
#
#   chaos/mutants/check.sh [NAME…]        only these; all if none is named
#   chaos/mutants/check.sh --apply-only   only checks that every patch applies
#
# SHARE=2/5 checks those that the last commit changed, and of the others the second, the seventh, …, without those that
# are marked as rare. Whatever is checked, every patch must apply.
# A seed that the comment of a patch names ("seed 42") is tried first. A mutant that survives SEEDS runs on three times
# as many further seeds. A patch with a line "# Test: ARGUMENTS" must fail that `cargo test` instead.
# One with a line "# World: --elastic" runs only that world of the simulator.
# SEEDS (default 0..1000), JOBS (default: all processors) and CARGO_TARGET_DIR may be set.
set -euo pipefail
here="$(cd "$(dirname "$0")" && pwd)"
root="$(cd "$here/../.." && pwd)"
seeds="${SEEDS:-0..1000}"
further="${seeds#*..}..$((${seeds#*..} + 3 * (${seeds#*..} - ${seeds%..*})))"
jobs="${JOBS:-$(nproc)}"
if [[ ! ${SHARE:-1/1} =~ ^[1-9][0-9]*/[1-9][0-9]*$ ]]; then
    echo "error: SHARE is \`$SHARE\`; write it like 2/5" >&2
    exit 2
fi
CARGO_TARGET_DIR="$(realpath -m "${CARGO_TARGET_DIR:-$root/target}/mutants")"
export CARGO_TARGET_DIR
# Units of code are small, so that a mutant builds little anew: 10 s for each in place of 28 s, and
# the simulator is as fast.
export CARGO_PROFILE_RELEASE_DEBUG=false CARGO_PROFILE_RELEASE_OPT_LEVEL=2 CARGO_INCREMENTAL=1
export CARGO_PROFILE_RELEASE_LTO=off CARGO_PROFILE_RELEASE_CODEGEN_UNITS=256

copy="$(mktemp -d)"
trap 'rm -rf "$copy"' EXIT
readonly crates=(specs fabric/{core,daemon,files,quic} federation/core gpu-agent/core chaos/scenario chaos/sim)

# What cargo needs, with fresh times: with old ones it would not build anew.
fresh_copy() {
    for crate in "${crates[@]}"; do
        rm -rf "${copy:?}/$crate"
        mkdir -p "$copy/$(dirname "$crate")"
        cp -R "$root/$crate" "$copy/$crate"
    done
    cp "$root/Cargo.lock" "$copy/"
    awk -v crates="${crates[*]}" '
        /^default-members/ { next }
        /^members = \[/ { print; n = split(crates, list, " ")
            for (i = 1; i <= n; i++) printf "    \"%s\",\n", list[i]; skipping = 1; next }
        skipping && /^\]/ { skipping = 0 }
        !skipping { print }
    ' "$root/Cargo.toml" >"$copy/Cargo.toml"
}

# Only the files that the last patch touched are put back, so that only they are built anew.
restore() {
    local file
    for file in "$@"; do
        cp "$root/$file" "$copy/$file"
    done
}

build() {
    (cd "$copy" && cargo build --quiet --release -p chaos-sim --bin sim) >"$copy/log" 2>&1
}

failed=0
fail() { # name, what
    printf '%-52s %s\n' "$1" "$2"
    failed=1
}

for patch in "$here"/*.patch "$here"/shells/*.patch; do
    if ! patch -d "$root" -p1 --dry-run --batch --silent -F0 <"$patch" >/dev/null; then
        fail "$(basename "$patch" .patch)" "DOES NOT APPLY"
    fi
done

[[ ${1:-} != --apply-only ]] || exit "$failed"
for name; do
    [[ -f $here/$name.patch ]] && continue
    echo "error: there is no mutant $name in chaos/mutants" >&2
    exit 2
done

fresh_copy
if ! build; then
    cat "$copy/log"
    exit 1
fi
if "$CARGO_TARGET_DIR/release/sim" --seeds "$seeds" --jobs "$jobs" >"$copy/log"; then
    printf '%-52s clean on seeds %s\n' "the tree" "$seeds"
    sed 's/^/    /' "$copy/log"
else
    fail "the tree" "is not clean: $(grep -m1 violates "$copy/log")"
fi

survives() { # patch
    local seed sim
    read -ra sim <<<"$(sed -n 's/^# World: //p' "$1")"
    sim=("$CARGO_TARGET_DIR/release/sim" "${sim[@]}")
    while read -r _ seed; do
        "${sim[@]}" --seed "$seed" || return 1
    done < <(grep '^#' "$1" | grep -oE '[Ss]eed [0-9]+')
    "${sim[@]}" --seeds "$seeds" --jobs "$jobs" && "${sim[@]}" --seeds "$further" --jobs "$jobs"
}

check_by_test() { # name, arguments of cargo test…
    local name=$1 found
    shift
    (cd "$copy" && cargo test --profile dev "$@") >"$copy/log" 2>&1 || true
    found="$(sed -n 's/^test \(.*\) \.\.\. FAILED$/found by the test \1/p' "$copy/log")"
    if [[ -z $found ]]; then
        fail "$name" "FAILS NO TEST: $(grep -m1 -E '^(error|test result)' "$copy/log")"
        return
    fi
    printf '%-52s %s\n' "$name" "$(head -n1 <<<"$found")"
}

touched=()
check() { # patch
    local name found test_arguments
    name="$(basename "$1" .patch)"
    restore "${touched[@]}"
    mapfile -t touched < <(sed -n 's|^+++ b/||p' "$1")
    # A file must be newer than what was built from it.
    if ! patch -d "$copy" -p1 --batch --silent --no-backup-if-mismatch -F0 <"$1" >"$copy/log" 2>&1
    then
        fail "$name" "DOES NOT APPLY"
        restore "${touched[@]}"
        return
    fi
    read -ra test_arguments <<<"$(sed -n 's/^# Test: //p' "$1")"
    if ((${#test_arguments[@]} > 0)); then
        check_by_test "$name" "${test_arguments[@]}"
        return
    fi
    if ! build; then
        fail "$name" "DOES NOT BUILD: $(grep -m1 '^error' "$copy/log")"
        return
    fi
    if survives "$1" >"$copy/log" 2>&1; then
        fail "$name" "SURVIVES seeds $seeds and $further"
        return
    fi
    found="$(sed -n 's/^seed \([0-9]*\) violates "\([^"]*\)".*/found at seed \1: \2/p' "$copy/log")"
    if [[ -z $found ]]; then
        fail "$name" "BREAKS the simulator: $(tail -n1 "$copy/log")"
        return
    fi
    printf '%-52s %s\n' "$name" "$(head -n1 <<<"$found")"
}

if (($# > 0)); then
    for name in "$@"; do check "$here/$name.patch"; done
else
    share="${SHARE:-1/1}" nth=0 changed=()
    if [[ -n ${SHARE:-} ]]; then
        mapfile -t changed < <(git -C "$root" diff --name-only --diff-filter=AM HEAD~1 HEAD -- 'chaos/mutants/*.patch' \
            2>/dev/null | grep -v /shells/)
    fi
    sample=("${changed[@]/#/$root/}")
    for patch in "$here"/*.patch; do
        if [[ -n ${SHARE:-} ]] && grep -q '^# Rare' "$patch"; then continue; fi
        nth=$((nth + 1))
        if (((nth - ${share%/*}) % ${share#*/} == 0)) && [[ " ${sample[*]} " != *" $patch "* ]]; then
            sample+=("$patch")
        fi
    done
    for patch in "${sample[@]}"; do check "$patch"; done
fi
exit "$failed"
