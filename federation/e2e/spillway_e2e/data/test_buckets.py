"""Endpoints, keys and residency, and how imports and exports survive failures of the site."""

import json
import os
import re
import signal
import unittest
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from spillway_e2e.data.lab import DataTest, add_store, daemon, files_with
from spillway_e2e.data.seaweed import Seaweed
from spillway_e2e.harness import NODE_FLAGS, Client, Site, free_addresses, job_file

MIB = 1 << 20
NOT_THE_JOB = 125
INPUT = "--input=in=s3://lab/in"
COPY = "mkdir out && cp in/text out"


class BucketTest(DataTest):
    host_nodes = 0
    is_isolated = False
    s3: Seaweed

    @classmethod
    def setUpClass(cls) -> None:
        super().setUpClass()
        cls.s3 = Seaweed()
        cls.addClassCleanup(cls.s3.close)
        cls.s3.register(cls.home)
        cls.s3.set_keys(cls.home)
        cls.s3.rclone("rcat", "s3:lab/in/text", stdin="hello")

    @contextmanager
    def frozen_server(self) -> Iterator[None]:
        self.s3.process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.s3.process.send_signal(signal.SIGCONT)

    def assert_refused(self, text: str, *arguments: str, user: Client | None = None) -> None:
        done = (user or self.home).call(*arguments)
        self.assertNotEqual(done.returncode, 0, done.stdout)
        self.assertIn(text, done.stdout + done.stderr)

    def transfer(self, job: str, kind: str) -> Any:
        return next(iter(self.home.job(job)["files"][kind]), {})

    def await_transfer(self, job: str, kind: str, state: str) -> None:
        self.home.wait_until(f"the {kind} of {job} are {state}", lambda: self.transfer(job, kind).get("state") == state)

    def key_uses(self, url: str) -> list[str]:
        entries = map(json.dumps, self.home.items("audit", "ls", "--verb=secret.use"))
        return [entry for entry in entries if f'"{url}"' in entry]


class OneSite(BucketTest):
    def tenant(self, account: str, *quota: str) -> Client:
        self.home.run("quota", "set", account, "--max=64", *quota)
        login = self.home.run("user", "add", f"user-of-{account}", "--role=submitter", f"--account={account}")
        environment = {**os.environ, "SPILLWAY_CONFIG": str(self.home.directory / f"{account}.toml")}
        user = Client(flags=self.home.flags, environment=environment)
        user.run("login", "-", stdin=login)
        return user

    def assert_job_refused(self, text: str, *flags: str, user: Client | None = None) -> None:
        for verb in ("check", "run"):
            self.assert_refused(text, "job", verb, *flags, "--", "true", user=user)

    def retried_exports(self) -> int:
        settings = (self.home.leader().directory / "controller.toml").read_text()
        with closing(HTTPConnection(re.findall(r'(?m)^metrics\w* = "(.+)"', settings)[0])) as connection:
            connection.request("GET", "/metrics")
            metrics = connection.getresponse().read().decode()
        return int(re.findall(r'bucket_transfers\{direction="export".*state="retrying".*\} (\d+)', metrics)[0])

    def test_a_wrong_endpoint_is_refused(self) -> None:
        add = ["store", "endpoint", "add", "--country=DE"]
        url = f"--url={self.s3.url}"
        self.assert_refused("--replace", *add, "seaweed", url, "--region=other")
        self.assert_refused("already serves `*`", *add, "twin", url)
        self.assert_refused("HOST[:PORT]", *add, "twin", f"{url}/lab")
        self.assert_refused("a final `*`", *add, "twin", url, "--bucket=*-data")
        self.assert_refused("needs a host name", *add, "twin", url, "--virtual-hosted")
        self.assert_refused("not a PEM file", *add, "twin", url, f"--ca={os.devnull}")
        self.assert_refused("no endpoint twin", "store", "endpoint", "rm", "twin")

    def test_a_job_needs_an_endpoint(self) -> None:
        self.home.run("store", "endpoint", "rm", "seaweed")
        self.addCleanup(self.s3.register, self.home)
        self.assert_job_refused("no endpoint serves the bucket `lab`", INPUT)

    def test_a_tenant_gets_no_keys_and_no_exports_of_others(self) -> None:
        job = self.submit("mkdir out", "--outputs=out=s3://lab/private")
        self.output_of(job)
        user = self.tenant("beta")
        self.assert_job_refused("beta has no secret AWS_ACCESS_KEY_ID", INPUT, user=user)
        self.assert_refused("has no secret", "data", "push", "s3://lab/in", "beta/set", user=user)
        self.assert_refused("no job", "job", "files", "export", "--force", job, user=user)
        self.assert_refused("an admin", "store", "endpoint", "rm", "seaweed", user=user)
        self.s3.register(self.home, "--bucket=rival", name="named")
        self.assertNotIn("rival", user.run("store", "endpoint", "ls"))

    def test_own_and_inherited_residency_forbid_an_endpoint(self) -> None:
        self.s3.register(self.home, "--bucket=abroad", name="ohio", country="US")
        self.home.run("data", "push", "s3://lab/in", "admin/bound", "--country=DE")
        source = self.submit(COPY, "--data=admin/bound:in", "--outputs=out")
        self.output_of(source)
        base = {"run": {"command": ["true"]}, "outputs": [{"from": "new", "to": "s3://abroad/new"}]}
        own = {"placement": {"dataResidency": ["DE"]}}
        mounted = {"data": [{"name": "admin/bound", "to": "in"}]}
        inherited = {"inputs": [{"job": source, "from": "out", "to": "in"}]}
        file = self.new_folder() / "job.json"
        for rule in (own, mounted, inherited):
            file.write_text(job_file("bound", {**base, **rule}))
            for verb in ("check", "run"):
                self.assert_refused("the endpoint ohio is in US", "job", verb, str(file))

    def test_a_rule_from_after_the_submission_stops_the_export(self) -> None:
        self.s3.register(self.home, "--bucket=late", name="texas", country="US")
        self.home.run("data", "push", "s3://lab/in", "admin/late")
        gate = self.new_folder() / "open"
        script = f"until [ -e {gate} ]; do sleep 0.1; done; {COPY}"
        job = self.submit(script, "--data=admin/late:in", "--outputs=out=s3://late/out")
        self.home.run("data", "set", "admin/late", "--country=DE")
        gate.touch()
        self.assert_refused("the endpoint texas is in US", "job", "wait", job)
        self.assertEqual(self.key_uses("s3://late/out"), [])

    def test_an_array_imports_once_and_a_rerun_exports_to_its_element(self) -> None:
        mended = self.new_folder() / "mended"
        url = self.s3.put_folder(self.new_folder(1, 10), "sweep-in")
        script = f"echo $SPILLWAY_ARRAY_INDEX >index; [ $(cat index) != 1 ] || [ -e {mended} ]"
        self.submit(script, "--name=sweep", "--array=3", f"--input=in={url}", "--outputs=index=s3://lab/sweep")
        self.assertEqual(self.home.call("job", "wait", "sweep").returncode, 1)
        self.assertEqual(len(self.key_uses(url)), 1)
        self.assertEqual(self.s3.names_below("sweep"), ["0/index", "2/index"])
        self.assertIn("2 done; 1 skipped [1]", self.home.run("job", "show", "sweep"))
        reader = self.submit("true", "--after=sweep:any", "--input=in=s3://lab/sweep")
        self.output_of(reader)
        self.assertIn("may be incomplete", self.home.call("job", "logs", reader).stderr)
        mended.touch()
        self.home.run("job", "rerun", "sweep[1]", "--wait")
        self.assertEqual(self.s3.read("sweep/1/index"), "1\n")
        reader = self.submit("cat in/*/index", "--after=sweep", "--input=in=s3://lab/sweep")
        self.assertEqual(self.output_of(reader), "0\n1\n2\n")
        self.assertNotIn("may be incomplete", self.home.call("job", "logs", reader).stderr)

    def test_a_restarted_job_keeps_its_import_and_exports_both_attempts(self) -> None:
        self.s3.rclone("rcat", "s3:lab/moving", stdin="old")
        mark = self.new_folder() / "mark"
        script = f"mkdir out; if [ -e {mark} ]; then cp in out/second; else cp in out/first; >{mark}; sleep 600; fi"
        job = self.submit(script, "--input=in=s3://lab/moving", "--outputs=out=s3://lab/layers")
        self.home.wait_until("the first attempt has written", mark.exists)
        self.await_state(job, "running")
        self.s3.rclone("rcat", "s3:lab/moving", stdin="new")
        self.home.run("job", "restart", job)
        self.output_of(job)
        self.assertEqual([self.s3.read(f"layers/{name}") for name in ("first", "second")], ["old", "old"])

    def test_an_export_with_lost_files_gets_its_marker_on_request(self) -> None:
        script = 'mkdir out; >out/$SPILLWAY_EPOCH; [ -e ckpt ] && exit; touch ckpt "$SPILLWAY_CHECKPOINT_FILE"; exit 1'
        file = job_file("gap", {"run": {"command": script}, "retry": {"on": ["exit"]}})
        job = self.home.submit(file, "--checkpoint=ckpt", "--no-checkpoint-outputs", "--outputs=out=s3://lab/gap")[0]
        self.home.run("job", "wait", job)
        self.assertEqual([gap["kind"] for gap in self.home.job(job)["gaps"]], ["lost-files"])
        self.assertEqual(self.s3.names_below("gap"), ["2"])
        self.home.run("job", "files", "export", "--force", job)
        self.assertEqual(self.s3.names_below("gap"), [".spillway-complete", "2"])

    def test_a_failed_job_is_exported_on_request(self) -> None:
        job = self.submit("echo half >out; exit 3", "--outputs=out=s3://lab/half")
        self.assertEqual(self.home.call("job", "wait", job).returncode, 3)
        self.assert_refused("--force", "job", "files", "export", job)
        self.home.run("job", "files", "export", "--force", job)
        self.assertEqual(self.s3.read("half"), "half\n")

    def test_a_refused_export_fails_the_command_and_can_be_repeated(self) -> None:
        user = self.tenant("typo")
        self.s3.set_keys(user)
        user.run("secret", "set", "AWS_SECRET_ACCESS_KEY", stdin="wrong")
        flags = ["--follow", "--name=typo", "--outputs=out=s3://lab/typo"]
        done = user.call("job", "run", *flags, "--", "sh", "-c", "echo kept >out")
        self.assertEqual(done.returncode, NOT_THE_JOB, done.stderr)
        self.assertIn("job files export", done.stderr)
        self.assertIn("403", user.call("job", "why", "typo").stderr)
        self.assertEqual(user.job("typo")["reason"], "its export has failed")
        self.s3.set_keys(user)
        user.run("job", "files", "export", "typo")
        self.assertEqual(self.s3.read("typo"), "kept\n")
        self.assertEqual(user.job("typo")["files"]["results"], "at-home")

    def test_a_pipeline_waits_for_an_export_that_is_retried(self) -> None:
        self.s3.kill()
        try:
            first = self.submit("echo stage >out", "--outputs=out=s3://lab/stage")
            second = self.submit("cat in", f"--after={first}", "--input=in=s3://lab/stage")
            self.home.wait_until("a try has failed", lambda: self.transfer(first, "exports").get("failures"))
            self.assertEqual(self.retried_exports(), 1)
            self.assertEqual(self.home.job(first)["reason"], "its export is being retried")
            self.assertEqual(self.home.job(second)["reason"], "waits for an import from a bucket")
            self.assertEqual(self.transfer(second, "imports")["note"], f"the export of {first}")
            self.assert_refused("--cancel", "job", "files", "rm", first)
        finally:
            self.s3.start()
        self.assertEqual(self.output_of(second), "stage\n")

    def test_cancelling_ends_an_import_and_an_export(self) -> None:
        with self.frozen_server():
            reader = self.submit("true", INPUT)
            writer = self.submit("mkdir out", "--outputs=out=s3://lab/cancelled")
            self.await_transfer(writer, "exports", "running")
            self.assertIn("the import of s3://lab/in", self.home.run("job", "why", reader, "-o", "json"))
            self.home.run("job", "cancel", reader)
            self.await_transfer(reader, "imports", "skipped")
            self.home.run("job", "files", "export", "--cancel", writer)
            self.assert_refused("it was cancelled", "job", "wait", writer)

    def test_transfers_that_hang_do_not_delay_another_tenant(self) -> None:
        user = self.tenant("quick")
        with closing(Seaweed("quick")) as other, self.frozen_server():
            other.register(self.home, "--bucket=quick", "--key-id-secret=ID", "--key-secret=KEY", name="quick")
            user.run("secret", "set", "ID", stdin=other.access_key)
            user.run("secret", "set", "KEY", stdin=other.secret_key)
            jobs = [self.submit("true", f"{INPUT}-{number}") for number in range(6)]
            user.run("job", "run", "--wait", "--input=in=s3://quick/ready", "--", "cat", "in")
            states = [self.transfer(job, "imports")["state"] for job in jobs]
            self.assertEqual(states, 4 * ["running"] + 2 * ["waiting"])

    def test_a_data_set_above_half_the_quota_gets_a_second_version(self) -> None:
        user = self.tenant("acme", "--storage=5Mi")
        self.s3.set_keys(user)
        for _ in range(2):
            folder = self.new_folder(3, 3 * MIB)
            user.run("data", "push", self.s3.put_folder(folder, "corpus"), "acme/corpus")
        pulled = self.new_folder()
        user.run("data", "pull", "acme/corpus", str(pulled))
        self.assertEqual((pulled / "0/2").read_bytes(), (folder / "0/2").read_bytes())
        self.assert_refused("no object", "data", "push", "s3://lab/absent", "acme/corpus", user=user)
        other = self.s3.put_folder(self.new_folder(1, 4 * MIB), "too-much")
        self.assert_refused("acme may store", "job", "run", "--wait", f"--input=in={other}", "--", "true", user=user)


class Peers(BucketTest):
    host_nodes = 1

    def assert_runs_at(self, host: Site) -> None:
        flags = [f"--site={host.name}", INPUT, f"--outputs=out=s3://lab/secret-place-{host.name}"]
        job = self.submit(f"{COPY} && env", *flags)
        self.assertNotIn(self.s3.secret_key, self.output_of(job))
        self.assertEqual(self.home.job(job)["attempts"][0]["host"], host.name)
        self.assertEqual(self.s3.read(f"secret-place-{host.name}/text"), "hello")
        self.assertEqual(files_with(host.directory, b"secret-place"), [])
        for site in (self.home, host):
            self.assertEqual(files_with(site.directory, self.s3.secret_key.encode()), [])

    def test_a_peer_learns_neither_keys_nor_urls(self) -> None:
        self.assert_runs_at(self.host)

    @unittest.skipUnless(os.environ.get("RELEASED"), "needs RELEASED")
    def test_a_peer_of_an_earlier_release_runs_the_job(self) -> None:
        old = Site(name="old", programs=Path(os.environ["RELEASED"]))
        self.addCleanup(old.close)
        old.found("c1", *free_addresses(), "--no-store", "--country=US", "--run-as=agent", "--lend=all=64")
        add_store(old, "s1", *self.store_flags)
        old.add_node("o1", *NODE_FLAGS)
        self.home.join(old)
        self.assert_runs_at(old)


class LostMachines(BucketTest):
    def test_transfers_survive_the_leader_and_their_store(self) -> None:
        for name in ("c2", "c3"):
            self.home.add_controller(name, *free_addresses(), "--no-store")
        with self.frozen_server():
            reader = self.submit("cat in/text", INPUT)
            writer = self.submit("echo safe >out", "--outputs=out=s3://lab/moved")
            self.await_transfer(writer, "exports", "running")
            second = add_store(self.home, "s2", *self.store_flags)
            self.home.wait_until("the result has two copies", lambda: files_with(second.directory, b"safe\n"))
            self.home.leader().stop()
            self.await_transfer(reader, "imports", "running")
            daemon(self.home, "s1").stop()
        self.assertEqual(self.output_of(reader), "hello")
        self.output_of(writer)
        self.assertEqual(self.s3.read("moved"), "safe\n")
        self.assertEqual([len(self.key_uses(f"s3://lab/{key}")) for key in ("in", "moved")], [2, 2])


class RestoredSite(BucketTest):
    def test_an_export_that_is_open_in_the_backup_completes(self) -> None:
        backup = str(self.new_folder() / "backup")
        with self.frozen_server():
            job = self.submit("mkdir out; echo safe >out/text", "--outputs=out=s3://lab/restored")
            self.await_transfer(job, "exports", "running")
            self.home.run("backup", backup)
            address = self.home.items("controller", "ls")[0]["address"]
            old = self.home.controllers.pop()
            old.stop()
            daemon(self.home, "s1").stop()
        place = [f"--listen={address}", f"--dir={self.home.directory / 'restored'}"]
        self.home.run("restore", backup, f"--authority={old.directory}", *place, "--no-store")
        self.home.serve("restored")
        daemon(self.home, "s1").start()
        self.output_of(job)
        self.assertEqual(self.s3.read("restored/text"), "safe\n")
