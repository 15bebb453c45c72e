"""Compares the time from submission to start under `run_as = pool` and `agent`, on one node.

Usage, as root: python3 start_latency.py BIN_DIR [OPTIONS]

By default all 20 submitters run at once and do not wait. The controller and the agent each have a
session of their own, as services do. A kernel with autogroups shares the CPUs between sessions.
"""

import argparse
import glob
import json
import os
import random
import re
import signal
import statistics
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

SUBMITTERS = 20
CLEANUP_SECONDS = 30
JOB_CGROUP = re.compile("spillway-jobs-lab-n1-.*-(lease|sandbox)-")
ADDRESS = "127.0.0.1:17601"
JOB = """
apiVersion: spillway/v1
kind: Job
metadata: {name: short}
spec: {run: {command: "exit 0"}}
"""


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


class Site:
    """One controller, one node with declared GPUs, and submitters with an account each."""

    def __init__(self, programs: Path, directory: Path, has_sessions: bool = True) -> None:
        self.programs = programs
        self.directory = directory
        self.has_sessions = has_sessions
        self.daemons: list[subprocess.Popen[bytes]] = []

    def start(self, *agent_flags: str, gpus: int = 8) -> None:
        site = str(self.directory / "site")
        self.run("admin", "init", "--site=lab", "--trust=declared", "--no-store", "--listen", ADDRESS, "--dir", site)
        self.start_daemon("federation", "serve", "--dir", site)
        token = self.directory / "token"
        token.write_text(self.run("admin", "node", "enroll", "n1"))
        agent = ["--dir", str(self.directory / "n1"), "--token-file", str(token), *agent_flags]
        self.start_daemon("gpu-agent", "run", *agent, f"--declare=b200:{gpus}", "--listen=127.0.0.1:0")
        for user in submitters():
            login = self.run("admin", "user", "add", user, "--role=submitter", "--account", user)
            self.run(user, "login", "-", stdin=login)
        self.run("admin", "job", "run", "-", "--wait", stdin=JOB)

    def start_daemon(self, program: str, *arguments: str) -> None:
        command = [str(self.programs / program), *arguments]
        self.daemons.append(subprocess.Popen(command, stderr=subprocess.DEVNULL, start_new_session=self.has_sessions))

    def stop(self) -> None:
        for daemon in reversed(self.daemons):
            daemon.send_signal(signal.SIGINT)
            daemon.wait()

    def run(self, user: str, *arguments: str, stdin: str = "") -> str:
        command = [str(self.programs / "federation"), "--timeout=10m", *arguments]
        environment = os.environ | {"SPILLWAY_CONFIG": str(self.directory / f"{user}.toml")}
        done = subprocess.run(command, input=stdin, env=environment, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise RuntimeError(f"{arguments}: {done.stderr}")
        return done.stdout

    def submit(self, user: str, load: Load) -> str:
        time.sleep(random.uniform(0, 2 * load.pause_seconds))
        arguments = ["job", "run", "-", "-o", "name", *(["--wait"] if load.waits else [])]
        return self.run(user, *arguments, stdin=JOB).split()[0]

    def measure(self, run_as: str, load: Load) -> Latency:
        self.run("admin", "site", "set", "--run-as", run_as)
        users = submitters() * (load.jobs // SUBMITTERS)
        with ThreadPoolExecutor(load.parallel) as threads:
            ids = set(threads.map(lambda user: self.submit(user, load), users))
        while self.run("admin", "job", "ls", "-o", "name"):
            time.sleep(0.2)
        listed = json.loads(self.run("admin", "job", "ls", "--all", "-o", "json"))["items"]
        measured = [job for job in listed if job["id"] in ids]
        if [job["exit_code"] for job in measured] != [0] * len(ids):
            raise RuntimeError("some jobs have failed")
        self.wait_for_cleanup()
        return Latency(median_until("started_ms", measured), median_until("finished_ms", measured))

    def wait_for_cleanup(self) -> None:
        """Also prevents that the cleanup of one mode slows down the other."""
        deadline = time.monotonic() + CLEANUP_SECONDS
        while left := self.leftovers():
            if time.monotonic() > deadline:
                raise RuntimeError(f"{len(left)} paths are left behind, such as {left[0]}")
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


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, metavar="BIN_DIR")
    parser.add_argument("--jobs", type=int, default=1000, help="jobs for each mode and round")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--gpus", type=int, default=8, help="GPUs of the node")
    parser.add_argument("--wait", action="store_true", help="each submitter waits for its job's end")
    parser.add_argument("--parallel", type=int, default=SUBMITTERS, help="concurrent submissions")
    parser.add_argument("--one-session", action="store_true", help="the daemons share the submitters' session")
    parser.add_argument("--pause", type=float, default=0, help="mean seconds before each submission")
    options = parser.parse_args()
    load = Load(options.jobs, options.wait, options.parallel, options.pause)
    with tempfile.TemporaryDirectory(prefix="spillway-") as directory:
        site = Site(options.programs.resolve(), Path(directory), has_sessions=not options.one_session)
        try:
            site.start(gpus=options.gpus)
            ratios = []
            for _ in range(options.rounds):
                agent = site.measure("agent", load)
                pool = site.measure("pool", load)
                ratios.append(pool.start_ms / agent.start_ms)
                print(
                    f"agent_ms={agent.start_ms:.1f} pool_ms={pool.start_ms:.1f} ratio={ratios[-1]:.2f}",
                    f"agent_end_ms={agent.end_ms:.1f} pool_end_ms={pool.end_ms:.1f}",
                    flush=True,
                )
            print(f"median_ratio={statistics.median(ratios):.2f} leftovers={len(site.leftovers())}")
        finally:
            site.stop()


if __name__ == "__main__":
    main()
