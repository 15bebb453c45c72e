"""What a store imports from a bucket and exports to it, compared with rclone."""

import hashlib
import json
import os
import random
import secrets
import ssl
import subprocess
from pathlib import Path
from unittest import mock

from spillway_e2e.data.lab import DataTest, add_store, daemon, files_with
from spillway_e2e.data.scripted_bucket import ScriptedBucket
from spillway_e2e.data.seaweed import Seaweed

MIB = 1 << 20
MARKER = ".spillway-complete"
ODD_NAMES = ["a b", " lead", "trail ", "größe/Übung", "100%", "%2e%2e/x", "a%20b", "#1", "a+b", "a?b=c&d", "a..b/..c"]
ODD_NAMES += ["<Key>'\"", "[1]{2}~*^|", "n" * 255]
SUMS = "find . -type f -printf '%P\\0' | xargs -0 md5sum"


def sums_of(objects: dict[str, bytes]) -> list[str]:
    return [f"{hashlib.md5(content).hexdigest()}  {name}" for name, content in objects.items()]


class ObjectTest(DataTest):
    host_nodes = 0

    def failure_of(self, script: str, *flags: str) -> str:
        """All that the user reads about a job whose import or export fails."""
        job = self.submit(script, *flags)
        waited = self.home.call("job", "wait", job)
        self.assertNotEqual(waited.returncode, 0, waited.stdout + waited.stderr)
        return waited.stdout + waited.stderr + self.home.run("job", "show", job)

    def imported_sums(self, url: str) -> list[str]:
        return self.run_job(f"cd data && {SUMS}", f"--input=data={url}").splitlines()

    def await_text(self, job: str, text: str) -> None:
        self.home.wait_until(f"{job} shows `{text}`", lambda: text in self.home.run("job", "show", job))


class SeaweedTest(ObjectTest):
    s3: Seaweed

    @classmethod
    def setUpClass(cls) -> None:
        super().setUpClass()
        cls.s3 = Seaweed()
        cls.addClassCleanup(cls.s3.close)
        cls.s3.register(cls.home)
        cls.s3.set_keys(cls.home)

    def assert_exported(self, folder: Path, prefix: str) -> None:
        self.s3.rclone("check", "--download", f"--exclude=/{MARKER}", str(folder), f"s3:lab/{prefix}")
        sizes = [path.stat().st_size for path in folder.rglob("*") if path.is_file()]
        marker = json.loads(self.s3.read(f"{prefix}/{MARKER}"))
        self.assertEqual([marker["files"], marker["bytes"]], [len(sizes), sum(sizes)])


class KilledServer(SeaweedTest):
    def test_5000_keys_are_complete_although_the_server_is_killed_in_both_directions(self) -> None:
        folder = self.new_folder(5_000, 20 * MIB)
        (folder / "0/large").write_bytes(random.randbytes(40 * MIB + 1))
        url = self.s3.put_folder(folder, "in")
        job = self.submit("true", f"--input=data={url}", "--outputs=data=s3://lab/out")
        blocks = daemon(self.home, "s1").directory / "blocks"
        self.home.wait_until("the import has begun", lambda: any(blocks.glob("*/*")), pause=0.01)
        self.s3.kill()
        self.await_text(job, "cannot ")
        self.s3.start()
        self.home.wait_until("the export has begun", lambda: self.s3.call("lsf", "s3:lab/out/").stdout, pause=0.1)
        self.assertNotIn(MARKER, self.s3.rclone("lsf", "s3:lab/out/"))
        self.s3.kill()
        self.await_text(job, "cannot write")
        self.s3.start()
        self.output_of(job)
        self.assert_exported(folder, "out")


class RealServer(SeaweedTest):
    home_nodes = 2

    def test_odd_keys_keep_their_names_in_both_directions(self) -> None:
        folder = self.new_folder()
        (folder / "empty").touch()
        for name in ODD_NAMES:
            (folder / name).parent.mkdir(exist_ok=True)
            (folder / name).write_text(name)
        url = self.s3.put_folder(folder, "ö d+%41#/in")
        sums = self.run_job(f"cd in && {SUMS}", f"--input={url}", "--outputs=in=s3://lab/ö d+%41#/out").splitlines()
        self.assertCountEqual(sums, self.s3.rclone("md5sum", "s3:lab/ö d+%41#/in").splitlines())
        self.assert_exported(folder, "ö d+%41#/out")
        self.assertCountEqual(self.imported_sums("s3://lab/ö d+%41#/out/"), sums)

    def test_one_object_is_one_file(self) -> None:
        self.s3.rclone("rcat", "s3:lab/one/a.txt", stdin="text")
        self.s3.rclone("touch", "s3:lab/one/empty")
        inputs = ["--input=s3://lab/one/a.txt", "--input=b=s3://lab/one/a.txt", "--input=.=s3://lab/one/empty"]
        self.run_job("test -f empty", *inputs, "--outputs=a.txt=s3://lab/two/in/,b=s3://lab/two/renamed")
        self.assertEqual(self.s3.names_below("two"), ["in/a.txt", "renamed"])
        self.assertEqual(self.s3.read("two/renamed"), "text")

    def test_a_prefix_ends_at_a_slash_and_a_missing_one_is_refused(self) -> None:
        self.s3.rclone("rcat", "s3:lab/train2/a", stdin="text")
        self.assertIn("no object has", self.failure_of("true", "--input=s3://lab/train"))
        self.assertIn("NoSuchBucket", self.failure_of("true", "--input=s3://absent/train"))

    def test_links_become_copies(self) -> None:
        script = "mkdir -p o/step && echo 7 >o/step/w && ln -s step o/latest && ln -s latest/w o/best"
        self.run_job(script, "--outputs=o=s3://lab/links")
        self.assertEqual(self.s3.names_below("links"), [MARKER, "best", "latest/w", "step/w"])
        self.assertEqual(self.s3.read("links/best"), "7\n")

    def test_a_file_that_cannot_be_an_object_is_named_and_the_marker_is_removed(self) -> None:
        self.run_job("mkdir o && touch o/old", "--outputs=o=s3://lab/bad")
        script = f"mkdir o && cd o && touch good {MARKER} 'a\tb' $(printf 'x\\377') && ln -s . loop"
        said = self.failure_of(script, "--outputs=o=s3://lab/bad")
        for problem in ["`a\\tb` contains a control character", "is not UTF-8", "`loop` is a link in a cycle"]:
            self.assertIn(problem, said)
        self.assertEqual(self.s3.names_below("bad"), ["good", "old"])

    def test_a_second_export_keeps_an_equal_object_and_replaces_a_changed_one(self) -> None:
        script = "mkdir o && seq 2000000 >o/same && yes {} | head -c 300000 >o/changed"
        written = ["lsl", "--use-server-modtime", "s3:lab/again/same"]
        self.run_job(script.format(1), "--outputs=o=s3://lab/again")
        before = self.s3.rclone(*written)
        self.run_job("sleep 1; " + script.format(2), "--outputs=o=s3://lab/again")
        self.assertEqual(self.s3.rclone(*written), before)
        self.assertEqual(self.s3.read("again/changed")[:2], "2\n")

    def test_the_parts_of_a_gang_are_joined_from_two_stores(self) -> None:
        add_store(self.home, "s2", "--max=1Gi")
        self.addCleanup(self.home.run, "store", "rm", "--force", "s2")
        self.addCleanup(daemon(self.home, "s2").stop)
        self.run_job("mkdir o && echo $RANK >o/$RANK", "--nodes=2", "--outputs=o=s3://lab/gang")
        self.assertEqual([self.s3.read("gang/0"), self.s3.read("gang/1")], ["0\n", "1\n"])

    def test_a_checked_job_reads_back_and_a_rerun_replaces_an_input(self) -> None:
        for name in "ab":
            self.s3.rclone("rcat", f"s3:lab/rerun/{name}", stdin=name)
        flags = ["--input=x=s3://lab/rerun/a", "--outputs=x=s3://lab/rerun/k=v"]
        [job] = self.home.submit(self.home.run("job", "check", "-o", "yaml", *flags, "--", "true"))
        self.output_of(job)
        self.assertEqual(self.s3.read("rerun/k=v"), "a")
        self.output_of(self.home.run("job", "rerun", job, "-o", "name", "--input=x=s3://lab/rerun/b").strip())
        self.assertEqual(self.s3.read("rerun/k=v"), "b")

    def test_no_flag_takes_a_url_for_a_path(self) -> None:
        flags = [f"--{name}=s3://lab/a" for name in ["outputs", "checkpoint", "workdir", "stdout", "stderr", "mount"]]
        for url in ["gs://lab/a", "S3://lab/a", "s3:/lab/a"]:
            flags += [f"--input={url}", f"--upload={url}", f"--outputs=o={url}"]
        for flag in flags:
            with self.subTest(flag):
                checked = self.home.call("job", "check", flag, "--", "true")
                self.assertEqual(checked.returncode, 2)
                self.assertRegex(checked.stderr, f"(?s){flag.partition('=')[0]}.*URL.*hint")

    def test_no_copy_takes_a_url_for_a_folder(self) -> None:
        for command in (["job", "cp", "train"], ["data", "pull", "admin/set"]):
            self.assertIn("not a local path", self.home.call(*command, "s3://lab/a").stderr)


class ScriptedServer(ObjectTest):
    @classmethod
    def setUpClass(cls) -> None:
        with mock.patch.dict(os.environ, AWS_ACCESS_KEY_ID="machine", AWS_SECRET_ACCESS_KEY="machine"):
            super().setUpClass()

    def setUp(self) -> None:
        self.bucket = self.serve("--unsigned")

    def serve(self, *flags: str, tls: ssl.SSLContext | None = None) -> ScriptedBucket:
        bucket = ScriptedBucket(tls)
        self.addCleanup(bucket.close)
        self.home.run("store", "endpoint", "add", "s3", "--replace", f"--url={bucket.url}", "--country=DE", *flags)
        return bucket

    def test_a_key_that_is_no_path_is_refused_by_name_before_anything_is_read(self) -> None:
        for key in ["../out", "a/../../out", "a/./b", "a//b", "/etc/x", "/", "full/", "both", "n" * 256, "a\tb"]:
            with self.subTest(key):
                self.bucket.objects = {"both/x": b"x", key: b"x"}
                shown = key[:100].replace("\t", "\\t")
                self.assertIn(f"the key `{shown}", self.failure_of("true", "--input=s3://lab"))
        self.assertEqual(self.bucket.read_keys, [])

    def test_folder_markers_become_folders(self) -> None:
        self.bucket.objects = {"p/": b"", "p/a/": b"", "p/a/b": b"x", "p/folder/": b"", "p/file": b""}
        found = self.run_job("find p -printf '%y %p\\n'", "--input=s3://lab/p/").splitlines()
        self.assertCountEqual(found, ["d p", "d p/a", "f p/a/b", "d p/folder", "f p/file"])

    def test_only_changed_objects_are_read_again(self) -> None:
        self.bucket.objects = {name: random.randbytes(MIB) for name in "abc"}
        for job in [self.submit("true", "--input=s3://lab") for _ in range(3)]:
            self.output_of(job)
        self.bucket.objects["b"] = random.randbytes(MIB)
        self.assertCountEqual(self.imported_sums("s3://lab"), sums_of(self.bucket.objects))
        self.assertCountEqual(self.bucket.read_keys, "abcb")

    def test_a_change_during_the_import_starts_it_again(self) -> None:
        self.bucket.objects = {"a": b"old"}
        self.bucket.changes = {"a": b"new", "b": b"new"}
        self.assertCountEqual(self.imported_sums("s3://lab"), sums_of(self.bucket.changes))

    def test_too_much_is_refused_from_the_listing(self) -> None:
        self.bucket.objects = {"a": b""}
        self.bucket.listed_sizes = {"a": 1 << 50}
        self.assertIn("do not fit into a store", self.failure_of("true", "--input=s3://lab"))
        self.bucket.listed_sizes = {"a": 2 * MIB}
        self.home.run("quota", "set", "small", "--storage=1Mi")
        self.assertIn("1.0 MiB", self.failure_of("true", "--input=s3://lab", "--account=small"))
        self.assertEqual(self.bucket.read_keys, [])

    def test_a_listing_that_cannot_be_continued_is_refused(self) -> None:
        self.bucket.objects = {"a": b"x"}
        self.bucket.is_truncated = True
        self.assertIn("lists only some objects", self.failure_of("true", "--input=s3://lab"))

    def test_a_redirect_is_not_followed(self) -> None:
        self.serve("--unsigned").redirect = self.bucket.url
        self.assertIn("redirects", self.failure_of("true", "--input=s3://lab"))
        self.assertEqual(self.bucket.authorizations, [])

    def test_the_keys_in_the_environment_of_a_store_are_not_used(self) -> None:
        self.bucket.objects = {"a": b"x"}
        self.run_job("test -f a", "--upload=s3://lab")
        self.assertEqual(self.bucket.authorizations, ["", ""])

    def test_an_error_does_not_repeat_a_key(self) -> None:
        key = secrets.token_hex(10)
        for name in ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]:
            self.home.run("secret", "set", name, stdin=key)
        bucket = self.serve()
        bucket.denies = True
        said = self.failure_of("true", "--input=s3://lab")
        self.assertIn(key, bucket.authorizations[0])
        self.assertIn("403 InvalidAccessKeyId", said)
        self.assertNotIn(key, said)
        self.assertEqual(files_with(self.home.directory, key.encode()), [])

    def test_a_bucket_with_a_retention_gets_checksums(self) -> None:
        self.bucket.is_locked = True
        self.run_job("mkdir o && echo a >o/small && head -c 20M /dev/zero >o/large", "--outputs=o=s3://lab")
        self.assertEqual(self.bucket.objects["small"], b"a\n")
        self.assertEqual(self.bucket.objects["large"], bytes(20 * MIB))

    def test_a_busy_server_does_not_restart_a_large_file(self) -> None:
        self.bucket.slow_downs = 8
        self.run_job("head -c 20M /dev/zero >large", "--outputs=large=s3://lab/large")
        self.assertEqual([self.bucket.uploads, self.bucket.slow_downs], [1, 0])
        self.assertEqual(self.bucket.objects["large"], bytes(20 * MIB))

    def test_a_bucket_of_another_ceph_tenant_is_encoded_in_the_path(self) -> None:
        bucket = self.serve("--unsigned", "--bucket=optics:*")
        bucket.objects = {"in/a": b"x"}
        self.run_job("true", "--input=data=s3://optics:lab/in", "--outputs=data/a=s3://optics:lab/out")
        self.assertEqual(bucket.paths, ["/optics%3Alab/out"])

    def test_https_needs_a_trusted_certificate(self) -> None:
        for is_authority in ["FALSE", "TRUE"]:
            with self.subTest(is_authority):
                self.check_certificate(is_authority)

    def test_a_listed_certificate_needs_the_name_of_its_server(self) -> None:
        tls, flag = self.self_signed("DNS:other.test", "TRUE")
        bucket = self.serve("--unsigned", flag, tls=tls)
        job = self.submit("true", "--input=s3://lab")
        self.await_text(job, "not valid for name")
        self.home.run("job", "cancel", job)
        self.assertEqual(bucket.authorizations, [])

    def self_signed(self, name: str, is_authority: str) -> tuple[ssl.SSLContext, str]:
        """Returns the server's context, and the flag that trusts it."""
        folder = self.new_folder()
        create = "openssl req -x509 -newkey ed25519 -nodes -keyout key -out cert -subj /CN=bucket"
        create += f" -addext subjectAltName={name} -addext basicConstraints=CA:{is_authority}"
        subprocess.run(create.split(), cwd=folder, capture_output=True, check=True)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(folder / "cert", folder / "key")
        return tls, f"--ca={folder / 'cert'}"

    def check_certificate(self, is_authority: str) -> None:
        tls, flag = self.self_signed("IP:127.0.0.1", is_authority)
        self.serve("--unsigned", flag, tls=tls).objects = {"a": b"x"}
        self.assertEqual(self.imported_sums("s3://lab"), sums_of({"a": b"x"}))
        untrusted = self.serve("--unsigned", tls=tls)
        job = self.submit("true", "--input=s3://lab")
        self.await_text(job, "certificate")
        self.home.run("job", "cancel", job)
        self.assertEqual(untrusted.authorizations, [])
