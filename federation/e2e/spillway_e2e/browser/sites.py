"""Real sites and web servers on the loopback interface."""

import json
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from spillway_e2e.harness import Daemon, Site, free_address, free_addresses

PATIENCE_SECONDS = 120
ENDLESS = "sleep 86400"


@contextmanager
def running_site(name: str, *flags: str, controllers: int = 1, programs: Path | None = None) -> Iterator[Site]:
    """A site without nodes and without a store."""
    site = Site(name=name, programs=programs, patience_seconds=PATIENCE_SECONDS)
    try:
        site.found("c0", "--run-as=agent", "--no-store", *free_addresses(), *flags)
        for number in range(1, controllers):
            site.add_controller(f"c{number}", *free_addresses())
        yield site
    finally:
        site.close(signal.SIGKILL)


def add_store(site: Site) -> None:
    site.start_store("--max=10Gi", "--listen", free_address())
    site.wait_for_store()


def add_node(site: Site, name: str, *flags: str, gpus: int = 8) -> None:
    site.add_node(name, "--address=127.0.0.1", *free_addresses(), *flags, gpus=gpus)


def add_user(site: Site, name: str, *flags: str) -> str:
    """Returns a reusable token."""
    site.run("user", "add", name, *flags)
    return site.run("user", "token", name, "--reusable").strip()


def run_job(site: Site, name: str, script: str, *flags: str) -> str:
    """Returns the id of the job, or of an array's first element."""
    return site.run("job", "run", "-o", "name", "--name", name, *flags, "--", "sh", "-c", script).split()[0]


def wait_for_state(site: Site, job: str, state: str) -> None:
    site.wait_until(f"{job} is {state}", lambda: site.job(job)["state"] == state)


class WebServer:
    """`federation web` at an address that survives restarts."""

    def __init__(self, site: Site, config: Path, address: str, *flags: str) -> None:
        self.site = site
        self.url = f"http://{address}"
        arguments = [f"--config={config}", "web", "--listen", address, "-o", "json", *flags]
        self.daemon = Daemon(site, f"web{len(site.daemons)}", [*site.program("federation"), *arguments])
        site.wait_until("the server is ready", self.ready_lines)

    @classmethod
    def personal(cls, site: Site) -> "WebServer":
        """Acts as the site's admin."""
        return cls(site, site.config, free_address())

    @classmethod
    def shared(cls, site: Site, *flags: str) -> "WebServer":
        name = f"gateway{len(site.daemons)}"
        config = site.directory / f"{name}.toml"
        site.run(f"--config={config}", "login", "-", stdin=site.run("user", "add", name, "--role=gateway"))
        address = free_address()
        return cls(site, config, address, f"--public-url=http://{address}", *flags)

    def ready_lines(self) -> list[str]:
        return [line for line in self.daemon.log.read_text().splitlines() if '"link"' in line]

    def link(self) -> str:
        return str(json.loads(self.ready_lines()[-1])["link"])

    @contextmanager
    def stopped(self) -> Iterator[None]:
        starts = len(self.ready_lines())
        self.daemon.stop()
        try:
            yield
        finally:
            self.daemon.start()
            self.site.wait_until("the server is back", lambda: len(self.ready_lines()) > starts)


@contextmanager
def controllers_killed(site: Site, controllers: list[Daemon]) -> Iterator[None]:
    """Starts them again afterwards."""
    for controller in controllers:
        controller.stop()
    try:
        yield
    finally:
        for controller in controllers:
            controller.start()
        site.wait_until("all controllers are back", lambda: reachable_controllers(site) == len(site.controllers))


def reachable_controllers(site: Site) -> int:
    listed = site.call("controller", "ls", "-o", "json")
    if listed.returncode != 0:
        return 0
    return sum(controller["reachable"] for controller in json.loads(listed.stdout)["items"])
