"""Measures a sweep over one data set, on two isolated nodes of a peer. Each round has new sites.

Usage, as root, with nft and free space for five copies of the data set:
run BIN_DIR bench-data-sets [--mib N] [--files N] [--jobs N] [--factor N]
"""

import argparse
import os
import re
import shutil
import statistics
import subprocess
import tempfile
import time
from contextlib import closing
from pathlib import Path
from typing import Any

from spillway_e2e.benchmarks.linked_sites import Link, LinkedSite, LinkedSites
from spillway_e2e.data.lab import write_files
from spillway_e2e.harness import Daemon, HarnessError, built_programs

MIB = 1 << 20
NAME = "bench/images"
LATER_JOBS = 10
# Each node runs four jobs at a time, so a sweep needs both.
JOB_FLAGS = ["--account=bench", f"--data={NAME}:d", "--site=giga", "--gpus=2", "-o", "name"]


def peak_mib(daemon: Daemon) -> float:
    return int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{daemon.process.pid}/status").read_text())[0]) / 1024


def fetched_bytes(site: LinkedSite, node: Daemon) -> float:
    port = re.findall(r":(\d+)/metrics", node.log.read_text())[0]
    command = site.inside("curl", "--silent", "--noproxy", "*", f"http://127.0.0.1:{port}/metrics")
    metrics = subprocess.check_output(command, text=True)
    return float(re.findall(r"^spillway_agent_input_fetched_bytes_total\S* (\S+)", metrics, re.MULTILINE)[0])


def push(home: LinkedSite, folder: Path) -> dict[str, float]:
    command = [*home.program("federation"), *home.flags, "data", "push", str(folder), NAME]
    quiet = [(os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_WRONLY, 0)]
    began = time.monotonic()
    _, status, usage = os.wait4(os.posix_spawnp(command[0], command, home.client_environment(), file_actions=quiet), 0)
    if status != 0:
        raise HarnessError("`data push` has failed")
    return {"push_s": time.monotonic() - began, "push_peak_mib": usage.ru_maxrss / 1024}


def run_jobs(home: LinkedSite, count: int, script: str) -> list[Any]:
    jobs = [home.run("job", "run", *JOB_FLAGS, "--", "sh", "-c", script).strip() for _ in range(count)]
    for job in jobs:
        home.run("job", "wait", job)
    return [home.job(job) for job in jobs]


def start_seconds(job: Any) -> float:
    return float(job["started_ms"] - job["submitted_ms"]) / 1000


def measure(sites: LinkedSites, files: int, size: int, jobs: int) -> dict[str, float]:
    home = sites.home
    host = sites.host
    host.add_node("n2", "--listen=0.0.0.0:0", "--metrics=127.0.0.1:0")
    host.run("site", "set", "--lend=all=16")
    home.run("quota", "set", "bench", "--storage=100Gi")
    folder = sites.directory / "data"
    write_files(folder, files, size)
    os.sync()
    figures = push(home, folder)

    before = host.link_bytes("received")
    sweep = run_jobs(home, jobs, "test -s d/0/0 && sleep 2")
    figures["first_start_s"] = start_seconds(sweep[0])
    run_jobs(home, 1, f"test $(find d -type f | wc -l) = {files}")
    later = [start_seconds(run_jobs(home, 1, "test -s d/0/0")[0]) for _ in range(LATER_JOBS)]
    figures["later_start_median_s"] = statistics.median(later)
    figures["later_start_max_s"] = max(later)
    figures["link_copies"] = (host.link_bytes("received") - before) / size
    for node in host.nodes:
        figures[f"{node.name}_copies"] = fetched_bytes(host, node) / size

    (folder / "0/0").write_bytes(b"changed")
    figures["new_version_push_s"] = push(home, folder)["push_s"]
    shutil.rmtree(folder)
    before = host.link_bytes("received")
    figures["new_version_start_s"] = start_seconds(run_jobs(home, 1, "grep -q changed d/0/0")[0])
    figures["new_version_link_mib"] = (host.link_bytes("received") - before) / MIB

    figures["controller_peak_mib"] = max(map(peak_mib, home.controllers + host.controllers))
    figures["store_peak_mib"] = max(peak_mib(home.store), peak_mib(host.store))
    figures["agent_peak_mib"] = max(map(peak_mib, host.nodes))
    return figures


def run_round(files: int, arguments: argparse.Namespace) -> dict[str, float]:
    with (
        tempfile.TemporaryDirectory(prefix="spillway-") as directory,
        closing(LinkedSites(built_programs(), Path(directory))) as sites,
    ):
        sites.start(link=Link(delay_ms=arguments.delay_ms), controllers=1)
        figures = measure(sites, files, arguments.mib * MIB, arguments.jobs)
        # Removing the files can take minutes.
        print(f"files={files}", *(f"{name}={value:.2f}" for name, value in figures.items()), flush=True)
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--mib", type=int, default=2048, help="the size of the data set, in both rounds")
    parser.add_argument("--files", type=int, default=100_000)
    parser.add_argument("--jobs", type=int, default=20)
    parser.add_argument("--factor", type=int, default=10, help="multiplies the files of the second round; 1 omits it")
    parser.add_argument("--delay-ms", type=int, default=0, help="each way; it also limits the link to 500 Mbit/s")
    arguments = parser.parse_args()
    few = run_round(arguments.files, arguments)
    if arguments.factor > 1:
        many = run_round(arguments.files * arguments.factor, arguments)
        compared = [name for name in few if name.endswith(("_s", "_peak_mib"))]
        print("ratios:", *(f"{name}={many[name] / few[name]:.2f}" for name in compared))


if __name__ == "__main__":
    main()
