"""Sites on loopback, and readers of their usage."""

import csv
import io
import json
import os
import shutil
import tempfile
import time
import unittest
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from spillway_e2e.harness import NODE_FLAGS, HarnessError, Site, free_addresses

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


def lose_controllers(site: Site) -> str:
    """Kills all controllers. Only a copy of the key and the stores survive. Returns the first one's address."""
    address = str(site.items("controller", "ls")[0]["address"])
    shutil.copytree(site.controllers[0].directory / "authority", site.directory / "key", dirs_exist_ok=True)
    while site.controllers:
        controller = site.controllers.pop()
        controller.stop()
        for part in ["archive", "audit", "usage", "wal", "snapshots"]:
            shutil.rmtree(controller.directory / part, ignore_errors=True)
    return address


def restore_command(site: Site, backup: str, address: str, name: str) -> list[str]:
    place = [f"--listen={address}", f"--dir={site.directory / name}"]
    return ["restore", backup, f"--authority={site.directory / 'key'}", *place]


def restore(site: Site, backup: str, address: str, name: str, *flags: str) -> None:
    site.run(*restore_command(site, backup, address, name), *flags)
    site.serve(name)


def back_up(site: Site, keep: int = 9) -> str:
    return site.run("backup", str(site.directory / "backups"), f"--keep={keep}").strip()


def await_statement(site: Site, peer: Site, month: str) -> str:
    """At the end of its recovery, a restored site refuses statements while it compares its records once more."""
    texts: list[str] = []

    def is_printed() -> bool:
        printed = site.call("usage", "statement", f"--peer={peer.name}", month)
        if printed.returncode != 0 and "still recovering" not in printed.stderr:
            raise HarnessError(f"{site.name} prints no statement: {printed.stderr}")
        texts.append(printed.stdout)
        return printed.returncode == 0

    site.wait_until(f"{site.name} prints the statement", is_printed)
    return texts[-1]


class WallClock:
    """The wall clock of the processes that get `environment`."""

    def __init__(self, test: unittest.TestCase) -> None:
        libraries = list(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))
        if not libraries:
            test.skipTest("needs libfaketime")
        directory = tempfile.TemporaryDirectory()
        test.addCleanup(directory.cleanup)
        self.file = Path(directory.name, "offset")
        self.environment = os.environ | {
            "LD_PRELOAD": str(libraries[0]),
            "FAKETIME_TIMESTAMP_FILE": str(self.file),
            "FAKETIME_CACHE_DURATION": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        }

    def set(self, seconds: float) -> None:
        self.write(f"{seconds - time.time():+.0f}")

    def freeze(self, seconds: float) -> None:
        self.write(time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(seconds)))

    def write(self, setting: str) -> None:
        draft = self.file.with_suffix(".new")
        draft.write_text(f"{setting}\n")
        draft.replace(self.file)


class UsageTest(unittest.TestCase):
    def found(self, name: str, environment: Mapping[str, str] = os.environ) -> Site:
        site = Site(name=name, patience_seconds=PATIENCE_S, environment=environment)
        site.flags = [f"--timeout={PATIENCE_S}s"]
        self.addCleanup(site.close)
        site.found("c1", *free_addresses(), "--no-store", "--run-as=agent", "--lend=all=64")
        return site

    def found_for_restores(self, name: str, *flags: str, environment: Mapping[str, str] = os.environ) -> Site:
        """Its recovery is short, and it archives all ended jobs but three."""
        settings = "[ended_jobs]\nkeep = 3\nmin_age_seconds = 0\n"
        site = Site(name=name, patience_seconds=PATIENCE_S, controller_settings=settings, environment=environment)
        site.flags = [f"--timeout={PATIENCE_S}s"]
        self.addCleanup(site.close)
        terms = ["--node-lease=15s", "--loan-term=20s"]
        site.found("c1", *free_addresses(), "--run-as=agent", "--lend=all=64", *terms, *flags)
        return site

    def join(self, home: Site, host: Site, gpus: int = 2) -> None:
        for site in [home, host]:
            site.add_node("n1", *NODE_FLAGS, gpus=gpus)
        home.join(host)

    def statement(self, home: Site, host: Site, month: str = THIS_MONTH) -> str:
        """Waits for all answers, and checks that both sites print the same valid statement."""
        flags = ["usage", "report", "--by=peer", month]
        sites = [home, host]
        home.wait_until("the reports are complete", lambda: not any(site.call(*flags).returncode for site in sites))
        home.wait_until("all is signed", lambda: not any(it["unsigned"] for site in sites for it in site.items(*flags)))
        text = await_statement(home, host, month)
        self.assertEqual(text, await_statement(host, home, month))
        home.run("usage", "verify", "-", stdin=text)
        return text
