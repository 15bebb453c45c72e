"""Reports, exports, statements and budgets."""

import hashlib
import json
import time

from spillway_e2e.harness import NODE_FLAGS
from spillway_e2e.usage.lab import THIS_MONTH, UsageTest, await_state, report, submit, table, usage, wait_script


def with_new_end(lines: list[str]) -> str:
    """A statement whose last line fits the others, as a forger would make it."""
    text = "".join(lines)
    end = {"kind": "end", "records": text.count('"record"'), "sha256": hashlib.sha256(text.encode()).hexdigest()}
    return text + json.dumps(end)


class Reports(UsageTest):
    def test_users_see_their_accounts_and_text_stays_text(self) -> None:
        site = self.found("berlin")
        site.add_node("n1", *NODE_FLAGS)
        for user, account in [("ada", "0012"), ("bob", "rival")]:
            token = site.run("user", "add", user, "--role=submitter", f"--account={account}")
            site.run("login", "-", f"--name={user}", stdin=token)
            site.run("context", "use", "berlin")
        job = submit(site, "sleep 0.5", "--context=ada", "--name=1e5", "--label=team==1+1", "--wait")
        submit(site, "true", "--context=ada", "--account=0012/sub", "--wait")
        self.assertEqual(list(report(site, "--context=ada", "--account=0012")), ["0012", "0012/sub"])
        self.assertIsNone(usage(site, job)["cost_eur"])
        self.assertEqual(table(site, "report", "-o", "csv")[0]["name"], "'0012")
        self.assertEqual([it["name"] for it in table(site, "report", "--by=label:team", "-o", "csv")], ["", "'=1+1"])
        row = table(site, "export", THIS_MONTH)[0]
        self.assertEqual([row["SubAccountId"], row["ResourceName"], row["BilledCost"]], ["'0012", "'1e5", "0.0"])
        self.assertEqual(json.loads(row["Tags"]), {"team": "=1+1"})

        self.assertEqual(report(site, "--context=bob", "--by=job"), {})
        self.assertEqual(table(site, "export", THIS_MONTH, "--context=bob"), [])
        for line, code in [
            ("--context=bob usage report --account=0012", 3),
            ("--context=bob usage report --user=ada", 3),
            (f"--context=bob job usage {job}", 3),
            (f"--context=bob usage export --lent {THIS_MONTH}", 4),
            (f"usage statement --peer=nobody {THIS_MONTH}", 3),
            ("usage report --account=nobody", 3),
            ("usage report --month=2020-01 --account=rival --user=bob", 0),
            ("usage report --from=2026-12-02 --to=2026-12-01", 2),
            ("account set rival --budget-eur -5", 2),
            ("account set rival --budget-period=once", 2),
        ]:
            self.assertEqual(site.call(*line.split()).returncode, code, line)

        site.run("quota", "rm", "0012", "--purge", "--yes")
        site.run("quota", "set", "0012", "--budget-hours=1")
        site.run("user", "set", "bob", "--account=0012")
        self.assertEqual(report(site, "--context=bob"), {})
        self.assertIn("0012 (purged)", report(site))
        self.assertIn("0012 (purged)", site.run("usage", "export", THIS_MONTH))

    def test_changed_statement_does_not_verify(self) -> None:
        home = self.found("berlin")
        host = self.found("giga")
        self.join(home, host)
        for site, peer in [(home, host), (home, host), (host, home)]:
            submit(site, "true", f"--site={peer.name}", "--wait")
            text = self.statement(home, host)
        from_windows = "\ufeff" + text.replace("\n", "\r\n")
        verified = home.run("--config=/nonexistent", "usage", "verify", "-", stdin=from_windows)
        for view in home.items("site", "ls"):
            self.assertRegex(verified, f"{view['site']}\n.* {view['key_fingerprint']}\n")
        lines = text.splitlines(keepends=True)
        home.run("usage", "verify", "-", stdin=with_new_end(lines[:-1]))
        forgeries = ["".join(lines[:number] + lines[number + 1 :]) for number in range(len(lines))]
        forgeries += ["", "".join(lines[:5] + lines[7:]), text + text]
        forgeries += [
            with_new_end([line.replace('"gpus":1', '"gpus":2') for line in lines[:-1]]),
            with_new_end([lines[0], lines[2].replace('"disputed":[]', '"disputed":[0]')]),
            with_new_end(lines[:1] + lines[2:-1]),
            with_new_end(lines[:3] + lines[5:-1]),
            with_new_end(lines[:3] + lines[1:-1]),
        ]
        for forgery in forgeries:
            self.assertEqual(home.call("usage", "verify", "-", stdin=forgery).returncode, 1, forgery)
        home.run("site", "leave", "giga")
        home.wait_until("the peering has ended", lambda: len(home.items("site", "ls")) == 1)
        # The departure closes the month, which changes the first and the last line.
        self.assertEqual(self.statement(home, host).splitlines(keepends=True)[1 : len(lines) - 1], lines[1:-1])

    def test_spent_budget_holds_an_array_at_both_sites(self) -> None:
        home = self.found("berlin")
        self.join(home, self.found("giga"))
        gate = home.directory / "gate"
        home.run("quota", "set", "acme", "--budget-hours=1")
        submit(home, wait_script(gate), "--account=acme/vision", "--array=8", "--name=sweep")

        def jobs(state: str) -> list[str]:
            return [it["id"] for it in home.items("job", "ls", "--all") if it["state"] == state]

        def used_hours() -> float:
            return float(json.loads(home.run("quota", "show", "acme", "-o", "json"))["budget"]["used_hours"])

        home.wait_until("both sites are full", lambda: len(jobs("running")) == 4)
        home.run("quota", "set", "acme", "--budget-hours=0.002")
        home.wait_until("the budget is spent", lambda: used_hours() > 0.006)
        self.assertEqual(len(report(home, "--by=job")), 4)
        gate.touch()
        home.wait_until("the running jobs finish", lambda: len(jobs("finished")) == 4)
        await_state(home, submit(home, "true"), "finished")
        time.sleep(1)
        self.assertEqual(len(jobs("queued")), 4)
        why = home.call("job", "why", jobs("queued")[0])
        self.assertIn("acme has spent its budget of 0.002 GPU-hours a month", why.stdout + why.stderr)
        home.run("quota", "set", "acme", "--max=0")
        home.run("quota", "set", "acme", f"--budget-hours={used_hours() * 1.05:.6f}")
        self.assertRegex(home.call("job", "run", "--account=acme", "--gpus=0", "--", "true").stderr, r"used 9\d %")
        home.run("quota", "set", "acme", "--budget-hours=1", "--no-limit")
        home.run("job", "wait", "sweep")
