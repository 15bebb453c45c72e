"""Seeded batch scripts that combine resource directives and options of `srun`, and print what each task gets."""

import random
from dataclasses import dataclass

# Slurm lets some steps wait that can never start.
STEP_SECONDS = 60
# Appends its label and the variables of Slurm to a file. In the output of `srun`, long lines of different tasks mix.
PROBE = """'BEGIN {
    line = "probe\\t" ARGV[1]
    for (name in ENVIRON) if (name ~ /^(SLURM|CUDA_VISIBLE_DEVICES)/) line = line "\\t" name "=" ENVIRON[name]
    print line >>("probes-" ENVIRON["SLURM_JOB_ID"])
}'"""


@dataclass(frozen=True)
class Choice:
    """Alternative options, of which one is given with this probability."""

    probability: float
    options: list[str]


def values(option: str, words: str) -> list[str]:
    return [f"--{option}={word}" for word in words.split()]


GPU_DIRECTIVES = [
    *values("gres", "gpu:1 gpu:2 gpu:4"),
    *values("gpus-per-node", "1 2 3 4"),
    *values("gpus", "1 2 4 6 8 12"),
    *values("gpus-per-task", "1 1 1 2 4"),
    "--gpus=8 --gpus-per-node=4",
    "--gpus=4 --gpus-per-node=2",
    "--gpus=8 --gpus-per-task=2",
    "--gpus-per-node=4 --gpus-per-task=1",
    "--gpus=4 --ntasks-per-gpu=2",
    "--gres=gpu:2 --ntasks-per-gpu=1",
]
DIRECTIVES = [
    Choice(0.6, values("nodes", "1 1 2 2 2 3 4 1-2 2-4")),
    Choice(0.45, values("ntasks", "1 2 3 4 4 6 8 8 16 20")),
    Choice(0.35, values("ntasks-per-node", "1 2 3 4 4")),
    Choice(0.85, GPU_DIRECTIVES),
    Choice(0.5, [*values("cpus-per-task", "1 2 3 4 8"), *values("cpus-per-gpu", "2 4"), "--mincpus=4"]),
    Choice(0.4, [*values("mem", "0 2G 30G"), *values("mem-per-cpu", "500 8G"), "--mem-per-gpu=4G"]),
    Choice(0.15, ["--exclusive"]),
    Choice(0.04, ["--overcommit"]),
    Choice(0.08, values("distribution", "block cyclic")),
]
STEP_OPTIONS = [
    Choice(0.35, values("nodes", "1 1 2")),
    Choice(0.5, values("ntasks", "1 1 2 2 3 4")),
    Choice(0.2, values("ntasks-per-node", "1 2")),
    Choice(0.35, [*values("gpus-per-task", "1 2"), *values("gpus", "1 2"), "--gres=gpu:1", "--gpus-per-node=1"]),
    Choice(0.2, values("cpus-per-task", "1 2")),
    Choice(0.2, values("distribution", "block cyclic plane=2")),
    Choice(0.15, values("gpu-bind", "none single:1 per_task:1 map_gpu:0")),
    Choice(0.25, ["--exact", "--overlap", "--exclusive"]),
]


@dataclass(frozen=True)
class Combination:
    """The script runs a step without options, and then one with `step_options`."""

    directives: str
    step_options: str

    @classmethod
    def draw(cls, generator: random.Random) -> "Combination":
        return cls(draw_options(generator, DIRECTIVES), draw_options(generator, STEP_OPTIONS))

    def script(self) -> str:
        return f"""#!/bin/sh
#SBATCH --job-name=shape {self.directives}
probe={PROBE}
awk "$probe" script
timeout {STEP_SECONDS} srun awk "$probe" plain
timeout {STEP_SECONDS} srun {self.step_options} awk "$probe" step
echo finished
"""


def draw_options(generator: random.Random, choices: list[Choice]) -> str:
    return " ".join(generator.choice(it.options) for it in choices if generator.random() < it.probability)


def read_probes(output: str) -> dict[str, list[dict[str, str]]]:
    """The variables of the script and of each step's tasks, by rank."""
    probes: dict[str, list[dict[str, str]]] = {"script": [], "plain": [], "step": []}
    for line in output.splitlines():
        if line.startswith("probe\t"):
            _, label, *variables = line.split("\t")
            probes[label].append(dict(variable.split("=", 1) for variable in variables))
    return {label: sorted(tasks, key=lambda it: int(it["SLURM_PROCID"])) for label, tasks in probes.items()}
