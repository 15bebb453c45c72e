"""Runs this build beside sites, controllers and agents of ec198d7."""

import os
import time
import unittest
from pathlib import Path
from typing import Any

from spillway_e2e.harness import Site, built_programs, free_address, job_file, write_cdi_file

NEW = built_programs()
OLD = Path(os.environ["RELEASED_EC198D7"])


class Peer(Site):
    """One controller, and nodes of eight declared GPUs."""

    def __init__(self, test: unittest.TestCase, name: str, programs: Path) -> None:
        super().__init__(name=name, programs=programs, patience_seconds=120)
        test.addCleanup(self.close)
        isolation = ["--run-as=agent"] if programs == NEW else []
        self.found("site", "--lend=all=64", f"--listen={free_address()}", *isolation)

    def add_agent(self, name: str, programs: Path | None, *flags: str) -> None:
        self.add_node(name, "--listen=127.0.0.1:0", *flags, programs=programs)

    def start_job(self, run: dict[str, str], **fields: Any) -> str:
        spec = {"resources": {"gpus": {"count": 8}}, "retry": {"max": 1}, "run": run} | fields
        return self.submit(job_file("test", spec))[0]

    def wait_for(self, job: str, state: str) -> None:
        self.wait_until(f"{job} is {state}", lambda: self.job(job)["state"] == state)

    def wait_until_alone(self) -> None:
        self.wait_until("the end of the peering", lambda: len(self.run("site", "ls", "-o", "name").split()) <= 1)


class ReleasedPeer(unittest.TestCase):
    def sites(self, home: Path, host: Path) -> tuple[Peer, Peer]:
        berlin = Peer(self, "berlin", home)
        giga = Peer(self, "giga", host)
        giga.add_agent("g1", host)
        berlin.join(giga)
        return berlin, giga

    def start_guest(self, home: Peer, handler: str, grace: str) -> str:
        """It ends by itself in any attempt at its home."""
        command = f"test $SPILLWAY_SITE = berlin && exit; trap '{handler}' TERM; echo up; while :; do sleep 0.1; done"
        guest = home.start_job({"command": command}, time={"grace": grace})
        home.wait_for(guest, "running")
        home.wait_until("its output", lambda: home.run("job", "logs", guest))
        return guest

    def assert_runs_again_at_home(self, home: Peer, guest: str, stops: int) -> None:
        """The job allows one retry, so it survives more stops only if they cost none."""
        home.add_agent("b1", home.programs)
        home.wait_for(guest, "finished")
        ran = [attempt for attempt in home.job(guest)["attempts"] if attempt["started_ms"]]
        self.assertEqual([attempt["cause"] for attempt in ran[:-1]], ["evicted"] * stops)

    def test_leadership_moves_between_releases_beside_agents_of_both(self) -> None:
        berlin = Peer(self, "berlin", OLD)
        berlin.add_agent("old", OLD)
        berlin.run("site", "set", "--node-lease=15s")
        berlin.add_controller("controller-2", f"--listen={free_address()}", programs=NEW)
        berlin.add_controller("controller-3", f"--listen={free_address()}", programs=NEW)
        starts = berlin.directory / "starts"
        one_gpu = {"gpus": {"count": 1}}
        jobs = []
        berlin.add_agent("new", NEW)
        for _ in range(2):
            command = f"echo long >>{starts}; sleep 1000"
            jobs.append(berlin.start_job({"command": command}, resources={"gpus": {"count": 7}}))
            berlin.wait_for(jobs[-1], "running")
        for leader in ["2", "1", "3", "1", "2", "3", "1", "3", "2", "1"]:
            berlin.run("controller", "transfer", leader)
            run = {"command": f"echo short >>{starts}; sleep 2"}
            short = [berlin.start_job(run, resources=one_gpu) for _ in range(2)]
            for job in short:
                berlin.wait_for(job, "finished")
        self.assertEqual([berlin.job(job)["state"] for job in jobs], ["running"] * 2)
        self.assertEqual(starts.read_text().split(), ["long"] * 2 + ["short"] * 20)

    def test_guest_that_ignores_sigterm_leaves_within_the_notice(self) -> None:
        berlin, giga = self.sites(OLD, NEW)
        giga.run("site", "lend", "set", "all", "--notice=10s")
        guest = self.start_guest(berlin, "", "10m")
        own = giga.start_job({"command": "true"})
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
        giga.wait_until_alone()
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
        berlin.wait_until_alone()
        self.assert_runs_again_at_home(berlin, guest, 2)

    def test_job_with_an_image_waits_beside_a_released_peer_and_agent(self) -> None:
        berlin, _ = self.sites(NEW, OLD)
        write_cdi_file(berlin.directory, 8)
        berlin.add_agent("new", NEW, f"--cdi-dirs={berlin.directory}")
        berlin.wait_for(berlin.start_job({"command": "sleep 1000"}, placement={"spill": False}), "running")
        berlin.add_agent("old", OLD)
        job = berlin.start_job({"image": "oci-archive:/absent.tar", "command": "true"})
        time.sleep(5)
        self.assertEqual(berlin.job(job)["attempts"], [])
        why = " ".join(berlin.run("job", "why", job).split())
        self.assertIn("old cannot run the image: the agent is of an earlier release", why)
        self.assertIn("is of an earlier release, which cannot run images", why)

    def test_job_with_files_waits_beside_a_released_peer_and_agent(self) -> None:
        berlin, _ = self.sites(NEW, OLD)
        berlin.start_store("--max=1Gi", "--listen=127.0.0.1:0")
        berlin.wait_for_store()
        berlin.add_agent("new", NEW)
        berlin.wait_for(berlin.start_job({"command": "sleep 1000"}, placement={"spill": False}), "running")
        berlin.add_agent("old", OLD)
        job = berlin.start_job({"command": "touch out"}, outputs=["out"])
        time.sleep(5)
        self.assertEqual(berlin.job(job)["attempts"], [])
        why = " ".join(berlin.run("job", "why", job).split())
        self.assertIn("old cannot transfer files: the agent is of an earlier release", why)
        self.assertIn("is of an earlier release, which takes no job with files", why)
