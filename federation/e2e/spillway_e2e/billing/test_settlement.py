"""Closed months, and names that a home withholds."""

import calendar
import hashlib
import json

from spillway_e2e.harness import Site
from spillway_e2e.key_rotation.lab import await_all, prepare, rotate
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
    wait_script,
)

MIDNIGHT = calendar.timegm((2031, 1, 1, 0, 0, 0))
DECEMBER = "--month=2030-12"
JANUARY = "--month=2031-01"


def with_end(lines: list[str]) -> str:
    """A statement of these lines, with a last line that matches them."""
    text = "".join(lines)
    end = {"kind": "end", "records": text.count('"kind":"record"'), "sha256": hashlib.sha256(text.encode()).hexdigest()}
    return text + json.dumps(end)


def closed_statement(site: Site, peer: Site, month: str = DECEMBER) -> str:
    printing = ["usage", "statement", f"--peer={peer.name}", month]

    def is_closed() -> bool:
        printed = site.call(*printing)
        return printed.returncode == 0 and '"kind":"close"' in printed.stdout

    site.wait_until(f"{site.name} has the close", is_closed)
    text = site.run(*printing)
    site.run("usage", "verify", "--closed", "-", stdin=text)
    return text


class Settlement(UsageTest):
    def setUp(self) -> None:
        self.clock = WallClock(self)
        self.clock.set(MIDNIGHT - 3600)
        self.home = self.found_for_restores("berlin", "--no-store", environment=self.clock.environment)
        self.host = self.found_for_restores("giga", "--no-store", environment=self.clock.environment)
        self.join(self.home, self.host)

    def closed(self, month: str = DECEMBER) -> str:
        text = closed_statement(self.home, self.host, month)
        self.assertEqual(text, closed_statement(self.host, self.home, month))
        return text

    def await_reason(self, month: str, reason: str) -> None:
        printing = ["usage", "statement", "--peer=berlin", month]
        self.host.wait_until(f"the note has `{reason}`", lambda: reason in self.host.call(*printing).stderr)

    def check_refused(self, text: str, reason: str) -> None:
        refused = self.home.call("usage", "verify", "--closed", "-", stdin=text)
        self.assertEqual(refused.returncode, 1)
        self.assertIn(reason, refused.stderr)

    def test_closed_statement_proves_that_it_is_complete(self) -> None:
        home = self.home
        for site, peer in [(self.host, "berlin"), (home, "giga"), (home, "giga")]:
            submit(site, "true", f"--site={peer}", "--wait")
            self.check_refused(self.statement(home, self.host, DECEMBER), "has no close")
        gate = home.directory / "gate"
        job = submit(home, wait_script(gate), "--site=giga")
        await_state(home, job, "running")
        self.clock.set(MIDNIGHT + 3600)
        self.await_reason(DECEMBER, job)
        gate.touch()
        text = self.closed()
        self.assertIn(job, text)
        lines = text.splitlines(keepends=True)[:-1]
        for first in [1, 3, 5, 7]:
            self.check_refused(with_end(lines[:first] + lines[first + 2 :]), "is missing")
        self.check_refused(with_end(lines[:-1]), "close was removed")
        self.assertNotIn('"record"', self.closed("--month=2030-11"))

        self.clock.set(MIDNIGHT - 600)
        late = submit(home, "true", "--site=giga", "--wait")
        self.statement(home, self.host, DECEMBER)
        self.assertIn(late, self.statement(home, self.host, JANUARY))
        self.assertEqual(self.closed(), text)

    def test_close_outlasts_new_keys_and_the_peering(self) -> None:
        submit(self.home, "true", "--site=giga", "--wait")
        self.statement(self.home, self.host, DECEMBER)
        for site in [self.home, self.host]:
            prepare(site)
        rotate(self.home)
        await_all(self.home)
        self.clock.set(MIDNIGHT + 3600)
        text = self.closed()
        rotate(self.host)
        await_all(self.host)
        self.home.run("site", "leave", "giga")
        # A departure closes its own month early, and no later one.
        self.assertNotIn('"record"', self.closed(JANUARY))
        self.await_reason("--month=2031-02", "ended first")
        self.assertEqual(self.closed(), text)

    def test_restored_sites_regain_the_close_and_the_host_no_names(self) -> None:
        home = self.home
        home.run("site", "set", "--names-at-peers=withhold")
        home.run("quota", "set", "secret-account", "--weight=1")
        backups = [back_up(self.host), back_up(home)]
        names = ["--account=secret-account", "--name=secret-name", "--label=team=secret-label"]
        submit(home, 'test "$SPILLWAY_JOB_NAME" = secret-name', "--site=giga", "--wait", *names)
        self.clock.set(MIDNIGHT + 3600)
        text = self.closed()
        [lent] = table(self.host, "export", "--lent", DECEMBER)
        self.assertNotIn("secret", str(lent))
        self.assertIn("secret-label", home.run("usage", "export", DECEMBER))
        for site, backup in zip([self.host, home], backups, strict=True):
            restore(site, backup, lose_controllers(site), "restored")
            self.assertEqual(self.closed(), text)
        self.assertEqual(table(self.host, "export", "--lent", DECEMBER), [lent])
        self.assertEqual(list(report(home, DECEMBER)), ["secret-account"])
