"""A site whose nodes each have a network namespace, an address and a host name.

The namespace of this process, which run.sh creates, routes between the nodes and runs the controller.
"""

import json
import os
import re
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

TIMEOUT_SECONDS = 300


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(what)
        time.sleep(0.2)


def federation(*arguments: str, stdin: str = "", check: bool = True) -> str:
    command = ["federation", "--timeout", f"{TIMEOUT_SECONDS}s", *arguments]
    result = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)
    if check and result.returncode != 0:
        raise RuntimeError(f"{command}: {result.stderr}")
    return result.stdout + (result.stderr if arguments[:2] == ("job", "logs") else "")


class Daemon:
    def __init__(self, command: list[str], log: Path) -> None:
        self.command = command
        self.log = log
        self.start()

    def start(self) -> None:
        # As under systemd: no HOME and no USER.
        environment = {"PATH": os.environ["PATH"]}
        with self.log.open("a") as log:
            self.process = subprocess.Popen(self.command, stdout=log, stderr=log, env=environment)

    def restart(self, ready_message: str) -> None:
        """Kills the process, and waits until its successor has logged the message."""
        self.process.kill()
        self.process.wait()
        before = self.log.read_text().count(ready_message)
        self.start()
        wait_until("a restart", lambda: self.log.read_text().count(ready_message) > before)


class Lab:
    def __init__(self, nodes: int, gpus: int, run_as: str = "pool") -> None:
        if os.getppid() != 1:
            raise RuntimeError("start this with run.sh")
        self.temporary = tempfile.TemporaryDirectory(prefix="spillway-", ignore_cleanup_errors=True)
        self.directory = Path(self.temporary.name)
        self.directory.chmod(0o755)
        os.environ["SPILLWAY_CONFIG"] = str(self.directory / "config.toml")
        numbers = range(1, nodes + 1)
        hosts = "".join(f"10.39.{number}.2 n{number}\n" for number in numbers)
        (self.directory / "hosts").write_text(f"127.0.0.1 localhost\n{hosts}")
        # Declared GPUs have no device files.
        devices = [{"name": str(index)} for index in range(gpus)]
        (self.directory / "cdi").mkdir()
        (self.directory / "cdi/nvidia.json").write_text(json.dumps({"kind": "nvidia.com/gpu", "devices": devices}))
        self.shell(f"""
            mount --bind hosts /etc/hosts
            mount --bind /dev/null /etc/resolv.conf
            ip link set lo up
            ip address add 10.39.0.1/32 dev lo
            echo 1 >/proc/sys/net/ipv4/ip_forward
            federation init --site lab --trust declared --run-as {run_as} --listen 10.39.0.1:7000 --dir site >init.log 2>&1
        """)
        serve = ["federation", "serve", "--dir", str(self.directory / "site")]
        self.controller = Daemon(serve, self.directory / "site.log")
        self.agents = {f"n{number}": self.add_node(number, gpus) for number in numbers}
        self.wait_for_nodes()

    def shell(self, script: str) -> None:
        subprocess.run(["sh", "-ec", script], cwd=self.directory, check=True)

    @contextmanager
    def own_names_on_loopback(self) -> Iterator[None]:
        """Maps each node's own name to 127.0.1.1, as the installers of Debian and Ubuntu do."""
        original = (self.directory / "hosts").read_text()
        try:
            for name in self.agents:
                (self.directory / f"{name}.hosts").write_text(re.sub(rf"\S+ {name}\n", f"127.0.1.1 {name}\n", original))
            yield
        finally:
            for name in self.agents:
                (self.directory / f"{name}.hosts").write_text(original)

    def new_workdir(self) -> Path:
        """A directory that the jobs of any account can write."""
        path = Path(tempfile.mkdtemp(dir=self.directory))
        path.chmod(0o777)
        return path

    def add_peer(self, gpus: int) -> None:
        """Joins the site `peer`, which has one node and lends all its GPUs."""
        os.environ["SPILLWAY_CONTEXT"] = "lab"
        directory = str(self.directory / "peer")
        settings = ["--trust=declared", "--run-as=pool", f"--lend=all={gpus}", "--listen=10.39.0.1:7001"]
        federation("init", "--site", "peer", "--dir", directory, *settings)
        Daemon(["federation", "serve", "--dir", directory], self.directory / "peer.log")
        number = len(self.agents) + 1
        with (self.directory / "hosts").open("a") as hosts:
            hosts.write(f"10.39.{number}.2 n{number}\n")
        self.add_node(number, gpus, site="peer")
        federation("--context", "peer", "join", "-", stdin=federation("invite"))

    def add_node(self, number: int, gpus: int, site: str = "lab") -> Daemon:
        name = f"n{number}"
        holder = ["unshare", "--net", "--uts", "--ipc", "--mount", "sleep", "infinity"]
        pid = os.posix_spawnp("unshare", holder, os.environ)
        wait_until("namespaces", lambda: Path(f"/proc/{pid}/comm").read_text() == "sleep\n")
        enter = f"nsenter --target {pid} --net --uts --ipc --mount"
        self.shell(f"""
            ip link add {name} type veth peer name eth0 netns {pid}
            ip address add 10.39.{number}.1/24 dev {name}
            ip link set {name} up
            mkdir {name}
            cp hosts {name}.hosts
            {enter} sh -ec '
                hostname {name}
                mount --bind {self.directory / name}.hosts /etc/hosts
                mount -t tmpfs tmpfs /dev/shm
                mount -t tmpfs -o mode=700 tmpfs {self.directory / name}
                mkdir {self.directory / name}/cgroup
                mount --rbind /sys/fs/cgroup {self.directory / name}/cgroup
                mount -t sysfs sysfs /sys
                mount --move {self.directory / name}/cgroup /sys/fs/cgroup
                ip link set lo up
                ip link set eth0 addrgenmode none
                ip link set eth0 up
                ip address add 10.39.{number}.2/24 dev eth0
                ip route add default via 10.39.{number}.1'
        """)
        token = self.directory / f"{name}.token"
        token.write_text(federation("--context", site, "node", "enroll", name))
        command = [*enter.split(), "gpu-agent", "run", "--declare", f"b200:{gpus}"]
        command += ["--dir", str(self.directory / name), "--token-file", str(token)]
        command += ["--cdi-dirs", str(self.directory / "cdi")]
        return Daemon(command, self.directory / f"{name}.log")

    def wait_for_nodes(self) -> None:
        wait_until("nodes", lambda: federation("node", "ls").count(" ready ") == len(self.agents))


class Job:
    """A submitted job file. Of an array, the methods refer to the first element."""

    def __init__(self, text: str) -> None:
        self.ids = federation("job", "run", "-", "-o", "name", stdin=text).split()
        self.id = self.ids[0]

    @classmethod
    def of(cls, run: dict[str, Any], nodes: int, gpus: int, **fields: Any) -> "Job":
        spec = {"replicas": {"nodes": nodes}, "resources": {"gpus": {"count": gpus}}, "run": run}
        head = {"apiVersion": "spillway/v1", "kind": "Job", "metadata": {"name": "test"}}
        return cls(json.dumps(head | {"spec": spec | fields}))

    def show(self) -> Any:
        return json.loads(federation("job", "show", self.id, "-o", "json"))

    def logs(self) -> str:
        return federation("job", "logs", self.id, "--task", "all", check=False)

    def wait(self) -> Any:
        """Returns the exit code."""
        federation("job", "wait", self.id, check=False)
        return self.show()["exit_code"]

    def cancel(self) -> None:
        federation("job", "cancel", *self.ids, check=False)

    def processes(self) -> list[str]:
        found = []
        for path in Path("/proc").glob("[0-9]*/environ"):
            try:
                if f"SPILLWAY_JOB_ID={self.id}".encode() in path.read_bytes():
                    found.append(path.parent.name)
            except OSError:
                continue  # The process has ended.
        return found
