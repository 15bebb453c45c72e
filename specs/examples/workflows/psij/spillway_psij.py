"""A PSI/J executor on the `federation` command.

Put this directory on PYTHONPATH and call `JobExecutor.get_instance("spillway")`. A job's `queue_name` is a site.
A custom attribute `spillway.NAME` becomes the flag `--NAME` of `federation job run`.
"""

import json
import math
import os
import shlex
from collections.abc import Collection
from pathlib import Path
from typing import IO, Any

from psij import Job, JobSpec, JobState, JobStatus, ResourceSpecV1, SubmitException
from psij.executors.batch.batch_scheduler_executor import (
    BatchSchedulerExecutor,
    BatchSchedulerExecutorConfig,
    InvalidJobStateError,
)

EXIT_NOT_FOUND = 3
MEBIBYTE = 1 << 20


class SpillwayExecutor(BatchSchedulerExecutor):
    def __init__(self, url: str | None = None, config: BatchSchedulerExecutorConfig | None = None) -> None:
        # One call returns the states of all jobs, so frequent polling is cheap.
        default = BatchSchedulerExecutorConfig(queue_polling_interval=1, initial_queue_polling_delay=0)
        super().__init__(url=url, config=config or default)

    def generate_submit_script(self, job: Job, context: dict[str, object], submit_file: IO[str]) -> None:
        """Writes a shell script that pipes the job's script to `federation job run`."""
        assert job.spec is not None
        launch_command = self._get_launcher_from_job(job).get_launch_command(job)
        script = job_script(job.spec, [str(word) for word in launch_command])
        submit = ["federation", "job", "run", "--timeout=1h", "--output=name", f"--request-id=psij-{job.id}"]
        submit += [*resource_flags(job.spec), *attribute_flags(job.spec), "-"]
        submit_file.write(f"printf %s {shlex.quote(script)} | {shlex.join(submit)}\n")

    def get_submit_command(self, job: Job, submit_file_path: Path) -> list[str]:
        return ["bash", str(submit_file_path)]

    def job_id_from_submit_output(self, out: str) -> str:
        return out.strip()

    def get_cancel_command(self, native_id: str) -> list[str]:
        return ["federation", "job", "cancel", "--timeout=1h", native_id]

    def process_cancel_command_output(self, exit_code: int, out: str) -> None:
        if exit_code == EXIT_NOT_FOUND:
            raise InvalidJobStateError
        raise SubmitException(out)

    def get_status_command(self, native_ids: Collection[str]) -> list[str]:
        return ["federation", "job", "state", "--output=json", *native_ids]

    def parse_status_output(self, exit_code: int, out: str) -> dict[str, JobStatus]:
        if exit_code not in (0, EXIT_NOT_FOUND):
            raise RuntimeError(out)
        # After a failure, PSI/J appends stderr to the document.
        document, _ = json.JSONDecoder().raw_decode(out)
        statuses = {item["query"]: status_of(item) for item in document["items"]}
        # PSI/J would count a job that is missing here as completed.
        for error in document["errors"]:
            statuses[error["query"]] = JobStatus(JobState.FAILED, message=error["message"])
        return statuses

    def get_list_command(self) -> list[str]:
        return ["federation", "job", "ls", "--output=name", "--label=submitted-by=psij"]


def resources_of(spec: JobSpec) -> ResourceSpecV1:
    return spec.resources if isinstance(spec.resources, ResourceSpecV1) else ResourceSpecV1()


def job_script(spec: JobSpec, launch_command: list[str]) -> str:
    processes = resources_of(spec).computed_processes_per_node
    lines = ["#!/bin/bash", "set -e"]
    for name, value in (spec.environment or {}).items():
        # PSI/J expands ${NAME} in values, and nothing else.
        escaped = "".join(f"\\{c}" if c in '\\"`$' else c for c in str(value)).replace("\\${", "${")
        lines.append(f'export {name}="{escaped}"')
    lines += [
        'export PSIJ_NODEFILE="$SPILLWAY_ATTEMPT_DIR/psij-nodes"',
        f"""awk '{{ for (n = 0; n < {processes}; n++) print $1 }}' "$SPILLWAY_HOSTFILE" >"$PSIJ_NODEFILE" """,
        f"exec {shlex.join(launch_command)}",
    ]
    return "\n".join(lines) + "\n"


def resource_flags(spec: JobSpec) -> list[str]:
    resources = resources_of(spec)
    processes = resources.computed_processes_per_node
    # MPI gets one slot for each GPU, so each process has at least one.
    gpus = processes * (resources.gpu_cores_per_process or 1)
    flags = [f"--nodes={resources.computed_node_count}", f"--gpus-per-node={gpus}", "--starts-on=first"]
    if resources.cpu_cores_per_process:
        flags.append(f"--cpus={processes * resources.cpu_cores_per_process}")
    if resources.memory:
        flags.append(f"--memory={math.ceil(resources.memory / MEBIBYTE)}Mi")
    if resources.exclusive_node_use:
        flags.append("--exclusive")
    return flags


def attribute_flags(spec: JobSpec) -> list[str]:
    attributes = spec.attributes
    flags = [
        "--name=psij",
        "--label=submitted-by=psij",
        f"--workdir={spec.directory or os.getcwd()}",
        f"--export={'ALL' if spec.inherit_environment else 'NONE'}",
        f"--time={math.ceil(attributes.duration.total_seconds())}s",
        # The launcher scripts are files of this site.
        f"--site={attributes.queue_name}" if attributes.queue_name else "--no-spill",
    ]
    if attributes.account:
        flags.append(f"--account={attributes.account}")
    if attributes.reservation_id:
        flags.append(f"--reservation={attributes.reservation_id}")
    for name, value in (attributes.custom_attributes or {}).items():
        if name.startswith("spillway."):
            flags.append(f"--{name.removeprefix('spillway.')}={value}")
    return flags


def status_of(item: dict[str, Any]) -> JobStatus:
    state = item["state"]
    if not item["ended"]:
        return JobStatus(JobState.QUEUED if state in ("queued", "starting") else JobState.ACTIVE)
    if state == "cancelled":
        return JobStatus(JobState.CANCELED)
    if item["exit_code"] == 0:
        return JobStatus(JobState.COMPLETED, exit_code=0)
    message = f"{state}; see `federation job logs {item['id']}`"
    return JobStatus(JobState.FAILED, exit_code=item["exit_code"], message=message)
