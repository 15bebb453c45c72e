#!/usr/bin/env python3
"""Compares `job state` of 1,000 ids with `job show` of one, for queued and for archived jobs.

    state_benchmark.py BIN_DIR

Needs only Python. Exits with 1 if `job state` takes more than three times as long.
"""

import os
import statistics
import sys
import time

sys.dont_write_bytecode = True

from local_site import federation, list_jobs, running_site, wait_until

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
    os.environ["PATH"] = f"{os.path.abspath(sys.argv[1])}:{os.environ['PATH']}"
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
