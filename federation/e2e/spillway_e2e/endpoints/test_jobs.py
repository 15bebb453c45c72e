"""Exposed jobs: their addresses, their placement, and the reasons for a missing replica."""

import json
from urllib.parse import urlsplit

from spillway_e2e.endpoints.lab import Address, EndpointTest, add_user


class ExposedJobs(EndpointTest):
    def await_reason(self, address: Address, reason: str) -> None:
        self.home.wait_until(reason, lambda: reason in address.fetch().body.decode())

    def await_attempt(self, job: str, epoch: int, address: Address) -> None:
        self.home.wait_until(f"attempt {epoch} begins", lambda: self.home.job(job)["epoch"] >= epoch)
        self.home.wait_until("it answers", lambda: address.fetch().status == 200)

    def test_account_sees_its_replicas_under_one_address(self) -> None:
        ada = add_user(self.home, "ada", "--role=submitter", "--account=acme")
        eve = add_user(self.home, "eve", "--role=submitter", "--account=other")
        job = self.expose("--array=2", "--site=giga", user=ada)
        url = self.address(job, ada).url
        self.assertEqual(urlsplit(url).hostname, f"{self.name}--acme.localhost")
        self.assertIn(url, ada.run("job", "show", job))
        again = json.loads(ada.run("job", "rerun", f"{ada.job(job)['name']}[0]", "--site=berlin", "-o", "json"))
        self.addCleanup(ada.call, "job", "cancel", *again["jobs"])
        self.assertEqual(again["url"], url)
        ada.wait_until("all run", lambda: ada.items("endpoint", "ls")[0]["running"] == 3)
        (endpoint,) = ada.items("endpoint", "ls")
        self.assertEqual((endpoint["url"], endpoint["sites"]), (url, ["berlin", "giga"]))
        self.assertEqual(eve.items("endpoint", "ls"), [])

    def test_replica_returns_after_a_recall_and_after_a_crash(self) -> None:
        self.host.run("site", "lend", "set", "berlin", "--gpus=64", "--notice=30s")
        job = self.start_replica("--site=giga")
        address = self.address(job)
        self.host.run("loan", "recall", job)
        self.await_attempt(job, 2, address)
        address.fetch("/die")
        self.await_attempt(job, 3, address)
        self.home.run("job", "cancel", job)
        self.await_reason(address, "the job has ended")

    def test_job_avoids_a_host_that_refuses_sessions(self) -> None:
        witness = self.start_guest()
        self.host.run("site", "set", "--guest-sessions=refuse")
        self.addCleanup(self.host.run, "site", "set", "--guest-sessions=allow")
        self.home.wait_until("the home knows", lambda: self.home.job(witness)["session_obstacle"])
        job = self.expose("--site=giga")
        address = self.address(job)
        reason = "giga refuses sessions for guests"
        self.home.wait_until(reason, lambda: reason in self.home.run("job", "why", job, "-o", "json"))
        self.await_reason(address, "the job is queued")
        self.assertEqual(self.home.job(job)["epoch"], 0)
        self.assertNotIn(b"giga", address.fetch().body)
        self.host.run("site", "set", "--guest-sessions=allow")
        self.await_attempt(job, 1, address)

    def test_site_without_a_store_refuses_the_job(self) -> None:
        site = self.start_site("alone", 1)
        self.assertIn("alone has no store", site.call("job", "run", "--expose=chat", "--", "true").stderr)
