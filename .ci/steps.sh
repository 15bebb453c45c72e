# shellcheck shell=bash
# Sourced by the commands in this directory: runs steps, and ends with their results, the most expensive
# tests and the skips.
#
# A command that another one calls adds to its caller's summary.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

readonly binaries="${CARGO_TARGET_DIR:-target}/debug"
if [[ -z ${SPILLWAY_CHECKS:-} ]]; then
    SPILLWAY_CHECKS="$(mktemp -d)"
    export SPILLWAY_CHECKS SPILLWAY_SKIPS="$SPILLWAY_CHECKS/skips" SPILLWAY_DURATIONS="$SPILLWAY_CHECKS/durations"
    touch "$SPILLWAY_SKIPS" "$SPILLWAY_DURATIONS" "$SPILLWAY_CHECKS/advice" "$SPILLWAY_CHECKS/steps"
    readonly summary_owner=$$
    trap summarize EXIT
    trap 'interrupt 129' HUP
    trap 'interrupt 130' INT
    trap 'interrupt 143' TERM
fi
readonly programs="$SPILLWAY_CHECKS/programs"

# Returns the command's exit code, so a failure ends the script.
required_step() { # name, command…
    local name=$1 start=$SECONDS code=0 result=passed
    shift
    printf '\n== %s: %s\n' "$name" "$*"
    "$@" || code=$?
    ! cut -f1 "$SPILLWAY_SKIPS" | grep -xF "$name" >/dev/null || result=skipped
    ((code == 0)) || result=FAILED
    printf '%-7s %5d s  %s\n' "$result" "$((SECONDS - start))" "$name" | tee -a "$SPILLWAY_CHECKS/steps"
    return "$code"
}

# After a failure, the other steps still run.
step() { # name, command…
    required_step "$@" || true
}

skip() { # name, reason
    printf '%s\t%s\n' "$1" "$2" >>"$SPILLWAY_SKIPS"
}

# Adds a line to the end of the summary.
advise() { # text
    echo "$1" >>"$SPILLWAY_CHECKS/advice"
}

# Prints the rows of a table in this directory, without its comments.
rows() { # file
    grep -v '^ *\(#\|$\)' ".ci/$1"
}

# Prints the rows of .ci/parts with these names, or all rows. `slurm` also names the parts `slurm-…`.
part_rows() { # name…
    rows parts | awk -v names="$*" '
        BEGIN { count = split(names, list) }
        { is_named = count == 0 }
        { for (i = 1; i <= count; i++) is_named = is_named || index($1 "-", list[i] "-") == 1 }
        is_named'
}

unexpected_skips() {
    grep -vEf <(rows expected-skips) "$SPILLWAY_SKIPS" || true
}

require_git() {
    git rev-parse --verify --quiet HEAD &>/dev/null && return
    echo "error: .ci/${0##*/} needs git, and a clone of the repository that git accepts" >&2
    exit 2
}

# Succeeds if no other command of this directory has called this one.
is_top_command() {
    [[ -n ${summary_owner:-} ]]
}

can_install() {
    ((EUID == 0)) && command -v apt-get >/dev/null
}

# Succeeds if all the programs are installed, and records a skip otherwise.
has_tools() { # name, program…
    local tool
    for tool in "${@:2}"; do
        command -v "$tool" >/dev/null && continue
        skip "$1" "needs $tool"
        return 1
    done
}

can_inject_faults() { # name
    [[ -c /dev/net/tun && -c /dev/fuse ]] && unshare --mount --net ip -V &>/dev/null && return
    skip "$1" "needs root, iproute2, /dev/net/tun and /dev/fuse"
    return 1
}

# Puts copies of the programs into $programs, where later builds do not replace them.
build_programs() {
    [[ ! -d $programs ]] || return 0
    required_step programs cargo build --locked
    # The users of jobs have to reach them.
    chmod 755 "$SPILLWAY_CHECKS"
    install -D -t "$programs" "$binaries"/{federation,gpu-agent,chaos}
}

# Prints the opening comment of the command, and exits without a summary.
usage() { # exit code
    sed -n '2,/^[^#]/s/^# \?//p' ".ci/${0##*/}"
    exit "$1"
}

# Bash runs this when the current command has ended. Signal the process group to end that too.
interrupt() { # exit code
    echo "FAILED           interrupted" >>"$SPILLWAY_CHECKS/steps"
    exit "$1"
}

summarize() {
    local code=$? skips unexpected steps expensive advice
    skips="$(sort -t $'\t' -u -k2,2 -k1,1 "$SPILLWAY_SKIPS")"
    unexpected="$(unexpected_skips | sort -u)"
    steps="$(<"$SPILLWAY_CHECKS/steps")"
    expensive="$(LC_ALL=C sort -rn "$SPILLWAY_DURATIONS" | awk -F '\t' 'NR <= 20 { printf "%13.0f s  %s\n", $1, $2 }')"
    advice="$(<"$SPILLWAY_CHECKS/advice")"
    rm -rf "$SPILLWAY_CHECKS"
    [[ -n $steps$skips ]] || exit "$code"

    printf '\n== Summary, after %d s\n%s\n\n' "$SECONDS" "$steps"
    [[ -z $expensive ]] || printf 'The most expensive tests:\n%s\n\n' "$expensive"
    awk -F '\t' 'NF && $2 != reason { reason = $2; print "Skipped (" reason "):" } NF { print "    " $1 }' <<<"$skips"
    [[ -z $advice ]] || echo "$advice"
    if [[ $steps == *FAILED* ]] || ((code != 0)); then
        ((code == 0)) || echo "The remaining steps did not run."
        echo "FAILED."
        exit $((code > 128 ? code : 1))
    fi
    if [[ ${CI:-} == true && -n $unexpected ]]; then
        echo "FAILED: with CI=true, a skip must be in .ci/expected-skips. Unexpected skips: $(wc -l <<<"$unexpected")."
        exit 1
    fi
    if [[ -n $skips ]]; then
        echo "No failures, but $(wc -l <<<"$skips") skipped."
        return
    fi
    echo "All passed, nothing skipped."
}

[[ ${1:-} != -h && ${1:-} != --help ]] || usage 0
