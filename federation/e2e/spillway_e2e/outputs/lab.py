"""Two sites, of which Berlin is the home of all jobs."""

import os
import signal
import unittest
from pathlib import Path

from spillway_e2e.harness import NODE_FLAGS, Site, free_addresses

# A recall keeps GPUs from being lent for a while.
GPUS_PER_NODE = 64


def found(test: unittest.TestCase, name: str, nodes: int, programs: Path | None = None) -> Site:
    if os.getppid() != 1:
        raise RuntimeError("start this with federation/e2e/run")
    site = Site(name=name, programs=programs, flags=["--timeout=300s"])
    test.addCleanup(site.close, signal.SIGKILL)
    site.found("c1", "--run-as=pool", "--lend=all=1000", "--node-lease=20s", *free_addresses())
    site.wait_for_store()
    for _ in range(nodes):
        add_node(site)
    return site


def add_node(site: Site, programs: Path | None = None) -> None:
    site.add_node(f"{site.name}-{len(site.nodes)}", *NODE_FLAGS, gpus=GPUS_PER_NODE, programs=programs)


def drain(site: Site, names: list[str]) -> None:
    for name in names:
        site.run("node", "drain", name, "--deadline=0s")


def undrain(site: Site) -> None:
    for node in site.nodes:
        site.run("node", "drain", node.name, "--undo")


def await_log(site: Site, job: str, epoch: int, text: str) -> None:
    logs = ["job", "logs", job, f"--epoch={epoch}"]
    site.wait_until(f"attempt {epoch} logs {text}", lambda: text in site.call(*logs).stdout)


def read_tree(folder: Path) -> dict[str, bytes | None]:
    """The content of each file by its relative path. A folder has none."""
    return {str(it.relative_to(folder)): it.read_bytes() if it.is_file() else None for it in folder.rglob("*")}
