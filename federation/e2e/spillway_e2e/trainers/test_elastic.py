"""Resizes specs/examples/checkpoints/elastic.yaml at a peer, and compares it with an undisturbed run."""

import json
import re
import unittest
from dataclasses import dataclass

from spillway_e2e.harness import NODE_FLAGS, REPOSITORY, Site, free_addresses, job_file, kill_machine
from spillway_e2e.trainers.lab import Lab

EXAMPLE = REPOSITORY / "specs/examples/checkpoints/elastic.yaml"
NODES = 4
STEPS = 300
GLOBAL_BATCH = 24
NOTICE_SECONDS = 60
# Another number of ranks adds the same gradients in another order.
LOSS_TOLERANCE = 1e-4


@dataclass(frozen=True)
class Step:
    """One step of one rank."""

    number: int
    loss: float
    samples: list[int]


class Elastic(unittest.TestCase):
    lab: Lab
    home: Site
    host: Site
    undisturbed: dict[int, float]

    @classmethod
    def setUpClass(cls) -> None:
        cls.lab = Lab(nodes=0, gpus=1, spare_machines=NODES)
        cls.home = cls.lab.site
        cls.host = cls.lab.found("peer", "--run-as=pool", "--node-lease=20s", "--listen=10.39.0.1:7001")
        for number in range(1, NODES + 1):
            cls.lab.add_node(cls.host, number, gpus=1)
        cls.host.run("site", "lend", "set", "all", f"--gpus={NODES}", f"--notice={NOTICE_SECONDS}s", "--min-run=0s")
        cls.host.join(cls.home)
        job = cls.home.submit(EXAMPLE.read_text(), f"--min-nodes={NODES}")[0]
        cls.home.run("job", "wait", job)
        cls.undisturbed = {step.number: step.loss for step in cls.steps(job, 1)}

    @classmethod
    def steps(cls, job: str, epoch: int) -> list[Step]:
        log = cls.home.run("job", "logs", job, f"--epoch={epoch}", "--task=all", "--timeout=10s", check=False)
        lines = re.findall(r"step (\d+) loss (\S+) samples (\[.*\])", log)
        return [Step(int(number), float(loss), json.loads(samples)) for number, loss, samples in lines]

    def submit(self, attempts: int) -> str:
        """Each attempt before the last takes a second for a step, which leaves time to disturb it."""
        pause = f'step += 1; stopping.wait(int(os.environ["SPILLWAY_EPOCH"]) < {attempts})'
        text = EXAMPLE.read_text().replace("minRun: 10m", "minRun: 5s").replace("step += 1", pause)
        job = self.home.submit(text)[0]
        self.addCleanup(self.home.run, "job", "cancel", job, check=False)
        return job

    def check_training(self, job: str, sizes: list[int]) -> list[Step]:
        """Returns the steps of all attempts."""
        exit_code = self.home.call("job", "wait", job).returncode
        print(self.home.run("job", "show", job).partition("EPOCH")[2], self.home.run("job", "usage", job, check=False))
        self.assertEqual(exit_code, 0, self.home.call("job", "logs", job, "--tail=30").stderr)
        attempts = self.home.job(job)["attempts"]
        self.assertEqual([len(it["nodes"]) for it in attempts], sizes)
        self.assertEqual({it["host"] for it in attempts}, {"peer"})
        steps = [step for it in attempts for step in self.steps(job, it["epoch"])]
        self.assertEqual(max(step.number for step in steps), STEPS)
        difference = max(abs(step.loss - self.undisturbed[step.number]) for step in steps)
        print(f"the loss differs by at most {difference:.1e}")
        self.assertLess(difference, LOSS_TOLERANCE)
        copy = self.lab.new_workdir()
        self.home.run("job", "cp", f"{job}:results", str(copy))
        self.assertTrue((copy / "weights.pt").stat().st_size)
        return steps

    def test_a_recall_of_two_nodes_and_their_return(self) -> None:
        job = self.submit(attempts=3)
        self.home.wait_until("four nodes train", lambda: self.steps(job, 1))
        owner = self.host.submit(job_file("owner", {"replicas": {"nodes": 2}, "run": {"command": "sleep 1h"}}))[0]
        self.addCleanup(self.host.run, "job", "cancel", owner, check=False)
        self.host.wait_until("the owner runs", lambda: self.host.job(owner)["state"] == "running")
        shown = self.host.job(owner)
        waited = (shown["started_ms"] - shown["submitted_ms"]) / 1000
        print(f"the owner has waited {waited:.1f} s, with a notice of {NOTICE_SECONDS} s")
        self.home.wait_until("two nodes train", lambda: self.steps(job, 2))
        self.assertIn("on 2 of 4 nodes", self.home.run("job", "ls"))
        self.host.run("job", "cancel", owner)
        steps = self.check_training(job, sizes=[4, 2, 4])
        used = sorted(sample for step in steps for sample in step.samples)
        self.assertEqual(used, list(range(STEPS * GLOBAL_BATCH)))

    def test_the_first_node_dies_without_a_spare(self) -> None:
        job = self.submit(attempts=2)
        self.home.wait_until("a checkpoint", lambda: self.home.job(job)["files"]["checkpoints"])
        first = self.home.job(job)["nodes"][0]
        kill_machine(next(node for node in self.host.nodes if node.name == first))
        self.check_training(job, sizes=[4, 3])
        self.assertGreater(self.steps(job, 2)[0].number, 1)


class OneNodeLeft(unittest.TestCase):
    def test_it_gets_all_shards_and_a_warning_about_equal_names(self) -> None:
        site = Site()
        self.addCleanup(site.close)
        site.found("controller", "--run-as=agent", *free_addresses())
        site.wait_for_store()
        for name in ["n1", "n2"]:
            site.add_node(name, *NODE_FLAGS, gpus=1)
        script = """
            mkdir ckpt || exec cat ckpt/shard-*
            echo $RANK | tee ckpt/shard-$RANK ckpt/state ckpt/a.log
            echo 1 >$SPILLWAY_CHECKPOINT_FILE
            sleep 1h
        """
        flags = ["--nodes=2", "--min-nodes=1", "--checkpoint=ckpt", "--checkpoint-sharded"]
        job = site.submit(job_file("shards", {"run": {"command": script}}), *flags)[0]
        site.wait_until("a checkpoint", lambda: site.job(job)["files"]["checkpoints"])
        site.run("node", "drain", "n1", "--deadline=0s")
        site.run("job", "wait", job)
        last = site.call("job", "logs", job)
        self.assertEqual(last.stdout, "0\n1\n")
        self.assertIn("a different `ckpt/state` for each earlier node", last.stderr)
        self.assertEqual(site.run("job", "logs", job, "--epoch=1", "--task=1"), "1\n")
        self.assertEqual(site.run("job", "logs", job, "--follow", "--task=1"), "")
        self.assertEqual(site.job(job)["spec"]["replicas"]["nodes"], 2)
