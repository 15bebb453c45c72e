"""Runs two builds of one Rust benchmark in turns, and compares the medians of their rows.

It reads `placement`, `leader`, `queue` and `against_etcd`. `cargo bench --no-run --features etcd`
prints the paths of their programs. Each ratio is a cost, new to old: below 1, the new build is faster.
`against_etcd` runs the `federation` program of its own target directory, so build that too.
"""

import argparse
import os
import statistics
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

# The keys that name a row. Other counts are results of the run.
ROW_KEYS = {"accounts", "clients", "gang_gpus", "gpus", "nodes", "queued", "quotas", "site", "where"}
RATE = "_per_second"
DURATION = "_us"

Samples = dict[str, list[float]]


def words_of(line: str) -> list[str]:
    """Splits a line. A row of the table of `against_etcd` becomes KEY=VALUE words like the others."""
    match line.split():
        case [_round, "site", clients, rate, _p50, _p99, cpu, *_]:
            return [f"clients={clients}", f"submissions{RATE}={rate}", f"cpu{DURATION}={cpu}"]
        case words:
            return words


def run_once(program: Path, samples: Samples) -> None:
    environment = {"ROUNDS": "1", **os.environ}
    output = subprocess.check_output([program.resolve()], env=environment, text=True)
    for line in output.splitlines():
        words = words_of(line)
        row = " ".join(word for word in words if "=" not in word or word.partition("=")[0] in ROW_KEYS)
        for word in words:
            key, _, value = word.partition("=")
            if value and key.endswith((RATE, DURATION)):
                samples[f"{row} {key}"].append(float(value))


def print_row(name: str, old: list[float], new: list[float]) -> None:
    before = statistics.median(old)
    after = statistics.median(new)
    cost = "-"
    if before > 0 and after > 0:
        cost = f"{before / after if name.endswith(RATE) else after / before:.2f}"
    print(f"{cost:>5} {name}: {before:g} ({min(old):g} to {max(old):g}), now {after:g} ({min(new):g} to {max(new):g})")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", type=Path)
    parser.add_argument("new", type=Path)
    parser.add_argument("--runs", type=int, default=5)
    args = parser.parse_args()
    if args.runs < 1:
        parser.error("--runs must be at least 1")
    old: Samples = defaultdict(list)
    new: Samples = defaultdict(list)
    for _ in range(args.runs):
        try:
            run_once(args.old, old)
            run_once(args.new, new)
        except (OSError, subprocess.CalledProcessError) as error:
            sys.exit(f"cannot run the benchmark: {error}")
        if not old or old.keys() != new.keys():
            sys.exit("the programs do not print the same rows; pass two builds of one benchmark")
    for name, values in old.items():
        print_row(name, values, new[name])


if __name__ == "__main__":
    main()
