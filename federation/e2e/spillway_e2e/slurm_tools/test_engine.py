"""Submitit and Slurm's commands, at a site whose nodes come from real Slurm."""

import subprocess

from spillway_e2e.slurm.accounting import enable_accounting
from spillway_e2e.slurm.cluster import UIDS, EngineTest, User, as_user
from spillway_e2e.slurm_tools import submitit_cases
from spillway_e2e.slurm_tools.workstation import TIMEOUT_SECONDS, Workstation


class WorkstationTest(EngineTest):
    def setUp(self) -> None:
        enable_accounting()
        super().setUp()
        site = self.found()
        self.add_engine(site)
        user = User(site, "ada")
        self.shell = Workstation(user, user.home, UIDS["ada"])


class Submitit(WorkstationTest, submitit_cases.SubmititCases):
    pass


class Commands(WorkstationTest):
    maxDiff = None

    def test_output_and_exit_codes_are_those_of_slurm(self) -> None:
        # With four digits, the number of a job cannot be mistaken for another value.
        with (self.cluster.slurm.directory / "slurm.conf").open("a") as settings:
            settings.write("FirstJobId=7000\n")
        self.cluster.run("scontrol", "reconfigure")
        command = [*as_user("ada"), "bash", "transcript.sh"]
        expected = subprocess.check_output(command, cwd=self.shell.directory, text=True, timeout=TIMEOUT_SECONDS)
        self.assertEqual(self.shell.run("bash transcript.sh"), expected)
