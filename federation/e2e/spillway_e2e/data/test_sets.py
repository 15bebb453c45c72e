"""Pushes, versions, sharing, limits and removal of data sets, as submitters of two accounts."""

import json
import os
import random
import signal
import subprocess
from pathlib import Path
from typing import Any

from spillway_e2e.data.lab import DataTest, add_store, daemon, files_with
from spillway_e2e.harness import Client

MIB = 1 << 20


class TenantTest(DataTest):
    host_nodes = 0
    is_isolated = False

    @classmethod
    def tenant(cls, account: str, *quota: str) -> Client:
        cls.home.run("quota", "set", account, "--max=64", *quota)
        login = cls.home.run("user", "add", f"user-of-{account}", "--role=submitter", f"--account={account}")
        environment = {**os.environ, "SPILLWAY_CONFIG": str(cls.home.directory / f"{account}.toml")}
        user = Client(programs=cls.home.programs, flags=cls.home.flags, environment=environment)
        user.run("login", "-", stdin=login)
        return user

    def folder_with(self, text: str) -> Path:
        folder = self.new_folder()
        (folder / "text").write_text(text)
        return folder

    def refusal(self, user: Client, *arguments: str) -> str:
        done = user.call(*arguments)
        self.assertNotEqual(done.returncode, 0, done.stdout)
        return done.stdout + done.stderr

    def drain(self) -> None:
        self.home.run("node", "drain", "b1")
        self.addCleanup(self.undrain)

    def undrain(self) -> None:
        self.home.run("node", "drain", "b1", "--undo")

    def assert_ends_with(self, job: str, reason: str) -> None:
        self.await_state(job, "refused")
        self.assertIn(reason, self.home.run("job", "show", job))


def push(user: Client, path: Path, name: str, *flags: str) -> Any:
    return json.loads(user.run("data", "push", str(path), name, "-o", "json", *flags))


def reading(name: str, *flags: str) -> list[str]:
    return ["job", "run", "-o", "name", f"--data={name}:data", *flags, "--", "cat", "data/text"]


def listed(user: Client) -> dict[str, Any]:
    return {item["name"]: item for item in user.items("data", "ls")}


class DataSets(TenantTest):
    acme: Client
    beta: Client

    @classmethod
    def setUpClass(cls) -> None:
        super().setUpClass()
        cls.acme = cls.tenant("acme")
        cls.beta = cls.tenant("beta")

    def test_a_pull_returns_all_files_but_those_that_the_folder_itself_ignores(self) -> None:
        project = self.new_folder(20, MIB)
        source = project / "0"
        for rules in (project / ".spillwayignore", project / ".gitignore", source / ".gitignore"):
            rules.write_text("*\n")
        (source / ".spillwayignore").write_text("/7\n")
        (source / "empty ü").mkdir()
        (source / "link").symlink_to("1")
        self.assertIn("ignored: 1 file", self.acme.call("data", "push", str(source), "acme/whole").stderr)
        self.acme.run("data", "pull", "acme/whole", str(project / "copy"))
        (source / "7").unlink()
        subprocess.run(["diff", "-r", "--no-dereference", source, project / "copy"], check=True)

    def test_a_single_file_keeps_its_name(self) -> None:
        push(self.acme, self.folder_with("alone") / "text", "acme/file")
        self.assertEqual(self.output_of(self.acme.run(*reading("acme/file")).strip()), "alone")

    def test_a_forgotten_account_or_path_and_a_pull_to_a_url_are_reported(self) -> None:
        source = self.folder_with("plain")
        self.assertIn("`acme/plain`", self.refusal(self.acme, "data", "push", str(source), "plain"))
        push(self.acme, source, "acme/plain")
        self.assertIn("not a local path", self.refusal(self.acme, "data", "pull", "acme/plain", "s3://lab/x"))
        self.assertIn("gets no files", self.acme.call("job", "run", "--wait", "--data=acme/plain", "--", "true").stderr)

    def test_a_mount_needs_a_path_at_which_nothing_else_is_written(self) -> None:
        mistakes = {
            "--data=a/b:/d": "not a path inside",
            "--data=d=a/b": "ACCOUNT/NAME[:PATH]",
            "--data=a/b:.": "a folder of its own",
            "--data=a/b:d --data=a/c:d/e": "overlap",
            "--data=a/b:d --outputs=d/e": "read-only",
        }
        for flags, reason in mistakes.items():
            self.assertIn(reason, self.refusal(self.acme, "job", "check", *flags.split(), "--", "true"))

    def test_arrays_reruns_and_repeated_requests_keep_their_version(self) -> None:
        push(self.acme, self.folder_with("one"), "acme/text")
        self.drain()
        submission = reading("acme/text", "--array=2", "--request-id=versions")
        jobs = self.acme.run(*submission).split()
        push(self.acme, self.folder_with("two"), "acme/text")
        self.assertEqual(self.acme.run(*submission).split(), jobs)
        self.undrain()
        self.assertEqual([self.output_of(job) for job in jobs], ["one", "one"])
        self.assertIn("acme/text as data (version 1)", self.acme.run("job", "show", jobs[1]))
        self.assertEqual(self.acme.job(jobs[1])["spec"]["data"], [{"name": "acme/text", "to": "data", "version": 1}])
        for flags, text in (([], "one"), (["--time=1h"], "one"), (["--data=acme/text:data"], "two")):
            self.assertEqual(self.output_of(self.acme.run("job", "rerun", jobs[1], "-o", "name", *flags).strip()), text)

    def test_a_set_that_nearly_fills_the_quota_changes_by_sending_the_difference(self) -> None:
        user = self.tenant("small", "--storage=20Mi")
        source = self.new_folder(16, 16 * MIB)
        self.assertGreaterEqual(push(user, source, "small/set")["transferred_bytes"], 16 * MIB)
        for version in (2, 3, 4):
            (source / "0/5").write_bytes(random.randbytes(MIB))
            pushed = push(user, source, "small/set")
            self.assertEqual(pushed["version"], version)
            self.assertLess(pushed["transferred_bytes"], 2 * MIB)
        again = push(user, source, "small/set")
        self.assertEqual((again["version"], again["transferred_bytes"]), (4, 0))
        other = self.new_folder(1, 5 * MIB)
        refused = self.refusal(user, "data", "push", str(other), "small/other")
        self.assertRegex(refused, r"error\[conflict\]: the data sets .* storage quota is 20.0 MiB")
        self.assertIn("may store 20.0 MiB", self.refusal(user, "job", "run", f"--upload={other}", "--", "true"))

    def test_an_account_that_knows_the_digest_gets_nothing(self) -> None:
        source = self.new_folder(2, 2 * MIB)
        (source / "text").write_text("private")
        target = self.new_folder()
        pull = ["data", "pull", "acme/scans", str(target)]
        tries = [pull, reading("acme/scans"), ["data", "rm", "acme/scans"], ["data", "share", "acme/scans", "beta"]]
        tries += [["data", "push", str(source), "acme/scans"], ["job", "check", "--data=acme/scans", "--", "true"]]
        unknown = [self.refusal(self.beta, *words).split("request")[0] for words in tries]
        push(self.acme, source, "acme/scans")
        self.acme.run("data", "share", "acme/scans", "beta", "gamma")
        self.assertEqual(listed(self.beta)["acme/scans"]["shared_with"], ["beta"])
        self.assertIn("only users of the account acme", self.refusal(self.beta, "data", "rm", "acme/scans"))
        self.beta.run("data", "pull", "acme/scans", str(self.new_folder()))
        job = self.beta.run(*reading("acme/scans")).strip()
        self.assertEqual(self.output_of(job), "private")
        self.acme.run("data", "unshare", "acme/scans", "beta")
        # A rerun sends the folder ids of its original, which the node still has in its cache.
        self.assertIn("there is no pushed data set", self.refusal(self.beta, "job", "rerun", job))
        self.assertEqual([self.refusal(self.beta, *words).split("request")[0] for words in tries], unknown)
        self.assertNotIn("acme/scans", listed(self.beta))
        self.assertEqual(list(target.iterdir()), [])
        # The same digest under another account finds no block in the store.
        self.assertGreaterEqual(push(self.beta, source, "beta/same")["transferred_bytes"], 2 * MIB)

    def test_withdrawal_and_forced_removal_end_waiting_jobs(self) -> None:
        source = self.new_folder(1, MIB)
        content = (source / "0/0").read_bytes()[:64]
        push(self.acme, source, "acme/gone")
        self.acme.run("data", "share", "acme/gone", "beta")
        self.drain()
        own, foreign = (user.run(*reading("acme/gone")).strip() for user in (self.acme, self.beta))
        push(self.acme, self.folder_with("next"), "acme/gone")
        self.acme.run("data", "unshare", "acme/gone", "beta")
        self.assert_ends_with(foreign, "beta may not read the data set acme/gone")
        self.assertIn(f"such as {own}", self.refusal(self.acme, "data", "rm", "acme/gone"))
        self.assertTrue(files_with(self.home.directory / "s1", content))
        self.acme.run("data", "rm", "acme/gone", "--force")
        self.assert_ends_with(own, "acme/gone was removed")
        self.home.wait_until("the old version is deleted", lambda: not files_with(self.home.directory / "s1", content))

    def test_a_push_that_forbids_the_home_sends_nothing(self) -> None:
        source = self.new_folder(1, MIB)
        self.home.run("site", "data", "add", "acme/abroad", "--country=US")
        for words in (["acme/us", "--country=US"], ["acme/us", "--site-only=giga"], ["acme/abroad", "--anywhere"]):
            self.assertIn("forbids berlin (DE)", self.refusal(self.acme, "data", "push", str(source), *words))
        self.assertEqual(files_with(self.home.directory / "s1", (source / "0/0").read_bytes()[:64]), [])

    def test_an_owner_cannot_change_the_entry_of_an_operator(self) -> None:
        source = self.folder_with("bound")
        self.home.run("site", "data", "add", "acme/bound", "--country=DE")
        self.home.run("site", "data", "add", "acme/public", "--public")
        entries = self.home.items("site", "data", "ls")
        self.assertIn("an operator has", self.refusal(self.acme, "data", "push", str(source), "acme/public"))
        self.assertEqual(push(self.acme, source, "acme/bound", "--anywhere")["site_residency"]["countries"], ["DE"])
        self.acme.run("data", "rm", "acme/bound")
        self.assertEqual(self.home.items("site", "data", "ls"), entries)
        self.acme.run("job", "run", "--wait", "--data=acme/bound", "--", "true")
        checked = self.refusal(self.acme, "job", "check", "--data=acme/bound:data", "--", "true")
        self.assertIn("there is no pushed data set acme/bound", checked)

    def test_no_job_gets_a_killed_push_and_its_repetition_keeps_the_rules(self) -> None:
        source = self.folder_with("whole")
        store = daemon(self.home, "s1").process
        command = [*self.acme.program("federation"), "data", "push", str(source), "acme/killed", "--country=DE"]
        store.send_signal(signal.SIGSTOP)
        with subprocess.Popen(command, env=self.acme.environment, stderr=subprocess.DEVNULL) as pushing:
            try:
                self.home.wait_until("the push has begun", lambda: "acme/killed" in listed(self.acme))
            finally:
                pushing.kill()
                store.send_signal(signal.SIGCONT)
        self.assertIn("has not finished", self.refusal(self.acme, *reading("acme/killed")))
        self.assertEqual(push(self.acme, source, "acme/killed")["residency"]["countries"], ["DE"])
        self.assertEqual(self.output_of(self.acme.run(*reading("acme/killed")).strip()), "whole")


class RestoredSite(TenantTest):
    @classmethod
    def setUpClass(cls) -> None:
        # A restored site places no job until both terms have passed.
        cls.home = cls.start_site("berlin", 1, "--country=DE", "--node-lease=15s", "--loan-term=20s")

    def test_jobs_get_the_version_of_the_backup_and_a_later_push_can_be_repeated(self) -> None:
        user = self.tenant("acme")
        backup = str(self.new_folder() / "backup")
        push(user, self.folder_with("one"), "acme/text", "--country=DE")
        self.drain()
        job = user.run(*reading("acme/text")).strip()
        before = listed(user)
        self.home.run("backup", backup)
        push(user, self.folder_with("two"), "acme/text")
        address = self.home.items("controller", "ls")[0]["address"]
        old = self.home.controllers.pop()
        old.stop()
        place = [f"--listen={address}", f"--dir={self.home.directory / 'restored'}"]
        self.home.run("restore", backup, f"--authority={old.directory}", *place, "--no-store")
        self.home.serve("restored")
        self.undrain()
        self.assertEqual(self.output_of(job), "one")
        self.assertEqual(listed(user), before)
        self.assertEqual(push(user, self.folder_with("three"), "acme/text")["version"], 2)
        self.assertEqual(self.output_of(user.run(*reading("acme/text")).strip()), "three")


class LostStore(TenantTest):
    def test_waiting_jobs_end_and_another_push_brings_their_version_back(self) -> None:
        user = self.tenant("acme")
        source = self.folder_with("back")
        push(user, source, "acme/lost")
        self.drain()
        job = user.run(*reading("acme/lost")).strip()
        daemon(self.home, "s1").stop()
        add_store(self.home, "s2", "--max=1Gi")
        self.home.run("store", "rm", "s1", "--force")
        self.assert_ends_with(job, "version 1 of the data set acme/lost is gone")
        self.assertEqual(listed(user)["acme/lost"]["state"], "lost")
        self.assertEqual(push(user, source, "acme/lost")["version"], 1)
        self.undrain()
        self.assertEqual(self.output_of(user.run("job", "rerun", job, "-o", "name").strip()), "back")
