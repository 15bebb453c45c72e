"""Exports with every kind of row, under the FinOps Foundation's validator."""

import csv
import io
import os
import re
import subprocess
from pathlib import Path

from spillway_e2e.harness import Site
from spillway_e2e.usage.lab import THIS_MONTH, UsageTest, await_state, report, submit

# This rule is "InvoiceId is null (004) OR not null (005)". The validator also lists the other
# alternative as a failure, so it reports one for every file with rows.
INVOICE_RULE = "InvoiceId-C-003-C"
OTHER_ALTERNATIVE = "InvoiceId-C-005-C"


class Focus(UsageTest):
    def validated(self, site: Site, *flags: str) -> list[dict[str, str]]:
        text = site.run("usage", "export", THIS_MONTH, *flags)
        file = site.directory / "export.csv"
        file.write_text(text)
        prefix = Path(os.environ["FOCUS"]).resolve()
        command = [f"{prefix}/bin/focus-validator", f"--data-file={file}", "--validate-version=1.2", "--block-download"]
        # It opens its list of currencies by a relative path.
        directory = prefix / "lib/python3.12/site-packages"
        output = subprocess.run(command, cwd=directory, check=True, capture_output=True, encoding="utf-8").stdout
        self.assertEqual(re.findall(r"(\S+): FAIL", output), [OTHER_ALTERNATIVE], text)
        self.assertIn(f"{INVOICE_RULE}: PASS", output)
        return list(csv.DictReader(io.StringIO(text)))

    def test_every_kind_of_row_is_valid(self) -> None:
        home = self.found("berlin")
        host = self.found("giga")
        self.join(home, host)
        for account in ["acme", "0012"]:
            home.run("quota", "set", account, "--max=8")
        submit(home, "true", "--account=0012", "--name=1e5", "--wait")
        self.assertEqual([row["BilledCost"] for row in self.validated(home)], ["0.0"])

        for site in [home, host]:
            site.run("site", "costs", "set", "--price=36")
        home.run("usage", "price", "set", "72", "--account=acme")
        for place in ["--exclusive", "--site=giga"]:
            submit(home, "sleep 1", "--account=acme", "--label=team=a;b", place, "--wait")
        self.statement(home, host)
        self.assertEqual(len(self.validated(host, "--lent")), 1)

        home.run("reservation", "create", "launch", "--account=acme", "--gpus=2", "--duration=1h")
        await_state(home, submit(home, "sleep 3600", "--account=acme"), "running")
        home.wait_until("the reservation counts", lambda: "reservation/launch" in report(home, "--by=job"))
        home.run("usage", "credit", "add", "acme", "--eur=5", "--id=t7", '--reason==slow, "very"')
        home.run("usage", "credit", "reverse", "acme", "--id=t7", "--reason=wrong account")
        rows = self.validated(home)
        self.assertEqual({row["ResourceType"] for row in rows}, {"job", "reservation", "credit"})
        self.assertEqual([row["BilledCost"] for row in rows if row["ChargeCategory"] == "Credit"], ["-5.0", "5.0"])

        home.run("login", "-", "--name=ada", stdin=home.run("user", "add", "ada", "--role=submitter", "--account=acme"))
        for row in self.validated(home, "--context=ada"):
            self.assertEqual([row["SubAccountId"], row["InvoiceIssuerName"]], ["acme", "berlin"])
            if row["ChargeCategory"] == "Usage":
                self.assertAlmostEqual(float(row["BilledCost"]), 72 * float(row["PricingQuantity"]), places=6)
                self.assertEqual([row["ListUnitPrice"], row["SkuPriceId"]], ["72.0", f"berlin/{row['SkuId']}"])
