"""Seeded scripts under recalls, drains, resizes and dead nodes. Their results must equal those on shared storage."""

import fcntl
import random
import shutil
import subprocess
import sys
import time
import unittest
from collections import Counter
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any

from spillway_e2e.harness import free_address, job_file, kill_machine
from spillway_e2e.outputs.lab import drain, found, read_tree, undrain
from spillway_e2e.outputs.random_writer import SLOTS, locked

BATCHES = 10
SCRIPTS_PER_BATCH = 10
INTERRUPTIONS_PER_BATCH = 4
# Isolated jobs have their own /tmp.
SHARED = Path("/mnt")
PROGRAM = Path(__file__).with_name("random_writer.py")


@dataclass
class Script:
    seed: int
    job: str
    shared: Path


class Scripts(unittest.TestCase):
    def setUp(self) -> None:
        self.home = found(self, "berlin", nodes=4)
        # With two stores, nodes keep their files and may send them again.
        self.home.start_store("--max=10Gi", f"--listen={free_address()}")
        self.host = found(self, "giga", nodes=4)
        self.home.join(self.host)
        subprocess.run(["mount", "-t", "tmpfs", "tmpfs", SHARED], check=True)
        self.counts: Counter[str] = Counter()

    def test_results_equal_those_on_shared_storage(self) -> None:
        for batch in range(BATCHES):
            self.run_batch(batch)
        print(dict(self.counts), file=sys.stderr)
        for kind in ["resizes", "moves", "gaps"]:
            self.assertGreater(self.counts[kind], 0, kind)

    def run_batch(self, batch: int) -> None:
        rng = random.Random(batch)
        drain(self.home, [node.name for node in self.home.nodes])
        scripts = [self.submit(batch * SCRIPTS_PER_BATCH + it) for it in range(SCRIPTS_PER_BATCH)]
        self.await_progress(scripts)
        undrain(self.home)
        interruptions = rng.choices(["recall", "move", "shrink", "restart"], k=INTERRUPTIONS_PER_BATCH)
        if batch % 2 == 1:
            interruptions[rng.randrange(len(interruptions))] = "kill"
        dead_node = None
        for interruption in interruptions:
            time.sleep(rng.uniform(0, 3))
            dead_node = self.interrupt(interruption, scripts, rng) or dead_node
            self.await_progress(scripts)
        # A job that has room again grows at once.
        time.sleep(rng.uniform(0, 3))
        for script in scripts:
            (script.shared / "stop").touch()
        for script in scripts:
            with self.subTest(seed=script.seed, interruptions=interruptions):
                self.check(script, dead_node)
            shutil.rmtree(script.shared)

    def submit(self, seed: int) -> Script:
        rng = random.Random(seed)
        nodes = seed % 4 + 1
        shared = SHARED / str(seed)
        upload = self.home.directory / f"upload-{seed}"
        upload.mkdir()
        # The job changes and deletes inputs too.
        for slot in range(rng.choice([0, SLOTS])):
            (upload / f"out/slot{slot}/one").mkdir(parents=True)
            (upload / f"out/slot{slot}/one/d").write_text("input")
            (upload / f"out/slot{slot}/a").write_text("input")
        shutil.copy(PROGRAM, upload)
        shutil.copytree(upload, shared)
        subprocess.run(["chmod", "-R", "a+rwX", shared], check=True)
        spec: dict[str, Any] = {
            "replicas": {"nodes": nodes},
            "run": {"command": ["/usr/bin/python3", PROGRAM.name, str(seed), str(shared)]},
        }
        if nodes > 1 and rng.random() < 0.7:
            spec["replicas"]["min"] = 1
            spec["resume"] = {"scope": "federation", "minRun": "2s"}
        flags = [f"--upload={upload}", "--outputs=out", "--checkpoint=ckpt"]
        return Script(seed, self.home.submit(job_file(f"seed-{seed}", spec), *flags)[0], shared)

    def attempts(self, scripts: list[Script]) -> list[Any]:
        return [self.home.job(script.job)["attempts"][-1] for script in scripts]

    def interrupt(self, kind: str, scripts: list[Script], rng: random.Random) -> str | None:
        """Returns the name of the node that it has killed."""
        before = self.attempts(scripts)
        attempt = rng.choice(before)
        site = self.home if attempt["host"] == self.home.name else self.host
        node = rng.choice([it for it in site.nodes if it.name in attempt["nodes"]])
        if kind == "kill":
            with ExitStack() as locks:
                for script in scripts:
                    locks.enter_context(locked(script.shared, fcntl.LOCK_EX))
                kill_machine(node)
            site.wait_until("the node is down", lambda: site.node_states()[node.name] != "ready")
            self.await_departure(scripts, [node.name])
            node.start()
            site.wait_until("the node is ready", lambda: site.node_states()[node.name] == "ready")
            return node.name
        if kind in {"move", "shrink"}:
            names = [it.name for it in site.nodes] if kind == "move" else [node.name]
            drain(site, names)
            self.await_departure(scripts, names)
            time.sleep(rng.uniform(0, 5))
            undrain(site)
            return None
        for script, attempt in zip(scripts, before, strict=True):
            if kind == "recall" and attempt["host"] == self.host.name:
                self.host.call("loan", "recall", script.job)
            else:
                self.home.call("job", "restart", script.job)
        return None

    def await_departure(self, scripts: list[Script], nodes: list[str]) -> None:
        def have_left() -> bool:
            running = [it for it in self.attempts(scripts) if it["ended_ms"] is None]
            return not any(set(it["nodes"]) & set(nodes) for it in running)

        self.home.wait_until(f"the jobs leave {nodes}", have_left)

    def await_progress(self, scripts: list[Script]) -> None:
        for script in scripts:
            self.home.wait_until(f"seed {script.seed} runs", partial(self.is_running, script))

    def is_running(self, script: Script) -> bool:
        job = self.home.job(script.job)
        if job["exit_code"] is not None:
            self.fail(self.home.run("job", "show", script.job) + self.home.call("job", "logs", script.job).stderr)
        if job["state"] != "running":
            return False
        attempt = job["attempts"][-1]
        return len(list(script.shared.glob(f"running-{attempt['epoch']}-*"))) == len(attempt["nodes"])

    def check(self, script: Script, dead_node: str | None) -> None:
        self.home.run("job", "wait", script.job)
        job = self.home.job(script.job)
        shown = self.home.run("job", "show", script.job)
        copy = self.home.directory / f"results-{script.seed}"
        self.home.run("job", "cp", f"{script.job}:out", str(copy))
        actual = read_tree(copy)
        expected = read_tree(script.shared / "out")
        shutil.rmtree(copy)
        attempts = job["attempts"]
        pairs = list(pairwise(attempts))
        self.counts.update(scripts=1, attempts=len(attempts), gaps=bool(job["gaps"]), equal=actual == expected)
        self.counts.update(resizes=sum(len(one["nodes"]) != len(other["nodes"]) for one, other in pairs))
        self.counts.update(moves=sum(one["host"] != other["host"] for one, other in pairs))
        lost_slots = []
        for gap in job["gaps"]:
            self.assertEqual(gap["kind"], "lost-files", shown)
            named = [it["nodes"] for it in attempts if f"attempt {it['epoch']} wrote on {dead_node}" in gap["message"]]
            self.assertEqual(len(named), 1, shown)
            lost_slots += [f"slot{it}" for it in range(named[0].index(dead_node), SLOTS, len(named[0]))]
        differing = [it for it in sorted({*actual, *expected}) if actual.get(it, "") != expected.get(it, "")]
        unexplained = [it for it in differing if not it.startswith(tuple(lost_slots))]
        sizes = [f"{it}: {len(actual.get(it) or '')} bytes, not {len(expected.get(it) or '')}" for it in unexplained]
        self.assertEqual(sizes, [], shown)
