"""Steps of `srun` that run at the same time, are nested, get signals or are killed."""

import os
import re
import unittest
from pathlib import Path

from spillway_e2e.slurm.cluster import GPUS, EngineTest, User, cluster, ordinary_site, wait_for_file

HEADER = """#!/bin/bash
#SBATCH --nodes=2 --ntasks-per-node=2 --gres=gpu:2 --output=log --error=errors --no-requeue
"""
FUNCTIONS = """
await() { for file; do until [ -e "$file" ]; do sleep 0.1; done; done; }
export -f await
"""
# A task fails if another one has its GPU.
USES_GPU = "sh -c 'flock -n gpu-$SLURMD_NODENAME-$CUDA_VISIBLE_DEVICES sleep 0.1 && echo done'"
HANDLES_SIGNAL = """
import os, signal, sys, time
received = []
signal.signal(getattr(signal, sys.argv[1]), lambda *_: received.append(1))
open("ready" + os.environ["SLURM_PROCID"], "w").close()
while not received:
    time.sleep(0.1)
time.sleep(3)
print("saved after", len(received))
"""


class Steps(EngineTest):
    def setUp(self) -> None:
        super().setUp()
        self.user = User(ordinary_site(), "ada")

    def submit(self, body: str, directives: str = "--time=10") -> str:
        (self.user.home / "job.sbatch").write_text(f"{HEADER}#SBATCH {directives}\n{FUNCTIONS}{body}\n")
        (self.user.home / "handler.py").write_text(HANDLES_SIGNAL)
        return self.user.run("job", "run", "-o", "name", "job.sbatch").strip()

    def expect(self, body: str, lines: list[str], directives: str = "--time=10") -> None:
        self.user.wait(self.submit(body, directives))
        errors = {line.strip() for line in (self.user.home / "errors").read_text().splitlines()}
        self.assertEqual((self.user.home / "log").read_text().splitlines(), lines, errors)

    def test_hundreds_of_steps_of_different_sizes_never_share_a_gpu(self) -> None:
        body = f"""
            for i in $(seq 100); do for size in '-N1 -n1' '-N2 -n2' '-N1 -n2'; do
                srun --exact $size --gpus-per-task=1 {USES_GPU} &
            done; done
            wait"""
        self.expect(body, ["done"] * 500)
        self.assertEqual(len(list(self.user.home.glob("gpu-*"))), 4)

    def test_the_gpus_of_a_killed_srun_are_free_only_when_its_processes_have_ended(self) -> None:
        body = """
            srun sh -c 'setsid flock lock$SLURM_PROCID sh -c "touch ready$SLURM_PROCID; sleep 600" & wait' &
            holder=$!
            await ready{0..3}
            SLURM_EXIT_IMMEDIATE=7 srun --immediate true; echo "busy $?"
            srun --immediate --exact -n1 --gres=none true; echo "no CPU $?"
            srun --gres=gpu:3 true; echo "never $?"
            timeout 1 srun echo abandoned
            srun --overlap -n1 echo overlaps
            srun sh -c 'flock -n lock$SLURM_PROCID echo free' &
            kill -KILL $holder
            wait"""
        self.expect(body, ["busy 7", "no CPU 1", "never 1", "overlaps", *["free"] * 4])

    def test_background_processes_and_the_neighbours_of_a_failed_task_end_with_the_step(self) -> None:
        body = """
            srun -n1 bash -c 'flock lock sh -c "touch ready; sleep 600" & await ready'
            flock -n lock echo free
            yes | srun -K sh -c '[ $SLURM_PROCID = 3 ] && exit 5; sleep 600'; echo $?
            srun --immediate -n1 echo next"""
        self.expect(body, ["free", "5", "next"])

    def test_a_task_on_another_node_starts_steps_within_its_own_resources(self) -> None:
        body = f"""
            srun -N1 -n1 -r1 --export=NONE srun -N2 -n4 --gpus-per-task=1 {USES_GPU}
            srun --gpus-per-task=1 --exact bash -c 'srun --exact -N1 -n1 --gpus=1 "$@"' - {USES_GPU}"""
        self.expect(body, ["done"] * 8)

    def test_overlap_without_binding_shows_all_gpus_or_the_script_s_choice(self) -> None:
        body = """
            export SLURM_OVERLAP=1 SLURM_GPU_BIND=none
            srun -n2 --gpus-per-task=1 printenv CUDA_VISIBLE_DEVICES
            CUDA_VISIBLE_DEVICES=1 srun -n1 printenv CUDA_VISIBLE_DEVICES"""
        self.expect(body, ["0,1", "0,1", "1"])

    def test_each_task_gets_a_signal_once_and_its_file_has_its_last_line(self) -> None:
        body = """
            run() { exec srun -u -o "$1.%t" "${@:2}" /usr/bin/python3 handler.py "$1"; }
            run SIGUSR1 & await ready{0..3}; kill -USR1 $!; wait; rm ready?
            run SIGHUP & await ready{0..3}; scancel --signal=HUP $SLURM_JOB_ID; wait
            run SIGUSR2 --overlap &
            (run SIGTERM --time=1); echo $?
            wait; cat SIG*"""
        self.expect(body, ["143", *["saved after 1"] * 16], "--time=5 --signal=USR2@240")

    def test_a_cancelled_job_lets_its_tasks_save_and_starts_no_waiting_step(self) -> None:
        job = self.submit("""
            srun -o task%t /usr/bin/python3 handler.py SIGTERM &
            await ready{0..3}
            srun touch late""")
        wait_for_file(self.user, self.user.home / "errors", "waits")
        self.user.run("job", "cancel", job)
        self.user.wait(job)
        for rank in range(4):
            wait_for_file(self.user, self.user.home / f"task{rank}", "saved after 1")
        self.assertFalse((self.user.home / "late").exists())

    def test_each_task_reads_and_writes_its_files_on_its_own_node(self) -> None:
        body = """
            srun -o /dev/shm/new/%t sh -c 'seq $((500000 + SLURM_PROCID))'
            ls /dev/shm/new
            srun -i /dev/shm/new/%t wc -l | sort"""
        self.expect(body, ["0", "1", "500000", "500001", "500002", "500003"])

    def test_a_task_continues_when_its_output_cannot_be_written(self) -> None:
        body = "srun -n1 -o /dev/full sh -c 'echo lost; sleep 2; touch finished'; echo $?; ls finished"
        self.expect(body, ["1", "finished"])

    def test_the_steps_of_a_job_file_without_resources_share_all_gpus(self) -> None:
        body = """
            for i in 1 2 3; do
                srun --exact -n2 --gres=gpu:1 bash -c "touch $i; await 1 2 3; printenv CUDA_VISIBLE_DEVICES" &
            done
            wait
            srun printenv SLURM_STEP_ID"""
        (self.user.home / "job.sbatch").write_text(HEADER + FUNCTIONS + body)
        described = self.user.run("job", "check", "-o", "yaml", "job.sbatch")
        (self.user.home / "job.yaml").write_text(re.sub(r"(?m)^ {6}resources:\n( {8}.*\n)+", "", described))
        self.user.wait(self.user.run("job", "run", "-o", "name", "job.yaml").strip())
        self.assertEqual((self.user.home / "log").read_text().split(), ["0,1"] * 6)

    def test_steps_take_turns_in_the_private_network_of_a_job_on_one_node(self) -> None:
        body = f"""
            srun sh -c 'touch ready; sleep 600' & await ready; kill -KILL $!
            for i in 1 2 3 4 5 6; do srun --immediate=60 --exact -n1 --gres=gpu:1 {USES_GPU} & done
            wait"""
        self.expect(body, ["done"] * 6, "--nodes=1")

    def test_a_file_that_cannot_be_opened_starts_no_task(self) -> None:
        body = """
            mkdir out3
            for option in -oout%t -oout3 -imissing -Dmissing --jobid=1; do srun $option touch ran || echo refused; done
            ls ran"""
        self.expect(body, ["refused"] * 5)

    @unittest.skipUnless(os.environ.get("RELEASED"), "needs RELEASED")
    def test_a_gang_works_with_a_released_agent_on_either_node(self) -> None:
        for old in range(2):
            site = self.found()
            for rank, (name, enter) in enumerate(list(cluster().machines.items())[2 * old :][:2]):
                programs = Path(os.environ["RELEASED"]) if rank == old else None
                site.add_node(name, gpus=GPUS, programs=programs, wrapper=enter)
            self.user = User(site, "ada")
            body = """
                srun --gpus-per-task=1 printenv CUDA_VISIBLE_DEVICES | sort
                srun -n2 srun -n1 echo nested"""
            devices = ["0", "0", "1", "1"] if old else ["0,1"] * 4
            self.expect(body, [*devices, "nested", "nested"])
