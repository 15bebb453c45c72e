"""Measures the main figures with default settings, and compares them with those of another build.

The builds take turns, and each run has new sites. Every figure is a cost, so a ratio below 1 means that
BIN_DIR is faster. It exits with 1 if a median is clearly worse than that of the other build.
"""

import argparse
import json
import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

from spillway_e2e.benchmarks.data_sets import push, run_jobs, start_seconds
from spillway_e2e.benchmarks.endpoints import exposed_server
from spillway_e2e.benchmarks.linked_sites import Link, LinkedSites
from spillway_e2e.data.lab import write_files
from spillway_e2e.harness import REPOSITORY, HarnessError, built_programs

MIB = 1 << 20
LARGE_FILES = 4
# Medians of one build differ by up to a fifth between runs on a shared machine.
LOSS_RATIO = 1.3

Figures = dict[str, float]


@dataclass(frozen=True)
class Workload:
    mib: int
    files: int
    nodes: int


def seconds_of(work: Callable[[], object]) -> float:
    """Earlier writes reach the disk first."""
    os.sync()
    began = time.monotonic()
    work()
    return time.monotonic() - began


def write_large_file(path: Path, mib: int) -> None:
    """No two blocks are equal, and none can be compressed."""
    noise = os.urandom(MIB)[16:]
    with path.open("wb") as file:
        for _ in range(mib):
            file.write(os.urandom(16) + noise)


@contextmanager
def linked_sites(programs: Path) -> Iterator[LinkedSites]:
    with (
        tempfile.TemporaryDirectory(prefix="spillway-") as directory,
        closing(LinkedSites(programs, Path(directory))) as sites,
    ):
        sites.start(link=Link(delay_ms=0), controllers=1)
        sites.home.run("quota", "set", "bench", "--storage=100Gi")
        yield sites


def measure_large_files(programs: Path, workload: Workload) -> Figures:
    """A job at a peer gets an upload, and returns it as its result."""
    with linked_sites(programs) as sites:
        home = sites.home
        folder = sites.directory / "large"
        (folder / "0").mkdir(parents=True)
        for number in range(LARGE_FILES):
            write_large_file(folder / "0" / str(number), workload.mib // LARGE_FILES)
        submit = ["job", "run", "--account=bench", f"--upload={folder}", "--site=giga", "--yes", "-o", "name"]
        jobs: list[str] = []
        upload = seconds_of(lambda: jobs.append(home.run(*submit, "--outputs=0", "--", "touch", "0/0").strip()))
        home.run("job", "wait", jobs[0])
        download = seconds_of(lambda: home.run("job", "cp", f"{jobs[0]}:0", str(sites.directory / "copy")))
        return {"upload_s": upload, "into_job_at_peer_s": start_seconds(home.job(jobs[0])), "download_s": download}


def measure_data_set(programs: Path, workload: Workload) -> Figures:
    with linked_sites(programs) as sites:
        folder = sites.directory / "data"
        write_files(folder, workload.files, workload.mib * MIB)
        os.sync()
        pushed = push(sites.home, folder)["push_s"]
        started = start_seconds(run_jobs(sites.home, 1, "test -s d/0/0")[0])
        print(f"  push {pushed:.2f} s, first start {started:.2f} s")
        return {"data_set_push_and_start_s": pushed + started}


def measure_gateway(programs: Path, workload: Workload) -> Figures:
    with exposed_server(programs) as gateway:
        gateway.fetch()
        return {"gateway_download_s": seconds_of(lambda: gateway.drain(f"/bytes?{workload.mib * MIB}"))}


def measure_short_jobs(programs: Path, _: Workload) -> Figures:
    command = [str(REPOSITORY / "chaos/compare/short-jobs.sh"), "--output", "--isolated", "--no-slurm", str(programs)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    found = re.search(r"^Spillway .* in ([\d.]+) s", done.stdout, re.MULTILINE)
    if done.returncode != 0 or done.stderr or not found:
        raise HarnessError(f"short-jobs.sh has failed: {done.stderr}")
    return {"short_jobs_s": float(found[1])}


def measure_idle_leader(programs: Path, workload: Workload) -> Figures:
    command = [str(programs / "federation"), "bench", f"--nodes={workload.nodes}", "--only=idle", "-o", "json"]
    rows = {row["row"]: row for row in json.loads(subprocess.check_output(command))["rows"]}
    print(f"  {rows['enrolment']}")
    # The figure is rounded down.
    return {"idle_leader_cpu_percent": rows["idle"]["leader_cpu_percent"] + 0.5}


MEASUREMENTS = {
    "large-files": measure_large_files,
    "data-set": measure_data_set,
    "gateway": measure_gateway,
    "short-jobs": measure_short_jobs,
    "idle-leader": measure_idle_leader,
}


def take_turns(name: str, builds: list[Path], workload: Workload, rounds: int) -> dict[str, list[float]]:
    """For each figure, the median of each build."""
    samples: dict[str, list[list[float]]] = defaultdict(lambda: [[] for _ in builds])
    for _ in range(rounds):
        for position, programs in enumerate(builds):
            for figure, value in MEASUREMENTS[name](programs, workload).items():
                print(f"  {programs}: {figure}={value:.2f}", flush=True)
                samples[figure][position].append(value)
    return {figure: [statistics.median(values) for values in by_build] for figure, by_build in samples.items()}


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--against", type=Path, metavar="DIR", help="the programs of the other build")
    parser.add_argument("--only", action="append", choices=MEASUREMENTS)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--mib", type=int, default=2_048, help="the size of each transfer")
    parser.add_argument("--files", type=int, default=100_000, help="of the data set")
    parser.add_argument("--nodes", type=int, default=12_500, help="of the idle leader")
    options = parser.parse_args()
    if min(options.rounds, options.mib, options.files) < 1:
        parser.error("--rounds, --mib and --files must be at least 1")
    if options.against and not (options.against / "federation").is_file():
        parser.error(f"--against: {options.against} has no program `federation`")
    return options


def main() -> None:
    options = parse_options()
    builds = [built_programs(), *([options.against.resolve()] if options.against else [])]
    workload = Workload(options.mib, options.files, options.nodes)
    losses = []
    for name in options.only or MEASUREMENTS:
        for figure, (own, *others) in take_turns(name, builds, workload, options.rounds).items():
            print(f"{figure}={own:.2f}", *(f"against={it:.2f} ratio={own / it:.2f}" for it in others), flush=True)
            losses += [figure for other in others if own > other * LOSS_RATIO]
    if losses:
        sys.exit(f"more than {LOSS_RATIO} times the cost of the other build: {', '.join(losses)}")


if __name__ == "__main__":
    main()
