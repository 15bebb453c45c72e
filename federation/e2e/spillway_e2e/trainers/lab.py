"""A site whose nodes each have a network namespace, an address and a host name.

The namespace of this process, which the runner creates, routes between the nodes and runs the controller.
"""

import os
import re
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from spillway_e2e.harness import Client, Site, job_file, write_cdi_file
from spillway_e2e.machines import add_machine

CLIENT = Client(flags=["--timeout=300s"])
federation = CLIENT.run
wait_until = CLIENT.wait_until


class Lab:
    def __init__(self, nodes: int, gpus: int, run_as: str = "pool", spare_machines: int = 0) -> None:
        if os.getppid() != 1:
            raise RuntimeError("start this with federation/e2e/run")
        if run_as == "pool" and os.environ.get("TRAINERS", "").startswith(("/tmp/", "/var/tmp/")):
            raise RuntimeError("isolated jobs do not see /tmp and /var/tmp; install TRAINERS elsewhere")
        self.temporary = tempfile.TemporaryDirectory(prefix="spillway-", ignore_cleanup_errors=True)
        self.directory = Path(self.temporary.name)
        self.directory.chmod(0o755)
        hosts = "".join(f"10.39.{number}.2 n{number}\n" for number in range(1, nodes + spare_machines + 1))
        (self.directory / "hosts").write_text(f"127.0.0.1 localhost\n{hosts}")
        (self.directory / "cdi").mkdir()
        write_cdi_file(self.directory / "cdi", gpus)
        self.shell("""
            mount --bind hosts /etc/hosts
            mount --bind /dev/null /etc/resolv.conf
            ip address add 10.39.0.1/32 dev lo
            echo 1 >/proc/sys/net/ipv4/ip_forward
        """)
        self.site = self.found("lab", f"--run-as={run_as}", "--listen=10.39.0.1:7000")
        os.environ["SPILLWAY_CONFIG"] = str(self.site.config)
        for number in range(1, nodes + 1):
            self.add_node(self.site, number, gpus)

    def found(self, name: str, *flags: str) -> Site:
        # As under systemd: no HOME and no USER.
        environment = {"PATH": os.environ["PATH"]}
        client_flags = [*CLIENT.flags, f"--context={name}"]
        site = Site(name=name, directory=self.directory, flags=client_flags, environment=environment)
        site.found(name, *flags)
        return site

    def shell(self, script: str) -> None:
        subprocess.run(["sh", "-ec", script], cwd=self.directory, check=True)

    @contextmanager
    def own_names_on_loopback(self) -> Iterator[None]:
        """Maps each node's own name to 127.0.1.1, as the installers of Debian and Ubuntu do."""
        original = (self.directory / "hosts").read_text()
        names = [node.name for node in self.site.nodes]
        try:
            for name in names:
                (self.directory / f"{name}.hosts").write_text(re.sub(rf"\S+ {name}\n", f"127.0.1.1 {name}\n", original))
            yield
        finally:
            for name in names:
                (self.directory / f"{name}.hosts").write_text(original)

    def new_workdir(self) -> Path:
        """A directory that the jobs of any account can write."""
        path = Path(tempfile.mkdtemp(dir=self.directory))
        path.chmod(0o777)
        return path

    def add_peer(self, gpus: int) -> None:
        """Joins the site `peer`, which has one node and lends all its GPUs."""
        os.environ["SPILLWAY_CONTEXT"] = "lab"
        peer = self.found("peer", "--run-as=pool", f"--lend=all={gpus}", "--listen=10.39.0.1:7001")
        number = len(self.site.nodes) + 1
        with (self.directory / "hosts").open("a") as hosts:
            hosts.write(f"10.39.{number}.2 n{number}\n")
        self.add_node(peer, number, gpus)
        peer.join(self.site)

    def add_node(self, site: Site, number: int, gpus: int) -> None:
        wrapper = self.add_machine(number)
        site.add_node(f"n{number}", f"--cdi-dirs={self.directory}/cdi", gpus=gpus, wrapper=wrapper)

    def add_machine(self, number: int) -> list[str]:
        return add_machine(self.directory, number)


class Job:
    """A submitted job file. Of an array, the methods refer to the first element."""

    def __init__(self, text: str) -> None:
        self.ids = CLIENT.submit(text)
        self.id = self.ids[0]

    @classmethod
    def of(cls, run: dict[str, Any], nodes: int, gpus: int, **fields: Any) -> "Job":
        spec = {"replicas": {"nodes": nodes}, "resources": {"gpus": {"count": gpus}}, "run": run}
        return cls(job_file("test", spec | fields))

    def show(self) -> Any:
        return CLIENT.job(self.id)

    def logs(self, selection: str = "--task=all") -> str:
        done = CLIENT.call("job", "logs", self.id, selection)
        return done.stdout + done.stderr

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
