"""The unused part of reservations."""

import calendar
import time

from spillway_e2e.harness import NODE_FLAGS, Site, free_addresses, job_file
from spillway_e2e.usage.lab import (
    UsageTest,
    WallClock,
    await_state,
    back_up,
    lose_controllers,
    report,
    restore,
    submit,
    table,
)

ALL_DAYS = "--from=2020-01-01"


def reserve(site: Site, *flags: str) -> None:
    """Reserves a new node of eight GPUs, which are the whole quota of its account."""
    site.add_node("n1", *NODE_FLAGS)
    site.run("quota", "set", "acme", "--max=8")
    site.run("reservation", "create", "launch", "--account=acme/vision", "--node=n1", "--duration=3h", *flags)


def await_charged(site: Site, gpus: float) -> None:
    site.wait_until(
        f"{gpus} GPUs are charged", lambda: site.items("reservation", "ls")[0]["charged_gpu_milli"] == 1000 * gpus
    )


def unused_seconds(site: Site) -> float:
    return 3600 * float(report(site, "--by=job", ALL_DAYS).get("reservation/launch", {"gpu_hours": 0})["gpu_hours"])


def await_more(site: Site) -> float:
    before = unused_seconds(site)
    site.wait_until("more time counts", lambda: unused_seconds(site) > before + 8)
    return unused_seconds(site)


class Reservations(UsageTest):
    def test_jobs_take_their_gpus_from_the_unused_part(self) -> None:
        site = self.found("berlin")
        site.add_node("n2", *NODE_FLAGS)
        site.run("site", "costs", "set", "--price=360")
        began = time.time()
        reserve(site)
        await_more(site)
        outside = submit(site, "true", "--account=acme/speech")
        self.assertIn("holds 8 (8 reserved and unused)", site.run("job", "why", outside))
        for gpus, flag, unused in [
            ({"count": 3}, "--reservation=launch", 5),
            ({"milli": 500}, "--no-spill", 7.5),
            ({"count": 1}, "--exclusive", 0),
        ]:
            file = job_file("inside", {"resources": {"gpus": gpus}, "run": {"command": ["sleep", "3600"]}})
            [job] = site.submit(file, "--account=acme/vision/ada", flag)
            await_state(site, job, "running")
            await_charged(site, unused)
            site.run("job", "cancel", job)
            await_charged(site, 8)
        self.assertEqual(site.job(outside)["state"], "queued")
        site.run("reservation", "rm", "launch")
        rows = report(site, "--account=acme/vision", ALL_DAYS)
        self.assertLess(3600 * sum(row["gpu_hours"] for row in rows.values()), 8 * (time.time() - began))
        row = rows["acme/vision"]
        self.assertEqual([row["used_gpu_hours"], row["energy_kwh"]], [0, 0])
        self.assertAlmostEqual(row["cost_eur"], 360 * row["gpu_hours"], places=2)
        await_state(site, outside, "finished")

    def test_drained_and_dead_nodes_and_a_spent_hard_budget_are_free(self) -> None:
        site = self.found_for_restores("berlin")
        reserve(site)
        for pause, resume in [
            ("node drain n1", "node resume n1"),
            ("account set acme --budget-hours=0.0001 --budget-mode=stop", "account set acme --budget-hours=100"),
        ]:
            await_more(site)
            site.run(*pause.split())
            await_charged(site, 0)
            site.wait_until("the count rests", lambda: unused_seconds(site) == unused_seconds(site))
            site.run(*resume.split())
        await_more(site)
        site.nodes[0].stop()
        await_charged(site, 0)
        site.nodes[0].start()
        await_more(site)

    def test_maintenance_is_free(self) -> None:
        site = self.found("berlin")
        site.add_node("n2", *NODE_FLAGS)
        reserve(site, "--maintenance", "--stop-jobs")
        submit(site, "true", "--account=acme/speech", "--gpus=8", "--wait")
        self.assertEqual(list(report(site, ALL_DAYS)), ["acme/speech"])

    def test_count_survives_a_leader_and_a_restore(self) -> None:
        site = self.found_for_restores("berlin", "--no-store")
        for name in ["c2", "c3"]:
            site.add_controller(name, *free_addresses())
        began = time.time()
        reserve(site)
        counted = await_more(site)
        leader = site.leader()
        leader.stop()
        leader.start()
        self.assertGreater(await_more(site), counted)
        counted = unused_seconds(site)
        backup = back_up(site)
        most = 8 * (time.time() - began)
        restore(site, backup, lose_controllers(site), "restored")
        self.assertGreaterEqual(unused_seconds(site), counted)
        restored_at = time.time()
        self.assertLess(await_more(site), most + 8 * (time.time() - restored_at))

    def test_midnight_makes_the_months_record_final(self) -> None:
        clock = WallClock(self)
        midnight = calendar.timegm((2031, 1, 1, 0, 0, 0))
        clock.set(midnight - 3600)
        site = self.found("berlin", clock.environment)
        reserve(site)
        await_more(site)
        clock.set(midnight - 2)
        site.wait_until("January has a record", lambda: table(site, "export", "--month=2031-01"))
        site.wait_until(
            "December is final", lambda: "provisional" not in site.run("usage", "export", "--month=2030-12")
        )
        [row] = table(site, "export", "--month=2030-12")
        self.assertEqual([row["ResourceId"], row["CapacityReservationStatus"]], ["reservation/launch", "Unused"])
        self.assertLess(float(row["PricingQuantity"]), 4, "the step of the clock is not charged")
