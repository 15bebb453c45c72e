#!/usr/bin/env bash
# Runs isolated jobs under systemd, in containers: once with the machine's cgroup v1 hierarchies, and once with cgroup v2
# and a controller enabled. Leaves nothing behind.
#
#   deploy/test-isolation.sh BIN_DIR
#
# BIN_DIR has `federation` and `gpu-agent`. The machine needs hybrid cgroups; see machines.sh for the rest.
# shellcheck disable=SC2016 # Commands in single quotes are expanded in the container.
set -euo pipefail
programs="$(realpath "${1:?usage: test-isolation.sh BIN_DIR}")"
readonly programs
cd "$(dirname "$0")/.."
export IMAGE="${IMAGE:-spillway-isolation}" ROOTFS="${ROOTFS:-target/package/debian-isolation}"
export INSIDE=systemd,systemd-sysv,dbus,cron,at
. deploy/machines.sh

readonly unified=/sys/fs/cgroup/unified
readonly test_cgroup="spillway-test-$$"
# The container's first process enters a cgroup of its own, which becomes the root that systemd sees.
readonly boot_v2="mount -t cgroup2 cgroup2 /sys/fs/cgroup && echo 0 >/sys/fs/cgroup/$test_cgroup/cgroup.procs &&
    exec unshare --cgroup sh -c 'umount /sys/fs/cgroup && umount -R /sys/fs/cgroup &&
        mount -t cgroup2 cgroup2 /sys/fs/cgroup && exec /sbin/init'"
# Prints the process ids of all jobs' sleeps.
readonly job_pids='grep -la SPILLWAY_JOB_ID /proc/[0-9]*/environ 2>/dev/null | cut -d/ -f3 | sort | xargs'
enabled_before="$(cat "$unified/cgroup.subtree_control")"
readonly enabled_before

clean_up() {
    end_machines
    [[ ! -d $unified/$test_cgroup ]] || find "$unified/$test_cgroup" -depth -type d -delete
    [[ $enabled_before == *hugetlb* ]] || echo -hugetlb >"$unified/cgroup.subtree_control"
}
trap clean_up EXIT

start_site() {
    docker cp --follow-link "$programs/federation" "$container:/usr/bin/" >/dev/null
    docker cp --follow-link "$programs/gpu-agent" "$container:/usr/bin/" >/dev/null
    docker cp deploy/systemd/spillway-agent.service "$container:/etc/systemd/system/" >/dev/null
    inside 'mkdir -p /etc/spillway'
    docker cp deploy/agent.toml "$container:/etc/spillway/" >/dev/null
    expect "a node enrols" 'federation init --site berlin --trust declared --listen 127.0.0.1:7101 --dir /srv/site &&
        systemd-run --unit controller federation serve --dir /srv/site &&
        federation --timeout 1m node enroll n1 >/etc/spillway/enrol.token &&
        echo "declare = [\"b200:12\"]" >>/etc/spillway/agent.toml &&
        systemctl start spillway-agent && echo started' started
    within 60 "and is ready" "federation node ls" ready
}

write_script() { # its command
    printf '#!/bin/bash\n%s\n' "$1" | docker exec -i "$container" sh -c 'cat >/srv/job.sh'
}

start_sleepers() {
    docker exec -i "$container" federation job run - >/dev/null 2>&1 <<<'{apiVersion: spillway/v1, kind: Job,
        metadata: {name: sleeper}, spec: {array: {count: 10}, run: {command: [sleep, "100000"]}}}'
    within 120 "ten jobs run" "echo \$($job_pids | wc -w) jobs" "10 jobs"
}

test_restarts() {
    local before
    before="$(inside "$job_pids")"
    expect "jobs are outside the agent's service" "cat /proc/${before%% *}/cgroup" "/spillway-jobs-berlin-n1-"
    expect "the service restarts 20 times" 'for _ in $(seq 20); do
        systemctl daemon-reload && systemctl restart spillway-agent || exit; done; systemctl daemon-reexec; echo restarted' restarted
    [[ $(inside "$job_pids") == "$before" ]] || fail "jobs were disturbed"
    within 60 "the site lists them as running" 'echo "$(federation job ls --state running -o name | wc -l) jobs"' "10 jobs"
    expect "and in their cgroups" "grep -c spillway-agent /proc/${before%% *}/cgroup" 0
}

test_escapes() {
    inside 'useradd --create-home admin && federation site set --run-as submitter' >/dev/null
    expect "at and cron work for a login" "su admin -c 'echo true | at now + 1 day && echo | crontab -' && echo works" works
    expect "and D-Bus" "su admin -c 'busctl list'" org.freedesktop.systemd1
    write_script 'echo true | at now || echo "* * * * * true" | crontab - || busctl list ||
        systemd-run --user true || systemd-run true || echo "$(whoami) is confined"'
    expect "but not for its job" "federation job run --wait --name escape /srv/job.sh; federation job logs escape" \
        "admin is confined"
}

test_memory_limit() {
    write_script 'tail /dev/zero'
    expect "a limit holds after the restarts" "federation job run --wait --memory 64Mi /srv/job.sh" "its limit is 64 MiB"
}

test_departure() {
    inside "gpu-agent leave" >/dev/null
    within 60 "no cgroup is left" 'echo "$(find /sys/fs/cgroup -name "spillway-jobs-*" | wc -l) left"' "0 left"
}

# What the unit of the jobs is for.
test_controllers_below_the_service() {
    inside "systemctl start spillway-agent" >/dev/null
    # The service must have all its processes before they are moved.
    within 120 "the jobs run again" "echo \$($job_pids | wc -w) jobs" "10 jobs"
    expect "controllers below the service prevent its restart" '
        cd /sys/fs/cgroup/system.slice/spillway-agent.service && mkdir child
        for pid in $(cat cgroup.procs); do echo "$pid" >child/cgroup.procs; done
        echo +hugetlb >cgroup.subtree_control && { timeout 20 systemctl restart spillway-agent || echo "restart fails"; }' \
        "restart fails"
}

make_image
echo "cgroup v1"
machine "$test_cgroup-v1"
start_site
start_sleepers
test_restarts
test_memory_limit
test_escapes
test_departure
end_machines

echo "cgroup v2"
echo +hugetlb >"$unified/cgroup.subtree_control"
mkdir "$unified/$test_cgroup"
BOOT=$boot_v2 machine "$test_cgroup-v2"
start_site
expect "the layout is detected" "federation node show n1" v2
start_sleepers
expect "a controller is enabled for the jobs" 'cd /sys/fs/cgroup
    for cgroup in . system.slice system.slice/spillway-jobs-*; do echo +hugetlb >$cgroup/cgroup.subtree_control; done
    ls system.slice/spillway-jobs-*/spillway-jobs-*' hugetlb
test_restarts
test_departure
test_controllers_below_the_service
