#!/usr/bin/env python3
"""A site's year in about an hour: real programs, whose wall clock goes on by a day whenever a day's jobs are done.

Nodes and controllers are replaced, the site is restored from a backup once, and what the programs keep in memory
and on disk is written down every few days. It fails if anything needs cleaning up, or grows beyond its bounds.

    cargo build --release -p federation-cli -p gpu-agent-daemon
    chaos/year.py --bin target/release
"""

import argparse
import contextlib
import json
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
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

DAYS = 365
NODES = 6
GPUS_PER_NODE = 8
NODES_REPLACED = 40
CONTROLLERS_REPLACED_ON = (40, 85, 130, 230, 280, 330)
RESTORED_ON = 180
BACKED_UP_EVERY = 7
SEEN_EVERY = 5
# Certificates are looked at every ten seconds, and live for 90 days.
DAY_SECONDS_MIN = 0.4

# A leader puts no job away before it has led for as long as they stay.
ENDED_JOBS = "\n[ended_jobs]\nkeep = 2000\nmin_age_seconds = 60\narchive_max_mib = 32\n"
JOBS = """apiVersion: spillway/v1
kind: Job
metadata: {{name: {name}}}
spec:
  array: {{count: {count}}}
  resources: {{gpus: {{count: 1}}}}
  run: {{command: "{command}"}}
"""


class YearError(Exception):
    """The year did not pass unnoticed."""


def all_pids() -> list[int]:
    return [int(entry.name) for entry in Path("/proc").iterdir() if entry.name.isdecimal()]


def environment_with_moved_clock() -> dict[str, str]:
    """What `faketime` gives a program, but for the time itself, which comes from a file."""
    asked = ["faketime", "-m", "--exclude-monotonic", "-f", "+0d", "env", "-0"]
    told = subprocess.run(asked, capture_output=True, text=True, check=True).stdout
    given = dict(line.split("=", 1) for line in told.split("\0") if line)
    return {name: value for name, value in given.items() if name not in {"FAKETIME", "FAKETIME_SHARED"}}


def environment_of(pid: int) -> bytes:
    try:
        return Path(f"/proc/{pid}/environ").read_bytes()
    except OSError:
        return b""


@dataclass
class Process:
    """A controller or an agent, by the name of its log."""

    name: str
    directory: Path
    address: str
    child: subprocess.Popen[bytes]

    def end(self, how: signal.Signals) -> None:
        self.child.send_signal(how)
        self.child.wait(timeout=60)
        for left in Path("/dev/shm").glob(f"*faketime_s*_{self.child.pid}"):
            left.unlink()

    def lose_machine(self) -> None:
        """Ends it and all that it started, and forgets what it had."""
        self.end(signal.SIGKILL)
        mark = f"SPILLWAY_AGENT_DIR={self.directory}\0".encode()
        while started := [pid for pid in all_pids() if mark in environment_of(pid)]:
            for pid in started:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            time.sleep(0.05)
        shutil.rmtree(self.directory)

    def memory_mib(self) -> float:
        status = Path(f"/proc/{self.child.pid}/status").read_text()
        found = re.search(r"VmRSS:\s+(\d+) kB", status)
        return int(found[1]) / 1024 if found else 0.0

    def disk_mib(self) -> float:
        told = subprocess.run(["du", "-sk", self.directory], capture_output=True, text=True, check=False)
        return int(told.stdout.split()[0]) / 1024


@dataclass(frozen=True)
class Seen:
    day: int
    controller_mib: float
    controller_disk_mib: float
    agent_mib: float
    agent_disk_mib: float


@dataclass
class Year:
    """Two sites, one of which works and is looked after."""

    programs: Path
    work: Path
    net: str
    moved: dict[str, str]
    jobs: int
    begun: float = field(default_factory=time.monotonic)
    day: int = 0
    submitted: int = 0
    newest: list[str] = field(default_factory=list)
    names: int = 0
    controllers: list[Process] = field(default_factory=list)
    nodes: list[Process] = field(default_factory=list)
    others: list[Process] = field(default_factory=list)
    dead: list[str] = field(default_factory=list)
    seen: list[Seen] = field(default_factory=list)

    def environment(self) -> dict[str, str]:
        return self.moved | {
            "SPILLWAY_CONFIG": str(self.work / "config.toml"),
            "FAKETIME_TIMESTAMP_FILE": str(self.work / "clock"),
            "FAKETIME_CACHE_DURATION": "1",
        }

    def move_clock(self, day: int) -> None:
        self.day = day
        coming = self.work / "clock.new"
        coming.write_text(f"+{day}d\n")
        coming.rename(self.work / "clock")

    def ask(self, *words: str, site: str = "berlin", given: str = "", is_tried: bool = False) -> str:
        command = [str(self.programs / "federation"), "--context", site, "--timeout", "60s", *words]
        told = subprocess.run(command, input=given, capture_output=True, text=True, env=self.environment(), check=False)
        if told.returncode != 0 and not is_tried:
            raise YearError(f"day {self.day}: {' '.join(words)}: exit {told.returncode}: {told.stderr}")
        return told.stdout

    def start(self, program: str, name: str, directory: Path, address: str, *words: str) -> Process:
        with (self.work / f"{name}.log").open("ab") as log:
            child = subprocess.Popen([self.programs / program, *words], stdout=log, stderr=log, env=self.environment())
        return Process(name, directory, address, child)

    def next_name(self, kind: str) -> tuple[str, Path, str]:
        self.names += 1
        name = f"{kind}{self.names}"
        return name, self.work / name, f"{self.net}.{self.names}"

    def serve(self, name: str, directory: Path, address: str) -> Process:
        with (directory / "controller.toml").open("a") as configuration:
            configuration.write(ENDED_JOBS)
        return self.start("federation", name, directory, address, "serve", "--dir", str(directory))

    def found(self, site: str, *words: str) -> Process:
        name, directory, address = self.next_name("c")
        self.ask("init", "--site", site, "--trust", "declared", "--run-as", "agent", "--dir", str(directory),
                 "--listen", f"{address}:7000", "--metrics", f"{address}:7080", "--no-store", *words)  # fmt: skip
        process = self.serve(name, directory, address)
        self.wait(f"{site} answers", lambda: self.ask("controller", "ls", site=site, is_tried=True) != "")
        return process

    def add_controller(self, *instead_of: str) -> None:
        name, directory, address = self.next_name("c")
        how = ("replace", *instead_of) if instead_of else ("add",)
        self.ask("controller", *how, "--dir", str(directory),
                 "--listen", f"{address}:7000", "--metrics", f"{address}:7080")  # fmt: skip
        self.controllers.append(self.serve(name, directory, address))
        count = len(self.controllers)
        self.wait(f"{count} controllers vote", lambda: self.voters() == count)

    def id_of(self, controller: Process) -> str:
        listed = json.loads(self.ask("controller", "ls", "-o", "json"))["items"]
        return next(str(it["id"]) for it in listed if it["address"] == f"{controller.address}:7000")

    def voters(self) -> int:
        listed = self.ask("controller", "ls", "-o", "json", is_tried=True)
        return len(re.findall(r'"voter": *true', listed))

    def add_node(self, site: str, name: str = "") -> Process:
        new, directory, address = self.next_name("n")
        name = name or new
        # A program sees its clock move within a second, and a token is good for less than a day.
        time.sleep(1.5)
        token = self.ask("node", "enroll", name, site=site)
        secret = self.work / "token"
        secret.write_text(token)
        process = self.start(
            "gpu-agent", name, directory, address, "run", "--dir", str(directory), "--token-file", str(secret),
            "--declare", f"b200:{GPUS_PER_NODE}", "--metrics", f"{address}:7081",
        )  # fmt: skip
        self.wait(f"{name} is ready", lambda: process.child.poll() is not None or self.is_ready(site, name))
        if process.child.poll() is not None:
            raise YearError(f"day {self.day}: {name} ended with {process.child.returncode}")
        return process

    def is_ready(self, site: str, name: str) -> bool:
        listed = json.loads(self.ask("node", "ls", "-o", "json", site=site))["items"]
        return any(node["node"] == name and node["state"] == "ready" for node in listed)

    def wait(self, what: str, is_so: Callable[[], bool], seconds: float = 120.0) -> None:
        end = time.monotonic() + seconds
        while not is_so():
            if time.monotonic() > end:
                raise YearError(f"day {self.day}: not within {seconds:.0f} s: {what}")
            for process in (*self.controllers, *self.nodes, *self.others):
                if process.child.poll() is not None:
                    raise YearError(f"day {self.day}: {process.name} ended with {process.child.returncode}")
            time.sleep(0.2)

    def unfinished(self) -> int:
        """Jobs that wait or run, as the leader tells."""
        for controller in self.controllers:
            try:
                with urllib.request.urlopen(f"http://{controller.address}:7080/metrics", timeout=5) as answer:
                    told = answer.read().decode()
            except OSError:
                continue
            if re.search(r"^spillway_raft_is_leader\S* 1$", told, re.MULTILINE):
                counts = re.findall(
                    r'^spillway_jobs\{state="(queued|starting|running|stopping)"\} (\d+)$', told, re.MULTILINE
                )
                return sum(int(count) for _, count in counts)
        return sys.maxsize

    def submit(self, count: int) -> None:
        command = random.choice(("true", "true", "echo $SPILLWAY_ARRAY_INDEX", "exit 3"))
        file = JOBS.format(name=f"day-{self.day}", count=count, command=command)
        told = self.ask("job", "run", "-", "-o", "name", "--request-id", f"day-{self.day}-{self.submitted}", given=file)
        self.newest = told.split()
        self.submitted += count

    def replace_node(self, nth: int) -> None:
        old = self.nodes.pop(0)
        name = ""
        if nth % 3 == 0:  # Planned.
            self.ask("node", "drain", old.name, "--reason", "its lease ends", "--wait")
            old.end(signal.SIGTERM)
            self.ask("node", "rm", old.name)
            shutil.rmtree(old.directory)
        elif nth % 3 == 1:  # Dead.
            old.lose_machine()
            self.dead.append(old.name)
        else:  # Installed anew.
            old.lose_machine()
            name = old.name
        self.nodes.append(self.add_node("berlin", name))

    def is_removed(self, node: str) -> bool:
        self.ask("node", "rm", "--force", node, is_tried=True)
        return f'"{node}"' not in self.ask("node", "ls", "-o", "json")

    def replace_controller(self, nth: int) -> None:
        old = self.controllers.pop(0)
        known_as = self.id_of(old)
        if nth % 2 == 0:  # Planned.
            self.controllers.insert(0, old)
            self.add_controller()
            self.controllers.remove(old)
            self.ask("controller", "remove", known_as)
            old.end(signal.SIGTERM)
        else:  # Dead.
            old.end(signal.SIGKILL)
            time.sleep(10)  # It is refused while the leader has just heard it.
            self.add_controller(known_as)
        shutil.rmtree(old.directory)

    def restore(self) -> None:
        """All controllers are lost but for one's authority."""
        old = self.controllers
        self.controllers = []
        for controller in old:
            controller.end(signal.SIGKILL)
        name, directory, _ = self.next_name("c")
        address = old[0].address
        backup = max((self.work / "backups").iterdir(), key=lambda path: int(path.suffix[1:]))
        self.ask("restore", str(backup), "--authority", str(old[0].directory), "--dir", str(directory),
                 "--listen", f"{address}:7000", "--metrics", f"{address}:7080")  # fmt: skip
        shutil.copytree(old[0].directory / "archive", directory / "archive", dirs_exist_ok=True)
        self.controllers = [self.serve(name, directory, address)]
        self.wait("the site is restored", lambda: self.voters() == 1)
        for controller in old:
            shutil.rmtree(controller.directory)
        # Nodes that were removed since the backup are there again.
        listed = json.loads(self.ask("node", "ls", "-o", "json"))["items"]
        known = {node.name for node in self.nodes}
        self.dead = [node["node"] for node in listed if node["node"] not in known]
        self.add_controller()
        self.add_controller()

    def look(self) -> None:
        self.seen.append(
            Seen(
                self.day,
                max(controller.memory_mib() for controller in self.controllers),
                max(controller.disk_mib() for controller in self.controllers),
                max(node.memory_mib() for node in self.nodes),
                max(node.disk_mib() for node in self.nodes),
            )
        )
        now = self.seen[-1]
        print(
            f"{time.monotonic() - self.begun:5.0f} s, day {now.day:3}: {self.submitted:6} jobs; "
            f"controller {now.controller_mib:5.0f} MiB, {now.controller_disk_mib:5.0f} MiB on disk; "
            f"agent {now.agent_mib:4.0f} and {now.agent_disk_mib:4.0f}",
            flush=True,
        )

    def begin(self) -> None:
        self.move_clock(0)
        (self.work / "backups").mkdir()
        self.controllers.append(self.found("berlin"))
        self.others.append(self.found("gigafactory", "--lend", "all=8"))
        self.add_controller()
        self.add_controller()
        for _ in range(NODES):
            self.nodes.append(self.add_node("berlin"))
        self.others.append(self.add_node("gigafactory"))
        self.ask("join", "-", site="gigafactory", given=self.ask("invite"))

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
        if self.day == RESTORED_ON:
            self.restore()
        if self.day % BACKED_UP_EVERY == 0:
            self.ask("backup", str(self.work / "backups" / f"berlin.{self.day}"))
        if self.day % SEEN_EVERY == 0:
            self.look()
        due = self.jobs * self.day // DAYS
        while self.submitted < due:
            self.submit(min(due - self.submitted, 1000))
        # A day's jobs may wait for the next day.
        self.wait("the day's jobs run", lambda: self.unfinished() <= self.jobs // DAYS, seconds=600)
        time.sleep(max(0.0, begun + DAY_SECONDS_MIN - time.monotonic()))

    def judge(self) -> None:
        self.wait("all jobs end", lambda: self.unfinished() == 0, seconds=600)
        self.wait("dead nodes are removed", lambda: all(self.is_removed(node) for node in self.dead))
        self.look()
        listed = json.loads(self.ask("node", "ls", "-o", "json"))["items"]
        if sorted(node["node"] for node in listed) != sorted(node.name for node in self.nodes):
            raise YearError(f"other nodes are listed than there are: {listed}")
        for job in random.sample(self.newest, 10):
            if json.loads(self.ask("job", "show", job, "-o", "json"))["state"] != "finished":
                raise YearError(f"{job} has not finished")
        print(self.ask("doctor"))
        if self.day < DAYS:
            return
        early = [seen for seen in self.seen if DAYS // 4 <= seen.day < DAYS // 2]
        late = [seen for seen in self.seen if seen.day >= DAYS * 3 // 4]
        for what in ("controller_mib", "controller_disk_mib", "agent_mib", "agent_disk_mib"):
            before, after = (max(getattr(seen, what) for seen in part) for part in (early, late))
            print(f"{what}: at most {before:.0f} in the second quarter, {after:.0f} in the last")
            if after > before * 1.25 + 8:
                raise YearError(f"{what} grows")

    def end(self) -> None:
        for process in (*self.controllers, *self.nodes, *self.others):
            process.end(signal.SIGKILL)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--bin", type=Path, required=True, help="where `federation` and `gpu-agent` are")
    parser.add_argument("--jobs", type=int, default=500_000)
    parser.add_argument("--days", type=int, default=DAYS, help="stop after so many")
    arguments = parser.parse_args()
    if shutil.which("faketime") is None:
        parser.error("install `faketime`")
    work = Path(tempfile.mkdtemp(prefix="spillway-year-"))
    # Addresses of its own, so that no other process has the port.
    net = f"127.{random.randint(20, 219)}.{random.randint(1, 250)}"
    year = Year(arguments.bin.resolve(), work, net, environment_with_moved_clock(), arguments.jobs)
    try:
        year.begin()
        while year.day < arguments.days:
            year.pass_day()
        year.judge()
    except YearError as error:
        print(f"{error}\nlogs are in {work}", file=sys.stderr)
        return 1
    finally:
        year.end()
    shutil.rmtree(work)
    return 0


if __name__ == "__main__":
    sys.exit(main())
