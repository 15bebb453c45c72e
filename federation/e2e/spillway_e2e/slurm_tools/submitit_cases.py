"""The tests of submitit and Hydra, for any kind of site."""

import unittest

from spillway_e2e.slurm_tools.workstation import Workstation

SWEEP = "python with_hydra.py --multirun hydra/launcher=submitit_slurm hydra.launcher.gpus_per_node=1"


class SubmititCases(unittest.TestCase):
    shell: Workstation

    def test_tasks_run_on_two_nodes(self) -> None:
        expected = [f"{rank}/4 node {rank // 2}/2 gpus 2" for rank in range(4)]
        self.assertEqual(self.shell.run("python with_submitit.py run").splitlines(), expected)
        self.shell.wait_for_states("COMPLETED")

    def test_an_exception_and_a_crash_are_reported(self) -> None:
        output = self.shell.run("python with_submitit.py fail")
        self.assertIn("ZeroDivisionError", output)
        self.assertIn("UncompletedJobError FAILED", output)

    def test_running_and_pending_elements_are_cancelled(self) -> None:
        output = self.shell.run("python with_submitit.py cancel")
        self.assertEqual(output, "RUNNING PENDING PENDING\nCANCELLED CANCELLED CANCELLED\n")

    def test_a_job_is_requeued_at_its_time_limit(self) -> None:
        self.assertEqual(self.shell.run("python with_submitit.py requeue"), "resumed True restarts 1\n")
        self.assertIn("this job is timed-out", self.shell.logs())
        self.shell.wait_for_states("COMPLETED")

    def test_a_job_is_requeued_after_a_signal_of_scancel(self) -> None:
        self.assertEqual(self.shell.run("python with_submitit.py preempt"), "resumed True restarts 1\n")
        self.assertIn("this job is preempted", self.shell.logs())

    def test_hydra_runs_a_sweep_and_reports_a_failure(self) -> None:
        self.shell.run(f"{SWEEP} +divisor=3,4")
        self.assertEqual(self.shell.run("cat quotient-0 quotient-1"), "43")
        self.assertIn("ZeroDivisionError", self.shell.run(f"{SWEEP} +divisor=1,0", exit_code=1))
