"""A seeded mix of jobs, whose records are compared with their own timestamps. `SEED` selects another mix."""

import os
import random
import time
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from spillway_e2e.harness import NODE_FLAGS, Site, job_file
from spillway_e2e.usage.lab import UsageTest, await_state, report

HOME_NODES = {"n1": 4, "n2": 4, "n3": 8, "n4": 2, "reserved": 4}
HOST_NODES = {"h1": 4, "h2": 4}
ACCOUNTS = ["acme", "beta", "gamma"]
OWNER = "acme"
ALL_TIME = "--from=2020-01-01"
# Each node of an attempt appends one line. The jobs are long, because the start of a shell is billed but not counted.
SCRIPT = """
start=$EPOCHREALTIME
trap 'echo $SPILLWAY_NODE $SPILLWAY_NNODES $start $EPOCHREALTIME >>"$0"' EXIT
trap 'exit 143' TERM
sleep "$1" & wait $!
"""


@dataclass(frozen=True)
class Shape:
    # On each node.
    gpus: float
    flags: tuple[str, ...] = ("--no-spill",)


@dataclass(frozen=True)
class Part:
    node: str
    gang_size: int
    seconds: float


@dataclass(frozen=True)
class MixedJob:
    id: str
    account: str
    shape: Shape
    log: Path

    def parts(self) -> list[Part]:
        lines = map(str.split, self.log.read_text().replace(",", ".").splitlines())
        return [Part(node, int(size), float(end) - float(start)) for node, size, start, end in lines]

    def held_gpus(self, node: str) -> float:
        """The reserved node is counted as a whole, whatever runs on it."""
        if node == "reserved":
            return 0
        return (HOME_NODES | HOST_NODES)[node] if "--exclusive" in self.shape.flags else self.shape.gpus


def draw_shapes(rng: random.Random) -> list[Shape]:
    shapes = [
        Shape(1, ("--no-spill", "--exclusive", "--nodes=2")),
        Shape(rng.choice([0.5, 1]), ("--no-spill", "--exclusive")),
        Shape(rng.choice([0.25, 0.3])),
        Shape(0.5),
        Shape(rng.randint(1, 3)),
        Shape(4, ("--site=giga", "--exclusive")),
        Shape(rng.randint(1, 2), ("--site=giga", "--nodes=2")),
        Shape(rng.randint(1, 3), ("--reservation=launch",)),
        Shape(0.25, ("--reservation=launch",)),
    ]
    rng.shuffle(shapes)
    return shapes


def start(home: Site, rng: random.Random, shape: Shape, account: str) -> MixedJob:
    name = f"mix-{rng.getrandbits(32):x}"
    log = home.directory / name
    gpus: Any = {"milli": round(1000 * shape.gpus)} if shape.gpus < 1 else {"count": shape.gpus}
    seconds = 9999 if "--min-nodes=1" in shape.flags else rng.randint(40, 60)
    run = {"command": ["bash", "-c", SCRIPT, str(log), str(seconds)]}
    [job] = home.submit(job_file(name, {"resources": {"gpus": gpus}, "run": run}), f"--account={account}", *shape.flags)
    return MixedJob(job, account, shape, log)


class Mix(UsageTest):
    def test_each_account_pays_for_the_gpus_that_it_held(self) -> None:
        rng = random.Random(int(os.environ.get("SEED", "1")))
        home = self.found("berlin")
        host = self.found("giga")
        for site, nodes in [(home, HOME_NODES), (host, HOST_NODES)]:
            for name, gpus in nodes.items():
                site.add_node(name, *NODE_FLAGS, gpus=gpus)
        home.join(host)
        for account in ACCOUNTS:
            home.run("quota", "set", account, "--max=64")
        home.run("reservation", "create", "launch", f"--account={OWNER}", "--node=reserved", "--duration=1h")
        reserved_at = time.time()

        jobs = [self.run_elastic_job(home, rng)]
        for position, shape in enumerate(draw_shapes(rng)):
            account = OWNER if "--reservation=launch" in shape.flags else ACCOUNTS[position % len(ACCOUNTS)]
            jobs.append(start(home, rng, shape, account))
        for job in jobs[1:]:
            home.run("job", "wait", job.id)
        home.run("reservation", "rm", "launch")
        held = defaultdict(float, {OWNER: HOME_NODES["reserved"] * (time.time() - reserved_at)})
        used = defaultdict[str, float](float)
        for job in jobs:
            for part in job.parts():
                held[job.account] += job.held_gpus(part.node) * part.seconds
                used[job.account] += job.shape.gpus * part.seconds

        home.wait_until("all is signed", lambda: not report(home, "--by=peer", ALL_TIME)["giga"]["unsigned"])
        rows = report(home, ALL_TIME)
        self.assertEqual(rows.keys(), held.keys())
        for account, row in rows.items():
            for key, counted in [("gpu_hours", held[account]), ("used_gpu_hours", used[account])]:
                print(f"{account} {key}: {3600 * row[key]:.2f} s recorded, {counted:.2f} s counted")
                with self.subTest(account=account, key=key):
                    self.assertAlmostEqual(3600 * row[key], counted, delta=counted / 100)

    def run_elastic_job(self, home: Site, rng: random.Random) -> MixedJob:
        """It runs on four exclusive nodes, and then on three."""
        flags = ("--no-spill", "--exclusive", "--nodes=4", "--min-nodes=1", "--resume-scope=site")
        job = start(home, rng, Shape(1, flags), "beta")
        await_state(home, job.id, "running")
        time.sleep(30)
        home.run("node", "drain", "n3")
        home.run("job", "restart", job.id)
        home.wait_until("the job is placed again", lambda: len(home.job(job.id)["attempts"]) > 1)
        await_state(home, job.id, "running")
        time.sleep(30)
        home.run("job", "cancel", job.id)
        await_state(home, job.id, "cancelled")
        home.run("node", "resume", "n3")
        self.assertEqual({part.gang_size for part in job.parts()}, {3, 4})
        return job
