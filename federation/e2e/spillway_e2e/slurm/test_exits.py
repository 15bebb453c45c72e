"""Allocations that Slurm ends after their job has started. The sites have the default node lease of five minutes."""

import json
import os
import re
import signal
import subprocess
import time
import unittest
from contextlib import suppress
from pathlib import Path

from spillway_e2e.slurm.cluster import EngineTest, User, cluster, wait_for_file

IGNORES_SIGTERM = 'trap "" TERM; echo started >>progress; sleep 600'
MEMORY_CGROUP = re.search(r":memory:(.*)", Path("/proc/self/cgroup").read_text())


def remove_cgroups(root: Path) -> None:
    for path, _, _ in os.walk(root, topdown=False):
        with suppress(OSError):
            Path(path).rmdir()


def setUpModule() -> None:
    """Lets Slurm limit the memory of jobs, below the cgroup of this process."""
    if not MEMORY_CGROUP:
        return
    slurm = cluster()
    directory = slurm.slurm.directory
    root = Path(f"/sys/fs/cgroup/memory{MEMORY_CGROUP[1]}", Path(os.environ["LAB"]).name)
    root.mkdir()
    unittest.addModuleCleanup(remove_cgroups, root)
    (directory / "memory").symlink_to(root)
    limits = f"CgroupPlugin=cgroup/v1\nCgroupMountpoint={directory}\nConstrainRAMSpace=yes\n"
    (directory / "cgroup.conf").write_text(limits)
    settings = (directory / "slurm.conf").read_text()
    settings = settings.replace("task/none", "task/cgroup").replace("CR_Core", "CR_Core_Memory\nDefMemPerCPU=1000")
    (directory / "slurm.conf").write_text(settings)
    for daemon in [slurm.controller, *slurm.slurmds.values()]:
        daemon.stop(signal.SIGTERM)
        daemon.start()
    slurm.wait_until_idle()


class Exits(EngineTest):
    def setUp(self) -> None:
        super().setUp()
        self.site = self.found()
        self.add_engine(self.site, partition="spare")
        self.ada = User(self.site, "ada")

    def start(self, script: str, *flags: str) -> str:
        job = self.ada.start(script, "--workdir=.", *flags)
        self.ada.wait_until("it runs", lambda: self.ada.job(job)["state"] == "running")
        return job

    def assert_reason(self, job: str, cause: str, words: str) -> None:
        shown = self.ada.run("job", "show", job)
        self.assertEqual(self.ada.job(job)["attempts"][0]["cause"], cause, shown)
        self.assertIn(words, shown)

    def pause_agent(self) -> None:
        """The agent falls silent, and its job continues."""
        command = ["pgrep", "--oldest", "--uid=ada", "--full", r"^\S*gpu-agent engine slurm-node"]
        os.kill(int(subprocess.check_output(command)), signal.SIGSTOP)

    def test_a_job_restarts_at_once_after_scancel_has_killed_its_agent(self) -> None:
        job = self.start(IGNORES_SIGTERM, "--retries=1")
        for attempt, flags in [(2, []), (3, ["--signal=KILL"])]:
            self.cluster.run("scancel", *flags, *self.cluster.jobs())
            cancelled_at = time.time()
            wait_for_file(self.site, self.ada.home / "progress", "started", count=attempt)
            seconds = time.time() - cancelled_at
            print(f"scancel {flags}: the next attempt starts after {seconds:.0f} s")
            self.assertLess(seconds, 25)
        self.assert_reason(job, "evicted", "was cancelled")

    def test_a_preemption_is_named(self) -> None:
        job = self.start("sleep 600", "--retries=0")
        self.cluster.fill()
        self.ada.wait(job)
        self.assert_reason(job, "evicted", "was preempted")

    def test_a_time_limit_that_the_agent_does_not_know_ends_the_job(self) -> None:
        job = self.start("sleep 600", "--time=1h")
        self.cluster.run("scontrol", "update", f"JobId={self.cluster.jobs()[0]}", "TimeLimit=1")
        self.assertEqual(self.ada.wait(job)["state"], "timeout")
        self.assert_reason(job, "time-limit", "TIMEOUT")

    @unittest.skipUnless(MEMORY_CGROUP, "Slurm needs systemd for cgroup v2")
    def test_a_kill_for_memory_is_the_exit_of_the_job(self) -> None:
        # The second job makes its agent the kernel's first choice.
        prefers_agent = "for it in $(pgrep -u ada gpu-agent); do echo 1000 >/proc/$it/oom_score_adj; done"
        for victim, setup in [("task", "true"), ("agent", prefers_agent)]:
            job = self.ada.start(f"{setup}; date +%s; dd if=/dev/zero of=/dev/null bs=1000M count=1", "--memory=300Mi")
            self.assertEqual(self.ada.wait(job)["epoch"], 1, self.ada.run("job", "show", job))
            self.assert_reason(job, "memory-limit", "OUT_OF_MEMORY")
            seconds = time.time() - int(self.ada.logs(job).split()[0])
            print(f"the {victim} is killed: the cause and the log after {seconds:.0f} s")
            self.assertLess(seconds, 30)

    def test_a_cancelled_job_on_a_lost_machine_keeps_its_lease(self) -> None:
        job = self.start("sleep 600")
        [machine] = self.cluster.run("squeue", "--noheader", "--format=%N")
        self.cluster.slurmds[machine].stop(signal.SIGKILL)
        self.addCleanup(self.cluster.run, "scontrol", "update", f"NodeName={machine}", "State=resume")
        self.addCleanup(self.cluster.slurmds[machine].start)
        self.pause_agent()
        [allocation] = self.cluster.jobs()
        self.cluster.run("scancel", allocation)
        self.cluster.run("scontrol", "update", f"NodeName={machine}", "State=down", "Reason=lost")
        self.site.wait_until("Slurm gives it up", lambda: allocation in self.cluster.jobs("--states=cancelled"))
        time.sleep(25)
        self.assertEqual([it["ended_ms"] for it in self.ada.job(job)["attempts"]], [None])

    def test_the_time_of_a_silent_agent_is_billed_under_any_name(self) -> None:
        job = self.start("sleep 600", "--retries=0")
        self.pause_agent()
        [allocation] = self.cluster.jobs()
        time.sleep(5)
        self.cluster.run("scontrol", "update", f"JobId={allocation}", "JobName=mine")
        time.sleep(25)
        self.cluster.run("scancel", "--signal=KILL", allocation)
        self.cluster.wait_until_idle()
        held = time.time() - self.ada.job(job)["attempts"][0]["started_ms"] / 1000
        self.wait_until_released(self.site)
        billed = json.loads(self.ada.run("job", "usage", job, "-o", "json"))["gpu_hours"] * 3600
        print(f"held for {held:.0f} s, billed for {billed:.0f} s")
        self.assertAlmostEqual(billed, held, delta=7)
