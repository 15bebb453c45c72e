#!/usr/bin/env bash
# Runs provision/ansible.yml in a container that is both the site and its node: with an agent that cannot start, with a site
# that the agent cannot reach, and successfully. Then runs provision/ansible-store.yml.
#
# Installs the Debian package that package.sh made. See machines.sh for what it needs.
set -euo pipefail
cd "$(dirname "$0")/.."
export IMAGE="${IMAGE:-spillway-ansible}" ROOTFS="${ROOTFS:-target/package/debian-ansible}"
export INSIDE=systemd,systemd-sysv,dbus,ansible-core,python3-apt,python3-cffi-backend
. deploy/machines.sh
make_image
machine "spillway-ansible-$$" --hostname n1 --env LC_ALL=C.UTF-8
packages=(target/package/spillway_*.deb)
docker cp "${packages[-1]}" "$container:/srv/spillway.deb" >/dev/null
docker cp deploy/provision/ansible.yml "$container:/srv/" >/dev/null
readonly play="timeout 10m ansible-playbook -i /srv/hosts.ini /srv/ansible.yml -e package=/srv/spillway.deb"

inside "printf '[gpu_nodes]\nn1 ansible_connection=local\n' >/srv/hosts.ini; dpkg -i /srv/spillway.deb" >/dev/null
expect "a missing context is reported" "$play" "no context is selected"
expect "the site starts" "federation init --site berlin --trust declared --listen 127.0.0.1:7101 \
    --dir /var/lib/spillway/controller && systemctl start spillway-controller && echo started" started

inside "echo 'declare = [\"b200:2\"]' >>/etc/spillway/agent.toml; echo 'misspelt_key = 1' >>/etc/spillway/agent.toml"
expect "an error in agent.toml is reported" "$play" misspelt_key
inside "sed -i /misspelt_key/d /etc/spillway/agent.toml"

inside "mkdir /etc/systemd/system/spillway-agent.service.d
    printf '[Service]\nPrivateNetwork=yes\n' >/etc/systemd/system/spillway-agent.service.d/cut.conf; systemctl daemon-reload"
expect "an unreachable site is reported" "$play -e start_timeout_seconds=20" 127.0.0.1:7101
inside "systemctl stop spillway-agent; rm -r /etc/systemd/system/spillway-agent.service.d; systemctl daemon-reload"

expect "the node is enrolled" "$play && ! test -e /etc/spillway/enrol.token && echo succeeded" succeeded
within 60 "and ready" "federation node ls" ready
expect "a second run changes nothing on it" "$play | grep '^n1 '" "changed=0"

docker cp deploy/provision/ansible-store.yml "$container:/srv/" >/dev/null
inside "printf '[stores]\nn1 ansible_connection=local\n' >>/srv/hosts.ini"
readonly store_play="timeout 10m ansible-playbook -i /srv/hosts.ini /srv/ansible-store.yml -e store_max=100Mi"
expect "a separate store is set up" "$store_play && federation store ls" standby
expect "a second run changes nothing on it" "$store_play | grep '^n1 '" "changed=0"
