"""Downloads and unpickles what the runner has written for a call."""

import os
import pickle
import sys
import tempfile
from functools import cached_property
from types import SimpleNamespace
from typing import IO, Any

from ._calls import EXECUTOR_LABEL, RESULT
from ._connection import Connection, Document, job_path
from ._errors import ApiError, JobError, RemoteError, RemoteTraceback, SpillwayError
from ._logs import LogReader
from ._pickling import RESULT_TRAILER, find
from ._states import outcome

STDERR_LINES = 20
STDERR_CHARACTERS = 8000
# The node of a failed job may be gone.
STDERR_RETRY_SECONDS = 10.0
UNAUTHORIZED = 401


class Failure(Exception):
    """Carries the call's exception, which is not to be mistaken for one of this client."""

    def __init__(self, error: BaseException) -> None:
        self.error = error


def check_loadable(job: Document, trusted_users: set[str]) -> None:
    name = f"{job['name']} ({job['id']})"
    if EXECUTOR_LABEL not in job["labels"]:
        raise SpillwayError(f"{name} is not a function call, so it has no result: use `logs` or `download`")
    submitter = job["submitter"]
    if submitter not in trusted_users:
        raise SpillwayError(
            f"{name} was submitted by {submitter}, and unpickling its result can run their code in this program:"
            f" pass `trust={submitter!r}` to allow that"
        )


def fetch_result(connection: Connection, job: Document, read_seconds: float) -> object:
    """Makes one attempt for a job that has ended. Raises `Failure` if the call has no value."""
    path = f"{job_path(job['id'])}/files/{RESULT}"
    with tempfile.TemporaryFile() as file:
        try:
            with connection.request("GET", path, read_seconds=read_seconds) as response:
                file.writelines(response.iter_bytes())
        except ApiError as error:
            raise Failure(error if error.status == UNAUTHORIZED else _job_error(connection, job, error)) from None
        file.seek(0)
        return _load(file)


class _ResultUnpickler(pickle.Unpickler):
    """Prefers this program's definitions to the copies in the result file."""

    def __init__(self, file: IO[bytes]) -> None:
        super().__init__(file)
        self._file = file

    def find_class(self, module: str, name: str) -> Any:
        if (module, name) == ("marshal", "loads"):
            self._check_version()
        if module != "__main__" or find(sys.modules[module], name) is not None:
            return super().find_class(module, name)
        definition = find(self._definitions, name)
        if definition is None:
            raise pickle.UnpicklingError(f"the job could not pickle `{name}`: define or import it in the main script")
        return definition

    @cached_property
    def _definitions(self) -> SimpleNamespace:
        self._check_version()
        return SimpleNamespace(**pickle.loads(self._read_from(self._trailer[0], os.SEEK_SET)))

    @cached_property
    def _trailer(self) -> tuple[int, ...]:
        return RESULT_TRAILER.unpack(self._read_from(-RESULT_TRAILER.size, os.SEEK_END))

    def _check_version(self) -> None:
        """Bytecode of another version can crash the interpreter."""
        _, major, minor = self._trailer
        if (major, minor) != sys.version_info[:2]:
            raise pickle.UnpicklingError(f"it contains code, which only Python {major}.{minor} can load")

    def _read_from(self, offset: int, whence: int) -> bytes:
        position = self._file.tell()
        self._file.seek(offset, whence)
        rest = self._file.read()
        self._file.seek(position)
        return rest


def _load(file: IO[bytes]) -> object:
    header = pickle.load(file)
    try:
        value = _ResultUnpickler(file).load()
    except Exception as error:
        if not header:
            failure = RemoteError(f"cannot unpickle the result: {type(error).__name__}: {error}")
            failure.__cause__ = error
            raise Failure(failure) from None
        value = None
    if not header:
        return value
    raised = value if isinstance(value, BaseException) else RemoteError(header["summary"])
    # Unlike an assignment, this also works for a frozen dataclass.
    BaseException.__setattr__(raised, "__cause__", RemoteTraceback(f"\n{header['traceback'].rstrip()}"))
    raise Failure(raised)


def _job_error(connection: Connection, job: Document, refusal: ApiError) -> JobError:
    message = f"the call has no result: {outcome(job)}"
    # A failed job explains itself. Otherwise the file may be lost, or wait for space.
    if job["exit_code"] == 0 or refusal.code != "not-found":
        message += f"; {refusal.message}"
    try:
        stderr = LogReader(connection, job["id"], stderr=True).tail(STDERR_LINES, None, STDERR_RETRY_SECONDS)
    except SpillwayError:
        stderr = b""
    return JobError(
        message,
        job_id=job["id"],
        state=job["state"],
        cause=job["cause"],
        exit_code=job["exit_code"],
        stderr=stderr.decode(errors="replace").rstrip()[-STDERR_CHARACTERS:],
    )
