"""Compares `job state` of 1,000 ids with `job show` of one, for queued and for archived jobs.

Exits with 1 if `job state` takes more than three times as long.
"""

import argparse
import statistics
import sys
import time

from spillway_e2e.workflows.lab import federation, list_jobs, running_site, wait_until

JOBS = 1000
ROUNDS = 31
RATIO_MAX = 3


def milliseconds(*arguments: str) -> float:
    start = time.perf_counter()
    federation(*arguments)
    return (time.perf_counter() - start) * 1000


def compare(kind: str, ids: list[str]) -> float:
    """Prints the median times and returns their ratio. The commands alternate, so load affects both."""
    show_times = []
    state_times = []
    for _ in range(ROUNDS):
        show_times.append(milliseconds("job", "show", ids[0]))
        state_times.append(milliseconds("job", "state", *ids))
    show = statistics.median(show_times)
    state = statistics.median(state_times)
    print(f"{kind}: job show {show:.1f} ms, job state of {len(ids)} ids {state:.1f} ms, ratio {state / show:.2f}")
    return state / show


def main() -> int:
    argparse.ArgumentParser(description=__doc__).parse_args()
    with running_site("[ended_jobs]\nkeep = 1\nmin_age_seconds = 1\n"):
        federation("node", "drain", "n1")
        federation("node", "drain", "n2")
        # One more, because the job that ends last is not archived.
        ids = federation("job", "run", "--array", str(JOBS + 1), "-", stdin="#!/bin/sh\n").split()
        queued = compare("queued", ids[:JOBS])
        federation("job", "cancel", "--state", "queued")
        wait_until("the archive", lambda: len(list_jobs("--all")) <= 1)
        archived = compare("archived", [job["id"] for job in list_jobs("--archived")][:JOBS])
    return int(max(queued, archived) > RATIO_MAX)


if __name__ == "__main__":
    sys.exit(main())
