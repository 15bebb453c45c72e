"""Mixes this build with the programs of c7cc52e, which decide by the texts of faults and of quarantines."""

import os
import shutil
import signal
import subprocess
import unittest
from collections.abc import Collection
from dataclasses import replace
from pathlib import Path

from spillway_e2e.harness import NODE_FLAGS, Daemon, Site, built_programs, free_addresses
from spillway_e2e.usage.lab import THIS_MONTH, back_up, lose_controllers, report, restore, submit

NEW = built_programs()
OLD = Path(os.environ["RELEASED"])
GPUS = 4
EMULATED_GPU = "[[gpu]]\nmemory_kib = 128\nsms = 3\n"
ASKS_FOR_RESET = '[[gpu.fault]]\nkind = "recovery"\naction = 1\n'


class MixedTest(unittest.TestCase):
    def found(self, name: str, programs: Path, trust: str = "declared") -> Site:
        """The site has the version of c7cc52e. Its controller and its client are those of `programs`."""
        site = Site(name=name, programs=programs, flags=["--timeout=120s"], patience_seconds=120)
        self.addCleanup(site.close)
        flags = [f"--site={name}", f"--trust={trust}", "--no-store", "--run-as=agent", "--lend=all=8"]
        replace(site, programs=OLD).run("init", f"--dir={site.directory}/c1", *flags, *free_addresses())
        # The first controller that leads decides the site's version.
        site.serve("c1", OLD)
        if programs != OLD:
            site.wait_until("the site is founded", lambda: site.call("node", "ls").returncode == 0)
            site.controllers.pop().stop(signal.SIGTERM)
            site.serve("c1")
        return site


class Backups(MixedTest):
    def test_the_old_program_restores_the_state_from_a_new_backup(self) -> None:
        site = self.found("berlin", OLD)
        site.run("user", "add", "ada", "--role=viewer")
        site.controllers.pop().stop()
        site.programs = NEW
        site.serve("c1")
        backup = back_up(site)
        site.programs = OLD
        restore(site, backup, lose_controllers(site), "restored")
        site.run("user", "show", "ada")

    def test_a_site_from_an_old_backup_fetches_its_batches_once_the_peer_is_upgraded(self) -> None:
        home = self.found("berlin", OLD)
        host = self.found("giga", OLD)
        host.add_node("n1", *NODE_FLAGS)
        home.join(host)
        backup = back_up(home)
        submit(home, "true", "--wait")
        home.wait_until("it is signed", lambda: not report(host, "--by=peer")["berlin"]["unsigned"])
        expected = host.run("usage", "statement", "--peer=berlin", THIS_MONTH)
        home.programs = NEW
        printing = ["usage", "statement", "--peer=giga", THIS_MONTH]
        for name, flags in [("kept", []), ("finalized", ["--finalize"])]:
            restore(home, backup, lose_controllers(home), name, *flags)
            self.assertIn("has not fetched", home.call(*printing).stderr)
        self.assertEqual(replace(home, programs=OLD).call(*printing).returncode, 1)
        host.controllers.pop().stop()
        host.serve("c1", NEW)
        home.wait_until("the batch is back", lambda: home.call(*printing).returncode == 0)
        self.assertEqual(home.run(*printing), expected)
        home.run("audit", "verify")

    def test_a_batch_that_is_fetched_and_then_copied_from_an_old_disk_counts_once(self) -> None:
        home = self.found("berlin", OLD)
        host = self.found("giga", NEW)
        host.add_node("n1", *NODE_FLAGS)
        home.join(host)
        backup = back_up(home)
        submit(home, "sleep 1", "--wait")
        home.wait_until("it is signed", lambda: not report(host, "--by=peer")["berlin"]["unsigned"])
        journal = home.directory / "c1/usage"
        home.wait_until("the batch is in the journal", lambda: any(it.stat().st_size for it in journal.glob("*.log")))
        old_disk = shutil.copytree(journal, home.directory / "old-disk")
        expected = report(home, "--by=peer")["giga"]["gpu_hours"]
        home.programs = NEW
        restore(home, backup, lose_controllers(home), "restored")
        home.wait_until("it has version 25", lambda: home.call("upgrade", "finalize").stdout.strip() == "25")
        printing = ["usage", "statement", "--peer=giga", THIS_MONTH]
        home.wait_until("the batch is back", lambda: home.call(*printing).returncode == 0)
        statement = home.run(*printing)
        [old] = old_disk.glob("*.log")
        shutil.copy(old, home.directory / "restored/usage")
        self.assertEqual(report(home, "--by=peer")["giga"]["gpu_hours"], expected)
        self.assertEqual(home.run(*printing), statement)


class Rollbacks(MixedTest):
    def test_a_new_host_learns_of_its_rollback_from_an_old_home(self) -> None:
        self.check_rollback(home=self.found("berlin", OLD), host=self.found("giga", NEW))

    def test_an_old_host_learns_of_its_rollback_from_a_new_home(self) -> None:
        self.check_rollback(home=self.found("berlin", NEW), host=self.found("giga", OLD))

    def check_rollback(self, home: Site, host: Site) -> None:
        """The host borrows nothing and its agent is down, so the home's refusal of a report is the only evidence."""
        home.join(host)
        [controller] = host.controllers
        controller.stop(signal.SIGTERM)
        snapshot = shutil.copytree(controller.directory, host.directory / "snapshot")
        controller.start()
        host.add_node("n1", *NODE_FLAGS, programs=home.programs)
        home.wait_until("the host's GPUs are known", lambda: home.call("job", "check", "--", "true").returncode == 0)
        for _ in range(3):
            home.run("job", "run", "--wait", "--", "true")
        self.assertEqual(recoveries(host), [])

        host.nodes[0].stop()
        controller.stop()
        shutil.rmtree(controller.directory)
        snapshot.rename(controller.directory)
        controller.start()
        host.wait_until("the host begins its recovery", lambda: recoveries(host))
        [entry] = recoveries(host)
        self.assertIn("peer/berlin", entry)
        self.assertEqual(recoveries(home), [])


def recoveries(site: Site) -> list[str]:
    """The audit entries of recoveries that a peer has caused."""
    return [str(entry) for entry in site.items("audit", "ls") if entry["verb"] == "peer.report"]


class Redirects(MixedTest):
    def test_an_old_controller_redirects_new_programs(self) -> None:
        self.check_redirects(follower=OLD, others=NEW)

    def test_a_new_controller_redirects_old_programs(self) -> None:
        self.check_redirects(follower=NEW, others=OLD)

    def check_redirects(self, follower: Path, others: Path) -> None:
        site = self.found("berlin", follower)
        site.programs = others
        [first] = site.items("controller", "ls")
        only_first = f"--server={first['address']}"
        site.add_node("n1", *NODE_FLAGS)
        # The agent is down while the next leader joins, so only a redirect can tell it that address.
        site.nodes[0].stop(signal.SIGTERM)
        site.add_controller("c2", *free_addresses())
        site.run("controller", "transfer", "2")
        site.nodes[0].start()
        site.run(only_first, "job", "run", "--wait", "--", "true")

        # A follower forwards a client's requests. It redirects them only once the leader refuses it.
        site.run("controller", "remove", "1")
        self.assertEqual([node["node"] for node in site.items(only_first, "node", "ls")], ["n1"])


class EmulatedNode:
    """A node whose data directory passes from agent to agent."""

    def __init__(self, site: Site) -> None:
        self.site = site
        self.directory = site.directory
        self.agent: Daemon | None = None
        (self.directory / "token").write_text(site.run("node", "enroll", "n1"))
        subprocess.run([NEW / "gpu-agent", "emulator", self.directory / "lib"], check=True, capture_output=True)

    def start_agent(self, programs: Path, resets: Collection[int]) -> None:
        """Replaces the agent. The driver asks for a reset of the GPUs in `resets`, and its log is empty."""
        if self.agent:
            self.agent.stop(signal.SIGTERM)
        directory = self.directory
        gpus = [EMULATED_GPU + (ASKS_FOR_RESET if index in resets else "") for index in range(GPUS)]
        (directory / "gpus.toml").write_text("".join(gpus))
        (directory / "kernel.log").write_text("")
        command = ["env", f"LD_LIBRARY_PATH={directory}/lib", f"SPILLWAY_EMULATOR={directory}/gpus.toml"]
        command += [f"{programs}/gpu-agent", "run", f"--dir={directory}/n1", f"--token-file={directory}/token"]
        command += [f"--kernel-log={directory}/kernel.log", "--burn-in-seconds=0", *NODE_FLAGS]
        self.agent = Daemon(self.site, "n1", command)

    def report_xid_79(self, index: int) -> None:
        with (self.directory / "kernel.log").open("a") as log:
            log.write(f"6,1,2,-;NVRM: Xid (PCI:0000:{index + 1:02x}:00): 79, pid=1\n")
        self.site.wait_until("the Xid is a reason", lambda: "Xid 79" in str(self.site.items("gpu", "ls")[index]["why"]))

    def wait_for_quarantines(self, *indexes: int) -> None:
        """Waits until exactly these GPUs are quarantined, and the others have passed a burn-in."""
        states = ["quarantined" if index in indexes else "healthy" for index in range(GPUS)]
        self.site.wait_until(str(states), lambda: [gpu["state"] for gpu in self.site.items("gpu", "ls")] == states)


class Quarantines(MixedTest):
    def test_a_new_agent_keeps_and_ends_the_quarantines_of_an_old_one(self) -> None:
        self.check_quarantines(first=OLD, second=NEW)

    def test_an_old_agent_keeps_and_ends_the_quarantines_of_a_new_one(self) -> None:
        self.check_quarantines(first=NEW, second=OLD)

    def check_quarantines(self, first: Path, second: Path) -> None:
        """A quarantine ends by itself only if its sole reason was a request for a reset. GPU 2 has two reasons."""
        site = self.found("berlin", first, trust="proven")
        site.run("gpu", "limits", "--quarantined=100%")
        node = EmulatedNode(site)
        node.start_agent(first, resets=[0, 2, 3])
        node.wait_for_quarantines(0, 2, 3)
        node.report_xid_79(1)
        node.report_xid_79(2)
        node.wait_for_quarantines(0, 1, 2, 3)

        node.start_agent(second, resets=[3])
        node.wait_for_quarantines(1, 2, 3)
        for client in [OLD, NEW]:
            selected = replace(site, programs=client).items("gpu", "release", "--cause=Xid 79", "--dry-run")
            self.assertEqual([gpu["index"] for gpu in selected], [1, 2])
        site.run("gpu", "release", "n1", "1")
        node.wait_for_quarantines(2, 3)

        node.start_agent(first, resets=[])
        node.wait_for_quarantines(2)
        site.run("job", "run", "--gpus=3", "--wait", "--", "true")
