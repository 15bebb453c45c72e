"""A home in Germany and a peer, on loopback, each with stores and nodes."""

import os
import random
import tempfile
import unittest
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from spillway_e2e.harness import NODE_FLAGS, Daemon, Site, free_address, free_addresses

PATIENCE_S = 120
FILES_PER_FOLDER = 1_000


def write_files(folder: Path, files: int, total_bytes: int) -> None:
    """Writes incompressible files of equal size, named `0/0`, `0/1` and so on."""
    for number in range(files):
        path = folder / str(number // FILES_PER_FOLDER) / str(number)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(random.randbytes(total_bytes // files))


def files_with(folder: Path, content: bytes) -> list[Path]:
    """The files below the folder that contain those bytes. A store keeps incompressible blocks as they are."""
    found = []
    for parent, _, names in os.walk(folder):
        for path in (Path(parent, name) for name in names):
            with suppress(OSError):
                if path.is_file() and content in path.read_bytes():
                    found.append(path)
    return found


def daemon(site: Site, name: str) -> Daemon:
    return next(it for it in site.daemons if it.name == name)


def add_store(site: Site, name: str, *flags: str) -> Daemon:
    """Starts a separate store, and waits until it is up. The flags include `--max`."""
    serve = [f"--config={site.config}", "store", "serve", f"--dir={site.directory / name}", f"--name={name}"]
    store = Daemon(site, name, [*site.program("federation"), *serve, f"--listen={free_address()}", *flags])
    site.wait_until(f"{name} is up", lambda: store_states(site).get(name) == "up")
    return store


def store_states(site: Site) -> dict[str, str]:
    return {store["name"]: store["state"] for store in site.items("store", "ls")}


class DataTest(unittest.TestCase):
    """`home` is `berlin`, with the nodes `b1`, `b2`, …. `host` is `giga`, with `g1`, `g2`, …, and lends all its GPUs.

    Each site has the controller `c1` and the store `s1`. A subclass overrides the settings below.
    """

    home_nodes = 1
    # Without nodes, there is no host.
    host_nodes = 2
    host_country = "US"
    # Isolation needs root.
    is_isolated = True
    node_flags: Sequence[str] = ()
    store_flags: Sequence[str] = ("--max=1Gi",)

    home: Site
    host: Site

    @classmethod
    def setUpClass(cls) -> None:
        cls.home = cls.start_site("berlin", cls.home_nodes, "--country=DE")
        if cls.host_nodes > 0:
            cls.host = cls.start_peer("giga", cls.host_nodes, cls.host_country)

    @classmethod
    def start_peer(cls, name: str, nodes: int, country: str) -> Site:
        peer = cls.start_site(name, nodes, f"--country={country}", "--lend=all=64")
        cls.home.join(peer)
        return peer

    @classmethod
    def start_site(cls, name: str, nodes: int, *flags: str) -> Site:
        site = Site(name=name, patience_seconds=PATIENCE_S, flags=[f"--timeout={PATIENCE_S}s"])
        cls.addClassCleanup(site.close)
        site.found("c1", *free_addresses(), "--no-store", f"--run-as={'pool' if cls.is_isolated else 'agent'}", *flags)
        add_store(site, "s1", *cls.store_flags)
        for number in range(1, nodes + 1):
            site.add_node(f"{name[0]}{number}", *NODE_FLAGS, *cls.node_flags)
        return site

    def new_folder(self, files: int = 0, total_bytes: int = 0) -> Path:
        """A folder with the files of `write_files`, until the test ends."""
        temporary = tempfile.TemporaryDirectory(prefix="spillway-")
        self.addCleanup(temporary.cleanup)
        write_files(Path(temporary.name), files, total_bytes)
        return Path(temporary.name)

    def submit(self, script: str, *flags: str) -> str:
        job = self.home.run("job", "run", "-o", "name", *flags, "--", "sh", "-c", script).strip()
        self.addCleanup(self.home.call, "job", "cancel", *job.split())
        return job

    def output_of(self, job: str) -> str:
        """Waits for the job, which has to succeed."""
        waited = self.home.call("job", "wait", job)
        logs = self.home.call("job", "logs", job)
        self.assertEqual(waited.returncode, 0, waited.stdout + waited.stderr + logs.stdout + logs.stderr)
        return logs.stdout

    def run_job(self, script: str, *flags: str) -> str:
        return self.output_of(self.submit(script, *flags))

    def await_state(self, job: str, state: str) -> None:
        self.home.wait_until(f"{job} is {state}", lambda: self.home.job(job)["state"] == state)
