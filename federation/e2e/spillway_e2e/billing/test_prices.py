"""Tenant prices, margins and credits."""

import json
import subprocess

from spillway_e2e.harness import NODE_FLAGS, Site
from spillway_e2e.usage.lab import (
    THIS_MONTH,
    UsageTest,
    await_state,
    back_up,
    lose_controllers,
    report,
    restore,
    submit,
    table,
    usage,
    wait_script,
)

PEER_PRICE = 123.45
PEER_PRICE_PATTERN = r"123\.45|123450000"
ADA = "--context=ada"


def add_tenants(site: Site) -> None:
    for user, account in [("ada", "acme"), ("bob", "rival")]:
        token = site.run("user", "add", user, "--role=submitter", f"--account={account}")
        site.run("login", "-", f"--name={user}", stdin=token)
        site.run("context", "use", site.name)


def output(result: subprocess.CompletedProcess[str]) -> str:
    return result.stdout + result.stderr


def lent(site: Site) -> list[dict[str, float]]:
    return list(report(site, "--by=peer").values())


def used_eur(site: Site) -> float:
    return float(json.loads(site.run("quota", "show", "acme", "-o", "json"))["budget"]["used_eur"])


class Prices(UsageTest):
    def resell(self, home: Site, host: Site) -> None:
        host.run("site", "costs", "set", f"--price={PEER_PRICE}")
        self.join(home, host)
        add_tenants(home)
        home.wait_until("the price has arrived", lambda: str(PEER_PRICE) in home.run("site", "costs", "ls"))
        home.run("usage", "price", "set", "200", "--account=acme")
        home.run("usage", "price", "set", "360", "--account=acme", "--spilled")

    def check_rate(self, row: dict[str, float], key: str, price: float) -> None:
        self.assertAlmostEqual(row[key], row["gpu_hours"] * price, delta=0.001)

    def check_tenants_views_agree(self, site: Site, due: float) -> None:
        self.assertAlmostEqual(report(site, ADA)["acme"]["cost_eur"], due, places=4)
        self.assertAlmostEqual(report(site)["acme"]["revenue_eur"], due, places=4)
        for flags in [[ADA], []]:
            rows = table(site, "export", THIS_MONTH, *flags)
            self.assertAlmostEqual(sum(float(it["BilledCost"]) for it in rows), due, places=4)
        site.wait_until("the budget agrees", lambda: abs(used_eur(site) - max(due, 0)) < 1e-4)

    def test_tenant_pays_its_price_and_does_not_see_the_peers(self) -> None:
        home = self.found("berlin")
        host = self.found("giga")
        self.resell(home, host)
        home.run("site", "costs", "set", "--price=1")
        home.run("quota", "set", "acme", "--budget-eur=1000")
        gate = home.directory / "gate"
        local = submit(home, wait_script(gate), ADA, "--gpus=2", "--no-spill")
        spilled = submit(home, wait_script(gate), ADA, "--site=giga")
        for job in [local, spilled]:
            await_state(home, job, "running")
        home.run("usage", "price", "set", "999", "--account=acme", "--spilled")
        waiting = submit(home, "true", ADA, "--time=1h")
        home.wait_until("the job waits", lambda: str(PEER_PRICE) in output(home.call("job", "why", waiting)))
        for line in ["site costs ls", "site show giga", "site ls", "capacity", f"job why {waiting}", "loan ls"]:
            self.assertNotRegex(home.run(ADA, *line.split(), "-o", "json"), PEER_PRICE_PATTERN, line)
        self.assertNotRegex(home.run(ADA, "usage", "export", THIS_MONTH), PEER_PRICE_PATTERN)
        home.wait_until("the wait has no length", lambda: "waits at home first" in home.run(ADA, "job", "why", waiting))
        self.assertIn(str(PEER_PRICE), home.run("--context=bob", "site", "costs", "ls"))
        self.assertEqual(home.items("usage", "price", "ls", "--context=bob"), [])
        home.run("job", "cancel", waiting)
        gate.touch()
        for job in [local, spilled]:
            await_state(home, job, "finished")
        self.statement(home, host)

        seen = report(home, ADA, "--by=job")
        self.check_rate(seen[local], "cost_eur", 200)
        self.check_rate(seen[spilled], "cost_eur", 360)
        self.assertIsNone(seen[spilled]["margin_eur"])
        self.check_rate(report(home, ADA, "--by=peer")["giga"], "cost_eur", 360)
        self.check_rate(report(home, "--by=job")[spilled], "margin_eur", 360 - PEER_PRICE)
        self.check_rate(report(host, "--by=peer")["berlin"], "cost_eur", PEER_PRICE)
        self.assertIn("MARGIN", home.run("usage", "report"))
        self.check_tenants_views_agree(home, seen[local]["cost_eur"] + seen[spilled]["cost_eur"])

    def test_credit_counts_once_and_can_be_reversed(self) -> None:
        site = self.found("berlin")
        site.add_node("n1", *NODE_FLAGS)
        add_tenants(site)
        site.run("usage", "price", "set", "900")
        site.run("quota", "set", "acme", "--budget-eur=1000")
        submit(site, "sleep 1", ADA, "--wait")
        due = report(site, ADA)["acme"]["cost_eur"]
        for _ in range(2):
            site.run("usage", "credit", "add", "acme", "--eur=0.1", "--id=t7", "--reason=slow network")
            self.check_tenants_views_agree(site, due - 0.1)
        self.assertEqual(site.items("usage", "credit", "ls", "--context=bob"), [])
        for _ in range(2):
            site.run("usage", "credit", "reverse", "acme", "--id=t7", "--reason=wrong account")
            self.check_tenants_views_agree(site, due)
        for reason in ["slow network", "wrong account"]:
            self.assertIn(reason, site.run("audit", "ls", "-o", "json"))
        for line, message in [
            ("credit add acme --eur=2 --id=t7 --reason=x", "another amount"),
            ("credit add acem --eur=2 --id=t8 --reason=x", "no account acem"),
            ("credit add acme/typo --eur=2 --id=t8 --reason=x", "no account acme/typo"),
            ("credit add acme --eur=0 --id=t8 --reason=x", "above zero"),
            ("credit add acme --eur=1 --id=t8 --reason=", "one line"),
            ("credit reverse acme --id=t8 --reason=x", "no credit t8"),
            ("price set 1001", "at most 1000"),
            ("price rm --spilled", "no such price"),
        ]:
            self.assertIn(message, site.call("usage", *line.split()).stderr, line)
        site.run("usage", "credit", "add", "acme", "--eur=500", "--id=t9", "--reason=prepaid")
        site.wait_until("the rest is shown", lambda: "plus a credit of" in site.run(ADA, "quota", "ls"))

    def test_waiver_returns_the_tenants_price_once(self) -> None:
        home = self.found("berlin")
        host = self.found_for_restores("giga", "--no-store")
        self.resell(home, host)
        home.run("quota", "set", "acme", "--budget-eur=1000")
        job = submit(home, wait_script(home.directory / "gate"), ADA, "--site=giga", "--retries=0")
        await_state(home, job, "running")
        host.wait_until("it is metered", lambda: sum(it["gpu_hours"] for it in lent(host)) > 0.003)
        host.nodes[0].stop()
        home.wait_until("the loss is marked", lambda: usage(home, job)["lost_gpu_hours"] > 0)
        [credit] = home.items("usage", "credit", "waive", THIS_MONTH)
        self.check_rate(credit, "eur", 360)
        self.assertEqual(home.items("usage", "credit", "waive", THIS_MONTH), [])
        self.check_tenants_views_agree(home, 0)

    def test_fetched_records_get_the_prices_of_the_backup(self) -> None:
        home = self.found_for_restores("berlin", "--no-store")
        host = self.found_for_restores("giga", "--no-store")
        self.resell(home, host)
        backup = back_up(home)
        submit(home, "sleep 1", ADA, "--site=giga", "--wait")
        self.statement(home, host)
        before = report(home)
        host.controllers.pop().stop()
        restore(home, backup, lose_controllers(home), "restored")
        home.run("usage", "price", "set", "999", "--account=acme", "--spilled")
        host.serve("c1")
        self.statement(home, host)
        self.assertEqual(report(home), before)

    def test_restored_host_fetches_no_tenant_price(self) -> None:
        home = self.found_for_restores("berlin", "--no-store")
        host = self.found_for_restores("giga", "--no-store")
        self.resell(home, host)
        backup = back_up(host)
        submit(home, "sleep 1", ADA, "--site=giga", "--wait")
        self.statement(home, host)
        restore(host, backup, lose_controllers(host), "restored")
        self.statement(home, host)
        [row] = table(host, "export", "--lent", THIS_MONTH)
        self.assertAlmostEqual(float(row["BilledCost"]), float(row["PricingQuantity"]) * PEER_PRICE, places=4)
