"""Runs this build beside sites, controllers and agents of the last release.

Usage, as root, with podman and runc: python3 released_peer.py BIN_DIR RELEASED_BIN_DIR

RELEASED_BIN_DIR has `federation` and `gpu-agent` of commit ec198d7.
"""

import json
import os
import signal
import subprocess
import sys
import tempfile
import time
import unittest
from collections.abc import Callable
from pathlib import Path
from typing import Any

TIMEOUT_SECONDS = 90
NEW = Path(sys.argv[1]).resolve()
OLD = Path(sys.argv[2]).resolve()


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(what)
        time.sleep(0.1)


class Site:
    """One controller, and nodes of eight declared GPUs."""

    next_port = 17620

    def __init__(self, test: unittest.TestCase, name: str, programs: Path) -> None:
        self.test = test
        self.name = name
        self.programs = programs
        self.directory = Path(test.enterContext(tempfile.TemporaryDirectory(prefix="spillway-")))
        Site.next_port += 1
        isolation = ["--run-as=agent"] if programs == NEW else []
        data = f"--dir={self.directory}/site"
        listen = f"--listen=127.0.0.1:{Site.next_port}"
        self.run("init", "--site", name, "--trust=declared", "--lend=all=64", listen, data, *isolation)
        self.start(programs / "federation", "serve", data)

    def start(self, program: Path, *arguments: str) -> None:
        daemon = subprocess.Popen([program, *arguments], stderr=subprocess.DEVNULL)
        self.test.addCleanup(daemon.wait)
        self.test.addCleanup(daemon.send_signal, signal.SIGINT)

    def run(self, *arguments: str, stdin: str = "") -> str:
        environment = os.environ | {"SPILLWAY_CONFIG": str(self.directory / "config.toml")}
        command = [str(self.programs / "federation"), *arguments]
        done = subprocess.run(command, input=stdin, env=environment, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise RuntimeError(f"{arguments}: {done.stderr}")
        return done.stdout

    def add_node(self, name: str, programs: Path, *flags: str) -> None:
        token = self.directory / f"{name}.token"
        token.write_text(self.run("node", "enroll", name))
        place = [f"--dir={self.directory / name}", f"--token-file={token}", "--listen=127.0.0.1:0"]
        self.start(programs / "gpu-agent", "run", "--declare=b200:8", *place, *flags)
        wait_until(name, lambda: any(name in row and " ready " in row for row in self.run("node", "ls").splitlines()))

    def add_controller(self, number: int, programs: Path) -> None:
        Site.next_port += 1
        data = f"--dir={self.directory}/controller-{number}"
        self.run("controller", "add", f"--listen=127.0.0.1:{Site.next_port}", data)
        self.start(programs / "federation", "serve", data)
        wait_until("its vote", lambda: sum(it["voter"] for it in self.controllers()) == number)

    def controllers(self) -> Any:
        return json.loads(self.run("controller", "ls", "-o", "json"))["items"]

    def join(self, other: "Site") -> None:
        self.run("join", "-", stdin=other.run("invite"))

    def submit(self, run: dict[str, str], **fields: Any) -> str:
        spec = {"resources": {"gpus": {"count": 8}}, "retry": {"max": 1}, "run": run} | fields
        file = {"apiVersion": "spillway/v1", "kind": "Job", "metadata": {"name": "test"}, "spec": spec}
        return self.run("job", "run", "-", "-o", "name", stdin=json.dumps(file)).strip()

    def job(self, job: str) -> Any:
        return json.loads(self.run("job", "show", job, "-o", "json"))

    def wait_for(self, job: str, state: str) -> None:
        wait_until(f"{job} is {state}", lambda: self.job(job)["state"] == state)

    def has_peer(self) -> bool:
        return len(self.run("site", "ls", "-o", "name").split()) > 1


class ReleasedPeer(unittest.TestCase):
    def sites(self, home: Path, host: Path) -> tuple[Site, Site]:
        berlin = Site(self, "berlin", home)
        giga = Site(self, "giga", host)
        giga.add_node("g1", host)
        berlin.join(giga)
        return berlin, giga

    def start_guest(self, home: Site, handler: str, grace: str) -> str:
        """It ends by itself in any attempt at its home."""
        command = f"test $SPILLWAY_SITE = berlin && exit; trap '{handler}' TERM; echo up; while :; do sleep 0.1; done"
        guest = home.submit({"command": command}, time={"grace": grace})
        home.wait_for(guest, "running")
        wait_until("its output", lambda: home.run("job", "logs", guest))
        return guest

    def assert_runs_again_at_home(self, home: Site, guest: str, stops: int) -> None:
        """The job allows one retry, so it survives more stops only if they cost none."""
        home.add_node("b1", home.programs)
        home.wait_for(guest, "finished")
        ran = [attempt for attempt in home.job(guest)["attempts"] if attempt["started_ms"]]
        self.assertEqual([attempt["cause"] for attempt in ran[:-1]], ["evicted"] * stops)

    def test_leadership_moves_between_releases_beside_agents_of_both(self) -> None:
        berlin = Site(self, "berlin", OLD)
        berlin.add_node("old", OLD)
        berlin.run("site", "set", "--node-lease=15s")
        berlin.add_controller(2, NEW)
        berlin.add_controller(3, NEW)
        starts = berlin.directory / "starts"
        one_gpu = {"gpus": {"count": 1}}
        jobs = []
        berlin.add_node("new", NEW)
        for _ in range(2):
            command = f"echo long >>{starts}; sleep 1000"
            jobs.append(berlin.submit({"command": command}, resources={"gpus": {"count": 7}}))
            berlin.wait_for(jobs[-1], "running")
        for leader in ["2", "1", "3", "1", "2", "3", "1", "3", "2", "1"]:
            berlin.run("controller", "transfer", leader)
            short = [berlin.submit({"command": f"echo short >>{starts}; sleep 2"}, resources=one_gpu) for _ in range(2)]
            for job in short:
                berlin.wait_for(job, "finished")
        self.assertEqual([berlin.job(job)["state"] for job in jobs], ["running"] * 2)
        self.assertEqual(starts.read_text().split(), ["long"] * 2 + ["short"] * 20)

    def test_guest_that_ignores_sigterm_leaves_within_the_notice(self) -> None:
        berlin, giga = self.sites(OLD, NEW)
        giga.run("site", "lend", "set", "all", "--notice=10s")
        guest = self.start_guest(berlin, "", "10m")
        own = giga.submit({"command": "true"})
        giga.wait_for(own, "finished")
        print(f"own_job_waited_ms={giga.job(own)['started_ms'] - giga.job(own)['submitted_ms']}")
        self.assert_runs_again_at_home(berlin, guest, 1)

    def test_host_drains_and_leaves_a_released_home(self) -> None:
        berlin, giga = self.sites(OLD, NEW)
        guest = self.start_guest(berlin, "exit", "10s")
        for command in ("drain", "leave"):
            berlin.wait_for(guest, "running")
            giga.run("site", command, "berlin")
            berlin.wait_for(guest, "queued")
            if command == "drain":
                giga.run("site", "resume", "berlin")
        wait_until("the end of the peering", lambda: not giga.has_peer())
        self.assert_runs_again_at_home(berlin, guest, 2)

    def test_home_drains_and_leaves_a_released_host(self) -> None:
        berlin, _ = self.sites(NEW, OLD)
        guest = self.start_guest(berlin, "exit", "10s")
        for command in ("drain", "leave"):
            berlin.wait_for(guest, "running")
            berlin.run("site", command, "giga", "--deadline=1s")
            berlin.wait_for(guest, "queued")
            if command == "drain":
                berlin.run("site", "resume", "giga")
        wait_until("the end of the peering", lambda: not berlin.has_peer())
        self.assert_runs_again_at_home(berlin, guest, 2)

    def test_job_with_an_image_waits_beside_a_released_peer_and_agent(self) -> None:
        berlin, _ = self.sites(NEW, OLD)
        devices = [{"name": str(index)} for index in range(8)]
        (berlin.directory / "nvidia.json").write_text(json.dumps({"kind": "nvidia.com/gpu", "devices": devices}))
        berlin.add_node("new", NEW, f"--cdi-dirs={berlin.directory}")
        berlin.wait_for(berlin.submit({"command": "sleep 1000"}, placement={"spill": False}), "running")
        berlin.add_node("old", OLD)
        job = berlin.submit({"image": "oci-archive:/absent.tar", "command": "true"})
        time.sleep(5)
        self.assertEqual(berlin.job(job)["attempts"], [])
        why = " ".join(berlin.run("job", "why", job).split())
        self.assertIn("old cannot run the image: the agent is of an earlier release", why)
        self.assertIn("is of an earlier release, which cannot run images", why)

    def test_job_with_files_waits_beside_a_released_peer_and_agent(self) -> None:
        berlin, _ = self.sites(NEW, OLD)
        store = ["store", "serve", f"--dir={berlin.directory}/store", "--max=1Gi", "--listen=127.0.0.1:0"]
        berlin.start(NEW / "federation", f"--config={berlin.directory}/config.toml", *store)
        wait_until("the store", lambda: " up " in berlin.run("store", "ls"))
        berlin.add_node("new", NEW)
        berlin.wait_for(berlin.submit({"command": "sleep 1000"}, placement={"spill": False}), "running")
        berlin.add_node("old", OLD)
        job = berlin.submit({"command": "touch out"}, outputs=["out"])
        time.sleep(5)
        self.assertEqual(berlin.job(job)["attempts"], [])
        why = " ".join(berlin.run("job", "why", job).split())
        self.assertIn("old cannot transfer files: the agent is of an earlier release", why)
        self.assertIn("is of an earlier release, which takes no job with files", why)


if __name__ == "__main__":
    unittest.main(argv=[sys.argv[0], "--verbose", *sys.argv[3:]])
