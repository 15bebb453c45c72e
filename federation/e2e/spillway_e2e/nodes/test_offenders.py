"""The failure history of nodes with emulated GPUs."""

import json
import subprocess
import unittest
from typing import Any

from spillway_e2e.harness import Daemon, Site, free_addresses, job_file, kill_machine

NODES = ["n1", "n2", "n3"]


class Offenders(unittest.TestCase):
    def setUp(self) -> None:
        self.site = site = Site(patience_seconds=120)
        self.addCleanup(site.close)
        site.found("controller", "--run-as=agent", *free_addresses())
        subprocess.run(["gpu-agent", "emulator", site.directory / "lib"], check=True, capture_output=True)
        for name in NODES:
            site.add_emulated_node(name)
            self.wait_for_gpus()

    def wait_for_gpus(self) -> None:
        site = self.site
        site.wait_until("all GPUs are proven", lambda: site.run("gpu", "ls").count("healthy") == len(site.nodes))

    def node(self, name: str, *flags: str) -> Any:
        return json.loads(self.site.run(*flags, "node", "show", name, "-o", "json"))

    def kinds(self) -> list[list[str]]:
        return [[it["kind"] for it in node["failures"]] for node in self.site.items("node", "ls")]

    def nodes_of(self, job: str) -> list[str]:
        return [node["node"] for node in self.site.items("node", "ls") if job in node["jobs"]]

    def start_gang(self, nodes: int, script: str = "sleep 600") -> str:
        run = {"command": ["sh", "-c", script]}
        spec = {"replicas": {"nodes": nodes}, "resources": {"gpus": {"count": 1}}, "run": run}
        job = self.site.submit(job_file("gang", spec))[0]
        self.wait_for_attempt(job, 1)
        return job

    def wait_for_attempt(self, job: str, number: int) -> None:
        self.site.wait_until(f"attempt {number} exists", lambda: len(self.site.job(job)["attempts"]) == number)
        self.site.wait_until(f"attempt {number} runs", lambda: self.site.job(job)["state"] == "running")

    def cancel(self, job: str) -> None:
        self.site.run("job", "cancel", job)
        self.site.wait_until("its nodes are free", lambda: not self.nodes_of(job))

    def power_cycle(self, *daemons: Daemon) -> None:
        for daemon in daemons:
            kill_machine(daemon)
        for daemon in daemons:
            daemon.start()

    def log_xid(self, name: str, code: int) -> None:
        with (self.site.directory / f"{name}.kernel").open("a") as log:
            log.write(f"6,{code},2,-;NVRM: Xid (PCI:0000:01:00): {code}, pid=1\n")

    def test_gangs_avoid_a_node_after_three_crashes_until_it_is_cleared(self) -> None:
        site = self.site
        job = self.start_gang(3)
        for attempt in [2, 3, 4]:
            self.power_cycle(site.nodes[0])
            self.wait_for_attempt(job, attempt)
        self.cancel(job)
        self.power_cycle(*site.controllers)
        site.wait_until("the controller is back", site.voters)
        self.assertEqual(self.kinds(), [["lost"] * 3, [], []])
        self.assertIn(f"hit {job}", site.run("node", "show", "n1"))
        self.assertIn("gangs avoid n1", site.run("doctor", check=False))
        job = self.start_gang(2)
        self.assertEqual(self.nodes_of(job), ["n2", "n3"])
        self.cancel(job)

        bob = f"--config={site.directory}/bob.toml"
        site.run(bob, "login", "-", stdin=site.run("user", "add", "bob", "--role=submitter", "--account=bob"))
        self.assertEqual([it["job"] for it in self.node("n1", bob)["failures"]], [None] * 3)
        self.assertIn("operator", site.call(bob, "node", "clear-failures", "n1").stderr)
        self.assertIn("no node n9", site.call("node", "clear-failures", "n9").stderr)
        for _ in range(2):
            site.run("node", "clear-failures", "n1")
        self.assertFalse(self.node("n1")["repeat_offender"])
        self.assertIn("n1", self.nodes_of(self.start_gang(2)))

    def test_only_a_hardware_xid_blames_a_node(self) -> None:
        site = self.site
        job = self.start_gang(3, f"until [ -e {site.directory}/crash ]; do sleep 1; done; kill -SEGV $$")
        self.log_xid("n1", 13)
        self.log_xid("n1", 31)
        (site.directory / "crash").touch()
        site.wait_until("the job ends", lambda: not self.nodes_of(job))
        job = self.start_gang(3)
        self.log_xid("n2", 79)
        site.wait_until("the attempt ends", lambda: not self.nodes_of(job))
        self.assertEqual(self.kinds(), [[], ["gpu"], []])

    def test_a_power_cut_of_the_site_blames_no_node(self) -> None:
        job = self.start_gang(3)
        self.power_cycle(*self.site.daemons)
        self.site.wait_until("the controller is back", self.site.voters)
        self.wait_for_attempt(job, 2)
        self.assertEqual(self.kinds(), [[], [], []])
