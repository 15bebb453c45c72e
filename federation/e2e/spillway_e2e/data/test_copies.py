"""The copies of data sets and uploads at peers and on nodes: when they are reused, and when they are deleted."""

import json
import os
import re
import signal
from pathlib import Path
from typing import Any

from spillway_e2e.data.lab import DataTest, add_store, daemon, files_with, store_states
from spillway_e2e.harness import Daemon, Site

MIB = 1 << 20
FILES = 16
SET_BYTES = FILES * MIB


def sample_of(folder: Path) -> bytes:
    return (folder / "0/0").read_bytes()[:64]


def holders(site: Site, sample: bytes) -> set[str]:
    """The daemons whose directories have those bytes."""
    return {path.relative_to(site.directory).parts[0] for path in files_with(site.directory, sample)}


def written_bytes(*stores: Daemon) -> int:
    """A store writes each block that it receives."""
    tables = [Path(f"/proc/{store.process.pid}/io").read_text() for store in stores]
    return sum(int(re.findall(r"wchar: (\d+)", table)[0]) for table in tables)


class CopyTest(DataTest):
    host_nodes = 1

    def push(self, name: str, *flags: str) -> Path:
        folder = self.new_folder(FILES, SET_BYTES)
        self.home.run("quota", "set", name.partition("/")[0], "--storage=1Gi")
        self.home.run("data", "push", str(folder), name, *flags)
        return folder

    def submit_reader(self, name: str, *flags: str, script: str = "cat d/0/* | wc -c") -> str:
        return self.submit(script, f"--account={name.partition('/')[0]}", f"--data={name}:d", *flags)

    def read(self, name: str, *sites: str) -> None:
        for site in sites:
            self.assertEqual(int(self.output_of(self.submit_reader(name, f"--site={site}"))), SET_BYTES)

    def await_removal(self, site: Site, sample: bytes) -> None:
        site.wait_until(f"{site.name} has no copy", lambda: not holders(site, sample), pause=2)

    def why_at(self, job: str, site: str) -> Any:
        answer = json.loads(self.home.run("job", "why", job, "-o", "json"))
        return next(it for it in answer["sites"] if it["site"] == site)


class Reuse(CopyTest):
    def test_only_changed_blocks_cross_the_link_although_stores_restart_and_join(self) -> None:
        # The order of receivers depends on the account.
        folders = {name: self.push(name) for name in ["ada/set", "bob/set", "eve/set"]}
        for name in folders:
            self.read(name, "giga")
        add_store(self.home, "s2", *self.store_flags)
        stores = [daemon(self.host, "s1"), *(add_store(self.host, name, *self.store_flags) for name in ["s2", "s3"])]
        self.assertLess(written_bytes(*stores), len(folders) * SET_BYTES + MIB)
        for site in [self.home, self.host]:
            daemon(site, "s1").stop()
            daemon(site, "s1").start()
        self.host.wait_until("the stores are up", lambda: set(store_states(self.host).values()) == {"up"})
        for name in folders:
            self.read(name, "giga")
        self.assertLess(written_bytes(*stores), MIB)
        for name, folder in folders.items():
            (folder / "0/3").write_bytes(os.urandom(MIB))
            self.home.run("data", "push", str(folder), name)
            self.read(name, "giga")
        self.assertEqual(written_bytes(*stores) // MIB, len(folders))


class Placement(CopyTest):
    home_nodes = 0

    def missing_mib(self, job: str) -> dict[str, int]:
        return {site: self.why_at(job, site)["cost"]["missing_bytes"] // MIB for site in ["giga", "tera"]}

    def test_a_job_goes_to_the_peer_that_has_most_of_its_version(self) -> None:
        self.start_peer("tera", 1, "US")
        for site in ["giga", "tera"]:
            self.home.run("site", "link", "set", site, "1Mbit")
        folder = self.push("ada/set")
        self.read("ada/set", "tera")
        self.home.run("site", "set", "--spill-after=1h")
        same = self.submit_reader("ada/set")
        self.home.wait_until("tera has the version", lambda: self.missing_mib(same) == {"giga": FILES, "tera": 0})
        replaced = (folder / "0/3").read_bytes()[:64]
        (folder / "0/3").write_bytes(os.urandom(MIB))
        self.home.run("data", "push", str(folder), "ada/set")
        # The quota evicts the first version at home.
        self.home.run("job", "cancel", same)
        self.home.run("quota", "set", "ada", f"--storage={FILES + 4}Mi")
        self.submit("true", "--account=ada", f"--upload={self.new_folder(1, MIB)}")
        self.await_removal(self.home, replaced)
        changed = self.submit_reader("ada/set")
        self.home.wait_until("tera lacks one file", lambda: self.missing_mib(changed) == {"giga": FILES, "tera": 1})
        self.home.run("site", "set", "--spill-after=0s")
        self.output_of(changed)
        self.assertEqual(self.home.job(changed)["attempts"][0]["host"], "tera")
        self.assertEqual(holders(self.host, sample_of(folder)), set())


class Residency(CopyTest):
    def test_no_byte_of_a_german_data_set_reaches_an_american_peer(self) -> None:
        folder = self.push("ada/bound", "--country=DE")
        self.push("ada/free")
        blocker = self.submit("sleep 1000", "--gpus=8", "--site=berlin")
        self.await_state(blocker, "running")
        bound = self.submit_reader("ada/bound")
        self.assertIn("ada/bound", self.why_at(bound, "giga")["constraint"])
        # This job is later in the queue, so the first one has had its turn.
        self.output_of(self.submit_reader("ada/free"))
        self.assertEqual(self.home.job(bound)["state"], "queued")
        self.home.run("job", "cancel", blocker)
        self.assertEqual(int(self.output_of(bound)), SET_BYTES)
        self.assertEqual(written_bytes(daemon(self.host, "s1")) // MIB, FILES)
        for file in folder.glob("0/*"):
            self.assertEqual(holders(self.host, file.read_bytes()[:64]), set())


class Removal(CopyTest):
    def test_deletions_and_a_new_residency_reach_all_copies_also_on_machines_that_were_off(self) -> None:
        samples = {name: sample_of(self.push(name)) for name in ["ada/removed", "ada/bound", "ada/kept", "bob/purged"]}
        for name in samples:
            self.read(name, "berlin", "giga")
        upload = self.new_folder(2, 2 * MIB)
        samples["upload"] = sample_of(upload)
        for site in ["berlin", "giga"]:
            uploader = self.submit("true", f"--upload={upload}", f"--site={site}")
            self.output_of(uploader)
            for name in ["ada/kept", "bob/purged"]:
                self.output_of(self.submit_reader(name, f"--site={site}", script="cp d/0/0 $SPILLWAY_CACHE_DIR"))
        for sample in samples.values():
            self.assertEqual(holders(self.host, sample), {"s1", "g1"})
            self.assertEqual(holders(self.home, sample), {"s1", "b1"})
        stopped = [daemon(self.home, "b1"), *reversed(self.host.daemons)]
        for process in stopped:
            process.stop(signal.SIGINT)
        self.home.run("data", "rm", "ada/removed")
        self.home.run("data", "set", "ada/bound", "--country=DE")
        self.home.run("quota", "rm", "bob", "--purge", "--yes")
        self.home.run("job", "files", "rm", uploader)
        for process in reversed(stopped):
            process.start()
        for name in ["ada/removed", "bob/purged", "upload"]:
            self.await_removal(self.home, samples[name])
            self.await_removal(self.host, samples[name])
        self.await_removal(self.host, samples["ada/bound"])
        self.assertEqual(holders(self.home, samples["ada/bound"]), {"s1", "b1"})
        for directory in [self.home.directory, self.host.directory]:
            self.assertEqual(len(files_with(directory, samples["ada/kept"])), 3, "a block and two cached files")

        self.home.run("site", "leave", "giga")
        self.await_removal(self.host, samples["ada/kept"])


class GuestLimit(CopyTest):
    store_flags = ("--max=256Mi", "--guest-percent=15")

    def test_the_least_recently_used_data_set_makes_room(self) -> None:
        samples = {name: sample_of(self.push(name)) for name in ["ada/a", "ada/b", "ada/c"]}
        for name in ["ada/a", "ada/b", "ada/a", "ada/c"]:
            self.read(name, "giga")
        kept = [name for name, sample in samples.items() if "s1" in holders(self.host, sample)]
        self.assertEqual(kept, ["ada/a", "ada/c"])
