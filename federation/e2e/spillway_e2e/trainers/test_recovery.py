"""A spilled PyTorch gang of four nodes survives 15 faults, and ends with the weights of an undisturbed run."""

import os
import signal
import subprocess
import time
import unittest
from pathlib import Path

from spillway_e2e.harness import Daemon, Site, free_addresses, job_file, kill_machine, process_tree, send

NODES = 4
FAULTS = 15
# A GPU that has fallen off the bus, two memory errors, and a link error.
XIDS = [79, 94, 48, 74]
PROGRAM = Path(__file__).parent / "programs/sharded.py"


def trainers(node: Daemon) -> list[int]:
    return [pid for pid in process_tree(node.process.pid) if PROGRAM.name in Path(f"/proc/{pid}/cmdline").read_text()]


class Recovery(unittest.TestCase):
    def setUp(self) -> None:
        self.home = self.found("home")
        self.host = self.found("host", "--lend=all=64", "--guests=any", "--node-lease=20s")
        self.stop_file = self.home.directory / "stop"
        self.xids = iter(XIDS)
        subprocess.run(["gpu-agent", "emulator", self.host.directory / "lib"], check=True, capture_output=True)
        for _ in range(NODES + 1):
            self.add_node()
        self.host.join(self.home)
        self.host.wait_until("all GPUs are proven", lambda: self.host.run("gpu", "ls").count("healthy") > NODES)

    def found(self, name: str, *flags: str) -> Site:
        site = Site(name=name, patience_seconds=600, pause_seconds=2)
        self.addCleanup(site.close, signal.SIGKILL)
        site.found("controller", "--run-as=agent", *free_addresses(), *flags)
        site.wait_for_store()
        return site

    def add_node(self) -> None:
        self.host.add_emulated_node(f"n{len(self.host.nodes) + 1}")

    def submit(self, **variables: str) -> str:
        # PyTorch must not load the emulated driver.
        env = {"LD_LIBRARY_PATH": "", "OMP_NUM_THREADS": "1", "GLOO_SOCKET_IFNAME": "lo", **variables}
        spec = {
            "replicas": {"nodes": NODES},
            "resources": {"gpus": {"count": 1}},
            "inputs": [{"from": str(PROGRAM)}],
            "outputs": ["out"],
            "checkpoint": {"path": "out/ckpt", "sharded": True},
            "progress": {"within": "20s", "startWithin": "10m", "ignoreOutput": True},
            "run": {"command": [f"{os.environ['TRAINERS']}/bin/python", PROGRAM.name], "env": env},
        }
        return self.home.submit(job_file("train", spec))[0]

    def kill_node(self, node: Daemon) -> None:
        kill_machine(node)
        self.add_node()

    def break_gpu(self, node: Daemon) -> None:
        victims = trainers(node)
        with node.directory.with_suffix(".kernel").open("a") as log:
            log.write(f"6,{len(self.host.nodes)},2,-;NVRM: Xid (PCI:0000:01:00): {next(self.xids)}, pid=1\n")
        send(victims, signal.SIGKILL)
        self.add_node()

    def stop_rank(self, node: Daemon) -> None:
        send(trainers(node), signal.SIGSTOP)

    def recall(self, _: Daemon) -> None:
        self.host.run("loan", "recall", "--peer=home")

    def has_saved_after(self, job: str, epoch: int) -> bool:
        shown = self.home.job(job)
        if shown["files"]["results"] != "expected":
            self.fail(self.home.run("job", "show", job) + self.home.run("job", "why", job))
        return any(saved["epoch"] == shown["epoch"] > epoch for saved in shown["files"]["checkpoints"])

    def wait_for_checkpoint(self, job: str, epoch: int) -> None:
        self.home.wait_until(f"an attempt after {epoch} saves", lambda: self.has_saved_after(job, epoch))

    def results(self, job: str) -> Path:
        self.home.run("job", "wait", job, "--timeout=10m")
        self.home.run("job", "cp", f"{job}:out", str(self.home.directory / job))
        return self.home.directory / job

    def test_weights_equal_those_of_an_undisturbed_run(self) -> None:
        job = self.submit(STOP=str(self.stop_file))
        self.wait_for_checkpoint(job, 0)
        faults = [self.kill_node, self.break_gpu, self.stop_rank, self.recall]
        for number in range(FAULTS):
            shown = self.home.job(job)
            rank, kind = divmod(number, len(faults))
            began = time.time()
            faults[kind](next(node for node in self.host.nodes if node.name == shown["nodes"][rank]))
            self.wait_for_checkpoint(job, shown["epoch"])
            attempt = self.home.job(job)["attempts"][-1]
            pause = attempt["started_ms"] / 1000 - began
            print(f"{faults[kind].__name__}, rank {rank}: attempt {attempt['epoch']} after {pause:.0f} s", flush=True)
        self.stop_file.touch()
        disturbed = self.results(job)
        print(self.home.run("job", "show", job))
        starts = {int(path.name.removeprefix("start-")): int(path.read_text()) for path in disturbed.glob("start-*")}
        self.assertGreater(len(set(starts.values())), FAULTS, "the outputs of every attempt are kept")
        self.assertEqual([starts[epoch] for epoch in sorted(starts)], sorted(starts.values()))
        weights = (disturbed / "weights").read_text()
        undisturbed = self.results(self.submit(STEPS=weights.split()[0]))
        self.assertEqual(weights, (undisturbed / "weights").read_text())
