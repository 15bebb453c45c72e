"""Submits a job file or a script with its upload, at most once."""

import json
import os
import secrets
import socket
import time
from collections.abc import Mapping
from pathlib import Path
from typing import IO, Any

from ._connection import TRANSFER_SECONDS, Connection, StrPath, job_path
from ._errors import UnavailableError
from ._retry import LOG


def new_id() -> str:
    """Begins with the time, so that recent requests are adjacent in the site's deduplication table."""
    return f"py-{time.time_ns() // 1_000_000:012x}{secrets.token_hex(8)}"


def submit(
    connection: Connection,
    job: StrPath | Mapping[str, Any],
    archive: IO[bytes] | None,
    request_id: str,
    options: Mapping[str, Any] | None = None,
    environment: Mapping[str, str] | None = None,
) -> list[str]:
    """Returns the ids in the order of the array."""
    options = {key: value for key, value in (options or {}).items() if value or value == 0}
    if isinstance(job, Mapping):
        name = "job.json"
        text = json.dumps({"apiVersion": "spillway/v1", "kind": "Job", **job}, ensure_ascii=False).encode()
    else:
        name = Path(job).name
        text = Path(job).read_bytes()
        if _may_be_batch_script(text):
            options["caller"] = _caller(Path(job), os.environ if environment is None else environment)
            options["utc_offset_seconds"] = time.localtime().tm_gmtoff
    parts: dict[str, Any] = {"job": (name, text)}
    if options:
        parts["options"] = (None, json.dumps(options), "application/json")
    if archive is not None:
        parts["upload"] = ("upload.tar", archive, "application/x-tar")
    return _post(connection, "/jobs", request_id, files=parts)


def rerun(connection: Connection, job: str, resume: bool, request_id: str) -> list[str]:
    return _post(connection, f"{job_path(job)}/rerun", request_id, params={"resume": resume})


def _may_be_batch_script(content: bytes) -> bool:
    """The server decides what a file is. This test only avoids sending the environment with other files."""
    text = content.decode(json.detect_encoding(content), errors="replace")
    return text.startswith("#!") and "#SBATCH" in text


def _caller(script: Path, environment: Mapping[str, str]) -> dict[str, Any]:
    """What `sbatch` takes from its process. Spillway's own variables hold tokens, and no job inherits them."""
    variables = {
        _as_text(name): _as_text(value)
        for name, value in environment.items()
        if name == "SPILLWAY_JOB_ID" or not name.startswith("SPILLWAY_")
    }
    path = str(script.absolute())
    return {"directory": str(Path.cwd()), "environment": variables, "path": path, "host": socket.gethostname()}


def _as_text(value: str) -> str:
    """Marks bytes that are not UTF-8 with U+FFFD. The server refuses to export such a variable."""
    return os.fsencode(value).decode(errors="replace")


def _post(connection: Connection, path: str, request_id: str, **options: Any) -> list[str]:
    headers = {"Idempotency-Key": request_id}
    try:
        answer = connection.json("POST", path, headers=headers, read_seconds=TRANSFER_SECONDS, **options)
    except UnavailableError as error:
        raise UnavailableError(f"{error}; the job may have been submitted, with the request id {request_id}") from error
    if cost := answer.get("highest_cost"):
        euros = "" if cost["eur"] is None else f" and {cost['eur']} EUR"
        LOG.info("highest cost: %s GPU-hours%s", cost["gpu_hours"], euros)
    for warning in answer.get("warnings") or []:
        LOG.warning("%s", warning)
    return list(answer["jobs"])
