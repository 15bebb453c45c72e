"""What an allocation leaves on real Slurm. The cluster's KillWait is 5 s."""

import os
import signal
import subprocess
import time
import uuid
from pathlib import Path

from spillway_e2e import delivery
from spillway_e2e.harness import Site
from spillway_e2e.slurm.cluster import GPUS, PROJECT_GID, EngineTest, User, wait_for_file

# The job's work folder is three levels below the directory of its agent.
PAUSES_ITS_AGENT = 'kill -STOP "$(cat ../../../lock)"'


class Deliveries(EngineTest):
    def setUp(self) -> None:
        super().setUp()
        self.shared = self.cluster.lab.new_workdir() / "shared"
        self.shared.mkdir()
        os.chown(self.shared.parent, 0, PROJECT_GID)
        self.shared.parent.chmod(0o2750)
        self.shared.chmod(0o1777)
        self.site = self.found("--lend=all=8")
        # The engine's machine differs from those of the jobs in its boot id.
        boot_id = self.site.directory / "boot_id"
        boot_id.write_text(str(uuid.uuid4()))
        script = f'mount --bind {boot_id} /proc/sys/kernel/random/boot_id && exec "$@"'
        wrapper = ["unshare", "--mount", "sh", "-c", script, "sh"]
        self.engine = self.add_engine(self.site, f"--shared-dir={self.shared}", "--guest-user=guest", wrapper=wrapper)
        self.ada = User(self.site, "ada")

    def kill_allocation(self) -> None:
        """Slurm would resume a paused agent before it kills it."""
        for lock in self.shared.glob("*/lock"):
            self.cluster.run("sh", "-c", f"kill -KILL {int(lock.read_text())}")
        self.cluster.wait_until_idle()

    def wait_until_clean(self) -> None:
        self.wait_until_released(self.site)
        self.site.wait_until("the shared folder is empty", lambda: not any(self.shared.iterdir()), seconds=30)

    def wait_for_delivery(self) -> None:
        log = self.engine.log
        self.site.wait_until("a delivery starts", lambda: "only_removes=false" in log.read_text(), pause=0.1)

    def peer(self) -> Site:
        home = self.found()
        home.join(self.site)
        check = ["job", "check", "--gpus=1", "--", "true"]
        home.wait_until("the engine's GPUs are known", lambda: home.call(*check).returncode == 0)
        return home

    def test_a_gib_of_results_arrives_after_the_time_limit(self) -> None:
        job = self.ada.start(delivery.WRITES_A_GIB, "--time=1m", "--outputs=out")
        self.assertEqual(self.ada.wait(job)["state"], "timeout")
        self.assertTrue(delivery.has_the_gib(self.ada, job))
        self.wait_until_clean()

    def test_a_hard_budget_releases_the_allocation_until_it_is_raised(self) -> None:
        job = self.ada.start(delivery.SAVES_ON_SIGTERM, "--checkpoint=state", "--retries=0")
        delivery.wait_for_files(self.site, self.shared, "work/ready")
        account = self.site.job(job)["account"]
        self.site.run("quota", "set", account, "--budget-hours=0.0001", "--budget-mode=stop")
        self.wait_until_released(self.site)
        self.assertEqual(self.site.job(job)["state"], "queued")
        self.site.run("quota", "set", account, "--budget-hours=100")
        ended = self.ada.wait(job)
        self.assertEqual([ended["epoch"], ended["exit_code"]], [2, 0], self.ada.run("job", "show", job))

    def test_a_checkpoint_that_misses_the_kill_wait_starts_the_next_attempt(self) -> None:
        job = self.ada.start("SAVE_SECONDS=3.5" + delivery.SAVES_ON_SIGTERM, "--checkpoint=state")
        delivery.wait_for_files(self.site, self.shared, "work/ready")
        [allocation] = self.cluster.jobs()
        self.cluster.run("scancel", allocation)
        self.site.wait_until("the node is free", lambda: allocation not in self.cluster.jobs(), pause=0.2)
        free_at = time.time()
        ended = self.ada.wait(job)
        self.assertEqual([ended["epoch"], ended["exit_code"]], [2, 0], self.ada.run("job", "show", job))
        seconds = delivery.report("the next attempt starts", ended["started_ms"] / 1000 - free_at)
        self.wait_until_clean()
        self.assertIn("saved", self.ada.logs(job, "--epoch=1"))
        self.assertLess(seconds, delivery.RESTART_SECONDS_MAX)

    def test_the_checkpoint_of_a_killed_guest_arrives_although_the_engine_restarts(self) -> None:
        guest = User(self.peer(), "ada")
        unseen = f'{PAUSES_ITS_AGENT}; touch "$SPILLWAY_CHECKPOINT_FILE" ready'
        job = guest.start(delivery.SAVES_ON_SIGTERM.replace("touch ready", unseen), "--checkpoint=state")
        delivery.wait_for_files(self.site, self.shared, "work/ready")
        self.kill_allocation()
        self.wait_for_delivery()
        time.sleep(1)
        self.engine.stop(signal.SIGKILL)
        # A silent node counts as dead after 15 s.
        time.sleep(20)
        self.assertEqual(guest.job(job)["epoch"], 1)
        self.engine.start()
        ended = guest.wait(job)
        self.assertEqual([ended["epoch"], ended["exit_code"]], [2, 0], guest.run("job", "show", job))
        self.wait_until_clean()

    def test_a_gang_that_finishes_during_a_cut_and_is_killed_runs_once(self) -> None:
        flags = ["--nodes=2", f"--gpus-per-node={GPUS}", "--outputs=out"]
        job = self.ada.run("job", "run", "-o", "name", *flags, "--", "sh", "-c", delivery.FINISHES_ON_DEMAND).strip()
        delivery.wait_for_files(self.site, self.shared, "work/ready", 2)
        self.site.controllers[0].stop()
        delivery.finish(self.site, self.shared, 2)
        self.kill_allocation()
        self.site.controllers[0].start()
        ended = self.ada.wait(job)
        self.assertEqual([ended["epoch"], ended["exit_code"]], [1, 0], self.ada.run("job", "show", job))
        self.assertIn("last words", self.ada.logs(job))
        self.assertEqual(delivery.in_results(self.ada, job, "cat 0 1"), "1\n1\n")
        self.wait_until_clean()
        self.assertIn("last words", self.ada.logs(job))

    def test_a_delivery_reads_and_removes_only_the_directories_of_its_job(self) -> None:
        outside = self.cluster.lab.new_workdir() / "file"
        outside.write_text("not for the job\n")
        job = self.ada.start(f"{PAUSES_ITS_AGENT}; {delivery.FINISHES_ON_DEMAND}", "--outputs=out")
        delivery.finish(self.site, self.shared, 1)
        [directory] = self.shared.iterdir()
        as_bob = ["setpriv", "--reuid=bob", "--regid=bob", "--init-groups"]
        self.assertNotEqual(subprocess.run([*as_bob, "test", "-r", directory], check=False).returncode, 0)
        subprocess.run([*as_bob, "mkdir", f"{directory}b"], check=True)
        [output] = directory.glob("attempts/*/task-0.out")
        output.unlink()
        output.symlink_to(outside)
        (directory / "link").symlink_to(outside.parent)
        link = Path(f"{directory}a")
        link.symlink_to(outside.parent)
        self.kill_allocation()
        self.assertEqual(self.ada.wait(job)["exit_code"], 0)
        self.assertEqual(delivery.in_results(self.ada, job, "cat 0"), "1\n")
        self.site.wait_until("only the link is left", lambda: list(self.shared.iterdir()) == [link], seconds=60)
        self.assertNotIn("not for the job", self.ada.run("job", "logs", job, check=False))
        self.assertTrue(outside.exists())


class WithoutSharedStorage(EngineTest):
    def test_an_agent_that_cannot_deliver_removes_its_files_before_it_is_killed(self) -> None:
        site = self.found()
        self.add_engine(site)
        ada = User(site, "ada")
        scratch = ada.home / "scratch"
        ada.start(f"(cd ../../..; pwd) >{scratch}; touch out; sleep 1000", "--outputs=out", "--time=1m")
        wait_for_file(site, scratch, "spillway-node")
        directory = Path(scratch.read_text().strip())
        self.assertTrue(directory.exists())
        site.controllers[0].stop()
        self.cluster.wait_until_idle()
        self.assertFalse(directory.exists())

    def test_nothing_waits_for_a_killed_allocation_and_the_next_one_removes_its_files(self) -> None:
        site = self.found()
        self.add_engine(site, "--max-nodes=1", "--sbatch-option=--exclude=n[4-6]")
        ada = User(site, "ada")
        script = f'(cd ../../..; pwd) >{ada.home}/scratch; touch out; kill -KILL "$(cat ../../../lock)"'
        job = ada.start(script, "--outputs=out", "--retries=0")
        site.wait_until("the job runs", (ada.home / "scratch").exists)
        killed_at = time.time()
        ada.wait(job)
        self.assertNotEqual(ada.call("job", "cp", f"{job}:out", ".").returncode, 0)
        self.wait_until_released(site)
        ada.call("job", "logs", job)
        self.assertLess(delivery.report("nothing waits", time.time() - killed_at), delivery.RESTART_SECONDS_MAX)
        check = ada.start(f'sleep 2; test ! -e "$(cat {ada.home}/scratch)"')
        self.assertEqual(ada.wait(check)["exit_code"], 0)
