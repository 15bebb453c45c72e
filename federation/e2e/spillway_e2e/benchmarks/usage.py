"""Measures usage reports over many attempts, and what recording costs short jobs.

Usage: run BIN_DIR bench-usage [--arrays N] [--against OTHER_BIN_DIR]
"""

import argparse
import statistics
import time
from contextlib import closing
from pathlib import Path

from spillway_e2e.harness import Daemon, Site, built_programs, free_address, job_file

ARRAY = 10_000
SHORT_JOBS = 3_000
ROUNDS = 5
NODES = ["n1", "n2", "n3", "n4"]


def found(site: Site) -> None:
    # Earlier releases have no built-in store.
    flags = ["--no-store"] if "--no-store" in site.run("init", "--help") else []
    site.found("c1", f"--listen={free_address()}", "--run-as=agent", *flags)


def run_array(site: Site, count: int) -> None:
    site.submit(job_file("short", {"run": {"command": "exit 0"}}), f"--array={count}")
    site.wait_until("all jobs have ended", lambda: not site.run("job", "ls", "--limit=1", "-o", "name"))


def term(site: Site) -> int:
    return max(int(controller["term"]) for controller in site.items("controller", "ls"))


def measure_reports(site: Site, arrays: int) -> None:
    found(site)
    for name in ["c2", "c3"]:
        site.add_controller(name, f"--listen={free_address()}")
    token = site.directory / "token"
    token.write_text(site.run("node", "enroll", "h[01-64]"))
    hollow = ["hollow", "--nodes=h[01-64]", "--gpus=8", f"--token-file={token}"]
    Daemon(site, "hollow", [*site.program("gpu-agent"), *hollow])
    site.wait_until("the nodes are ready", lambda: list(site.node_states().values()).count("ready") == 64)
    for _ in range(arrays):
        run_array(site, ARRAY)
    before = term(site)
    month = time.strftime("--month=%Y-%m", time.gmtime())
    for command in ["report", "report --by=job", "report --by=job -o json", f"export {month}"]:
        began = time.monotonic()
        lines = site.run("usage", *command.split()).count("\n")
        print(f"usage {command}: seconds={time.monotonic() - began:.1f} {lines=}", flush=True)
    stored = sum(file.stat().st_size for file in (site.directory / "c1/usage").iterdir())
    print(f"bytes_per_record={stored / arrays / ARRAY:.0f} elections={term(site) - before}")


def short_job_rate(programs: Path) -> float:
    with closing(Site(programs=programs.resolve(), pause_seconds=0.1)) as site:
        found(site)
        for name in NODES:
            site.add_node(name)
        began = time.monotonic()
        run_array(site, SHORT_JOBS)
        return SHORT_JOBS / (time.monotonic() - began)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--arrays", type=int, default=20, help="of 10,000 jobs each; 0 skips the reports")
    parser.add_argument("--against", type=Path, help="a build whose rate of short jobs is compared")
    options = parser.parse_args()
    if options.arrays:
        with closing(Site(programs=built_programs(), pause_seconds=2)) as site:
            measure_reports(site, options.arrays)
    if not options.against:
        return
    ratios = []
    for _ in range(ROUNDS):
        other = short_job_rate(options.against)
        own = short_job_rate(built_programs())
        ratios.append(own / other)
        print(f"jobs_per_second={own:.0f} other={other:.0f}", flush=True)
    print(f"median_ratio={statistics.median(ratios):.2f}")


if __name__ == "__main__":
    main()
