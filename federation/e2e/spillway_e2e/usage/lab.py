"""Sites on loopback, and readers of their usage."""

import csv
import io
import json
import os
import time
import unittest
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from spillway_e2e.harness import NODE_FLAGS, Site, free_addresses

PATIENCE_S = 180
THIS_MONTH = time.strftime("--month=%Y-%m", time.gmtime())


def report(site: Site, *flags: str) -> dict[str, Any]:
    return {row["name"]: row for row in site.items("usage", "report", *flags)}


def usage(site: Site, job: str) -> Any:
    return json.loads(site.run("job", "usage", job, "-o", "json"))


def table(site: Site, *arguments: str) -> list[dict[str, str]]:
    return list(csv.DictReader(io.StringIO(site.run("usage", *arguments))))


def submit(site: Site, script: str, *flags: str) -> str:
    return site.run("job", "run", "-o", "name", *flags, "--", "sh", "-c", script).split()[0]


def wait_script(gate: Path) -> str:
    """A shell command that runs until the test creates the file."""
    return f"until test -e {gate}; do sleep 0.2; done"


def await_state(site: Site, job: str, state: str) -> None:
    site.wait_until(f"{job} is {state}", lambda: site.job(job)["state"] == state)


class UsageTest(unittest.TestCase):
    def found(self, name: str, environment: Mapping[str, str] = os.environ) -> Site:
        site = Site(name=name, patience_seconds=PATIENCE_S, environment=environment)
        site.flags = [f"--timeout={PATIENCE_S}s"]
        self.addCleanup(site.close)
        site.found("c1", *free_addresses(), "--no-store", "--run-as=agent", "--lend=all=64")
        return site

    def join(self, home: Site, host: Site, gpus: int = 2) -> None:
        for site in [home, host]:
            site.add_node("n1", *NODE_FLAGS, gpus=gpus)
        home.join(host)

    def statement(self, home: Site, host: Site, month: str = THIS_MONTH) -> str:
        """Waits for all answers, and checks that both sites print the same valid statement."""
        flags = ["usage", "report", "--by=peer", month]
        sites = [home, host]
        home.wait_until("all is signed", lambda: not any(it["unsigned"] for site in sites for it in site.items(*flags)))
        text = home.run("usage", "statement", f"--peer={host.name}", month)
        self.assertEqual(text, host.run("usage", "statement", f"--peer={home.name}", month))
        home.run("usage", "verify", "-", stdin=text)
        return text
