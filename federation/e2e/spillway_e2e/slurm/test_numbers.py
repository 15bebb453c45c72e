"""Archived jobs, waits and signals through Slurm's commands, at sites without Slurm."""

import subprocess
import time
import unittest
from concurrent.futures import ThreadPoolExecutor

from spillway_e2e.harness import NODE_FLAGS, Site, free_addresses

# Each process appends a line for each signal. The task's `sleep` dies of it.
TRAPS = """
trap 'echo script-1 >>out' USR1
trap 'echo script-2 >>out' USR2
srun -n2 sh -c 'trap "echo task-1 >>out" USR1; trap "echo task-2 >>out" USR2
    echo ready >>out; while :; do sleep 0.1; done' &
while :; do sleep 0.1; done
"""


class Numbers(unittest.TestCase):
    def start(self, name: str, settings: str = "") -> Site:
        site = Site(name=name, controller_settings=settings, patience_seconds=120)
        self.addCleanup(site.close)
        site.found("c1", *free_addresses())
        site.run("site", "set", "--run-as=agent", "--guests=any")
        site.run("slurm-commands", str(site.directory / "bin"))
        (site.directory / "out").touch()
        return site

    def slurm(self, site: Site, program: str, *arguments: str) -> list[str]:
        command = [str(site.directory / "bin" / program), *arguments]
        environment = site.client_environment()
        done = subprocess.run(command, env=environment, cwd=site.directory, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout.split()

    def sbatch(self, site: Site, text: str, *options: str) -> str:
        return self.slurm(site, "sbatch", "--parsable", "--gpus=1", *options, f"--wrap={text}")[0]

    def sacct(self, site: Site, *options: str) -> list[str]:
        return self.slurm(site, "sacct", "-nXP", "--format=JobID,State", *options)

    def take_lines(self, site: Site, count: int) -> list[str]:
        file = site.directory / "out"
        site.wait_until(f"{count} lines", lambda: len(file.read_text().split()) >= count)
        lines = file.read_text().split()
        file.write_text("")
        return lines

    def check_signals(self, site: Site, host: Site, number: str) -> None:
        self.take_lines(site, 2)
        self.slurm(site, "scancel", "--signal=USR1", number)
        self.assertEqual(self.take_lines(site, 2), ["task-1"] * 2)
        host.nodes[0].stop()
        self.slurm(site, "scancel", "--signal=USR1", "--batch", number)
        site.controllers[0].stop()
        site.controllers[0].start()
        host.nodes[0].start()
        self.assertEqual(self.take_lines(site, 1), ["script-1"])
        self.slurm(site, "scancel", "--signal=USR2", "--full", number)
        self.assertCountEqual(self.take_lines(site, 3), ["script-2", "task-2", "task-2"])
        self.slurm(site, "scancel", number)
        site.run("job", "wait", number, check=False)
        self.assertEqual(self.take_lines(site, 0), [])

    def test_each_signal_arrives_once_across_restarts(self) -> None:
        site = self.start("lab")
        site.add_node("n1", *NODE_FLAGS)
        self.check_signals(site, site, self.sbatch(site, TRAPS, "--ntasks=2"))

    def test_signals_reach_a_job_at_a_peer(self) -> None:
        site = self.start("lab")
        host = self.start("host")
        host.add_node("n1", *NODE_FLAGS)
        host.run("site", "set", "--lend=all=8")
        site.join(host)
        script = site.directory / "traps.sh"
        script.write_text(f"#!/bin/sh\n#SBATCH --gpus=8 --ntasks=2 --overcommit --chdir={site.directory}{TRAPS}")
        file = site.run("job", "check", "-o", "yaml", str(script), check=False)
        site.submit(file.replace("spill: false", "spill: true"))
        self.check_signals(site, host, "100000001")

    def test_archived_jobs_keep_their_numbers(self) -> None:
        site = self.start("lab", "[ended_jobs]\nkeep = 100\nmin_age_seconds = 1")
        site.add_node("n1", *NODE_FLAGS)
        first = self.sbatch(site, "echo hello; exit $SLURM_ARRAY_TASK_ID", "--array=0,3", "--job-name=my run")
        site.run("job", "wait", first, check=False)
        large = self.sbatch(site, "true", "--array=1-2500", "--hold")
        self.slurm(site, "scancel", large)
        site.wait_until("jobs are archived", lambda: len(site.items("job", "ls", "--all")) <= 101)
        site.controllers[0].stop()
        site.controllers[0].start()
        expected = [f"{first}_0|COMPLETED", f"{first}_3|FAILED"]
        self.assertEqual(self.sacct(site, "-j", first), expected)
        self.assertEqual(self.sacct(site, "--name=my run", "--starttime=now-1hour"), expected)
        self.assertEqual(self.sacct(site, "-j", f"{first}_3"), expected[1:])
        self.assertEqual(self.sacct(site, "-j", large), [f"{large}_{index}|CANCELLED" for index in range(1, 2501)])
        self.assertEqual(site.job(f"{first}_3")["exit_code"], 3)
        self.assertEqual(site.run("job", "logs", f"{first}_0"), "hello\n")
        for predecessor, state in [(f"{first}_0", "COMPLETED"), (first, "CANCELLED")]:
            number = self.sbatch(site, "true", f"--dependency=afterok:{predecessor}")
            site.run("job", "wait", number, check=False)
            self.assertEqual(self.sacct(site, "-j", number), [f"{number}|{state}"])

    def test_concurrent_singletons_run_in_order_after_a_held_one(self) -> None:
        site = self.start("lab")
        site.add_node("n1", *NODE_FLAGS)
        text = "echo $SLURM_JOB_ID >>out; sleep 0.2; echo $SLURM_JOB_ID >>out"
        submitted = time.time()
        held = self.sbatch(site, text, "--hold", "--begin=now+5")
        with ThreadPoolExecutor(6) as pool:
            others = list(pool.map(lambda _: self.sbatch(site, text, "--dependency=singleton"), range(6)))
        self.assertCountEqual(self.slurm(site, "squeue", "-h", "-o", "%r"), ["JobHeldUser"] + ["Dependency"] * 6)
        self.slurm(site, "scontrol", "release", held)
        self.assertEqual(self.take_lines(site, 14), sorted([held, *others] * 2))
        self.assertGreater(site.job(held)["started_ms"] / 1000, submitted + 4)
