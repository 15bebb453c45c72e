"""Jobs and checks for the files that an allocation leaves, on Slurm and on Kubernetes."""

import subprocess
import sys
import tempfile
import time
from pathlib import Path

from spillway_e2e.harness import Client

RESTART_SECONDS_MAX = 25
WRITES_A_GIB = "mkdir out; head -c 1073741824 /dev/urandom >out/model; md5sum <out/model >out/sum; sleep 1000"
# It announces a checkpoint of 256 MiB at SIGTERM. The next attempt verifies it.
SAVES_ON_SIGTERM = """
[ "$SPILLWAY_EPOCH" != 1 ] && exec md5sum -c state/sum
mkdir state; head -c 268435456 /dev/urandom >state/model; md5sum state/model >state/sum
trap 'sleep ${SAVE_SECONDS:-0}; touch "$SPILLWAY_CHECKPOINT_FILE"; echo saved; exit 0' TERM
touch ready
while :; do sleep 0.1; done 2>/dev/null
"""
WAITS = "touch ready; until [ -e go ]; do sleep 0.1; done"
FINISHES_ON_DEMAND = f'{WAITS}; mkdir out; echo "$SPILLWAY_EPOCH" >"out/$RANK"; echo last words'


def wait_for_files(client: Client, shared: Path, name: str, count: int = 1) -> list[Path]:
    """Waits until that many attempts have the file in their directories, and returns the files."""

    def found() -> list[Path]:
        return [path for above in ["*", "*/*"] for path in shared.glob(f"{above}/attempts/*/{name}")]

    client.wait_until(f"{count} nodes have {name}", lambda: len(found()) == count, pause=0.2)
    return found()


def finish(client: Client, shared: Path, nodes: int) -> None:
    """Ends a job that runs FINISHES_ON_DEMAND."""
    for ready in wait_for_files(client, shared, "work/ready", nodes):
        ready.with_name("go").touch()
    wait_for_files(client, shared, "exit", nodes)


def in_results(client: Client, job: str, script: str) -> str:
    """Runs the script in a copy of the job's folder `out`, and returns what it prints."""
    with tempfile.TemporaryDirectory(dir="/var/tmp") as folder:
        client.run("job", "cp", f"{job}:out", f"{folder}/out")
        return subprocess.check_output(["sh", "-c", script], cwd=f"{folder}/out", text=True)


def has_the_gib(client: Client, job: str) -> bool:
    client.wait_until("the results arrive", lambda: "in transit" not in client.run("job", "show", job))
    report("1 GiB is at home", time.time() - client.job(job)["finished_ms"] / 1000)
    return in_results(client, job, "md5sum <model | cmp - sum && wc -c <model") == f"{1 << 30}\n"


def report(what: str, seconds: float) -> float:
    print(f"\n{what} after {seconds:.1f} s", file=sys.stderr)
    return seconds
