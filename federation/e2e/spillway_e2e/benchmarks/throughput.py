"""Measures the upload and the download of a large file, and its way to a peer, beside rclone over HTTPS.

All files are on a memory file system, which needs space for 4 copies of the file, and 2 more for each round.
Processor time is that of the sending and the receiving process. Each figure is the median of the rounds.
"""

import argparse
import filecmp
import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from spillway_e2e.benchmarks.linked_sites import Link, LinkedSite, LinkedSites
from spillway_e2e.harness import Daemon, HarnessError, built_programs, job_file

MIB = 1 << 20
HTTPS_PORT = 7443
LINK_MBIT = 100_000
POLL_SECONDS = 0.01


@dataclass(frozen=True)
class Cost:
    seconds: float
    processor_seconds: float


@dataclass(frozen=True)
class Round:
    spillway: Cost
    rclone: Cost


def processor_seconds(daemons: tuple[Daemon, ...]) -> float:
    """Of these daemons, and of all commands that have ended."""
    ticks = 0
    for daemon in daemons:
        fields = Path(f"/proc/{daemon.process.pid}/stat").read_text().rpartition(")")[2].split()
        ticks += int(fields[11]) + int(fields[12])
    times = os.times()
    return ticks / os.sysconf("SC_CLK_TCK") + times.children_user + times.children_system


def measure(work: Callable[[], object], *daemons: Daemon) -> Cost:
    used = processor_seconds(daemons)
    began = time.monotonic()
    work()
    return Cost(time.monotonic() - began, processor_seconds(daemons) - used)


class Rclone:
    """`rclone serve webdav` at one site, and its client at the home. Both have their default settings."""

    def __init__(self, site: LinkedSite, home: LinkedSite) -> None:
        certificate = site.directory / "rclone.pem"
        key = site.directory / "rclone.key"
        request = f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=bench -addext subjectAltName=IP:{site.address}"
        subprocess.run([*request.split(), "-keyout", key, "-out", certificate], check=True, capture_output=True)
        self.folder = site.directory / "rclone"
        self.folder.mkdir()
        address = f"{site.address}:{HTTPS_PORT}"
        flags = ["--config=", f"--addr={address}", f"--cert={certificate}", f"--key={key}"]
        self.server = Daemon(site, "rclone", site.inside("rclone", "serve", "webdav", str(self.folder), *flags))
        self.client = home.inside("rclone", "--config=", f"--ca-cert={certificate}", f"--webdav-url=https://{address}")
        site.wait_until("rclone listens", lambda: address in self.server.log.read_text())

    def run(self, *arguments: str) -> Cost:
        # Without variables, no proxy applies.
        environment = {"PATH": os.environ["PATH"]}
        return measure(lambda: subprocess.run([*self.client, *arguments], env=environment, check=True), self.server)

    def upload(self, file: Path) -> Cost:
        cost = self.run("copyto", str(file), ":webdav:file")
        self.run("deletefile", ":webdav:file")
        return cost

    def download(self, file: Path, copy: Path) -> Cost:
        self.run("copyto", str(file), ":webdav:file")
        cost = self.run("copyto", ":webdav:file", str(copy))
        self.run("deletefile", ":webdav:file")
        return cost


class Benchmark:
    def __init__(self, sites: LinkedSites, mib: int) -> None:
        self.home = sites.home
        self.host = sites.host
        self.size = mib * MIB
        self.file = sites.directory / "file"
        self.copy = sites.directory / "copy"
        self.near = Rclone(self.home, self.home)
        self.far = Rclone(self.host, self.home)
        spec = {"run": {"command": f"head -c {self.size} /dev/urandom >out"}, "outputs": ["out"]}
        self.producer = self.home.submit(job_file("producer", spec), "--site=berlin", "--wait")[0]
        self.home.run("job", "cp", f"{self.producer}:out", str(self.file))
        # No job downloads its inputs during a measurement.
        self.home.run("node", "drain", "n1")

    def download(self) -> Round:
        spillway = measure(lambda: self.home.run("job", "cp", f"{self.producer}:out", str(self.copy)), self.home.store)
        self.check_copy()
        rclone = self.near.download(self.file, self.copy)
        self.check_copy()
        return Round(spillway, rclone)

    def check_copy(self) -> None:
        if not filecmp.cmp(self.file, self.copy, shallow=False):
            raise HarnessError("the copy differs from the file")
        self.copy.unlink()

    def submit(self, site: LinkedSite) -> str:
        file = job_file("reader", {"run": {"command": "true"}})
        return self.home.submit(file, f"--upload={self.file}", f"--site={site.name}", "--yes")[0]

    def upload(self) -> Round:
        """Changes every block first, so that no store has it."""
        with self.file.open("r+b") as file:
            for offset in range(0, self.size, MIB):
                os.pwrite(file.fileno(), os.urandom(16), offset)
        return Round(measure(lambda: self.submit(self.home), self.home.store), self.near.upload(self.file))

    def send_to_peer(self) -> Round:
        """From the first MiB on the link until the host's store has recorded the last upload."""
        host = self.host
        folders = host.store.directory / "folders"
        known = set(folders.iterdir())
        received = host.link_bytes("received")
        job = self.submit(host)
        host.wait_until("the copy begins", lambda: host.link_bytes("received") > received + MIB, pause=POLL_SECONDS)
        spillway = measure(
            lambda: host.wait_until("the copy ends", lambda: set(folders.iterdir()) - known, pause=POLL_SECONDS),
            self.home.store,
            host.store,
        )
        self.home.run("job", "cancel", job, check=False)
        self.home.run("job", "wait", job, check=False)
        return Round(spillway, self.far.upload(self.file))


def report(name: str, rounds: list[Round], mib: int) -> None:
    def figures(program: str, costs: list[Cost]) -> str:
        rate = mib / statistics.median(cost.seconds for cost in costs)
        per_gib = statistics.median(cost.processor_seconds for cost in costs) * 1_024 / mib
        return f"{program}_mib_s={rate:.0f} {program}_cpu_s_per_gib={per_gib:.2f}"

    ratio = statistics.median(it.rclone.seconds / it.spillway.seconds for it in rounds)
    ours = figures("spillway", [it.spillway for it in rounds])
    print(name, ours, figures("rclone", [it.rclone for it in rounds]), f"rate_ratio={ratio:.2f}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--mib", type=int, default=1_024, help="the size of the file")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--delay-ms", type=int, default=0, help="between the sites, in each direction")
    parser.add_argument("--mtu", type=int, default=1_500, choices=[1_500, 9_000])
    parser.add_argument("--dir", default="/dev/shm", help="a memory file system")
    options = parser.parse_args()
    if options.mib < 64 or options.rounds < 1 or options.delay_ms < 0:
        parser.error("--mib must be at least 64, --rounds at least 1, and --delay-ms at least 0")
    with (
        tempfile.TemporaryDirectory(prefix="spillway-", dir=options.dir) as directory,
        closing(LinkedSites(built_programs(), Path(directory))) as sites,
    ):
        sites.start(link=Link(options.delay_ms, LINK_MBIT, options.mtu), controllers=1)
        benchmark = Benchmark(sites, options.mib)
        report("download", [benchmark.download() for _ in range(options.rounds)], options.mib)
        uploads = []
        copies = []
        for _ in range(options.rounds):
            uploads.append(benchmark.upload())
            copies.append(benchmark.send_to_peer())
        report("upload", uploads, options.mib)
        report("peer", copies, options.mib)


if __name__ == "__main__":
    main()
