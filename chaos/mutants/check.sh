#!/usr/bin/env bash
# Puts known bugs back, one at a time, into a copy of the simulator and its cores. For each, a seed must
# violate a property with the bug, and none without it.
#
#   chaos/mutants/check.sh [NAME|PROMISE…]   these, or those of a promise such as S1; all if none is named
#   chaos/mutants/check.sh --apply-only      only checks that every patch applies
#
# A patch begins with comments:
#
#   # Promise: S1        the promise of specs/manual/concepts.md that the bug endangers
#   # The bug: …
#   # World: --billing   optional: the simulator runs only this world
#   # Seed: 42           optional: the seed that is tried first
#
# If that seed no longer finds the bug, SEEDS (default 0..2000) are tried. `chaos mutants` checks the
# patches in shells/. JOBS (default: all processors) and CARGO_TARGET_DIR may be set.
set -euo pipefail
here="$(cd "$(dirname "$0")" && pwd)"
root="$(cd "$here/../.." && pwd)"
seeds="${SEEDS:-0..2000}"
jobs="${JOBS:-$(nproc)}"
CARGO_TARGET_DIR="$(realpath -m "${CARGO_TARGET_DIR:-$root/target}/mutants")"
export CARGO_TARGET_DIR
# Units of code are small, so that a mutant builds little anew: 10 s for each in place of 28 s, and
# the simulator is as fast.
export CARGO_PROFILE_RELEASE_DEBUG=false CARGO_PROFILE_RELEASE_OPT_LEVEL=2 CARGO_INCREMENTAL=1
export CARGO_PROFILE_RELEASE_LTO=off CARGO_PROFILE_RELEASE_CODEGEN_UNITS=256

copy="$(mktemp -d)"
trap 'rm -rf "$copy"' EXIT
readonly crates=(specs fabric/core federation/state federation/core gpu-agent/core chaos/scenario chaos/sim)

# What cargo needs, with fresh times: with old ones it would not build anew.
fresh_copy() {
    for crate in "${crates[@]}"; do
        mkdir -p "$copy/$(dirname "$crate")"
        cp -R "$root/$crate" "$copy/$crate"
    done
    cp "$root/Cargo.lock" "$copy/"
    awk -v crates="${crates[*]}" '
        /^members = \[/ { print; n = split(crates, list, " ")
            for (i = 1; i <= n; i++) printf "    \"%s\",\n", list[i]; skipping = 1; next }
        skipping && /^\]/ { skipping = 0 }
        !skipping { print }
    ' "$root/Cargo.toml" >"$copy/Cargo.toml"
}

build() { # program
    (cd "$copy" && cargo build --quiet --release -p chaos-sim --bin sim) >"$copy/log" 2>&1 &&
        cp "$CARGO_TARGET_DIR/release/sim" "$copy/$1"
}

header() { # patch, key
    sed -n "s/^# $2: //p" "$1"
}

report() { # patch, result
    printf '%-3s %-44s %s\n' "$(header "$1" Promise)" "$(basename "$1" .patch)" "$2"
}

failed=0
fail() { # patch, result
    report "$@"
    failed=1
}

# Only the files that the patch touches are put back, so that only they are built anew.
build_mutant() { # patch
    local file code=0
    patch -d "$copy" -p1 --batch --silent --no-backup-if-mismatch -F0 <"$1"
    build mutant || code=$?
    while read -r file; do
        cp "$root/$file" "$copy/$file"
    done < <(sed -n 's|^+++ b/||p' "$1")
    return "$code"
}

check() { # patch
    local world seed property
    read -ra world <<<"$(header "$1" World)"
    seed="$(header "$1" Seed)"
    if ! build_mutant "$1"; then
        fail "$1" "DOES NOT BUILD: $(grep -m1 '^error' "$copy/log")"
        return
    fi
    if "$copy/mutant" "${world[@]}" --seed "${seed:-0}" &>"$copy/log" &&
        "$copy/mutant" "${world[@]}" --seeds "$seeds" --jobs "$jobs" &>"$copy/log"; then
        fail "$1" "SURVIVES seeds $seeds"
        return
    fi
    if ! read -r seed property < <(sed -n 's/^seed \([0-9]*\) violates "\([^"]*\)".*/\1 \2/p' "$copy/log"); then
        fail "$1" "BREAKS the simulator: $(tail -n1 "$copy/log")"
        return
    fi
    if ! "$copy/original" "${world[@]}" --seed "$seed" &>"$copy/log"; then
        fail "$1" "SEED $seed FAILS WITHOUT THE BUG: $(grep -m1 violates "$copy/log")"
        return
    fi
    report "$1" "found at seed $seed: $property"
}

for patch in "$here"/*.patch "$here"/shells/*.patch; do
    patch -d "$root" -p1 --dry-run --batch --silent -F0 <"$patch" >/dev/null || fail "$patch" "DOES NOT APPLY"
done
[[ ${1:-} != --apply-only && $failed == 0 ]] || exit "$failed"

selected=()
(($# > 0)) || selected=("$here"/*.patch)
for name; do
    if [[ -f $here/$name.patch && $name != */* ]]; then
        selected+=("$here/$name.patch")
    elif grep -qxF "# Promise: $name" "$here"/*.patch; then
        mapfile -t -O "${#selected[@]}" selected < <(grep -lxF "# Promise: $name" "$here"/*.patch)
    else
        echo "error: no mutant of the simulator has the name or the promise \`$name\`; see chaos/mutants/*.patch" >&2
        exit 2
    fi
done

fresh_copy
if ! build original; then
    cat "$copy/log"
    exit 1
fi
for patch in "${selected[@]}"; do
    start=$SECONDS
    check "$patch"
    printf '%d\tmutant %s\n' "$((SECONDS - start))" "$(basename "$patch" .patch)" >>"${SPILLWAY_DURATIONS:-/dev/null}"
done
exit "$failed"
