"""Counts how often the check before a gang finds a bad link, and measures what it adds to a start with good links."""

import argparse
import statistics
import sys
from contextlib import nullcontext
from typing import Any

from spillway_e2e.network_checks.lab import FAULTS, NODES, LinkLab, busy_cpus, ended


def start_seconds(job: Any) -> float:
    return float(job["attempts"][-1]["started_ms"] - job["submitted_ms"]) / 1000


def summary(seconds: list[float]) -> str:
    return f"median {statistics.median(seconds):.2f} s, at most {max(seconds):.2f} s"


def measure_fault(lab: LinkLab, fault: str, runs: int) -> bool:
    right = 0
    seconds = []
    for run in range(runs):
        node = NODES[run % len(NODES)]
        lab.reset()
        with FAULTS[fault](lab, node):
            job = lab.run_gang_with(node, lab.site)
        seconds.append(start_seconds(job))
        if lab.has_replaced(job, node):
            right += 1
        else:
            print(f"{fault} at {node}: withdrawn {lab.withdrawn()}, attempts {job['attempts']}", flush=True)
    print(f"{fault}: replaced the right node in {right} of {runs} runs; start: {summary(seconds)}", flush=True)
    return right == runs


def time_start(lab: LinkLab, setting: str) -> float:
    lab.site.run("site", "set", f"--network-check-nodes={setting}")
    return start_seconds(ended(lab.site, lab.submit(lab.site)))


def count_pairs(lab: LinkLab) -> int:
    return sum(agent.log.read_text().count("checked the network") for agent in lab.site.nodes) // 2


def measure_good_links(lab: LinkLab, runs: int) -> bool:
    withdrawn = []
    added = []
    pairs_before = count_pairs(lab)
    for _ in range(runs):
        lab.reset()
        # The first gang waits for the agents to reconnect.
        time_start(lab, "off")
        unchecked = time_start(lab, "off")
        added.append(time_start(lab, "4") - unchecked)
        withdrawn += lab.withdrawn()
        if set(lab.site.node_states().values()) != {"ready"}:
            print(lab.site.run("node", "ls", "--reason"), flush=True)
    pairs = count_pairs(lab) - pairs_before
    print(f"good: {len(withdrawn)} withdrawn in {runs} runs with {pairs} pairs; added: {summary(added)}", flush=True)
    return not withdrawn


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--links", nargs="+", choices=["good", *FAULTS], default=["good", *FAULTS])
    parser.add_argument("--runs", type=int, help="20 for each fault and 50 for good links by default")
    parser.add_argument("--busy", action="store_true", help="keeps all CPUs busy meanwhile")
    options = parser.parse_args()
    lab = LinkLab()
    is_met = True
    with busy_cpus() if options.busy else nullcontext():
        for links in options.links:
            if links == "good":
                is_met &= measure_good_links(lab, options.runs or 50)
            else:
                is_met &= measure_fault(lab, links, options.runs or 20)
    return 0 if is_met else 1


if __name__ == "__main__":
    sys.exit(main())
