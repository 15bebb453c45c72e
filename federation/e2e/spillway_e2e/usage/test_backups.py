"""The archive, the audit log and the usage records in backups."""

import fcntl
import json
import shutil
import subprocess
from pathlib import Path

from spillway_e2e.harness import NODE_FLAGS, Site, free_addresses
from spillway_e2e.usage.lab import UsageTest, back_up, lose_controllers, report, restore, restore_command, submit

# With these, the records of one array fill a shared segment.
LABELS = [f"--label={'k' * 50}{number}={'v' * 60}" for number in range(16)]


def add_records(site: Site) -> str:
    """Returns an archived job."""
    job = submit(site, "true", "--wait")
    submit(site, "true", "--array=16", "--wait", *LABELS)
    site.wait_until("the jobs are archived", lambda: len(site.items("job", "ls", "--all")) == 3)
    return job


def segments(site: Site) -> dict[Path, int]:
    return {path: path.stat().st_ino for path in site.directory.glob("backups/berlin.records/*-*")}


class Backups(UsageTest):
    def setUp(self) -> None:
        self.site = self.found_for_restores("berlin", "--no-store")
        self.site.add_node("n1", *NODE_FLAGS)
        self.archived = add_records(self.site)

    def test_a_folder_shares_records_and_follows_a_restore(self) -> None:
        site = self.site
        saved = report(site, "--by=job")
        single = site.run("backup", str(site.directory / "single")).strip()
        first = back_up(site, keep=1)
        early = segments(site)
        self.assertEqual({path.name.split("-")[0] for path in early}, {"archive", "usage"})
        lost = add_records(site)
        second = Path(back_up(site, keep=1))
        both = segments(site)
        self.assertFalse(Path(first).exists())
        self.assertLess(early.items(), both.items(), "earlier segments are not written again")
        renamed = second.rename(second.with_name("december"))

        restore(site, single, lose_controllers(site), "once")
        self.assertEqual(report(site, "--by=job"), saved)
        later = add_records(site)
        expected = report(site, "--by=job")
        shutil.copy(renamed, second)
        back_up(site, keep=1)
        site.run("backup", "show", str(renamed))
        renamed.unlink()
        newest = back_up(site, keep=1)
        self.assertEqual(segments(site).keys() & both.keys(), early.keys())

        entries = site.items("audit", "ls")
        restore(site, newest, lose_controllers(site), "twice")
        site.add_controller("c2", *free_addresses())
        site.wait_until("both copies verify", lambda: site.call("audit", "verify").returncode == 0)
        self.assertIn(min(entries, key=lambda it: int(it["number"])), site.items("audit", "ls"))
        self.assertEqual(report(site, "--by=job"), expected)
        self.assertEqual([site.job(job)["state"] for job in [self.archived, later]], ["finished"] * 2)
        self.assertNotEqual(site.call("job", "show", lost).returncode, 0)

    def test_a_killed_backup_and_a_damaged_segment_do_not_spoil_the_next_backup(self) -> None:
        site = self.site
        first = back_up(site)
        folder = Path(first).parent
        # The lock stops the next backup after its first frame.
        with (folder / "berlin.records/lock").open("a") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            command = [*site.program("federation"), *site.flags, "backup", str(folder), "--keep=1"]
            with subprocess.Popen(command, env=site.client_environment()) as writer:
                site.wait_until("it writes", lambda: list(folder.glob(".*.unfinished")))
                writer.kill()
        site.run("backup", "show", first)

        damaged = max(segments(site))
        damaged.write_bytes(damaged.read_bytes()[:-1])
        self.assertIn("it is damaged", site.call("backup", "show", first).stderr)
        second = back_up(site, keep=1)
        self.assertEqual({path.name for path in folder.iterdir()}, {Path(second).name, "berlin.records"})
        records = json.loads(site.run("backup", "show", second, "-o", "json"))["records"]
        self.assertEqual(records["archive"], {"stored": 14, "missing": 0})
        self.assertEqual(records["usage"], {"stored": 17, "missing": 0})

        alone = str(shutil.copy(second, site.directory))
        address = lose_controllers(site)
        self.assertIn("copy the whole folder", site.call(*restore_command(site, alone, address, "new")).stderr)
        restore(site, alone, address, "new", "--skip-unreadable-records")
        self.assertIn("lacks 17 of", site.call("usage", "report").stderr)
        self.assertIn("lacks records", site.call("backup", str(folder), "--keep=1").stderr)
        site.run("backup", "show", second)
