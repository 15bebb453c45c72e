"""Exclusive nodes, and the time that faults destroy."""

from spillway_e2e.harness import NODE_FLAGS, Site
from spillway_e2e.usage.lab import UsageTest, await_state, report, submit, usage, wait_script

ALWAYS = "--from=2020-01-01"


class HeldGpus(UsageTest):
    def assert_holds(self, site: Site, job: str, per_used_gpu: int) -> None:
        await_state(site, job, "finished")
        figures = usage(site, job)
        self.assertAlmostEqual(figures["gpu_hours"] / figures["used_gpu_hours"], per_used_gpu, delta=0.1)

    def test_a_job_pays_for_its_nodes_and_needs_their_quota(self) -> None:
        site = self.found("berlin")
        site.add_node("large", *NODE_FLAGS, gpus=8)
        site.add_node("small", *NODE_FLAGS, gpus=4)
        site.wait_until("both are ready", lambda: [it["state"] for it in site.items("node", "ls")] == ["ready"] * 2)
        site.run("quota", "set", "acme", "--max=3")
        flags = ["--account=acme", "--exclusive"]
        submitted = site.call("job", "run", *flags, "--name=alone", "--", "sleep", "2")
        self.assertIn("would hold 4", submitted.stderr)
        self.assertIn("--max 4", site.run("job", "why", "alone"))
        site.run("quota", "set", "acme", "--max=7")
        self.assert_holds(site, "alone", 4)
        self.assert_holds(site, submit(site, "sleep 2", *flags, "--gpus=2"), 2)

    def test_both_sites_mark_the_work_that_a_dead_node_took(self) -> None:
        home = self.found_for_restores("berlin")
        host = self.found_for_restores("giga")
        host.run("site", "costs", "set", "--price=36")
        self.join(home, host)
        script = wait_script(home.directory / "gate")
        job = submit(home, script, "--site=giga", "--gpus=2", "--exclusive", "--retries=0")
        await_state(home, job, "running")
        host.wait_until("it is metered", lambda: any(it["gpu_hours"] > 0.005 for it in self.by_peer(host)))
        host.nodes[0].stop()
        home.wait_until("the loss is marked", lambda: usage(home, job)["lost_gpu_hours"] > 0)
        self.statement(home, host)
        for row in [*report(home, ALWAYS).values(), *self.by_peer(host)]:
            self.assertEqual([row["lost_gpu_hours"], row["lost_eur"]], [row["gpu_hours"], row["cost_eur"]])

    def by_peer(self, site: Site) -> list[dict[str, float]]:
        return list(report(site, "--by=peer", ALWAYS).values())
