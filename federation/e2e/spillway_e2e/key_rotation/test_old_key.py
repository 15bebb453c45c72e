"""Controllers that are restored with the previous key, and with the current one."""

import shutil
import signal

from spillway_e2e.harness import NODE_FLAGS, Site, free_addresses
from spillway_e2e.key_rotation.lab import (
    RotationTest,
    add_store,
    add_user,
    await_all,
    fingerprint,
    lagging,
    prepare,
    rotate,
    site_row,
    use_secret,
)
from spillway_e2e.usage.lab import back_up, lose_controllers, restore, submit


def heard(site: Site) -> set[str]:
    """The nodes, stores and peers that have reported to the site's leader."""
    tables = {"node": "node", "store": "name", "site": "site"}
    return {it[key] for kind, key in tables.items() for it in site.items(kind, "ls") if it["heard_ms"] is not None}


class OldKey(RotationTest):
    def setUp(self) -> None:
        self.site = self.found_site("berlin", "--no-store", "--node-lease=15s", "--loan-term=20s")
        self.peer = self.found_site("giga", "--no-store")
        self.join(self.site, self.peer)
        self.store = add_store(self.site)
        self.user = add_user(self.site, "ada")

    def restore_from_removed(self, backup: str, address: str) -> Site:
        """Starts a controller with the key in the directory of c2. Its own id and key are in no revocation list."""
        copy = Site(name="berlin", flags=self.site.flags)
        self.addCleanup(copy.close, signal.SIGKILL)
        shutil.copytree(self.site.directory / "c2/authority", copy.directory / "key")
        restore(copy, backup, address, "copy", "--force", "--no-store")
        return copy

    def test_only_a_machine_that_has_missed_the_rotation_follows_a_removed_controller(self) -> None:
        site = self.site
        site.add_node("late", *NODE_FLAGS)
        site.add_controller("c2", *free_addresses(), "--no-store")
        prepare(site)
        self.user.run("node", "ls")
        backup = back_up(site)
        site.run("controller", "remove", "c2")
        site.controllers.pop().stop()
        site.nodes[1].stop()
        rotate(site)
        site.wait_until("only one node lags", lambda: lagging(site) == {"late"})
        new_key = fingerprint(self.user, "berlin")
        address = site_row(site, "berlin")["addresses"][0]

        site.controllers[0].stop()
        copy = self.restore_from_removed(backup, address)
        self.check_refusal(copy, set())
        # A restart must not bring the old key back.
        for daemon in [site.nodes[0], self.store, self.peer.controllers[0]]:
            daemon.stop()
            daemon.start()
        site.nodes[1].start()
        copy.wait_until("the late node follows the copy", lambda: "late" in heard(copy))
        self.check_refusal(copy, {"late"})
        self.assertEqual(fingerprint(self.peer, "berlin"), new_key)

        copy.controllers[0].stop()
        site.controllers[0].start()
        site.wait_until("all return", lambda: heard(site) == {"n1", "late", "files", "giga"})
        await_all(site)
        self.assertFalse(site_row(site, "berlin")["recovering"])
        use_secret(site, "--nodes=2")

    def check_refusal(self, copy: Site, followers: set[str]) -> None:
        refused = self.user.call("node", "ls", "--timeout=15s")
        self.assertIn("certificate", refused.stderr)
        self.assertEqual(refused.stdout, "")
        self.assertEqual(heard(copy), followers)

    def test_a_backup_from_before_two_rotations_is_restored_with_the_current_key(self) -> None:
        site = self.site
        submit(site, "true", "--site=giga", "--wait")
        backup = back_up(site)
        prepare(site)
        self.user.run("node", "ls")
        for number in [1, 2]:
            rotate(site, number)
            submit(site, "true", "--site=giga", "--wait")
        site.run("user", "rm", "ada")
        statement = self.statement(site, self.peer)
        await_all(site)
        key = fingerprint(site, "berlin")

        restore(site, backup, lose_controllers(site), "restored", "--no-store")
        site.wait_until("all return", lambda: heard(site) == {"n1", "files", "giga"})
        use_secret(site, "--no-spill")
        self.assertEqual(fingerprint(site, "berlin"), key)
        self.assertEqual(self.user.call("node", "ls").returncode, 4)
        self.assertEqual(self.statement(site, self.peer), statement)
        rotate(site, 3)
        await_all(site)
        use_secret(site, "--no-spill")

    def test_a_disk_snapshot_from_before_a_rotation_recovers_once_it_is_repeated(self) -> None:
        site = self.site
        controller = site.controllers[0]
        prepare(site)
        controller.stop()
        snapshot = shutil.copytree(controller.directory, site.directory / "snapshot")
        controller.start()
        rotate(site)
        await_all(site)
        use_secret(site, "--no-spill")

        controller.stop()
        shutil.rmtree(controller.directory)
        snapshot.rename(controller.directory)
        controller.start()
        site.run("context", "add", "earlier", f"--dir={controller.directory}")
        site.run("context", "use", "earlier")
        rotate(site)
        site.wait_until("it notices the rollback", lambda: "rolled back" in controller.log.read_text())
        use_secret(site, "--site=berlin")
        await_all(site)
        submit(site, "true", "--site=giga", "--wait")
        submit(self.peer, "true", "--site=berlin", "--wait")
        self.statement(site, self.peer)
        rotate(site, 2)
        await_all(site)
        submit(site, "true", "--site=giga", "--wait")
        self.statement(site, self.peer)
