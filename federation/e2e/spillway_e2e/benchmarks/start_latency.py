"""Compares the time from submission to start under `run_as = pool` and `agent`, on one node.

Usage, as root: run BIN_DIR bench-start-latency [OPTIONS]

By default all 20 submitters run at once and do not wait. The controller and the agent each have a
session of their own, as services do. A kernel with autogroups shares the CPUs between sessions.
Exits with 1 if `pool` starts more than 10 ms behind `agent`, in the median of the rounds.

Isolation delays a burst much more if the daemons and the submitters share one CPU cgroup, or if the jobs differ too
much to use spare sandboxes.
"""

import argparse
import glob
import math
import os
import random
import re
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from spillway_e2e.harness import HarnessError, Site, built_programs, free_address, job_file

SUBMITTERS = 20
DIFFERENCE_MAX_MS = 10
CLEANUP_SECONDS = 30
JOB_CGROUP = re.compile("spillway-jobs-lab-n1-.*-(lease|sandbox)-")
ADDRESS = free_address()
JOB = job_file("short", {"run": {"command": "exit 0"}})


@dataclass
class Load:
    jobs: int
    waits: bool
    parallel: int
    pause_seconds: float


@dataclass
class Latency:
    """Medians of the time since submission."""

    start_ms: float
    end_ms: float


class Bench(Site):
    """One controller, one node with declared GPUs, and submitters with an account each."""

    def __init__(self, programs: Path, has_sessions: bool = True) -> None:
        super().__init__(programs=programs, flags=["--timeout=10m"], has_logs=False, has_sessions=has_sessions)

    def start(self, *agent_flags: str, gpus: int = 8) -> None:
        self.found("site", f"--listen={ADDRESS}", "--no-store")
        self.add_node("n1", "--listen=127.0.0.1:0", *agent_flags, gpus=gpus)
        for user in submitters():
            login = self.run("user", "add", user, "--role=submitter", "--account", user)
            self.run("login", "-", self.config_flag(user), stdin=login)
        self.submit(JOB, "--wait")

    def config_flag(self, user: str) -> str:
        return f"--config={self.directory}/{user}.toml"

    def submit_as(self, user: str, load: Load) -> str:
        time.sleep(random.uniform(0, 2 * load.pause_seconds))
        return self.submit(JOB, self.config_flag(user), *(["--wait"] if load.waits else []))[0]

    def measure(self, run_as: str, load: Load) -> Latency:
        self.run("site", "set", "--run-as", run_as)
        users = submitters() * (load.jobs // SUBMITTERS)
        with ThreadPoolExecutor(load.parallel) as threads:
            ids = set(threads.map(lambda user: self.submit_as(user, load), users))
        self.wait_until("all jobs end", lambda: not self.run("job", "ls", "-o", "name"), seconds=math.inf)
        measured = [job for job in self.items("job", "ls", "--all") if job["id"] in ids]
        if [job["exit_code"] for job in measured] != [0] * len(ids):
            raise HarnessError("some jobs have failed")
        self.wait_for_cleanup()
        return Latency(median_until("started_ms", measured), median_until("finished_ms", measured))

    def wait_for_cleanup(self) -> None:
        """Also prevents that the cleanup of one mode slows down the other."""
        deadline = time.monotonic() + CLEANUP_SECONDS
        while left := self.leftovers():
            if time.monotonic() > deadline:
                raise HarnessError(f"{len(left)} paths are left behind, such as {left[0]}")
            time.sleep(0.2)

    def leftovers(self) -> list[str]:
        cgroups = [path for path, _, _ in os.walk("/sys/fs/cgroup") if JOB_CGROUP.search(path)]
        attempts = self.directory / "n1/attempts"
        return [*cgroups, *glob.glob(f"{attempts}/*/private"), *glob.glob(f"{attempts}/spare-*")]


def median_until(key: str, jobs: list[dict[str, Any]]) -> float:
    # The times are whole milliseconds, so the median is interpolated.
    return statistics.median_grouped(float(job[key] - job["submitted_ms"]) for job in jobs)


def submitters() -> list[str]:
    return [f"user{number}" for number in range(SUBMITTERS)]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", type=int, default=1000, help="jobs for each mode and round")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--gpus", type=int, default=8, help="GPUs of the node")
    parser.add_argument("--wait", action="store_true", help="each submitter waits for its job's end")
    parser.add_argument("--parallel", type=int, default=SUBMITTERS, help="concurrent submissions")
    parser.add_argument("--one-session", action="store_true", help="the daemons share the submitters' session")
    parser.add_argument("--pause", type=float, default=0, help="mean seconds before each submission")
    options = parser.parse_args()
    load = Load(options.jobs, options.wait, options.parallel, options.pause)
    ratios = []
    differences = []
    with closing(Bench(built_programs(), has_sessions=not options.one_session)) as site:
        site.start(gpus=options.gpus)
        for _ in range(options.rounds):
            agent = site.measure("agent", load)
            pool = site.measure("pool", load)
            ratios.append(pool.start_ms / agent.start_ms)
            differences.append(pool.start_ms - agent.start_ms)
            print(
                f"agent_ms={agent.start_ms:.1f} pool_ms={pool.start_ms:.1f} ratio={ratios[-1]:.2f}",
                f"difference_ms={differences[-1]:.1f} agent_end_ms={agent.end_ms:.1f} pool_end_ms={pool.end_ms:.1f}",
                flush=True,
            )
        ratio = statistics.median(ratios)
        difference = statistics.median(differences)
        print(f"median_ratio={ratio:.2f} median_difference_ms={difference:.1f} leftovers={len(site.leftovers())}")
    return int(difference > DIFFERENCE_MAX_MS)


if __name__ == "__main__":
    sys.exit(main())
