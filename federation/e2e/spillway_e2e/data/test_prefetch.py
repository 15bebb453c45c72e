"""Large inputs reach the nodes before their jobs get GPUs."""

import os
import re
import time
import unittest
from functools import partial
from pathlib import Path

from spillway_e2e.data.lab import DataTest, daemon, files_with
from spillway_e2e.data.slow_store import SlowStore
from spillway_e2e.harness import NODE_FLAGS, Site

MIB = 1 << 20
INPUT_BYTES = 64 * MIB
FILES = 64
# A job waits this long for a copy that makes no progress.
STALL_S = 60
PROGRESS = re.compile(r"its inputs are being copied to (\w+).*?: ([\d.]+) MiB of 64.0 MiB.*about \d+", re.DOTALL)
COUNT_BYTES = "cat $(find . -type f -path '*/0/*') | wc -c"


class AtHome(DataTest):
    home_nodes = 2
    host_nodes = 0
    is_isolated = False
    node_flags = ("--input-cache-size=150Mi",)

    # The site that runs the jobs, and its store.
    site: Site
    store: SlowStore

    @classmethod
    def setUpClass(cls) -> None:
        super().setUpClass()
        cls.site = cls.host if cls.host_nodes else cls.home
        cls.store = SlowStore(cls.site)
        cls.addClassCleanup(cls.store.close)

    def setUp(self) -> None:
        self.folder = self.new_folder(FILES, INPUT_BYTES)
        self.store.bytes_per_second = MIB
        self.store.sent_bytes = 0

    def test_a_sweep_waits_without_gpus_and_each_node_fetches_once(self) -> None:
        jobs = self.submit(COUNT_BYTES, *self.push("vision/images"), "--gpus=8", "--array=6").split()
        self.assertNotEqual(self.fetching_node(jobs[0]), self.fetching_node(jobs[1]))
        self.assertEqual([self.home.job(job)["attempts"] for job in jobs], [[]] * 6)
        self.store.bytes_per_second = 0
        for job in jobs:
            self.assert_complete(job)
        self.assertLess(self.store.sent_bytes, 2.5 * INPUT_BYTES)

    def test_other_jobs_use_the_gpus_and_a_later_job_finds_the_copy(self) -> None:
        job = self.submit_reader()
        self.fetching_node(job)
        self.run_job("true", "--nodes=2", "--gpus-per-node=8")
        self.assertEqual(self.home.job(job)["attempts"], [])
        self.store.bytes_per_second = 0
        self.assert_complete(job)
        self.store.sent_bytes = 0
        self.assert_complete(self.submit_reader())
        self.assertLess(self.store.sent_bytes, MIB)

    def test_the_job_survives_the_loss_of_the_leader_and_of_its_node(self) -> None:
        job = self.submit_reader()
        node = self.fetching_node(job)
        self.site.controllers[0].restart("leading")
        self.assertEqual(self.fetching_node(job), node)
        agent = daemon(self.site, node)
        agent.stop()
        self.addCleanup(self.site.wait_until, f"{node} is ready", lambda: self.site.node_states()[node] == "ready")
        self.addCleanup(agent.start)
        self.home.wait_until("another node fetches", lambda: self.fetching_node(job) != node)
        self.store.bytes_per_second = 0
        self.assert_complete(job)

    def test_the_copy_for_a_cancelled_job_stops(self) -> None:
        job = self.submit_reader()
        self.fetching_node(job)
        self.home.run("job", "cancel", job)
        self.home.wait_until("the store is idle", self.is_store_idle)
        self.assertLess(self.store.sent_bytes, 0.75 * INPUT_BYTES)

    def push(self, name: str) -> list[str]:
        """Returns the flags of a job that reads the data set."""
        self.home.run("quota", "set", "vision", "--storage=1Gi")
        self.home.run("data", "push", str(self.folder), name)
        return ["--account=vision", f"--data={name}:images"]

    def submit_reader(self) -> str:
        return self.submit(COUNT_BYTES, f"--upload={self.folder}", "--gpus=8")

    def fetching_node(self, job: str) -> str:
        """Waits until `job why` shows bytes and the remaining time."""
        deadline = time.monotonic() + 60
        while not (progress := PROGRESS.search(why := self.home.run("job", "why", job))):
            self.assertLess(time.monotonic(), deadline, why)
            time.sleep(0.5)
        return progress[1]

    def is_store_idle(self) -> bool:
        before = self.store.sent_bytes
        time.sleep(2)
        return self.store.sent_bytes - before < 10_000

    def assert_complete(self, job: str) -> None:
        self.assertEqual(int(self.output_of(job)), INPUT_BYTES)
        self.assertEqual(len(self.home.job(job)["attempts"]), 1)


class AtHost(AtHome):
    home_nodes = 0
    host_nodes = 2

    def test_a_new_residency_ends_the_copies_for_a_gang_and_deletes_them(self) -> None:
        sample = (self.folder / "0/0").read_bytes()[:64]
        job = self.submit(COUNT_BYTES, *self.push("vision/bound"), "--nodes=2", "--gpus-per-node=8")
        for node in self.host.nodes:
            self.host.wait_until(f"{node.name} has a file", partial(files_with, node.directory, sample))
        self.home.run("data", "set", "vision/bound", "--country=DE")
        self.host.wait_until("giga has no copy", lambda: not files_with(self.host.directory, sample))
        self.assertEqual(self.home.job(job)["attempts"], [])


class WithoutCache(DataTest):
    """A job that waited for these nodes would start after a minute."""

    home_nodes = 0
    host_nodes = 0
    is_isolated = False

    def test_a_cache_that_is_off(self) -> None:
        self.assert_starts_on("off", "--input-cache-size=0")

    def test_a_cache_that_is_too_small(self) -> None:
        self.assert_starts_on("small", "--input-cache-size=10Mi")

    @unittest.skipUnless(os.environ.get("RELEASED"), "needs RELEASED")
    def test_an_agent_of_an_earlier_release(self) -> None:
        self.assert_starts_on("old", programs=Path(os.environ["RELEASED"]))

    def assert_starts_on(self, node: str, *flags: str, programs: Path | None = None) -> None:
        self.home.add_node(node, *NODE_FLAGS, *flags, programs=programs)
        self.addCleanup(self.home.run, "node", "drain", node)
        job = self.submit(COUNT_BYTES, f"--upload={self.new_folder(FILES, INPUT_BYTES)}", "--gpus=8")
        self.home.wait_until("the job has GPUs", lambda: self.home.job(job)["attempts"], seconds=STALL_S - 10)
        self.assertEqual(int(self.output_of(job)), INPUT_BYTES)
