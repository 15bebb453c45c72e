"""Real sites and servers on the loopback interface. `federation` and `gpu-agent` come from PATH."""

import json
import os
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from spillway_e2e.harness import Daemon, Site, free_address, free_addresses

PATIENCE_SECONDS = 120


@contextmanager
def running_site(name: str, *flags: str, controllers: int = 1, settings: str = "") -> Iterator[Site]:
    """A site with a store, and a node of 8 GPUs whose `python3` is this one without its virtual environment."""
    site = Site(name=name, controller_settings=settings, patience_seconds=PATIENCE_SECONDS)
    programs = site.directory / "bin"
    programs.mkdir()
    (programs / "python3").symlink_to(Path(sys.executable).resolve())
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("SPILLWAY_")}
    site.environment = {**inherited, "PATH": f"{programs}:{os.environ['PATH']}"}
    try:
        site.found("c0", "--run-as=agent", "--no-store", *free_addresses(), *flags)
        for number in range(1, controllers):
            site.add_controller(f"c{number}", *free_addresses())
        site.start_store("--max=10Gi", "--listen", free_address())
        site.add_node("n1", "--address=127.0.0.1", "--listen=127.0.0.1:0", "--metrics", free_address())
        site.wait_for_store()
        yield site
    finally:
        site.close(signal.SIGKILL)


@contextmanager
def leader_killed(site: Site) -> Iterator[None]:
    """Starts the controller again afterwards."""
    leader = site.leader()
    leader.stop()
    try:
        yield
    finally:
        leader.start()
        site.wait_until("the controller is back", lambda: all(it["reachable"] for it in site.items("controller", "ls")))


def term(site: Site) -> int:
    return max(int(controller["term"] or 0) for controller in site.items("controller", "ls"))


def add_submitter(site: Site, name: str) -> str:
    """Returns a reusable token."""
    site.run("user", "add", name, "--role=submitter", f"--account={name}")
    return site.run("user", "token", name, "--reusable").strip()


class SharedServer:
    """`federation web` as a gateway, at an address that survives restarts."""

    def __init__(self, site: Site, *flags: str) -> None:
        self.site = site
        self.address = free_address()
        self.url = f"http://{self.address}"
        name = f"web{len(site.daemons)}"
        config = f"--config={site.directory / name}.toml"
        site.run(config, "login", "-", stdin=site.run("user", "add", name, "--role=gateway"))
        command = [*site.program("federation"), config, "web", "--listen", self.address, "-o", "json", *flags]
        self.daemon = Daemon(site, name, command)
        site.wait_until("the server is ready", lambda: json.dumps(self.url) in self.daemon.log.read_text())

    def restart(self) -> None:
        self.daemon.restart(json.dumps(self.url))
