#!/usr/bin/env bash
# Checks the packages that `deploy/package.sh deb rpm` made, without installing them. test-package.sh installs them.
#
# Needs dpkg, rpm, logrotate, Python and shellcheck.
set -euo pipefail
cd "$(dirname "$0")/.."
readonly root=$PWD
scratch="$(mktemp -d)"
trap 'rm -rf "$scratch"' EXIT

check() { # description, command…
    "${@:2}" || { printf 'FAILED: %s\n' "$1"; exit 1; }
    printf 'ok  %s\n' "$1"
}

lacks() { # pattern, file
    [[ -f $2 ]] && ! grep -Eq "$1" "$2"
}

check_files() { # format, directory with the package's files, its units
    check "$1: the agent starts after network file systems" grep -Eq '^After=.*remote-fs\.target' "$3/spillway-agent.service"
    # shellcheck disable=SC2016 # systemd sets the variable.
    check "$1: shutdown signals the agent in any directory" grep -Fq 'kill -INT "$MAINPID"' "$3/spillway-agent.service"
    check "$1: threads of jobs get stacks of 8 MiB" grep -qx 'LimitSTACK=8M:infinity' "$3/spillway-agent.service"
    check "$1: needrestart is told to skip the services" grep -Fq '{qr(^spillway-)} = 0;' "$2/etc/needrestart/conf.d/spillway.conf"
    check "$1: the controller can read /proc/stat and the boot id" lacks '^ProcSubset=' "$3/spillway-controller.service"
    check "$1: the controller can write log files" grep -q '^LogsDirectory=' "$3/spillway-controller.service"
    check "$1: the store's unit is included" grep -q '^ExecStart=.* store serve ' "$3/spillway-store.service"
    check "$1: the store has no size yet" lacks '^STORE_MAX=' "$2/etc/spillway/store.env"
    check "$1: the engine's unit is included" grep -q '^ExecStart=.* engine slurm ' "$3/spillway-engine.service"
    check "$1: the engine has no partition yet" lacks '^partition' "$2/etc/spillway/engine.toml"
    check "$1: the web server's unit is included" grep -q '^ExecStart=.* web ' "$3/spillway-web.service"
    check "$1: the web server has its own account" grep -qx 'User=spillway-web' "$3/spillway-web.service"
    check "$1: the sender has its own account" grep -qx 'User=spillway-notify' "$3/spillway-notify.service"
    check "$1: the web server stays on loopback" lacks '^WEB_FLAGS=' "$2/etc/spillway/web.env"
    check "$1: the backup timer is included" test -f "$3/spillway-backup.timer"
    check "$1: backups are not configured" lacks '^BACKUP_DIR=' "$2/etc/spillway/backup.env"
    check "$1: the NCCL check is executable" test -x "$2/usr/libexec/spillway/nccl-pair-check"
    check "$1: the removal script is executable" test -x "$2/usr/libexec/spillway/stop-services"
    check "$1: the book's links work" python3 deploy/check_book.py "$2/usr/share/doc/spillway/manual"
    check "$1: the examples are complete" diff -r -x __pycache__ specs/examples "$2/usr/share/doc/spillway/examples"
    # The package's account does not exist here.
    grep -v '^ *su ' "$2/etc/logrotate.d/spillway" >"$scratch/logrotate.conf"
    logrotate --debug --state /dev/null "$scratch/logrotate.conf" >"$scratch/logrotate.log" 2>&1 || true
    check "$1: logrotate reads both entries" grep -q '^Handling 2 logs' "$scratch/logrotate.log"
    check "$1: logrotate reports no error" lacks '^error' "$scratch/logrotate.log"
}

# Runs a removal script with this argument, and succeeds if it would stop the services.
stops_services() { # script, argument
    [[ $(sed 's|/usr/libexec/spillway/stop-services|echo stopped; exit|' "$1" | sh -s "$2") == stopped ]]
}

keeps_services() { # script, argument
    ! stops_services "$@"
}

# Adds a commit to a repository for this test, and prints its package version.
version_at() { # time
    GIT_COMMITTER_DATE=$1 git -c user.name=test -c user.email=test@localhost -c commit.gpgsign=false \
        commit --quiet --allow-empty --message test
    "$root/deploy/version.sh" 0.1.0
}

is_ascending() { # versions…
    while (($# > 1)); do
        dpkg --compare-versions "$1" lt "$2" || return
        [[ $(rpm --eval "%{lua: print(rpm.vercmp('$1', '$2'))}") == -1 ]] || return
        shift
    done
}

check "scripts pass shellcheck" shellcheck -x -P SCRIPTDIR deploy/*.sh deploy/stop-services deploy/debian/spillway.p* \
    deploy/vm/*.sh deploy/helm/spillway/scripts/* gpu-agent/*.sh gpu-agent/daemon/tests/images/build.sh
# The package runc conflicts with Docker's containerd.io.
check "the manual installs no runc" lacks 'install .*runc' specs/manual/operate/isolation.md

dpkg-deb --raw-extract target/package/spillway_*.deb "$scratch/deb"
check_files deb "$scratch/deb" "$(dirname "$(find "$scratch/deb" -name spillway-agent.service)")"
check "deb: removal stops the services" stops_services "$scratch/deb/DEBIAN/prerm" remove
check "deb: an upgrade does not" keeps_services "$scratch/deb/DEBIAN/prerm" upgrade
check "deb: installation starts nothing" lacks 'deb-systemd-invoke' "$scratch/deb/DEBIAN/postinst"

mkdir "$scratch/rpm"
rpm2archive - <target/package/spillway-[0-9]*.rpm | tar -C "$scratch/rpm" --no-same-owner -xz
check_files rpm "$scratch/rpm" "$scratch/rpm/usr/lib/systemd/system"
rpm --query --queryformat '%{PREUN}' --package target/package/spillway-[0-9]*.rpm >"$scratch/preun"
check "rpm: removal stops the services" stops_services "$scratch/preun" 0
check "rpm: an upgrade does not" keeps_services "$scratch/preun" 1

check "cloud-init does not wait for the site" grep -q -- '--no-block, spillway-agent' deploy/provision/cloud-init.yaml
check "Ansible does not wait for the site" grep -q 'no_block: true' deploy/provision/ansible.yml

git init --quiet "$scratch/repository"
cd "$scratch/repository"
# The first two are in the former format, which had no time of day.
versions=(0.1.0~20261223.9999999 0.1.0~20261223.fffffff)
for time in 00:00:00+00:00 12:00:00+09:00 04:00:00+00:00{,,,,,} 23:59:59+00:00; do
    versions+=("$(version_at "2026-12-23T$time")")
done
git tag v0.1.0
versions+=("$("$root/deploy/version.sh" 0.1.0)")
check "versions sort by time, after a decimal hash" is_ascending "${versions[0]}" "${versions[2]}"
check "versions sort by time, and before the release" is_ascending "${versions[@]:1}"
