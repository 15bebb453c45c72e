"""Wrong files, changes of the controllers, and a prepared key that is lost."""

import os

from spillway_e2e.harness import NODE_FLAGS, Client, Site, free_addresses
from spillway_e2e.key_rotation.lab import (
    RotationTest,
    add_store,
    add_user,
    await_all,
    key_file,
    prepare,
    rotate,
    rotate_command,
    status,
    use_secret,
)


def directory_admin(site: Site, name: str) -> Client:
    admin = Client(environment={**os.environ, "SPILLWAY_CONFIG": str(site.directory / f"{name}.toml")})
    admin.run("context", "add", f"--dir={site.directory}/c1")
    return admin


class Commands(RotationTest):
    def check_refusal(self, client: Client, reason: str, *arguments: str) -> None:
        refused = client.call(*arguments)
        self.assertNotEqual(refused.returncode, 0)
        self.assertIn(reason, refused.stderr)

    def test_wrong_files_change_nothing_and_directory_keys_end(self) -> None:
        site = self.found_site("berlin", "--no-store")
        first = str(key_file(site, 1))
        absent = site.directory / "absent"
        in_use = f"{site.directory}/c1/authority/ca.key"
        self.assertIn("none is prepared", site.run("doctor", check=False))
        self.check_refusal(site, "no usable private key", "authority", "prepare", str(site.config))
        self.check_refusal(site, "used this key", "authority", "prepare", in_use)
        for _ in range(2):
            prepare(site)
        self.assertNotIn("none is prepared", site.run("doctor", check=False))
        self.assertEqual(key_file(site, 1).stat().st_mode & 0o777, 0o600)
        self.check_refusal(site, "prepared key already", "authority", "prepare", str(absent))
        self.check_refusal(site, "own successor", "authority", "rotate", first, f"--next={first}")
        self.check_refusal(site, "used this key", "authority", "rotate", first, f"--next={in_use}")
        self.check_refusal(add_user(site, "ada"), "an admin", *rotate_command(site))

        recorded = directory_admin(site, "recorded")
        recorded.run("node", "ls")
        unrecorded = directory_admin(site, "unrecorded")
        for _ in range(2):
            rotate(site)
        self.check_refusal(recorded, "revoked", "node", "ls")
        self.check_refusal(unrecorded, "no recorded key", "node", "ls")
        directory_admin(site, "recorded").run("node", "ls")
        self.check_refusal(site, "is not in", "authority", "rotate", first, f"--next={absent}")
        rotate(site, 2)
        self.check_refusal(site, "does not hold", *rotate_command(site))
        self.check_refusal(site, "used this key", *rotate_command(site), "--unprepared", "--force")
        self.assertEqual(status(site)["number"], 2)
        self.assertFalse(absent.exists())

    def test_an_absent_controller_follows_a_leader_that_has_joined_after_the_rotation(self) -> None:
        site = self.found_site("berlin", "--no-store", controllers=3)
        site.add_node("n1", *NODE_FLAGS)
        site.controllers[2].stop()
        site.run("authority", "prepare", str(key_file(site, 1)))
        site.run(*rotate_command(site), f"--dir={site.directory}/c2", "--force")
        site.add_controller("c4", *free_addresses(), "--no-store")
        site.wait_until("c4 leads", lambda: site.call("controller", "transfer", "c4").returncode == 0)
        site.controllers[2].start()
        await_all(site)
        site.wait_until("c3 leads", lambda: site.call("controller", "transfer", "c3").returncode == 0)
        use_secret(site)

    def test_all_enrol_again_after_the_prepared_key_is_lost(self) -> None:
        site = self.found_site("berlin", controllers=2)
        site.add_node("n1", *NODE_FLAGS)
        store = add_store(site)
        user = add_user(site, "ada")
        prepare(site)
        user.run("node", "ls")
        command = [*rotate_command(site, 2), "--unprepared", "--force"]
        certificate = site.directory / "c1/authority/ca.pem"
        before = certificate.read_text()
        # The connection may close before the answer arrives.
        site.call(*command)
        site.wait_until("c1 has the key", lambda: certificate.read_text() != before)
        for daemon in [site.nodes[0], store, site.controllers[0]]:
            daemon.stop()
        site.controllers[0].start()
        site.run("context", "add", "second", f"--dir={site.directory}/c1")
        site.run("context", "use", "second")
        site.run(*command)

        site.run("store", "enroll", f"--dir={store.directory}")
        store.start()
        site.nodes[0].directory.rename(site.directory / "old-n1")
        site.add_node("n1", *NODE_FLAGS)
        self.assertNotEqual(user.call("node", "ls").returncode, 0)
        user.run("login", stdin=site.run("user", "token", "ada"))
        await_all(site)
        rotate(site, 3)
        await_all(site)
        user.run("node", "ls")
        use_secret(site)
