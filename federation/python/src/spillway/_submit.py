"""Submits a job file and its upload, at most once."""

import json
import secrets
import time
from collections.abc import Mapping
from pathlib import Path
from typing import IO, Any

from ._connection import TRANSFER_SECONDS, Connection, StrPath, job_path
from ._errors import UnavailableError
from ._retry import LOG

MEDIA_TYPES = {".json": "application/json", ".toml": "application/toml"}


def new_id() -> str:
    """Begins with the time, so that recent requests are adjacent in the site's deduplication table."""
    return f"py-{time.time_ns() // 1_000_000:012x}{secrets.token_hex(8)}"


def submit(
    connection: Connection, job: StrPath | Mapping[str, Any], archive: IO[bytes] | None, request_id: str
) -> list[str]:
    """Returns the ids in the order of the array."""
    if isinstance(job, Mapping):
        name = "job.json"
        text = json.dumps({"apiVersion": "spillway/v1", "kind": "Job", **job}, ensure_ascii=False).encode()
    else:
        name = Path(job).name
        text = Path(job).read_bytes()
    headers = {}
    body: dict[str, Any]
    if archive is None:
        headers["Content-Type"] = MEDIA_TYPES.get(Path(name).suffix.lower(), "application/yaml")
        body = {"content": text}
    else:
        body = {"files": {"job": (name, text), "upload": ("upload.tar", archive, "application/x-tar")}}
    return _post(connection, "/jobs", request_id, headers, **body)


def rerun(connection: Connection, job: str, resume: bool, request_id: str) -> list[str]:
    return _post(connection, f"{job_path(job)}/rerun", request_id, {}, params={"resume": resume})


def _post(connection: Connection, path: str, request_id: str, headers: dict[str, str], **options: Any) -> list[str]:
    headers = {**headers, "Idempotency-Key": request_id}
    try:
        answer = connection.json("POST", path, headers=headers, read_seconds=TRANSFER_SECONDS, **options)
    except UnavailableError as error:
        raise UnavailableError(f"{error}; the job may have been submitted, with the request id {request_id}") from error
    for warning in answer.get("warnings") or []:
        LOG.warning("%s", warning)
    return list(answer["jobs"])
