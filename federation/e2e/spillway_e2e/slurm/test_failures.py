"""Engines under faults that take minutes."""

import os
import random
import signal
import time

from spillway_e2e.slurm.cluster import EngineTest, User, wait_for_file

# Holds a lock while it runs, so that a second copy leaves a trace.
EXCLUSIVE_WORK = """
exec 9>>"lock-$SPILLWAY_ARRAY_INDEX"
flock -n 9 || echo "$SPILLWAY_ARRAY_INDEX" >>two-copies
echo "$SPILLWAY_ARRAY_INDEX" >>started
{work}
echo "$SPILLWAY_ARRAY_INDEX" >>finished
"""


class Failures(EngineTest):
    def test_a_job_ends_as_timeout_when_the_time_of_the_partition_runs_out(self) -> None:
        site = self.found()
        self.add_engine(site, partition="short")
        ada = User(site, "ada")
        job = ada.start("trap 'echo saved; exit 0' TERM; sleep 600 & wait")
        ended = ada.wait(job)
        self.assertEqual([ended["state"], ended["epoch"]], ["timeout", 1])
        self.wait_until_released(site, seconds=120)
        self.assertEqual(ada.logs(job), "saved\n")

    def test_a_job_that_can_never_start_does_not_block_the_engine(self) -> None:
        site = self.found()
        self.add_engine(site, "--max-nodes=1", partition="short")
        ada = User(site, "ada")
        impossible = ada.start("true", "--time=2h")
        self.assertEqual(ada.wait(ada.start("true", "--time=1m"))["exit_code"], 0)
        self.assertEqual(ada.wait(impossible)["state"], "refused")
        self.assertRegex(ada.why(impossible), "PartitionConfig|PartitionTimeLimit")

    def test_a_suspended_job_is_cancelled_before_its_next_attempt(self) -> None:
        site = self.found("--node-lease=30s")
        self.add_engine(site)
        ada = User(site, "ada")
        work = '[ "$SPILLWAY_EPOCH" = 2 ] || while :; do echo >>beats; sleep 0.1; done'
        job = ada.start(EXCLUSIVE_WORK.format(work=work), "--workdir=.")
        wait_for_file(site, ada.home / "beats")
        self.cluster.run("scontrol", "suspend", *self.cluster.jobs())
        ended = ada.wait(job)
        self.assertEqual([ended["exit_code"], ended["epoch"]], [0, 2])
        self.assertFalse((ada.home / "two-copies").exists())
        self.wait_until_released(site, seconds=120)

    def test_one_copy_runs_to_its_end_while_slurmd_is_dead_for_four_minutes(self) -> None:
        site = self.found()
        self.add_engine(site)
        ada = User(site, "ada")
        job = ada.start(EXCLUSIVE_WORK.format(work="sleep 270"), "--workdir=.")
        wait_for_file(site, ada.home / "started")
        [machine] = self.cluster.run("squeue", "--noheader", "--format=%N")
        slurmd = self.cluster.slurmds[machine]
        slurmd.stop(signal.SIGKILL)
        time.sleep(240)
        self.assertEqual(self.cluster.jobs("--states=running"), [], "Slurm has given the job up")
        ended = ada.wait(job)
        slurmd.start()
        self.assertEqual([ended["exit_code"], ended["epoch"]], [0, 1])
        self.assertEqual([(ada.home / name).read_text() for name in ["started", "finished"]], ["0\n", "0\n"])
        self.wait_until_released(site, seconds=120)

    def resume_drained_machines(self) -> None:
        """After a crash, slurmctld reuses job ids, and drains each machine that still runs such an id."""
        for machine in self.cluster.run("sinfo", "--noheader", "--Node", "--partition=gpu", "--states=drain", "-o%N"):
            self.cluster.run("scontrol", "update", f"nodename={machine}", "state=resume")

    def test_fifty_jobs_finish_while_slurmctld_the_engine_and_the_leader_fail(self) -> None:
        site = self.found("--node-lease=60s", controllers=3)
        engine = self.add_engine(site, "--max-nodes=8")
        ada = User(site, "ada")
        # Slurm may kill `sleep` before the shell, which must not record a finish while it waits for its own signal.
        work = "sleep 8 || kill -STOP $$"
        jobs = ada.start(EXCLUSIVE_WORK.format(work=work), "--workdir=.", "--array=50").split()
        seed = int(os.environ.get("SEED") or random.randrange(1_000_000))
        rng = random.Random(seed)
        finished = ada.home / "finished"
        finished.touch()
        finished.chmod(0o666)

        def is_done() -> bool:
            self.resume_drained_machines()
            return len(set(finished.read_text().split())) == len(jobs)

        faults = 0
        # After a crash, slurmctld kills the jobs that it has forgotten. Their leases expire only under a stable leader.
        while faults < 12 and not is_done():
            time.sleep(rng.uniform(1, 8))
            victims = [lambda: self.cluster.controller, lambda: engine, site.leader]
            victims[faults % len(victims)]().interrupt(rng)
            faults += 1
        site.wait_until(f"all jobs have finished with SEED={seed}", is_done, seconds=600, pause=2)
        self.assertEqual([ada.wait(job)["exit_code"] for job in jobs], [0] * 50)
        self.assertFalse((ada.home / "two-copies").exists())
        self.assertEqual(len(finished.read_text().split()), 50)
        self.wait_until_released(site, seconds=120)
        print(f"SEED={seed}: {faults} faults, {len((ada.home / 'started').read_text().split())} starts")
