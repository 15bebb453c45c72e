"""Elastic shell jobs at home and at peers: their first size, recalls of some nodes, failures and growth."""

import os
import re
import signal
import unittest
from pathlib import Path

from spillway_e2e.harness import NODE_FLAGS, Site, free_addresses, job_file

# Only the save at a stop records an attempt's size.
SCRIPT = """
mkdir -p ckpt; touch ckpt/sizes
trap 'echo $SPILLWAY_NNODES >>ckpt/sizes; touch "$SPILLWAY_CHECKPOINT_FILE"; exit 143' TERM
echo sizes: $(cat ckpt/sizes) $SPILLWAY_NNODES
sleep 1h & wait
"""


class Peers(unittest.TestCase):
    def setUp(self) -> None:
        self.home = self.found("berlin", nodes=0)

    def found(self, name: str, nodes: int, programs: Path | None = None) -> Site:
        site = Site(name=name, programs=programs, flags=["--timeout=120s"])
        self.addCleanup(site.close, signal.SIGKILL)
        site.found("c1", "--run-as=pool", "--lend=all=8", "--node-lease=20s", *free_addresses())
        site.wait_for_store()
        for _ in range(nodes):
            add_node(site)
        return site

    def add_host(self, name: str, nodes: int, programs: Path | None = None) -> Site:
        host = self.found(name, nodes, programs)
        self.home.join(host)
        return host

    def submit(self, *flags: str) -> str:
        resume = {"scope": "federation", "minRun": "2s"}
        spec = {"replicas": {"nodes": 4, "min": 2}, "resume": resume, "run": {"command": ["sh", "-c", SCRIPT]}}
        return self.home.submit(job_file("train", spec), "--checkpoint=ckpt", *flags)[0]

    def expect(self, job: str, site: Site, sizes: list[int]) -> list[int]:
        """Waits for the last of these attempts, and returns the sizes that its checkpoint has."""
        logs = ["job", "logs", job, f"--epoch={len(sizes)}", "--task=0"]
        self.home.wait_until(f"the sizes {sizes}", lambda: "sizes:" in self.home.call(*logs).stdout)
        attempts = self.home.job(job)["attempts"]
        self.assertEqual([len(it["nodes"]) for it in attempts], sizes, self.home.run("job", "show", job))
        self.assertEqual(attempts[-1]["host"], site.name)
        return [int(size) for size in re.findall(r"\d+", self.home.run(*logs).partition("sizes:")[2])]

    def test_at_home_a_job_grows_yields_one_node_and_grows_again_under_a_new_leader(self) -> None:
        home = self.home
        for _ in range(3):
            add_node(home)
        job = self.submit("--priority=10", "--retries=0")
        self.expect(job, home, [3])
        add_node(home)
        self.expect(job, home, [3, 4])
        urgent = start_owner(home, nodes=1)
        self.expect(job, home, [3, 4, 3])
        home.run("job", "cancel", urgent)
        home.controllers[0].stop()
        home.controllers[0].start()
        self.assertEqual(self.expect(job, home, [3, 4, 3, 4]), [3, 4, 3, 4])

    def test_at_home_a_job_uses_its_spare_and_then_shrinks_while_others_wait(self) -> None:
        home = self.home
        for _ in range(4):
            add_node(home)
        job = self.submit()
        self.expect(job, home, [4])
        add_node(home)
        home.run("node", "drain", "n0", "--deadline=1s")
        self.expect(job, home, [4, 4])
        home.submit(job_file("other", {"run": {"command": "sleep 1h"}}), "--priority=10")
        home.run("node", "drain", "n1", "--deadline=1s")
        self.assertEqual(self.expect(job, home, [4, 4, 3]), [4, 4, 3])
        home.nodes[2].stop()
        self.expect(job, home, [4, 4, 3, 2])

    def test_the_owner_takes_two_nodes_while_the_home_is_down_and_returns_them(self) -> None:
        host = self.add_host("giga", nodes=4)
        job = self.submit("--retries=0")
        self.expect(job, host, [4])
        self.home.controllers[0].stop()
        owner = start_owner(host, nodes=2)
        self.home.controllers[0].start()
        self.expect(job, host, [4, 2])
        self.assertIn("giga recalled 2 of its 4 nodes", self.home.run("job", "show", job))
        host.run("job", "cancel", owner)
        self.assertEqual(self.expect(job, host, [4, 2, 4]), [4, 2, 4])

    def test_a_limit_a_drain_and_a_dead_node_each_take_one_node(self) -> None:
        host = self.add_host("giga", nodes=4)
        job = self.submit()
        self.expect(job, host, [4])
        self.assertIn(" 1 of 4 ", host.run("site", "lend", "set", "all", "--gpus=3", "--dry-run"))
        host.run("site", "lend", "set", "all", "--gpus=3")
        self.expect(job, host, [4, 3])
        host.run("site", "lend", "set", "all", "--gpus=4")
        self.expect(job, host, [4, 3, 4])
        host.run("node", "drain", "n0", "--deadline=1s")
        self.assertEqual(self.expect(job, host, [4, 3, 4, 3]), [4, 3, 4, 3])
        host.nodes[1].stop()
        self.expect(job, host, [4, 3, 4, 3, 2])
        host.run("node", "drain", "n0", "--undo")
        self.expect(job, host, [4, 3, 4, 3, 2, 3])

    def test_jobs_start_at_the_site_with_the_most_nodes_for_them(self) -> None:
        add_node(self.home)
        add_node(self.home)
        large = self.add_host("giga", nodes=4)
        large.run("site", "lend", "set", "all", "--gpus=2")
        small = self.add_host("paris", nodes=3)
        for site, nodes in [(small, 3), (self.home, 2), (large, 2)]:
            self.expect(self.submit(), site, [nodes])

    @unittest.skipUnless(os.environ.get("RELEASED"), "needs RELEASED")
    def test_an_older_host_runs_and_recalls_the_job_whole(self) -> None:
        host = self.add_host("giga", nodes=3, programs=Path(os.environ["RELEASED"]))
        add_node(self.home)
        add_node(self.home)
        blocker = start_owner(self.home, nodes=2)
        job = self.submit()
        self.assertIn("only at its full size", " ".join(self.home.run("job", "why", job).split()))
        add_node(host)
        self.expect(job, host, [4])
        start_owner(host, nodes=1)
        self.home.run("job", "cancel", blocker)
        self.assertEqual(self.expect(job, self.home, [4, 2]), [4, 2])


def add_node(site: Site) -> None:
    site.add_node(f"n{len(site.nodes)}", *NODE_FLAGS, gpus=1)


def start_owner(site: Site, nodes: int) -> str:
    spec = {"replicas": {"nodes": nodes}, "placement": {"spill": False}, "run": {"command": "sleep 1h"}}
    job = site.submit(job_file("owner", spec))[0]
    site.wait_until("the owner runs", lambda: site.job(job)["state"] == "running")
    return job
