"""Moves trainers between two sites while their loggers write into the checkpoint folder or into an output."""

import re
import subprocess
import unittest
from pathlib import Path

from spillway_e2e.trainers.lab import Job, Lab, federation, wait_until

PROGRAMS = Path(__file__).resolve().parent / "programs"
RECALLS = 5
# Each recall brings the job home, and a drain sends it to the peer again.
ATTEMPTS = 2 * RECALLS + 1
PRINT_LOGGED_STEPS = """
import pathlib, sys
from tensorboard.backend.event_processing.event_file_loader import EventFileLoader
for file in pathlib.Path(sys.argv[1]).rglob("*tfevents*"):
    print(*[event.step for event in EventFileLoader(str(file)).Load() if event.summary.value])
"""


class Recalls(unittest.TestCase):
    lab: Lab

    @classmethod
    def setUpClass(cls) -> None:
        cls.lab = Lab(nodes=1, gpus=1)
        # A recall keeps one GPU from being lent for a while.
        cls.lab.add_peer(gpus=16)

    def steps(self, job: Job, attempt: int, pattern: str) -> list[int]:
        log = job.logs(f"--epoch={attempt}")
        return [int(step) for step in re.findall(rf"{pattern} step (\d+)", log)]

    def await_save(self, job: Job, attempt: int) -> None:
        wait_until("a save", lambda: self.steps(job, attempt, "saved") or job.show()["exit_code"] is not None)
        self.assertIsNone(job.show()["exit_code"], job.logs())

    def check_recalls(self, program: str, logs: str) -> None:
        federation("node", "drain", "n1")
        run = {"command": f"python {program}", "env": {"LAST_ATTEMPT": str(ATTEMPTS), "LOGS": logs}}
        outputs = ["best"] if logs == "ckpt" else ["best", logs]
        files = {"inputs": [{"from": str(PROGRAMS / program)}], "outputs": outputs, "checkpoint": {"path": "ckpt"}}
        job = Job.of(run, nodes=1, gpus=1, **files)
        self.addCleanup(job.cancel)
        for attempt in range(1, ATTEMPTS, 2):
            self.await_save(job, attempt)
            federation("node", "drain", "--undo", "n1")
            federation("--context", "peer", "loan", "recall", job.id)
            self.await_save(job, attempt + 1)
            federation("node", "drain", "n1", "--deadline=0s")
        self.assertEqual(job.wait(), 0, job.logs())
        for attempt in range(1, ATTEMPTS):
            self.assertEqual(self.steps(job, attempt + 1, "starts at"), self.steps(job, attempt, "saved")[-1:])
        shown = job.show()
        self.assertEqual([it["host"] for it in shown["attempts"]][-3:], ["peer", "lab", "peer"])
        self.assertIsNone(shown["files"]["last_discard"])
        self.assertIn("tfevents", federation("job", "files", "ls", job.id))
        copy = self.lab.new_workdir()
        federation("job", "cp", f"{job.id}:best", str(copy))
        self.assertEqual((copy / "best").read_text(), "20\n")
        self.assertEqual(shown["gaps"], [])
        if logs != "ckpt":
            self.check_metrics(job, logs)

    def check_metrics(self, job: Job, logs: str) -> None:
        copy = self.lab.new_workdir()
        federation("job", "cp", f"{job.id}:{logs}", str(copy))
        printed = subprocess.check_output(["python", "-c", PRINT_LOGGED_STEPS, copy], text=True)
        last_start = self.steps(job, ATTEMPTS, "starts at")[0]
        self.assertEqual(set(range(1, last_start + 1)) - {int(step) for step in printed.split()}, set())

    def test_lightning(self) -> None:
        self.check_recalls("lightning_best.py", logs="ckpt")

    def test_hf_trainer(self) -> None:
        self.check_recalls("hf_best.py", logs="ckpt")

    def test_lightning_with_outputs(self) -> None:
        self.check_recalls("lightning_best.py", logs="out")

    def test_hf_trainer_with_outputs(self) -> None:
        self.check_recalls("hf_best.py", logs="out")
