"""Moves the jobs of specs/examples/checkpoints to other nodes while they train."""

import re
import unittest

from spillway_e2e.harness import REPOSITORY
from spillway_e2e.trainers.lab import Job, Lab, federation, wait_until

EXAMPLES = REPOSITORY / "specs/examples/checkpoints"


class Checkpoints(unittest.TestCase):
    lab: Lab

    @classmethod
    def setUpClass(cls) -> None:
        cls.lab = Lab(nodes=4, gpus=1)

    def check_move(self, name: str, result: str) -> None:
        job = Job((EXAMPLES / f"{name}.yaml").read_text())
        wait_until(
            "a checkpoint", lambda: job.show()["files"]["checkpoints"] or job.show()["exit_code"] is not None, pause=0.2
        )
        nodes = job.show()["nodes"]
        federation("node", "drain", *nodes, "--deadline=0s")
        self.assertEqual(job.wait(), 0, job.logs())
        federation("node", "drain", "--undo", *nodes)
        self.assertEqual(job.show()["epoch"], 2)
        steps = {int(step) for step in re.findall(r"starts at step (\d+)", job.logs())} - {0}
        self.assertEqual(len(steps), 1, job.logs())
        copy = self.lab.new_workdir()
        federation("job", "cp", f"{job.id}:results", str(copy))
        self.assertTrue((copy / result).stat().st_size)

    def test_lightning(self) -> None:
        self.check_move("lightning", "model.ckpt")

    def test_hf_trainer(self) -> None:
        self.check_move("hf-trainer", "model.safetensors")

    def test_sharded(self) -> None:
        self.check_move("sharded", "weights.pt")
