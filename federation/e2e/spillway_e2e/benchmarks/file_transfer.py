"""Measures the transfer of a job's files over a link with 50 ms round trip and 500 Mbit/s.

Usage, as root, with rustc, nft and free space for six checkpoints:
run BIN_DIR bench-file-transfer [--gib N] [--rows upload,checkpoint,faults,space]
"""

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import closing
from pathlib import Path
from typing import Any

from spillway_e2e.benchmarks.linked_sites import MBIT, LinkedSites
from spillway_e2e.harness import built_programs, job_file

FILES = 50_000
FILE_BYTES = 4_000
UPLOAD_ROUNDS = 3
SPILLED_JOBS = 20
CUT_S = 20
MIB = 1 << 20
RESULTS = 10
RESULT_BYTES = 300_000_000
TAR_SERVER = """
import socket, subprocess, sys
connection = socket.create_server(("", 7000)).accept()[0]
subprocess.run(["tar", "-x", "-C", sys.argv[1]], stdin=connection, check=True)
"""


def submit(sites: LinkedSites, command: str, *flags: str, **fields: Any) -> str:
    return sites.home.submit(job_file("bench", {"run": {"command": command}, **fields}), *flags)[0]


def tar_seconds(sites: LinkedSites, folder: Path) -> float:
    target = folder.with_suffix(".untarred")
    target.mkdir()
    receiver = subprocess.Popen(sites.host.inside(sys.executable, "-c", TAR_SERVER, str(target)))
    time.sleep(2)
    began = time.monotonic()
    send = f"tar -c -C {folder} . >/dev/tcp/{sites.host.address}/7000"
    subprocess.run(sites.home.inside("bash", "-c", send), check=True)
    receiver.wait()
    return time.monotonic() - began


def upload(sites: LinkedSites, folder: Path) -> dict[str, float]:
    """From the call of the command until the job's process runs at the peer."""
    before = sites.home.link_bytes("sent")
    began = time.time()
    job = submit(sites, "true", "--upload", str(folder), "--site=giga", "--wait")
    seconds = sites.home.job(job)["started_ms"] / 1000 - began
    return {"seconds": seconds, "bytes": sites.home.link_bytes("sent") - before}


def create_folder(folder: Path) -> None:
    for number in range(FILES):
        path = folder / str(number // 100) / f"{number}.bin"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(os.urandom(FILE_BYTES))
    os.sync()


def measure_upload(sites: LinkedSites) -> None:
    """Each round has new content."""
    ratios = []
    for number in range(UPLOAD_ROUNDS):
        folder = sites.directory / f"code{number}"
        create_folder(folder)
        tar = tar_seconds(sites, folder)
        os.sync()
        first = upload(sites, folder)
        ratios.append(first["seconds"] / tar)
        print(f"upload_s={first['seconds']:.1f} tar_s={tar:.1f} ratio={ratios[-1]:.2f}", flush=True)
    (folder / "250/25000.bin").write_bytes(os.urandom(FILE_BYTES + 1))
    second = upload(sites, folder)
    print(f"median_ratio={statistics.median(ratios):.2f}")
    print(f"again_s={second['seconds']:.1f} again_bytes_percent={100 * second['bytes'] / first['bytes']:.1f}")


def median_start_millis(sites: LinkedSites) -> float:
    jobs = [sites.home.job(submit(sites, "true", "--site=giga", "--wait")) for _ in range(SPILLED_JOBS)]
    return float(statistics.median(job["started_ms"] - job["submitted_ms"] for job in jobs))


class CheckpointMove:
    """A job whose checkpoint is at home, and which has to continue at the peer."""

    def __init__(self, sites: LinkedSites, size: int) -> None:
        self.sites = sites
        home = sites.home
        command = (
            f"test -e ckpt && exit $(($(wc -c <ckpt) != {size}))\n"
            f"head -c {size} /dev/urandom >ckpt; touch $SPILLWAY_CHECKPOINT_FILE; sleep 10000"
        )
        home.run("node", "drain", "--undo", "n1")
        self.job = submit(sites, command, checkpoint={"path": "ckpt"})
        home.wait_until("the checkpoint is at home", lambda: self.show()["files"]["checkpoints"], pause=1)
        os.sync()
        self.received_before = sites.host.link_bytes("received")
        self.began = time.time()
        home.run("node", "drain", "n1", "--deadline=0s")

    def show(self) -> Any:
        return self.sites.home.job(self.job)

    def received(self) -> int:
        return self.sites.host.link_bytes("received") - self.received_before

    def wait_for(self, size: float) -> None:
        self.sites.host.wait_until("the transfer goes on", lambda: self.received() >= size)

    def seconds_until_placed(self) -> float:
        self.sites.home.wait_until("the job is placed at the peer", lambda: self.show()["host"] == "giga", pause=0.2)
        return time.time() - self.began

    def finish(self) -> None:
        self.sites.home.run("job", "wait", self.job)
        self.sites.home.run("job", "files", "rm", self.job)


def measure_checkpoint(sites: LinkedSites, size: int) -> int:
    """Returns the bytes that an undisturbed transfer puts on the link."""
    idle = median_start_millis(sites)
    elections = sites.home.elections() + sites.host.elections()
    control_before = sites.controller_bytes()
    move = CheckpointMove(sites, size)
    move.wait_for(size / 8)
    busy = median_start_millis(sites)
    if move.received() >= size:
        raise RuntimeError("the transfer has ended before the last job; raise --gib")
    move.wait_for(size)
    seconds = move.seconds_until_placed()
    received = move.received()
    move.finish()
    print(f"checkpoint_s={seconds:.1f} link_percent={100 * size * 8 / seconds / (MBIT * 1e6):.1f}")
    changes = sites.home.elections() + sites.host.elections() - elections
    print(f"start_idle_ms={idle:.0f} start_busy_ms={busy:.0f} elections={changes}")
    control = (sites.controller_bytes() - control_before) / MIB
    print(f"all_traffic_to_controllers_mib={control:.1f}", flush=True)
    return received


def measure_faults(sites: LinkedSites, size: int, undisturbed: int) -> None:
    move = CheckpointMove(sites, size)
    move.wait_for(size / 4)
    sites.set_link(is_up=False)
    time.sleep(CUT_S)
    sites.set_link(is_up=True)
    for share, site in [(0.5, sites.home), (0.75, sites.host)]:
        move.wait_for(size * share)
        site.restart_store()
    move.wait_for(size)
    seconds = move.seconds_until_placed()
    twice = (move.received() - undisturbed) / MIB
    move.finish()
    print(f"with_faults_s={seconds:.1f} sent_twice_mib={twice:.0f}")


def measure_space(sites: LinkedSites) -> None:
    """The results of ten jobs pass through stores of 1 GiB, and are deleted once they are copied."""
    for site in [sites.home, sites.host]:
        site.restart_store("1Gi")
    home = sites.home
    command = f"head -c {RESULT_BYTES} /dev/urandom >out; cksum <out"
    left = [submit(sites, command, outputs=["out"]) for _ in range(RESULTS)]

    def states() -> list[str]:
        return [home.job(job)["files"]["results"] for job in left]

    home.wait_until("each result is at home or waits", lambda: set(states()) == {"at-home", "waits-for-space"}, pause=1)
    waiting = states().count("waits-for-space")
    intact = 0
    copy = sites.directory / "result"
    while left:
        home.wait_until("a result is at home", lambda: "at-home" in states(), pause=1)
        job = left.pop(states().index("at-home"))
        home.run("job", "cp", f"{job}:out", str(copy))
        with copy.open("rb") as content:
            intact += subprocess.check_output(["cksum"], stdin=content, text=True) == home.run("job", "logs", job)
        home.run("job", "files", "rm", job)
    print(f"results={RESULTS} waited_for_space={waiting} intact={intact}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--gib", type=int, default=4, help="the size of the checkpoint")
    parser.add_argument("--rows", default="upload,checkpoint,faults,space", help="`faults` includes `checkpoint`")
    options = parser.parse_args()
    rows = options.rows.split(",")
    with (
        tempfile.TemporaryDirectory(prefix="spillway-") as directory,
        closing(LinkedSites(built_programs(), Path(directory))) as sites,
    ):
        sites.start()
        submit(sites, "true", "--site=giga", "--wait")
        if "upload" in rows:
            measure_upload(sites)
        if "checkpoint" in rows or "faults" in rows:
            undisturbed = measure_checkpoint(sites, options.gib << 30)
        if "faults" in rows:
            measure_faults(sites, options.gib << 30, undisturbed)
        if "space" in rows:
            measure_space(sites)


if __name__ == "__main__":
    main()
