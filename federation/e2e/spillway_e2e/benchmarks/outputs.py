"""Measures how much of a job's unchanged outputs is sent again, by the bytes on the loopback interface.

Usage, as root, with free space for four times the outputs: run BIN_DIR bench-outputs [--gib N]

On ext4, a restart copies the files on the node. Without free space for twice the outputs, the node drops its cache
and fetches the rest.
"""

import argparse
import signal
import subprocess
import time
from functools import partial
from pathlib import Path

from spillway_e2e.harness import NODE_FLAGS, Site, free_addresses, job_file

CHECKPOINTS = 3
FILE_MIB = 256
# Each change of this file asks for a checkpoint. Isolated jobs have their own /tmp.
REQUEST = Path("/mnt/request")
SCRIPT = """
mkdir -p out ckpt
[ $SPILLWAY_EPOCH != 1 ] || for n in $(seq $FILES); do head -c ${FILE_MIB}M /dev/urandom >out/part-$n; done
echo "has $(ls out | grep -c part) files"
while :; do
    number=$(cat $REQUEST)
    echo $number | tee -a out/metrics.csv >ckpt/state
    touch "$SPILLWAY_CHECKPOINT_FILE"
    while [ "$(cat $REQUEST)" = $number ]; do sleep 0.5; done
done
"""


def loopback_bytes() -> int:
    line = next(it for it in Path("/proc/self/net/dev").read_text().splitlines() if it.split()[0] == "lo:")
    return int(line.split()[1])


def has_checkpoint(site: Site, job: str, number: int) -> bool:
    return any(it["number"] >= number for it in site.job(job)["files"]["checkpoints"])


def report(name: str, total: int, bytes_before: int, began: float) -> None:
    sent = loopback_bytes() - bytes_before
    print(f"{name} sent_bytes={sent} percent={100 * sent / total:.3f} s={time.monotonic() - began:.1f}", flush=True)


def measure(site: Site, gib: int) -> None:
    files = gib * 1024 // FILE_MIB
    run = {"command": SCRIPT, "env": {"FILES": str(files), "FILE_MIB": str(FILE_MIB), "REQUEST": str(REQUEST)}}
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", REQUEST.parent], check=True)
    REQUEST.write_text("1")
    job = ""
    for number, name in enumerate(["first_checkpoint", *["later_checkpoint"] * CHECKPOINTS, "restart"], start=1):
        bytes_before = loopback_bytes()
        began = time.monotonic()
        if name == "first_checkpoint":
            job = site.submit(job_file("bench", {"run": run}), "--outputs=out", "--checkpoint=ckpt")[0]
        elif name == "later_checkpoint":
            REQUEST.write_text(str(number))
        else:
            site.run("job", "restart", job)
        site.wait_until(name, partial(has_checkpoint, site, job, number), seconds=1800, pause=2)
        report(name, gib << 30, bytes_before, began)
    if f"has {files} files" not in site.run("job", "logs", job, "--epoch=2") or site.job(job)["gaps"]:
        raise RuntimeError(site.run("job", "show", job))


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--gib", type=int, default=10)
    gib = parser.parse_args().gib
    site = Site()
    try:
        site.found("c1", *free_addresses())
        site.wait_for_store()
        site.add_node("n1", *NODE_FLAGS)
        measure(site, gib)
    finally:
        site.close(signal.SIGKILL)


if __name__ == "__main__":
    main()
