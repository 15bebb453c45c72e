"""Hard budgets, and the highest cost of a job."""

import json

from spillway_e2e.billing.trainers import budget, has_resumed, start_trainer
from spillway_e2e.harness import NODE_FLAGS, Site, free_address, job_file
from spillway_e2e.usage.lab import UsageTest, await_state


def checked(site: Site, *flags: str) -> str:
    return site.call("job", "check", "--account=acme/vision", *flags, "--", "true").stderr


class Budgets(UsageTest):
    def test_jobs_at_two_sites_save_wait_and_continue_after_a_credit(self) -> None:
        home = self.found("berlin")
        host = self.found("giga")
        for site in [home, host]:
            site.start_store("--max=1Gi", f"--listen={free_address()}")
            site.wait_for_store()
        self.join(home, host)
        home.run("quota", "set", "acme", "--max=8")
        self.assertIn("acme has no budget", home.call("quota", "set", "acme", "--budget-mode=stop").stderr)
        jobs = [start_trainer(home, site, gpus=2) for site in [home, host]]
        home.run("quota", "set", "acme", "--budget-hours=0.002", "--budget-period=once")
        home.wait_until("doctor warns", lambda: "acme has exceeded its budget" in home.run("doctor", check=False))
        self.assertEqual([home.job(job)["state"] for job in jobs], ["running", "running"])

        home.run("quota", "set", "acme", "--budget-mode=stop")
        for job in jobs:
            await_state(home, job, "queued")
        home.controllers[0].stop()
        home.controllers[0].start()
        self.assertEqual([budget(home)["mode"], budget(home)["spent"]], ["stop", True])
        self.assertIn("% of 0.002 GPU-hours, hard", home.run("quota", "ls"))
        home.wait_until("why names it", lambda: all("spent its budget" in home.run("job", "why", it) for it in jobs))

        home.run("usage", "credit", "add", "acme/vision", "--hours=100", "--id=1", "--reason=prepaid")
        self.assertEqual([has_resumed(home, job) for job in jobs], [True, True])

    def test_highest_cost_covers_the_shape_of_a_job_and_warns_of_an_ancestors_budget(self) -> None:
        site = self.found("berlin")
        site.add_node("n1", *NODE_FLAGS)
        site.run("site", "costs", "set", "--price=2")
        site.run("quota", "set", "acme", "--budget-eur=10", "--max=0")
        for flags, hours in [
            ("--gpus=1", 2),
            ("--gpus=1 --array=5", 10),
            ("--gpus=1 --exclusive", 16),
            ("--gpus-per-node=8 --nodes=3 --min-nodes=1 --checkpoint=state", 48),
        ]:
            said = checked(site, "--time=2h", *flags.split())
            self.assertIn(f"highest cost: {hours} GPU-hours and {2 * hours} EUR\n", said)
            self.assertEqual("left of the budget of acme (10 EUR)" in said, 2 * hours > 10, said)
        self.assertNotIn("highest cost", checked(site, "--gpus=1"))

        file = job_file("chain", {"run": {"command": ["true"]}, "retry": {"max": 2, "on": ["time-limit"]}})
        done = site.call("job", "run", "-", "--account=acme", "--gpus=1", "--time=2h", "-o", "json", stdin=file)
        self.assertIn("left of the budget of acme", done.stderr)
        self.assertEqual(json.loads(done.stdout)["highest_cost"], {"gpu_hours": 6, "eur": 12, "attempts": 3})

    def test_highest_cost_has_a_peers_price_only_without_a_tenants_price(self) -> None:
        home = self.found("berlin")
        host = self.found("giga")
        home.run("site", "costs", "set", "--price=2")
        host.run("site", "costs", "set", "--price=7")
        self.join(home, host)
        home.run("quota", "set", "acme", "--max=8")
        home.wait_until("the peer's price counts", lambda: "and 7 EUR" in checked(home, "--gpus=1", "--time=1h"))
        self.assertIn("and 2 EUR", checked(home, "--gpus=1", "--time=1h", "--no-spill"))
        home.run("login", "-", "--name=ada", stdin=home.run("user", "add", "ada", "--role=submitter", "--account=acme"))
        for price, cost in [("h100=3", "1 GPU-hours\n"), ("3", "1 GPU-hours and 3 EUR\n")]:
            home.run("usage", "price", "set", price, "--context=berlin")
            self.assertIn(cost, checked(home, "--gpus=1", "--time=1h", "--context=ada"))
