"""Tools that drive Slurm, at a site with default settings and two ordinary nodes."""

import os
import re
import signal
import unittest
from functools import cache

from spillway_e2e.harness import Client
from spillway_e2e.slurm_tools import submitit_cases
from spillway_e2e.slurm_tools.workstation import TIMEOUT_SECONDS, Workstation
from spillway_e2e.trainers.lab import Lab

# Only Snakemake's own Unix user can read its source cache.
SHARED = "input-output persistence software-deployment sources storage-local-copies"
SNAKEMAKE = f"snakemake --executor slurm --shared-fs-usage {SHARED} --jobs 2"
POLLING = f"{SNAKEMAKE} --slurm-init-seconds-before-status-checks 2"
# The directives that Nextflow's SlurmExecutor writes for a task with a queue, a time and memory.
NEXTFLOW_TASK = """#!/bin/bash
#SBATCH -J nf-task_(1)
#SBATCH -o {directory}/.command.log
#SBATCH --no-requeue
#SBATCH --signal B:USR2@30
#SBATCH -t 00:10:00
#SBATCH --mem 100M
#SBATCH -p long
{command}
"""


@cache
def lab() -> Lab:
    return Lab(nodes=2, gpus=4)


@cache
def user() -> Client:
    client = Client(environment={**os.environ, "SPILLWAY_CONFIG": str(lab().directory / "ada.toml")})
    client.run("login", "-", stdin=lab().site.run("user", "add", "ada", "--role=submitter", "--account=vision"))
    return client


class NodeTest(unittest.TestCase):
    def setUp(self) -> None:
        client = user()
        [uid] = [it["pool_uid"] for it in lab().site.items("quota", "ls") if it["account"] == "vision"]
        self.shell = Workstation(client, lab().new_workdir(), uid)
        self.addCleanup(self.shell.run, "scancel --me")


class Submitit(NodeTest, submitit_cases.SubmititCases):
    pass


class Dask(NodeTest):
    def test_a_scheduler_in_a_job_needs_no_setting(self) -> None:
        command = "python with_dask.py $MASTER_ADDR:$MASTER_PORT"
        self.shell.run(f"sbatch --gpus=1 --wait -o result -e scheduler.err --wrap='{command}'")
        self.check(self.shell.run("cat result"))

    def test_a_scheduler_outside_needs_its_port_listed(self) -> None:
        lab().site.run("site", "set", "--jobs-may-reach=10.39.0.1:8786")
        self.addCleanup(lab().site.run, "site", "set", "--jobs-may-reach=none")
        self.check(self.shell.run("python with_dask.py 10.39.0.1:8786"))

    def check(self, output: str) -> None:
        self.assertEqual(output, "3\nKilledWorker\n")
        lab().site.wait_until("the workers end", lambda: not self.shell.run("squeue --noheader"))
        self.assertIn("CANCELLED", self.shell.states())


class Snakemake(NodeTest):
    def test_a_workflow_runs(self) -> None:
        self.shell.run(f"{POLLING} total")
        self.assertEqual(self.shell.run("cat total"), "1 2\n2 2\n")
        self.assertEqual(self.shell.states(), ["COMPLETED"] * 3)

    def test_a_failure_is_reported_by_both_status_commands(self) -> None:
        for command in ["sacct", "squeue"]:
            output = self.shell.run(f"{POLLING} --slurm-status-command {command} broken", exit_code=1)
            self.assertIn("SLURM status is: 'FAILED'", output)
        self.assertEqual(self.shell.run("cat tries"), "ran\nran\n")

    def test_an_interrupt_cancels_the_jobs(self) -> None:
        process = self.shell.start(f"{SNAKEMAKE} endless")
        lab().site.wait_until("the rule runs", (self.shell.directory / "started").exists)
        process.send_signal(signal.SIGINT)
        process.communicate(timeout=TIMEOUT_SECONDS)
        self.shell.wait_for_states("CANCELLED")


class Nextflow(NodeTest):
    """Makes the calls of Nextflow, and reads the answers by its rules."""

    def submit(self, command: str) -> str:
        directory = self.shell.directory
        (directory / ".command.run").write_text(NEXTFLOW_TASK.format(directory=directory, command=command))
        [number] = re.findall(r"Submitted batch job (\d+)", self.shell.run("sbatch .command.run"))
        return str(number)

    def queue(self) -> dict[str, str]:
        lines = self.shell.run("squeue --noheader -o '%i %t' -t all -p long -u root").splitlines()
        return dict(re.split(r"\s+", line) for line in lines)

    def test_tasks_complete_fail_and_are_cancelled(self) -> None:
        good, bad, endless = (self.submit(command) for command in ["true", "exit 3", "sleep 600"])
        lab().site.wait_until("two tasks end", lambda: self.queue() == {good: "CD", bad: "F", endless: "R"})
        self.shell.run(f"scancel {good} {endless}")
        lab().site.wait_until("the third ends", lambda: self.queue() == {good: "CD", bad: "F", endless: "CA"})
