"""The leader and the command are killed at each step of a rotation, and the command is repeated."""

import signal
import subprocess
from collections.abc import Callable
from pathlib import Path

from spillway_e2e.harness import NODE_FLAGS, Daemon
from spillway_e2e.key_rotation.lab import (
    RotationTest,
    await_all,
    key_file,
    prepare,
    rotate,
    rotate_command,
    status,
    use_secret,
)
from spillway_e2e.usage.lab import await_state, submit


def pending_keys(controller: Daemon) -> list[Path]:
    return [path for path in controller.directory.glob("authority/pending-*") if not path.suffix]


def certificate(controller: Daemon) -> str:
    return (controller.directory / "authority/ca.pem").read_text()


class KilledLeader(RotationTest):
    def setUp(self) -> None:
        self.site = site = self.found_site("berlin", controllers=3)
        site.add_node("n1", *NODE_FLAGS)
        self.job = submit(site, "sleep 1h")
        await_state(site, self.job, "running")
        prepare(site)
        self.leader = site.leader()
        self.followers = [it for it in site.controllers if it is not self.leader]
        self.old_certificate = certificate(self.leader)

    def kill_when(self, step: str, is_reached: Callable[[], object]) -> None:
        site = self.site
        command = [*site.program("federation"), *site.flags, *rotate_command(site)]
        with subprocess.Popen(command, env=site.client_environment(), stderr=subprocess.DEVNULL) as client:
            try:
                site.wait_until(step, is_reached, pause=0.002)
                self.leader.stop()
            finally:
                client.kill()

    def kill_before_the_record(self) -> None:
        """The leader waits for the answer of a paused follower, which then loses the request."""
        answering, paused = self.followers
        paused.process.send_signal(signal.SIGSTOP)
        self.kill_when("a follower has the key", lambda: pending_keys(answering))
        paused.stop()
        paused.start()

    def kill_after_the_record(self, blocked: list[Daemon]) -> None:
        """A directory in the place of a temporary file keeps the blocked controllers from activating the key."""
        obstacles = [it.directory / "authority/keys.tmp" for it in blocked]
        for obstacle in obstacles:
            obstacle.mkdir()
        self.kill_when("all have applied the record", lambda: all(map(self.has_applied, self.site.controllers)))
        for obstacle in obstacles:
            obstacle.rmdir()

    def has_applied(self, controller: Daemon) -> bool:
        is_blocked = "cannot store the site's signing keys" in controller.log.read_text()
        return is_blocked or certificate(controller) != self.old_certificate

    def check_repetition(self) -> None:
        site = self.site
        rotate(site)
        self.assertEqual(status(site)["number"], 1)
        self.leader.start()
        await_all(site)
        rotate(site, 2)
        await_all(site)
        self.assertEqual([pending_keys(it) for it in site.controllers], [[], [], []])
        use_secret(site)
        job = site.job(self.job)
        self.assertEqual((job["state"], job["epoch"]), ("running", 1))

    def test_the_command_has_written_the_next_key(self) -> None:
        self.kill_when("the file exists", key_file(self.site, 2).exists)
        self.check_repetition()

    def test_a_majority_has_the_key(self) -> None:
        self.kill_before_the_record()
        self.check_repetition()

    def test_the_record_is_committed_and_no_controller_uses_the_key(self) -> None:
        self.kill_after_the_record(blocked=self.site.controllers)
        self.check_repetition()

    def test_only_the_leader_uses_the_key(self) -> None:
        self.kill_after_the_record(blocked=self.followers)
        self.check_repetition()

    def test_only_the_followers_use_the_key(self) -> None:
        self.kill_after_the_record(blocked=[self.leader])
        self.check_repetition()

    def test_all_controllers_use_the_key_and_the_agent_does_not(self) -> None:
        agent = self.site.nodes[0].process
        agent.send_signal(signal.SIGSTOP)
        self.kill_after_the_record(blocked=[])
        agent.send_signal(signal.SIGCONT)
        self.check_repetition()
