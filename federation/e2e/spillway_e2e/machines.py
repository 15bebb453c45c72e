"""Machines as namespaces, each with an address and a host name. The namespace of this process is their router."""

import os
import subprocess
from pathlib import Path

from spillway_e2e.harness import Client


def add_machine(directory: Path, number: int) -> list[str]:
    """Creates a machine with a copy of `directory/hosts`. Returns the command that runs a program there."""
    name = f"n{number}"
    holder = ["unshare", "--net", "--uts", "--ipc", "--mount", "sleep", "infinity"]
    pid = os.posix_spawnp("unshare", holder, os.environ)
    Client().wait_until("namespaces", lambda: Path(f"/proc/{pid}/comm").read_text() == "sleep\n")
    enter = f"nsenter --target {pid} --net --uts --ipc --mount"
    script = f"""
        ip link add {name} type veth peer name eth0 netns {pid}
        ip address add 10.39.{number}.1/24 dev {name}
        ip link set {name} up
        mkdir {name}
        cp hosts {name}.hosts
        {enter} sh -ec '
            hostname {name}
            mount --bind {directory / name}.hosts /etc/hosts
            mount -t tmpfs tmpfs /dev/shm
            mount -t tmpfs -o mode=700 tmpfs {directory / name}
            mkdir {directory / name}/cgroup
            mount --rbind /sys/fs/cgroup {directory / name}/cgroup
            mount -t sysfs sysfs /sys
            mount --move {directory / name}/cgroup /sys/fs/cgroup
            ip link set lo up
            ip link set eth0 addrgenmode none
            ip link set eth0 up
            ip address add 10.39.{number}.2/24 dev eth0
            ip route add default via 10.39.{number}.1'
    """
    subprocess.run(["sh", "-ec", script], cwd=directory, check=True)
    return enter.split()
