#!/usr/bin/env bash
# Installs the package that package.sh made on a bare Debian with systemd, in a container, and runs a site there:
# its services, a job, faults, logs, backups, an upgrade, a reboot, removal. Leaves nothing behind.
#
#   deploy/test-package.sh [deb|rpm]
#
# The RPM package is installed on Debian too, without its dependencies. See machines.sh for what it needs.
# shellcheck disable=SC2016 # Commands in single quotes are expanded in the container.
set -euo pipefail
cd "$(dirname "$0")/.."
export IMAGE="${IMAGE:-spillway-package}" ROOTFS="${ROOTFS:-target/package/debian-package}"
export INSIDE=systemd,systemd-sysv,dbus,logrotate,rpm

readonly format="${1:-deb}"
case $format in
deb)
    packages=(target/package/spillway_*.deb)
    readonly install="apt-get install -y /root/spillway.deb" remove="apt-get remove -y spillway"
    ;;
rpm)
    packages=(target/package/spillway-[0-9]*.rpm)
    readonly install="rpm --upgrade --nodeps --replacepkgs /root/spillway.rpm" remove="rpm --erase spillway"
    ;;
*)
    sed -n '5s/^# *//p' "$0" >&2
    exit 2
    ;;
esac
. deploy/machines.sh
make_image
machine "spillway-test-$$"
docker cp "${packages[-1]}" "$container:/root/spillway.$format" >/dev/null

readonly metrics="exec 3<>/dev/tcp/127.0.0.1/7180; printf 'GET /metrics HTTP/1.0\r\n\r\n' >&3; cat <&3"
# Prints the number of processes of Spillway and of its jobs.
readonly count_processes='echo "$({ ls -l /proc/[0-9]*/exe | grep -E "federation|gpu-agent"
    grep -la SPILLWAY_JOB_ID /proc/[0-9]*/environ; } 2>/dev/null | wc -l) processes"'

submit() { # name, working directory, command
    printf 'apiVersion: spillway/v1\nkind: Job\nmetadata: {name: %s}\nspec:\n  run:\n    workdir: %s\n    command: |\n      %s\n' \
        "$@" | docker exec -i "$container" federation job run - >/dev/null 2>&1 || fail "$1 is not accepted"
}

# Starts a job that takes two seconds to save when it is stopped, and then creates /srv/jobs/NAME.saved.
start_trainer() { # name
    # Earlier ones are retried and would hold the GPUs.
    inside 'for job in $(federation job ls -o name); do federation job cancel "$job"; done' >/dev/null || true
    inside "install -d -m 1777 /srv/jobs"
    submit "$1" /srv/jobs "trap 'sleep 2; touch $1.saved; exit' TERM; touch $1.runs; sleep 100000 & wait"
    within 120 "$1 runs" "ls /srv/jobs" "$1.runs"
}

test_installation() {
    if [[ $format == deb ]]; then
        # The same files under the highest version that the former format, DATE.HASH, can have on that day.
        inside 'cd /root && dpkg-deb --raw-extract spillway.deb old &&
            sed -i -E "s/^(Version: .*~[0-9]{8}).*/\1.fffffff/" old/DEBIAN/control && dpkg-deb -Znone --build old old.deb' >/dev/null
        expect "it installs" "dpkg -i /root/old.deb" "nothing runs yet"
    else
        expect "it installs" "$install" "nothing runs yet"
    fi
    expect "units are right" "systemd-analyze verify spillway-{controller,agent,store,web,notify,backup}.service spillway-backup.timer |&
        grep -v \"'man \" || echo none" none
    expect "a controller without a site says so" "systemctl start spillway-controller; journalctl --sync
        journalctl -u spillway-controller" "federation init"
    # That start made directories. Most people found their site first.
    inside "systemctl stop spillway-controller; systemctl reset-failed; rm -rf /var/lib/spillway"
    expect "one command founds a site" "federation init --site berlin --trust declared --listen 127.0.0.1:7101 \
        --dir /var/lib/spillway/controller" "systemctl enable --now spillway-controller"
    inside "sed -i 's/^# SERVE_FLAGS/SERVE_FLAGS/' /etc/spillway/controller.env"
    expect "its controller starts" "systemctl enable --now spillway-controller && echo started" started
    expect "metrics have their port" "$metrics" spillway_
    expect "the sandbox does not hide the start time" "$metrics" $'\nprocess_start_time_seconds 1'
    inside "federation node enroll n1 >/etc/spillway/enrol.token; echo 'declare = [\"b200:2\"]' >>/etc/spillway/agent.toml
        sed -i 's|^dir = .*|dir = \"/srv/agent\"|; s/^# log_file/log_file/' /etc/spillway/agent.toml" >/dev/null
    expect "its agent starts" "systemctl enable --now spillway-agent && echo started" started
    expect "after network file systems" "systemctl show -P After spillway-agent" remote-fs.target
    inside "rm /etc/spillway/enrol.token"
    docker cp specs/examples/simulation-array.yaml "$container:/root/job.yaml" >/dev/null
    expect "a job runs" 'federation job run /root/job.yaml --wait; echo code $?' "code 0"
}

test_stores() {
    local -r copy='federation job run --gpus 0 --upload /root/project --outputs out --wait -o name /root/project/copy.sh |
        xargs -I{} federation job cp {}:out/text /root/text && cat /root/text && rm /root/text'
    inside "mkdir /root/project; echo travelled >/root/project/text
        printf '#!/bin/sh\nmkdir out; cp text out\n' >/root/project/copy.sh"
    expect "the built-in store works in the controller's sandbox" "$copy" travelled
    expect "a store without a size says so" "systemctl start --no-block spillway-store; sleep 2; journalctl --sync
        journalctl -u spillway-store" "set STORE_MAX"
    inside "systemctl stop spillway-store; echo STORE_MAX=100Mi >>/etc/spillway/store.env"
    expect "a separate store is enrolled" "federation store enroll --dir /var/lib/spillway/store --name big" \
        "systemctl enable --now spillway-store"
    expect "it starts" "systemctl enable --now spillway-store && federation store ls" standby
    expect "the built-in store moves its files there" "federation store rm built-in" "is removed"
    expect "files travel through it" "$copy" travelled
    expect "its metrics are served" "$metrics" 'spillway_store_up{store="big"} 1'
}

test_web() {
    local -r whoami='token=$(federation user token admin --reusable); exec 3<>/dev/tcp/127.0.0.1/7170
        printf "GET /api/v1/whoami HTTP/1.0\r\nAuthorization: Bearer $token\r\n\r\n" >&3; cat <&3'
    # test_installation has deleted the package's directory.
    inside "install -d -m 700 -o spillway-web -g spillway-web /var/lib/spillway/web"
    expect "a web server without a login says so" "systemctl start --no-block spillway-web; sleep 2; journalctl --sync
        journalctl -u spillway-web" "log in as a gateway"
    inside "systemctl stop spillway-web; federation user add web --role gateway |
        runuser -u spillway-web -- federation --config /var/lib/spillway/web/config.toml login" >/dev/null
    expect "it starts and reloads" "systemctl enable --now spillway-web && systemctl reload spillway-web && echo started" started
    expect "it acts as its caller" "$whoami" '"user":"admin"'
    expect "its account cannot read the controller's directory" \
        "runuser -u spillway-web -- ls /var/lib/spillway/controller 2>&1 || true" "Permission denied"
}

test_log_rotation() {
    local service
    expect "logs are rotated" "logrotate --force /etc/logrotate.d/spillway && echo rotated" rotated
    for service in controller agent; do
        within 60 "the $service reopens its log" "cd /var/log/spillway/$service && echo *" "$service.log $service.log.1"
    done
}

test_backups() {
    expect "the backup timer is off" "systemctl is-enabled spillway-backup.timer" disabled
    expect "a backup without a directory says so" "systemctl start spillway-backup; journalctl --sync
        journalctl -u spillway-backup" "set BACKUP_DIR"
    inside "printf 'BACKUP_DIR=/srv/backups\nBACKUP_KEEP=2\n' >>/etc/spillway/backup.env; systemctl reset-failed"
    expect "two of three backups are kept" 'for _ in 1 2 3; do systemctl start spillway-backup || exit; done
        echo "$(ls /srv/backups/*.spillway-backup | wc -l) files"' "2 files"
    expect "all backups use one key" "federation user show admin -o json" '"key_count": 2'
    expect "doctor sees a backup on the controller's disk" "federation doctor" "is on the disk of c1"
    expect "the timer is scheduled" "systemctl enable --now spillway-backup.timer; systemctl list-timers" spillway-backup.service
}

test_crashes() {
    inside 'kill -KILL $(systemctl show -P MainPID spillway-agent)' || true
    within 60 "a killed agent is back, without its token" "systemctl show -P NRestarts,SubState spillway-agent | xargs" "1 running"
    within 60 "and ready" "federation node ls" ready
    inside 'kill -KILL $(systemctl show -P MainPID spillway-controller)' || true
    within 60 "a killed controller is back" "systemctl show -P NRestarts,SubState spillway-controller | xargs" "1 running"
}

test_upgrade() {
    local before
    before="$(inside "systemctl show -P MainPID spillway-controller spillway-agent")"
    expect "a package of the same day installs" "$install; echo code \$?" "code 0"
    [[ "$(inside "systemctl show -P MainPID spillway-controller spillway-agent")" == "$before" ]] ||
        fail "an upgrade started something anew"
    echo "ok  and stops nothing"
    expect "jobs run on the old agent" 'federation job run /root/job.yaml --name again --wait; echo code $?' "code 0"
    expect "the new version starts" "systemctl restart spillway-controller spillway-agent && echo started" started
}

# The mount appears 20 s after boot, and on a slow machine not before a job waits for it.
# One job's directory is missing until then. The other's is the mount point, which exists but is empty.
test_reboot() {
    inside 'mkdir -p /scratch /srv/volume/project && touch /srv/volume/{,project/}data
        echo "/srv/volume /scratch none bind,nofail,x-systemd.requires=slow-storage.service" >>/etc/fstab
        echo "sleep 20; until grep -q waiting.for.a.mount /var/log/spillway/agent/agent.log; do sleep 1; done" >/root/storage.sh
        printf "[Unit]\nDefaultDependencies=no\n[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=sh /root/storage.sh\n" \
            >/etc/systemd/system/slow-storage.service'
    start_trainer rebooted
    # On a drained node, the jobs cannot start before the reboot.
    inside "federation node drain n1" >/dev/null
    submit below /scratch/project "test -e data"
    submit at /scratch "test -e data"
    docker restart --time 120 "$container" >/dev/null
    expect "a job saves at shutdown" "ls /srv/jobs" rebooted.saved
    within 120 "the node is back in service" 'federation node drain n1 --undo && echo returned' returned
    within 120 "jobs wait for the mount" "cat /var/log/spillway/agent/agent.log" "waiting for a mount"
    local job
    for job in below at; do
        expect "the job $job the late mount runs" "federation job wait $job --timeout 3m; echo code \$?" "code 0"
        expect "in its first attempt" "federation job show $job -o json | tr -d ' \n'" '"epoch":1,'
    done
}

test_removal() { # name of a job, command to run before
    start_trainer "$1"
    inside "$2"
    [[ $(inside "$count_processes") != "0 processes" ]] || fail "processes are not counted"
    expect "it is removed" "$remove; echo code \$?" "code 0"
    expect "the job has saved" "ls /srv/jobs" "$1.saved"
    [[ $(inside "$count_processes") == "0 processes" ]] || fail "processes are left"
    expect "nothing runs" "systemctl is-active spillway-{controller,agent,store,web}.service spillway-backup.timer 'spillway-jobs-*' | grep -x active ||
        echo none" none
}

test_installation
test_stores
test_web
test_log_rotation
test_backups
test_crashes
test_upgrade
test_reboot
test_removal removed true
inside "$install" >/dev/null
# RPM renames configuration files that were changed.
inside 'for file in /etc/spillway/*.rpmsave; do [[ ! -e $file ]] || mv "$file" "${file%.rpmsave}"; done'
expect "it starts after a new installation" "systemctl start spillway-controller spillway-agent && echo started" started
test_removal orphaned "systemctl stop spillway-agent"
[[ $format == rpm ]] || expect "what stays is told" "dpkg -P spillway" "/var/lib/spillway stays"
