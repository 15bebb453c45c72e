"""Moves the jobs of specs/examples/checkpoints to other nodes while they train."""

import re
import unittest

from spillway_e2e.harness import REPOSITORY
from spillway_e2e.trainers.lab import Job, Lab, federation, wait_until

EXAMPLES = REPOSITORY / "specs/examples/checkpoints"


def example(name: str) -> str:
    return (EXAMPLES / f"{name}.yaml").read_text()


class Checkpoints(unittest.TestCase):
    lab: Lab

    @classmethod
    def setUpClass(cls) -> None:
        cls.lab = Lab(nodes=4, gpus=1)

    def check_move(self, job: Job, result: str) -> None:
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
        self.check_move(Job(example("lightning")), "model.ckpt")

    def test_hf_trainer(self) -> None:
        self.check_move(Job(example("hf-trainer")), "model.safetensors")

    def test_sharded(self) -> None:
        self.check_move(Job(example("sharded")), "weights.pt")

    def test_each_node_restores_only_its_own_shard(self) -> None:
        text = example("sharded").replace("sharded: true", "sharded: true, restore: own")
        job = Job(text.replace("mkdir results", "mkdir results; echo restored $(ls -A ckpt/*)"))
        self.check_move(job, "weights.pt")
        restored = [set(line.split()) for line in re.findall(r"restored (\S.*)", job.logs())]
        self.assertCountEqual(restored, [{".metadata", f"__{rank}_0.distcp"} for rank in range(2)])
