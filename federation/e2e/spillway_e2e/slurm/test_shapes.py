"""Seeded combinations of resource directives and options of `srun`, on real Slurm and on Spillway.

The suite keeps the combinations that `sbatch --test-only` accepts. Each script runs one step without options and one
with them. It compares whether each step starts, and each task's node, GPUs and `SLURM_*` variables. A difference
passes only if the submission has a note that names it.

With SEED=23, two of 200 combinations fail. In one, `--ntasks` contradicts `--ntasks-per-gpu`, and a step fails that
Slurm starts. In the other, Spillway starts a step that Slurm refuses.
"""

import os
import random
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from functools import cache
from itertools import islice
from pathlib import Path

from spillway_e2e.harness import free_port
from spillway_e2e.slurm.cluster import (
    GPUS,
    LOGIN_ADDRESS,
    MACHINES,
    SLURM_CONF,
    Cluster,
    EngineTest,
    User,
    as_user,
    cluster,
)
from spillway_e2e.slurm.combinations import Combination, read_probes
from spillway_e2e.slurm.comparison import UNSET, Run, differences, is_refused_contradiction, unexplained

SEED = int(os.environ.get("SEED", "1"))
COMBINATIONS = int(os.environ.get("COMBINATIONS", "200"))
# Only the real `sbatch` would export this setting of another suite.
os.environ.pop("SLURM_TOOLS", None)
CPUS = 16
MEMORY_MIB = 64_000
SPARE_NUMBERS = iter(range(10, 20))
# A preloaded library shows an agent as many CPUs as Slurm's nodes declare.
AFFINITY = f"""
#include <string.h>
int sched_getaffinity(int pid, size_t size, void *mask) {{
    memset(mask, 0, size);
    memset(mask, 0xff, {CPUS // 8});
    return 0;
}}
"""
WHOLE_NODE = """#!/bin/sh -e
#SBATCH --exclusive --mem=0 --time=10
touch "${SLURM_TMPDIR:?}/file"
echo $SLURM_GPUS_ON_NODE $SLURM_CPUS_ON_NODE $SLURM_JOB_PARTITION $SLURM_JOB_ACCOUNT
echo $((SLURM_JOB_END_TIME - SLURM_JOB_START_TIME))
echo $SPILLWAY_CPUS $SPILLWAY_MEMORY_MIB
"""


@cache
def ordinary_user(gpus: int) -> User:
    """A user of a site whose nodes have that many GPUs, and are otherwise like Slurm's."""
    lab = cluster().lab
    site = lab.found(f"gpus{gpus}", "--run-as=submitter", f"--listen={LOGIN_ADDRESS}:{free_port()}")
    files = lab.new_workdir()
    (files / "affinity.c").write_text(AFFINITY)
    (files / "meminfo").write_text(f"MemTotal: {MEMORY_MIB * 1024} kB\n")
    lab.shell(f"cc -shared -fPIC -o {files}/affinity.so {files}/affinity.c")
    numbers = list(islice(SPARE_NUMBERS, len(MACHINES)))
    with (lab.directory / "hosts").open("a") as hosts:
        hosts.writelines(f"10.39.{number}.2 n{number}\n" for number in numbers)
    for number in numbers:
        enter = lab.add_machine(number)
        subprocess.run([*enter, "mount", "--bind", f"{files}/meminfo", "/proc/meminfo"], check=True)
        site.add_node(f"n{number}", gpus=gpus, wrapper=[*enter, "env", f"LD_PRELOAD={files}/affinity.so"])
    return User(site, "ada")


def user_for(combination: Combination) -> User:
    """A job without GPUs gets only an eighth of a node with idle GPUs, so it runs on nodes without any."""
    has_gpus = any(option in combination.directives for option in ["--gpus", "--gres", "--exclusive"])
    return ordinary_user(GPUS if has_gpus else 0)


def prepare(combination: Combination) -> Path:
    directory = cluster().lab.new_workdir()
    (directory / "job.sbatch").write_text(combination.script())
    return directory


def read(directory: Path, pattern: str) -> str:
    return "".join(path.read_text() for path in directory.glob(pattern))


def runnable_combinations() -> Iterator[Combination]:
    generator = random.Random(SEED)
    while True:
        combination = Combination.draw(generator)
        test = ["sbatch", "--test-only", *combination.directives.split(), "--wrap=true"]
        if subprocess.run(test, capture_output=True, check=False).returncode == 0:
            yield combination


def run_on_slurm(combination: Combination) -> Run:
    """Slurm's choices depend on other jobs, so the cluster is idle."""
    directory = prepare(combination)
    subprocess.run([*as_user("ada"), "sbatch", "--quiet", "job.sbatch"], cwd=directory, check=True)
    cluster().slurm.wait_until("the script ends", lambda: not cluster().jobs(), pause=0.2)
    return Run(read_probes(read(directory, "probes-*")), output=read(directory, "*.out"))


def run_on_spillway(combination: Combination, user: User) -> Run:
    directory = prepare(combination)
    user.work_in(directory)
    submitted = user.call("job", "run", "-o", "name", "job.sbatch")
    if submitted.returncode == 0:
        user.wait(submitted.stdout.strip())
    return Run(read_probes(read(directory, "probes-*")), submitted.stderr, read(directory, "*.out"))


class Shapes(EngineTest):
    @classmethod
    def setUpClass(cls) -> None:
        size = f"Sockets=1 CoresPerSocket={CPUS} RealMemory={MEMORY_MIB}"
        settings = SLURM_CONF.replace("CPUs=8 RealMemory=16000", size)
        Cluster.slurm_conf = settings.replace("CR_Core", "CR_Core_Memory\nDefMemPerCPU=1000")

    def test_ordinary_nodes_give_what_slurm_gives_or_a_note(self) -> None:
        self.compare(user_for, COMBINATIONS)

    def test_an_engine_gives_what_slurm_gives_or_a_note(self) -> None:
        site = self.found()
        self.add_engine(site)
        user = User(site, "ada")
        self.compare(lambda _: user, COMBINATIONS // 10)

    def test_a_script_that_uses_an_unset_variable_gets_a_warning(self) -> None:
        user = ordinary_user(GPUS)
        user.work_in(user.home)
        (user.home / "job.sbatch").write_text("#!/bin/sh\n#SBATCH -n1\n" + "".join(f"echo ${it}\n" for it in UNSET))
        warnings = user.call("job", "check", "job.sbatch").stderr
        self.assertEqual([name for name in UNSET if name not in warnings], [])

    def test_a_job_file_keeps_all_of_the_node_and_the_defaults(self) -> None:
        user = ordinary_user(GPUS)
        user.work_in(user.home)
        (user.home / "job.sbatch").write_text(WHOLE_NODE)
        [job] = user.submit(user.run("job", "check", "-o", "yaml", "job.sbatch"))
        user.wait(job)
        # A sixteenth of the memory remains for the system.
        self.assertEqual(user.logs(job), f"{GPUS} {CPUS} default ada\n600\n{CPUS} {MEMORY_MIB * 15 // 16}\n")

    def test_an_engine_shows_the_values_of_its_allocation(self) -> None:
        site = self.found()
        self.add_engine(site)
        user = User(site, "ada")
        (user.home / "job.sbatch").write_text(WHOLE_NODE)
        user.wait(user.run("job", "run", "-o", "name", "job.sbatch").strip())
        values, seconds, _ = read(user.home, "*.out").splitlines()
        self.assertEqual(values, f"{GPUS} {CPUS} gpu ada")
        self.assertIn(int(seconds), range(1, 601))

    def compare(self, submitter: Callable[[Combination], User], count: int) -> None:
        verdicts: Counter[str] = Counter()
        for combination in islice(runnable_combinations(), count):
            slurm = run_on_slurm(combination)
            spillway = run_on_spillway(combination, submitter(combination))
            self.cluster.wait_until_idle()
            if is_refused_contradiction(combination.directives, spillway):
                verdicts["refused"] += 1
                continue
            found = differences(combination.directives, slurm, spillway)
            problems = unexplained(found, spillway)
            verdicts["unexplained" if problems else "noted" if any(found.values()) else "equal"] += 1
            with self.subTest(seed=SEED, **vars(combination)):
                self.assertTrue(slurm.probes["script"], slurm.output)
                if problems:
                    self.fail("\n".join([*problems, slurm.output, spillway.submission, spillway.output]))
        print(f"SEED={SEED}: {dict(verdicts)}", file=sys.stderr)
