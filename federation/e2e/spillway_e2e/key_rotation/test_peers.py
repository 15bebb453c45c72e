"""Peerings, statements and backups after a site's key has changed."""

import json
import shutil
import signal

from spillway_e2e.harness import NODE_FLAGS, Site
from spillway_e2e.key_rotation.lab import (
    RotationTest,
    await_all,
    fingerprint,
    key_file,
    lagging,
    prepare,
    rotate,
    site_row,
)
from spillway_e2e.usage.lab import (
    THIS_MONTH,
    await_state,
    back_up,
    restore,
    restore_command,
    submit,
    wait_script,
)


def await_departure(site: Site) -> None:
    site.wait_until("the peer is gone", lambda: len(site.items("site", "ls")) == 1)


class Peers(RotationTest):
    def setUp(self) -> None:
        self.home = self.found_site("berlin", "--no-store")
        self.host = self.found_site("giga", "--no-store")
        self.host.add_node("n1", *NODE_FLAGS)
        self.home.join(self.host)
        self.first_key = fingerprint(self.home, "berlin")
        self.first_statement = self.bill_job(self.home)

    def bill_job(self, home: Site) -> str:
        submit(home, "true", "--wait")
        return self.statement(home, self.host)

    def check_both_keys(self, statement: str, records: int) -> None:
        verified = json.loads(self.host.run("usage", "verify", "-", "-o", "json", stdin=statement))
        home, host = verified["sites"]
        self.assertEqual(home["key_fingerprints"], [self.first_key, fingerprint(self.home, "berlin")])
        self.assertIsNone(home["key_fingerprint"])
        self.assertGreaterEqual(host["lent"]["records"], records)
        self.assertEqual(site_row(self.host, "berlin")["former_key_fingerprints"], [self.first_key])

    def test_a_statement_is_unchanged_and_a_restore_needs_the_new_key(self) -> None:
        home = self.home
        prepare(home)
        shutil.copytree(home.directory / "c1/authority", home.directory / "key")
        earlier_backup = back_up(home)
        rotate(home)
        await_all(home)
        self.assertEqual(self.statement(home, self.host), self.first_statement)
        self.check_both_keys(self.bill_job(home), 2)
        address = site_row(home, "berlin")["addresses"][0]
        for backup in [earlier_backup, back_up(home)]:
            self.assertIn("replaced the key", home.call(*restore_command(home, backup, address, "new")).stderr)

    def test_a_former_peer_that_has_rotated_continues_its_statement(self) -> None:
        prepare(self.home)
        self.home.run("site", "leave", "giga")
        await_departure(self.home)
        await_departure(self.host)
        rotate(self.home)
        self.home.join(self.host)
        self.check_both_keys(self.bill_job(self.home), 2)

    def test_a_guest_outlives_the_replacement_of_an_unprepared_key(self) -> None:
        home = self.home
        gate = home.directory / "gate"
        job = submit(home, wait_script(gate))
        await_state(home, job, "running")
        certificate = home.directory / "c1/authority/ca.pem"
        before = certificate.read_text()
        home.call("authority", "rotate", str(key_file(home, 1)), "--unprepared", "--force")
        home.wait_until("the key is stored", lambda: certificate.read_text() != before)
        home.run("context", "add", "rotated", f"--dir={home.directory / 'c1'}")
        home.run("context", "use", "rotated")
        invitation = home.run("invite")
        self.assertIn("join --replace", self.host.call("join", "-", stdin=invitation).stderr)
        for _ in range(2):
            self.host.run("join", "--replace", "-", stdin=invitation)
        await_all(home)
        gate.touch()
        await_state(home, job, "finished")
        self.assertEqual(home.job(job)["epoch"], 1)
        self.check_both_keys(self.statement(home, self.host), 2)

    def test_a_site_that_was_founded_again_has_a_separate_statement(self) -> None:
        host = self.host
        self.home.controllers[0].stop()
        namesake = self.found_site("berlin", "--no-store")
        invitation = namesake.run("invite")
        self.assertIn("founded again", host.call("join", "--replace", "-", stdin=invitation).stderr)
        host.run("site", "leave", "berlin", "--force")
        await_departure(host)
        host.run("join", "-", stdin=invitation)
        self.assertNotEqual(self.bill_job(namesake), self.first_statement)
        command = ["usage", "statement", "--peer=berlin", THIS_MONTH]
        self.assertIn(f"--peer-key {self.first_key}", host.call(*command).stderr)
        self.assertEqual(host.run(*command, f"--peer-key={self.first_key}"), self.first_statement)
        self.assertIn(self.first_key, host.call(*command, "--peer-key=other").stderr)


class MisledPeer(RotationTest):
    """The peer misses a rotation, and first meets a controller that was restored with the old key."""

    def found_sites(self, *terms: str) -> None:
        self.site = self.found_site("berlin", "--no-store", *terms)
        self.peer = self.found_site("giga", "--no-store")
        self.join(self.site, self.peer)
        prepare(self.site)
        self.backup = back_up(self.site)

    def start_copy(self) -> Site:
        site = self.site
        address = site_row(site, "berlin")["addresses"][0]
        copy = Site(name="berlin", flags=site.flags, patience_seconds=site.patience_seconds)
        self.addCleanup(copy.close, signal.SIGKILL)
        shutil.copytree(site.directory / "c1/authority", copy.directory / "key")
        self.peer.controllers[0].stop()
        rotate(site)
        site.wait_until("only the peer lags", lambda: lagging(site) == {"giga"})
        site.controllers[0].stop()
        restore(copy, self.backup, address, "copy", "--no-store")
        self.peer.controllers[0].start()
        return copy

    def end_copy(self, copy: Site) -> None:
        copy.controllers[0].stop()
        self.site.controllers[0].start()
        await_all(self.site)
        self.assertFalse(site_row(self.site, "berlin")["recovering"])

    def test_jobs_are_lent_and_billed_again(self) -> None:
        self.found_sites("--node-lease=15s", "--loan-term=20s")
        copy = self.start_copy()
        copy.add_node("n2", *NODE_FLAGS)
        self.exchange_jobs(copy, self.peer)
        self.end_copy(copy)
        self.exchange_jobs(self.site, self.peer)

    def test_a_deleted_guest_restarts_as_another_attempt(self) -> None:
        self.found_sites()
        starts = self.site.directory / "starts"
        gate = self.site.directory / "gate"
        job = submit(self.site, f"echo $SPILLWAY_EPOCH >>{starts}; {wait_script(gate)}", "--site=giga")
        await_state(self.site, job, "running")
        copy = self.start_copy()
        self.peer.wait_until("the guest is gone", lambda: not site_row(self.peer, "berlin")["guests_in"])
        self.end_copy(copy)
        gate.touch()
        await_state(self.site, job, "finished")
        self.assertEqual(starts.read_text().split(), ["1", "2"])

    def exchange_jobs(self, one: Site, other: Site) -> None:
        submit(one, "true", f"--site={other.name}", "--wait")
        submit(other, "true", f"--site={one.name}", "--wait")
        command = ["usage", "statement", f"--peer={other.name}", THIS_MONTH]
        one.wait_until("both jobs are billed", lambda: one.call(*command).stdout.count('"signatures"') >= 2)
