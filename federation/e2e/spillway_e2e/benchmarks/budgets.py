"""Measures by how much a job at each of two sites exceeds a hard budget."""

import argparse
import tempfile
from contextlib import closing
from pathlib import Path

from spillway_e2e.benchmarks.linked_sites import Link, LinkedSites
from spillway_e2e.billing.trainers import budget, has_resumed, start_trainer
from spillway_e2e.harness import built_programs
from spillway_e2e.usage.lab import await_state, report

GPUS = 8
# Both jobs together spend it in 9 s.
BUDGET_HOURS = 0.04


def measure(sites: LinkedSites, is_cut: bool) -> None:
    home = sites.home
    home.run("quota", "set", "acme", "--max=16")
    jobs = [start_trainer(home, site, GPUS) for site in [home, sites.host]]
    home.run("quota", "set", "acme", f"--budget-hours={BUDGET_HOURS}", "--budget-period=once", "--budget-mode=stop")
    if is_cut:
        sites.set_link(is_up=False)
    for job in jobs:
        await_state(home, job, "queued")
    if is_cut:
        sites.set_link(is_up=True)
    home.wait_until("the host has billed", lambda: not report(home, "--by=peer")[sites.host.name]["unsigned"])
    excess = (budget(home)["used_hours"] - BUDGET_HOURS) * 3600 / GPUS
    home.run("quota", "set", "acme", "--budget-hours=100")
    resumed = [has_resumed(home, job) for job in jobs]
    print(f"cut={is_cut} excess_job_seconds={excess:.1f} resumed={resumed}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--host", type=Path, help="the programs of the host, such as an earlier release")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, closing(LinkedSites(built_programs(), Path(folder))) as sites:
        sites.host.programs = options.host or sites.host.programs
        sites.home.pause_seconds = 1
        sites.start(link=Link(delay_ms=0), controllers=1, flags=["--node-lease=30s", "--loan-term=60s"])
        for is_cut in [False, True]:
            measure(sites, is_cut)


if __name__ == "__main__":
    main()
