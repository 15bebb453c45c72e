"""Runs PSI/J's test suite and a Snakemake workflow with the files of specs/examples/workflows."""

import os
import signal
import subprocess
import time
import unittest
from pathlib import Path

from spillway_e2e.harness import REPOSITORY
from spillway_e2e.trainers.lab import Lab
from spillway_e2e.workflows.lab import TIMEOUT_SECONDS, list_jobs, running_site, wait_until

EXAMPLES = REPOSITORY / "specs/examples/workflows"
OUTAGE_SECONDS = 30
SAMPLES = 200
SNAKEFILE = f"""
localrules: total

rule total:
    input: expand("out/{{sample}}.txt", sample=range({SAMPLES}))
    output: "total.txt"
    shell: "cat {{input}} >{{output}}"

rule Score_sample:
    output: "out/{{sample}}.txt"
    shell: "echo {{wildcards.sample}} >{{output}}"
"""


def start_snakemake(directory: Path) -> subprocess.Popen[bytes]:
    """Starts it in a process group of its own, as a shell does."""
    command = ["snakemake", "--profile", str(EXAMPLES / "snakemake"), "--jobs", "20", "--rerun-incomplete"]
    command += ["--seconds-between-status-checks", "2"]
    environment = os.environ | {"HOME": str(directory)}
    with (directory / "snakemake.log").open("a") as log:
        return subprocess.Popen(command, cwd=directory, env=environment, stdout=log, stderr=log, start_new_session=True)


def wait_for_outputs(snakemake: subprocess.Popen[bytes], directory: Path, count: int) -> None:
    wait_until(f"{count} outputs", lambda: snakemake.poll() is not None or len(list(directory.glob("out/*"))) >= count)
    if snakemake.returncode is not None:
        raise RuntimeError((directory / "snakemake.log").read_text()[-5000:])


class Workflows(unittest.TestCase):
    def test_psij_suite_passes(self) -> None:
        source = Path(os.environ["WORKFLOWS"]) / "psij-python"
        if not source.is_dir():
            self.skipTest(f"needs the source of PSI/J in {source}")
        executors = ",".join(f"spillway:{launcher}" for launcher in ["single", "multiple", "mpirun"])
        plugins = [EXAMPLES / "psij", source / "tests/plugins1", source / "tests/plugins2"]
        # MPI needs nodes with host names and addresses of their own.
        lab = Lab(nodes=2, gpus=8, run_as="agent")
        self.addCleanup(lab.temporary.cleanup)
        (lab.directory / ".psij/test").mkdir(parents=True)
        environment = os.environ | {"HOME": str(lab.directory), "PYTHONPATH": ":".join(map(str, plugins))}
        command = ["python", "-B", "-m", "pytest", "-q", "-rs", "--timeout", "300", "--executors", executors]
        subprocess.run([*command, "-k", "spillway", "tests"], cwd=source, env=environment, check=True)

    def test_snakemake_completes_after_an_interrupt_and_a_controller_outage(self) -> None:
        with running_site() as site:
            directory = site.directory / "workflow"
            directory.mkdir()
            (directory / "Snakefile").write_text(SNAKEFILE)

            snakemake = start_snakemake(directory)
            wait_for_outputs(snakemake, directory, 10)
            os.killpg(snakemake.pid, signal.SIGINT)
            snakemake.wait(TIMEOUT_SECONDS)
            self.assertEqual([job["id"] for job in list_jobs() if not job["cancel_requested"]], [])
            wait_until("the end of all jobs", lambda: not list_jobs())
            interrupted = list_jobs("--all")
            cancelled = sum(job["state"] == "cancelled" for job in interrupted)
            self.assertGreater(cancelled, 0, (directory / "snakemake.log").read_text()[-5000:])

            snakemake = start_snakemake(directory)
            wait_for_outputs(snakemake, directory, 50)
            site.controllers[0].stop()
            time.sleep(OUTAGE_SECONDS)
            site.controllers[0].start()
            self.assertEqual(snakemake.wait(TIMEOUT_SECONDS), 0, (directory / "snakemake.log").read_text()[-5000:])

            self.assertEqual((directory / "total.txt").read_text().split(), [str(n) for n in range(SAMPLES)])
            resumed = list_jobs("--all")[len(interrupted) :]
            self.assertEqual({job["exit_code"] for job in resumed}, {0})
            self.assertEqual(len({job["name"] for job in resumed}), len(resumed), "a job was submitted twice")
            print(f"\n{len(interrupted)} jobs before Ctrl-C, {cancelled} of them cancelled; {len(resumed)} after it")
