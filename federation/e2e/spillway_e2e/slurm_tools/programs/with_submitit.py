"""Uses submitit in the way that its argument names."""

import os
import sys
import time
from pathlib import Path
from typing import Any

import submitit


def describe_task() -> str:
    job = submitit.JobEnvironment()
    gpus = os.environ["CUDA_VISIBLE_DEVICES"].split(",")
    return f"{job.global_rank}/{job.num_tasks} node {job.node}/{len(job.hostnames)} gpus {len(gpus)}"


class Training:
    """Finishes only after a checkpoint."""

    def __call__(self, is_resumed: bool) -> str:
        if not is_resumed:
            Path("started").touch()
            time.sleep(600)
        return f"resumed {is_resumed} restarts {os.environ['SLURM_RESTART_COUNT']}"

    def checkpoint(self, is_resumed: bool) -> Any:
        return submitit.helpers.DelayedSubmission(self, True)


def wait_until_started() -> None:
    while not Path("started").exists():
        time.sleep(0.2)


def run(executor: Any) -> None:
    executor.update_parameters(nodes=2, tasks_per_node=2, gpus_per_node=2)
    print(*executor.submit(describe_task).results(), sep="\n")


def fail(executor: Any) -> None:
    print(executor.submit(divmod, 1, 0).exception())
    # This job leaves no result, so only `sacct` tells submitit of its end.
    crashed = executor.submit(os._exit, 3)
    print(type(crashed.exception()).__name__, crashed.state)


def cancel(executor: Any) -> None:
    executor.update_parameters(slurm_array_parallelism=1)
    jobs = executor.map_array(Training(), [False] * 3)
    wait_until_started()
    print(*(job.get_info()["State"] for job in jobs))
    for job in reversed(jobs):
        job.cancel()
    for job in jobs:
        job.wait()
    print(*(job.state for job in jobs))


def requeue(executor: Any) -> None:
    executor.update_parameters(timeout_min=1, slurm_signal_delay_s=35)
    print(executor.submit(Training(), False).result())


def preempt(executor: Any) -> None:
    job = executor.submit(Training(), False)
    wait_until_started()
    job._interrupt()
    print(job.result())


if __name__ == "__main__":
    detected = submitit.AutoExecutor(folder="logs/%j")
    assert detected.cluster == "slurm"
    detected.update_parameters(timeout_min=60, gpus_per_node=1)
    globals()[sys.argv[1]](detected)
