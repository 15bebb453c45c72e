#!/usr/bin/env python3
"""A site's year, accelerated: real programs, whose wall clock goes on by a day whenever a day's jobs are done.

Nodes and controllers are replaced, the site is restored from a backup once, and what the programs keep in memory
and on disk is written down every few days. It fails if anything needs cleaning up, or grows beyond its bounds.

    cargo build --release
    chaos/year.py --bin target/release
    chaos/year.py --bin target/debug --jobs 365 --days 12 --restore-on 8    # a short run through the restore
"""

import argparse
import contextlib
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
from dataclasses import dataclass, field, replace
from pathlib import Path

from spillway_e2e.harness import Daemon, HarnessError, Site, job_file

DAYS = 365
NODES = 6
NODES_REPLACED = 40
CONTROLLERS_REPLACED_ON = (40, 85, 130, 230, 280, 330)
RESTORED_ON = 180
BACKED_UP_EVERY = 7
SEEN_EVERY = 5
TIMEOUT = "--timeout=60s"
# Leases run on the monotonic clock, which is not accelerated. A restored site starts no job for a node lease plus
# a loan term: 20 minutes with the default terms.
TERMS = ("--node-lease=15s", "--loan-term=30s")
# Certificates are looked at every ten seconds, and live for 90 days.
DAY_SECONDS_MIN = 0.4
# faketime compares whole seconds, so its cache of one second lasts for up to two.
CLOCK_CACHE_SECONDS = 2.1

# A leader puts no job away before it has led for as long as they stay.
ENDED_JOBS = "[ended_jobs]\nkeep = 2000\nmin_age_seconds = 60\narchive_max_mib = 32\n"


def all_pids() -> list[int]:
    return [int(entry.name) for entry in Path("/proc").iterdir() if entry.name.isdecimal()]


def environment_with_moved_clock(clock: Path) -> dict[str, str]:
    """What `faketime` gives a program, but for the time itself, which comes from a file."""
    asked = ["faketime", "-m", "--exclude-monotonic", "-f", "+0d", "env", "-0"]
    told = subprocess.run(asked, capture_output=True, text=True, check=True).stdout
    given = dict(line.split("=", 1) for line in told.split("\0") if line)
    kept = {name: value for name, value in given.items() if name not in {"FAKETIME", "FAKETIME_SHARED"}}
    return kept | {"FAKETIME_TIMESTAMP_FILE": str(clock), "FAKETIME_CACHE_DURATION": "1"}


def environment_of(pid: int) -> bytes:
    try:
        return Path(f"/proc/{pid}/environ").read_bytes()
    except OSError:
        return b""


def end(daemon: Daemon, how: signal.Signals = signal.SIGKILL) -> None:
    daemon.stop(how)
    for left in Path("/dev/shm").glob(f"*faketime_s*_{daemon.process.pid}"):
        left.unlink()


def lose_machine(node: Daemon) -> None:
    """Ends the agent and all that it started, and forgets what it had."""
    end(node)
    mark = f"SPILLWAY_AGENT_DIR={node.directory}\0".encode()
    while started := [pid for pid in all_pids() if mark in environment_of(pid)]:
        for pid in started:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        time.sleep(0.05)
    shutil.rmtree(node.directory)


def memory_mib(daemon: Daemon) -> float:
    found = re.search(r"VmRSS:\s+(\d+) kB", Path(f"/proc/{daemon.process.pid}/status").read_text())
    return int(found[1]) / 1024 if found else 0.0


def disk_mib(daemon: Daemon) -> float:
    told = subprocess.run(["du", "-sk", daemon.directory], capture_output=True, text=True, check=False)
    return int(told.stdout.split()[0]) / 1024


@dataclass(frozen=True)
class Seen:
    day: int
    controller_mib: float
    controller_disk_mib: float
    agent_mib: float
    agent_disk_mib: float


@dataclass(kw_only=True)
class Year(Site):
    """A site that works and is looked after. Its peer shares its directory and its list of daemons."""

    net: str
    jobs: int
    restored_on: int
    begun: float = field(default_factory=time.monotonic)
    day: int = 0
    submitted: int = 0
    newest: list[str] = field(default_factory=list)
    # The address of each machine that there has been.
    hosts: dict[str, str] = field(default_factory=dict)
    dead: list[str] = field(default_factory=list)
    seen: list[Seen] = field(default_factory=list)

    def move_clock(self, day: int) -> None:
        self.day = day
        coming = self.directory / "clock.new"
        coming.write_text(f"+{day}d\n")
        coming.rename(self.directory / "clock")

    def new_machine(self, kind: str) -> str:
        number = len(self.hosts) + 1
        self.hosts[f"{kind}{number}"] = f"{self.net}.{number}"
        return f"{kind}{number}"

    def addresses(self, controller: str) -> list[str]:
        return [f"--listen={self.hosts[controller]}:7000", f"--metrics={self.hosts[controller]}:7080"]

    def new_controller(self) -> None:
        name = self.new_machine("c")
        self.add_controller(name, *self.addresses(name))

    def new_node(self, site: Site, name: str = "") -> None:
        machine = self.new_machine("n")
        # A token from a controller that still sees the previous day would have expired.
        time.sleep(CLOCK_CACHE_SECONDS)
        site.add_node(name or machine, f"--metrics={self.hosts[machine]}:7081")

    def unfinished(self) -> int:
        """Jobs that wait or run, as the leader tells."""
        for controller in self.controllers:
            try:
                with urllib.request.urlopen(f"http://{self.hosts[controller.name]}:7080/metrics", timeout=5) as answer:
                    told = answer.read().decode()
            except OSError:
                continue
            if re.search(r"^spillway_raft_is_leader\S* 1$", told, re.MULTILINE):
                counts = re.findall(
                    r'^spillway_jobs\{state="(queued|starting|running|stopping)"\} (\d+)$', told, re.MULTILINE
                )
                return sum(int(count) for _, count in counts)
        return sys.maxsize

    def submit_array(self, count: int) -> None:
        command = random.choice(("true", "true", "echo $SPILLWAY_ARRAY_INDEX", "exit 3"))
        spec = {"array": {"count": count}, "resources": {"gpus": {"count": 1}}, "run": {"command": command}}
        self.newest = self.submit(job_file(f"day-{self.day}", spec), f"--request-id=day-{self.day}-{self.submitted}")
        self.submitted += count

    def replace_node(self, nth: int) -> None:
        old = self.nodes.pop(0)
        name = ""
        if nth % 3 == 0:  # Planned.
            self.run("node", "drain", old.name, "--reason", "its lease ends", "--wait")
            end(old, signal.SIGTERM)
            self.run("node", "rm", old.name)
            shutil.rmtree(old.directory)
        elif nth % 3 == 1:  # Dead.
            lose_machine(old)
            self.dead.append(old.name)
        else:  # Installed anew.
            lose_machine(old)
            name = old.name
        self.new_node(self, name)

    def is_removed(self, node: str) -> bool:
        self.run("node", "rm", "--force", node, check=False)
        return node not in self.node_states()

    def replace_controller(self, nth: int) -> None:
        old = self.controllers[0]
        address = f"{self.hosts[old.name]}:7000"
        known_as = next(str(it["id"]) for it in self.items("controller", "ls") if it["address"] == address)
        if nth % 2 == 0:  # Planned.
            self.new_controller()
            self.run("controller", "remove", known_as)
            end(self.controllers.pop(0), signal.SIGTERM)
        else:  # Dead.
            end(self.controllers.pop(0))
            time.sleep(10)  # It is refused while the leader has just heard it.
            name = self.new_machine("c")
            self.run("controller", "replace", known_as, f"--dir={self.directory / name}", *self.addresses(name))
            self.serve(name)
        shutil.rmtree(old.directory)

    def restore(self) -> None:
        """All controllers are lost but for one's authority."""
        old = self.controllers
        self.controllers = []
        for controller in old:
            end(controller)
        name = self.new_machine("c")
        self.hosts[name] = self.hosts[old[0].name]
        directory = self.directory / name
        backup = max((self.directory / "backups").iterdir(), key=lambda path: int(path.suffix[1:]))
        self.run("restore", str(backup), f"--authority={old[0].directory}", f"--dir={directory}", *self.addresses(name))
        self.serve(name)
        for controller in old:
            shutil.rmtree(controller.directory)
        # Nodes that were removed since the backup are there again.
        known = {node.name for node in self.nodes}
        self.dead = [node for node in self.node_states() if node not in known]
        self.new_controller()
        self.new_controller()

    def look(self) -> None:
        now = Seen(
            self.day,
            max(map(memory_mib, self.controllers)),
            max(map(disk_mib, self.controllers)),
            max(map(memory_mib, self.nodes)),
            max(map(disk_mib, self.nodes)),
        )
        self.seen.append(now)
        print(
            f"{time.monotonic() - self.begun:5.0f} s, day {now.day:3}: {self.submitted:6} jobs; "
            f"controller {now.controller_mib:5.0f} MiB, {now.controller_disk_mib:5.0f} MiB on disk; "
            f"agent {now.agent_mib:4.0f} and {now.agent_disk_mib:4.0f}",
            flush=True,
        )

    def begin(self) -> None:
        self.move_clock(0)
        (self.directory / "backups").mkdir()
        peer = replace(self, name="gigafactory", flags=["--context=gigafactory", TIMEOUT], controllers=[], nodes=[])
        for site, lending in [(self, []), (peer, ["--lend=all=8"])]:
            name = self.new_machine("c")
            site.found(name, "--run-as=agent", "--no-store", *TERMS, *self.addresses(name), *lending)
        self.new_controller()
        self.new_controller()
        for _ in range(NODES):
            self.new_node(self)
        self.new_node(peer)
        peer.join(self)

    def pass_day(self) -> None:
        begun = time.monotonic()
        self.move_clock(self.day + 1)
        nodes_due = self.day * NODES_REPLACED // DAYS
        if nodes_due != (self.day - 1) * NODES_REPLACED // DAYS:
            self.replace_node(nodes_due)
        # One that had jobs is refused until they have surely ended.
        self.dead = [node for node in self.dead if not self.is_removed(node)]
        if self.day in CONTROLLERS_REPLACED_ON:
            self.replace_controller(CONTROLLERS_REPLACED_ON.index(self.day))
        if self.day == self.restored_on:
            self.restore()
        if self.day % BACKED_UP_EVERY == 0:
            self.run("backup", str(self.directory / "backups" / f"berlin.{self.day}"))
        if self.day % SEEN_EVERY == 0:
            self.look()
        due = self.jobs * self.day // DAYS
        while self.submitted < due:
            self.submit_array(min(due - self.submitted, 1000))
        # A day's jobs may wait for the next day.
        self.wait_until("the day's jobs run", lambda: self.unfinished() <= self.jobs // DAYS, seconds=600)
        time.sleep(max(0.0, begun + DAY_SECONDS_MIN - time.monotonic()))

    def judge(self) -> None:
        self.wait_until("all jobs end", lambda: self.unfinished() == 0, seconds=600)
        self.wait_until("dead nodes are removed", lambda: all(self.is_removed(node) for node in self.dead))
        self.look()
        listed = self.items("node", "ls")
        if sorted(node["node"] for node in listed) != sorted(node.name for node in self.nodes):
            raise HarnessError(f"other nodes are listed than there are: {listed}")
        for job in random.sample(self.newest, min(10, len(self.newest))):
            if self.job(job)["state"] != "finished":
                raise HarnessError(f"{job} has not finished")
        print(self.run("doctor"))
        if self.day < DAYS:
            return
        early = [seen for seen in self.seen if DAYS // 4 <= seen.day < DAYS // 2]
        late = [seen for seen in self.seen if seen.day >= DAYS * 3 // 4]
        for what in ("controller_mib", "controller_disk_mib", "agent_mib", "agent_disk_mib"):
            before, after = (max(getattr(seen, what) for seen in part) for part in (early, late))
            print(f"{what}: at most {before:.0f} in the second quarter, {after:.0f} in the last")
            if after > before * 1.25 + 8:
                raise HarnessError(f"{what} grows")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--bin", type=Path, required=True, help="where `federation` and `gpu-agent` are")
    parser.add_argument("--jobs", type=int, default=500_000)
    parser.add_argument("--days", type=int, default=DAYS, help="stop after so many")
    parser.add_argument("--restore-on", type=int, default=RESTORED_ON, metavar="DAY", help="the day of the restore")
    arguments = parser.parse_args()
    if arguments.restore_on <= BACKED_UP_EVERY:
        parser.error(f"--restore-on must be after the first backup, on day {BACKED_UP_EVERY}")
    if shutil.which("faketime") is None:
        parser.error("install `faketime`")
    work = Path(tempfile.mkdtemp(prefix="spillway-year-"))
    # Addresses of its own, so that no other process has the port.
    net = f"127.{random.randint(20, 219)}.{random.randint(1, 250)}"
    year = Year(
        name="berlin",
        programs=arguments.bin.resolve(),
        directory=work,
        flags=["--context=berlin", TIMEOUT],
        environment=environment_with_moved_clock(work / "clock"),
        patience_seconds=120,
        controller_settings=ENDED_JOBS,
        net=net,
        jobs=arguments.jobs,
        restored_on=arguments.restore_on,
    )
    try:
        year.begin()
        while year.day < arguments.days:
            year.pass_day()
        year.judge()
    except HarnessError as error:
        print(f"day {year.day}: {error}\nlogs are in {work}", file=sys.stderr)
        print(year.run("doctor", check=False), file=sys.stderr)
        return 1
    finally:
        for daemon in year.daemons:
            if not daemon.is_stopped:
                end(daemon)
    shutil.rmtree(work)
    return 0


if __name__ == "__main__":
    sys.exit(main())
