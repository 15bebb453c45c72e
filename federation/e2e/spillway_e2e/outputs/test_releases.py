"""Jobs with outputs on agents and at peers of an earlier release. They run, and report what they lack."""

import os
import unittest
from pathlib import Path

from spillway_e2e.harness import Site, job_file
from spillway_e2e.outputs.lab import add_node, await_log, drain, found, read_tree

SCRIPT = """
mkdir -p out ckpt
echo $SPILLWAY_EPOCH | tee -a out/metrics.csv >out/model-$SPILLWAY_EPOCH
[ $SPILLWAY_EPOCH = 1 ] || exit 0
touch ckpt/state "$SPILLWAY_CHECKPOINT_FILE"
echo saved
exec sleep 1h
"""
MERGED = {"metrics.csv": b"2\n", "model-1": b"1\n", "model-2": b"2\n"}


@unittest.skipUnless(os.environ.get("RELEASED"), "needs RELEASED")
class Releases(unittest.TestCase):
    def setUp(self) -> None:
        self.released = Path(os.environ["RELEASED"])
        self.home = found(self, "berlin", nodes=1)

    def start(self) -> str:
        file = job_file("train", {"run": {"command": SCRIPT}})
        job = self.home.submit(file, "--outputs=out", "--checkpoint=ckpt")[0]
        await_log(self.home, job, 1, "saved")
        return job

    def check_merged_with_gap(self, job: str) -> None:
        self.assertIn("earlier release", " ".join(self.home.run("job", "wait", job, "-o", "json").split()))
        self.assertEqual([gap["kind"] for gap in self.home.job(job)["gaps"]], ["lost-files"])
        self.home.run("job", "cp", f"{job}:out", str(self.home.directory / "out"))
        self.assertEqual(read_tree(self.home.directory / "out"), MERGED)

    def add_older_host(self) -> Site:
        host = found(self, "giga", nodes=1, programs=self.released)
        self.home.join(host)
        return host

    def test_a_job_resumes_on_an_older_agent(self) -> None:
        job = self.start()
        add_node(self.home, self.released)
        drain(self.home, ["berlin-0"])
        self.check_merged_with_gap(job)

    def test_a_job_resumes_at_an_older_peer(self) -> None:
        job = self.start()
        self.add_older_host()
        drain(self.home, ["berlin-0"])
        self.check_merged_with_gap(job)

    def test_a_job_that_leaves_an_older_peer_gets_its_outputs(self) -> None:
        host = self.add_older_host()
        drain(self.home, ["berlin-0"])
        job = self.start()
        add_node(self.home)
        host.run("loan", "recall", job)
        self.home.run("job", "wait", job)
        self.assertEqual(self.home.job(job)["gaps"], [])
        self.home.run("job", "cp", f"{job}:out", str(self.home.directory / "out"))
        self.assertEqual(read_tree(self.home.directory / "out"), {**MERGED, "metrics.csv": b"1\n2\n"})

    def test_default_results_that_an_older_peer_does_not_send_are_a_gap(self) -> None:
        self.add_older_host()
        upload = self.home.directory / "upload"
        upload.mkdir()
        (upload / "train.sh").write_text("echo trained >model\n")
        file = job_file("train", {"run": {"command": "sh train.sh"}})
        job = self.home.submit(file, f"--upload={upload}", "--site=giga")[0]
        self.home.run("job", "wait", job)
        self.assertIn("earlier release", self.home.job(job)["gaps"][0]["message"])
