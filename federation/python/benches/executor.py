"""Measures `Executor.map` against `job run --array --upload --wait` and `job cp`, on two local sites.

    federation/e2e/run BIN_DIR bench-executor [CALLS [ROUNDS]]

In both variants, each job starts Python and writes one small result. The executor's time
includes the start of its personal server. Exits with 1 if the median ratio misses the target.
"""

import os
import statistics
import sys
import tempfile
import time
from pathlib import Path

from sites import running_site
from spillway_e2e.harness import Site

import spillway

TARGET_RATIO = 2.0
SCRIPT = """
import os
with open("result", "w") as file:
    file.write(str(int(os.environ["SPILLWAY_ARRAY_INDEX"]) ** 2))
"""


def command_line_seconds(home: Site, upload: Path, calls: int) -> float:
    with tempfile.TemporaryDirectory() as copies:
        begun = time.monotonic()
        flags = [f"--array={calls}", f"--upload={upload}", "--outputs=result", "--name=squares", "--wait"]
        home.run("job", "run", *flags, "--", "python3", "square.py")
        home.run("job", "cp", "squares:result", copies)
        results = [int(Path(copies, f"{number}/result").read_text()) for number in range(calls)]
        seconds = time.monotonic() - begun
    assert results == [number**2 for number in range(calls)]
    return seconds


def executor_seconds(upload: Path, calls: int) -> float:
    begun = time.monotonic()
    with spillway.Executor(upload=upload) as pool:
        results = list(pool.map(lambda number: number**2, range(calls)))
    seconds = time.monotonic() - begun
    assert results == [number**2 for number in range(calls)]
    return seconds


def main(calls: int = 200, rounds: int = 3) -> int:
    with running_site("home") as home, running_site("host", "--lend=all=8") as host:
        home.join(host)
        for name in ("SPILLWAY_URL", "SPILLWAY_TOKEN", "SPILLWAY_CONTEXT"):
            os.environ.pop(name, None)
        os.environ["SPILLWAY_CONFIG"] = str(home.config)
        upload = home.directory / "upload"
        upload.mkdir()
        (upload / "square.py").write_text(SCRIPT)
        # The first jobs also wait for a loan.
        command_line_seconds(home, upload, 32)
        ratios = []
        for _ in range(rounds):
            baseline = command_line_seconds(home, upload, calls)
            seconds = executor_seconds(upload, calls)
            ratios.append(seconds / baseline)
            print(f"{calls} calls: command line {baseline:.2f} s, executor {seconds:.2f} s, ratio {ratios[-1]:.2f}")
    print(f"median ratio {statistics.median(ratios):.2f}, target at most {TARGET_RATIO}")
    return int(statistics.median(ratios) > TARGET_RATIO)


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
