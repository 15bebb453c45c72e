#!/usr/bin/env bash
# Upgrades a running pair of sites from one package to another, back, and forth again, while jobs run: three machines a
# site, each with a controller and an agent.
#
#   deploy/test-upgrade.sh [OLD.deb NEW.deb]
#
# Without arguments it packages the programs of a development build, and those of the release after it. See machines.sh
# for what it needs.
set -euo pipefail
cd "$(dirname "$0")/.."
readonly target="${CARGO_TARGET_DIR:-target}"

package() { # file, arguments for cargo…
    cargo build --locked "${@:2}"
    BUILT="$target/debug" DPKG_DEB_COMPRESSOR_TYPE=none deploy/package.sh deb
    mv target/package/spillway_*.deb "$1"
}
if (($# != 2)); then
    mkdir -p target/package
    set -- target/package/old.deb target/package/new.deb
    package "$1"
    package "$2" --bin federation --features federation-cli/next
fi
declare -A packages=([old]="$1" [new]="$2")

. deploy/machines.sh
make_image
readonly net="spillway-upgrade-$$"
docker network create "$net" >/dev/null
# For keys and tokens on their way between machines.
secrets="$(mktemp -d)"
trap 'end_machines; docker network rm "$net" >/dev/null; rm -rf "$secrets"' EXIT

on() { container="$1-$$"; }
all() { printf '%s ' berlin-{1,2,3} giga-{1,2,3}; }
install_on() { # machine, release
    on "$1"
    docker cp "${packages[$2]}" "$container:/root/spillway.deb" >/dev/null
    inside "dpkg -i --force-downgrade /root/spillway.deb" >/dev/null || fail "$2 does not install on $1"
}
all_vote() { # what
    within 60 "$1" "federation controller ls -o json | tr -d ' \n' | grep -o '\"voter\":true' | wc -l" 3
}

for machine in $(all); do
    machine "$machine-$$" --network "$net" --network-alias "$machine" --hostname "$machine"
    install_on "$machine" old
done
for site in berlin giga; do
    on "$site-1"
    inside "federation init --site $site --trust declared --lend all=64 --listen 0.0.0.0:7101 --advertise $site-1:7101 \
        --dir /var/lib/spillway/controller && systemctl enable --now spillway-controller" >/dev/null || fail "$site is not founded"
    docker cp "$container:/root/.config/spillway" - >"$secrets/$site.tar"
    for nth in 2 3; do
        on "$site-$nth"
        inside "mkdir -p /root/.config" && docker cp - "$container:/root/.config/" <"$secrets/$site.tar"
        inside "federation --timeout 30s controller add --listen 0.0.0.0:7101 --advertise $site-$nth:7101 \
            --dir /var/lib/spillway/controller && systemctl enable --now spillway-controller" >/dev/null || fail "$site-$nth is not added"
    done
    all_vote "three controllers of $site vote"
    on "$site-1"
    inside "federation node enroll '$site-*' --count 3 2>/dev/null" >"$secrets/enrol.token"
    for nth in 1 2 3; do
        on "$site-$nth"
        docker cp "$secrets/enrol.token" "$container:/etc/spillway/" >/dev/null
        inside "echo 'declare = [\"b200:4\"]' >>/etc/spillway/agent.toml; systemctl enable --now spillway-agent" >/dev/null ||
            fail "the agent of $site-$nth does not start"
    done
done
on giga-1
inside "federation invite 2>/dev/null" >"$secrets/invitation"
on berlin-1
docker exec -i "$container" federation join - <"$secrets/invitation" >/dev/null 2>&1 || fail "the sites do not join"
expect "the sites join" "federation site ls" giga

# shellcheck disable=SC2016 # The job expands them.
job() { # name, GPUs, seconds
    printf 'apiVersion: spillway/v1\nkind: Job\nmetadata: {name: %s}\nspec:\n  resources: {gpus: {count: %s}}\n' "$1" "$2"
    printf '  run:\n    command: |\n      end=$(($(date +%%s) + %s))\n      while [ $(date +%%s) -lt $end ]; do sleep 0.2; done\n' "$3"
}
start() { # name, GPUs, seconds
    job "$@" | docker exec -i "$container" federation job run - >/dev/null 2>&1 || fail "$1 is not taken"
}
field() { # job, field
    inside "federation job show $1 -o json" | tr -d ' \n' | grep -o "\"$2\":[^,}]*" | head -n 1 | cut -d: -f2
}
# Fills the home, so that the second has to go to the peer.
for nth in 1 2 3; do start "home-$nth" 4 36000; done
within 30 "jobs run at home" "federation job ls | grep -c 'home-.*running'" 3
start away 4 36000
within 30 "and at the peer" "federation job ls | grep 'away.*running'" giga

undisturbed() { # what
    on berlin-1
    local job
    for job in home-1 home-2 home-3 away; do
        [[ $(field "$job" epoch) == 1 && $(field "$job" state) == '"running"' ]] || fail "$1 disturbed $job"
    done
    printf 'ok  %s disturbed no job\n' "$1"
}
move_to() { # release
    local machine
    for machine in $(all); do
        install_on "$machine" "$1"
        [[ -z "$(inside "systemctl restart spillway-controller")" ]] || fail "$machine does not start without a word"
        all_vote "$machine runs the $1 release"
    done
    undisturbed "moving all controllers to the $1 release"
}
move_to new
move_to old
move_to new
for site in berlin giga; do
    on "$site-1"
    expect "$site takes what the new release brings" "federation upgrade finalize; federation upgrade status" 10
done

# Jobs run on while their agents are restarted, as an upgrade does.
for _ in 1 2 3; do
    for machine in $(all); do
        on "$machine"
        inside "systemctl restart spillway-agent" >/dev/null || fail "the agent of $machine is not back"
        within 30 "the agent of $machine is back" "federation node ls | grep $machine" ready
    done
done
undisturbed "restarting all agents three times"
on berlin-1
expect "new jobs run, too" "federation job cancel home-1 home-2 home-3 away; $(declare -f job); job last 4 1 |
    federation job run - --wait; echo code \$?" "code 0"
