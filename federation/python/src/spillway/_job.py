"""Handles of jobs and arrays."""

import time
import warnings
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, TypeVar

from ._connection import TRANSFER_SECONDS, Connection, Document, StrPath, job_path, split_lines
from ._download import download
from ._errors import JobError, SpillwayError, UnavailableError
from ._logs import LogReader
from ._results import Failure, check_loadable, fetch_result
from ._retry import FOREVER, pauses
from ._states import exports, has_ended, has_settled_results, outcome, results_state
from ._submit import new_id, rerun

AnyJob = TypeVar("AnyJob", bound="Job")


class Job:
    """A job. Its properties are a snapshot, which `refresh` and `wait` renew."""

    def __init__(self, connection: Connection, id: str, document: Document | None = None) -> None:
        self.id = id
        self._connection = connection
        self._document = document

    def __repr__(self) -> str:
        return f"<spillway.{type(self).__name__} {self.id}>"

    @property
    def document(self) -> Document:
        """The job as `-o json` prints it."""
        if self._document is None:
            self.refresh()
        assert self._document is not None
        return self._document

    @property
    def name(self) -> str:
        return str(self.document["name"])

    @property
    def state(self) -> str:
        return str(self.document["state"])

    @property
    def ended(self) -> bool:
        return has_ended(self.document)

    @property
    def exit_code(self) -> int | None:
        code: int | None = self.document["exit_code"]
        return code

    @property
    def url(self) -> str | None:
        """The address of an exposed job, while a web server publishes it."""
        url: str | None = self.elements[0].document.get("url")
        return url

    @property
    def elements(self) -> Sequence["Job"]:
        """The jobs of an array, or this job alone."""
        return [self]

    def refresh(self: AnyJob) -> AnyJob:
        self._read(None)
        return self

    def wait(self: AnyJob, timeout: float | None = None) -> AnyJob:
        """Returns when the job has ended, with any exit code, and its results are at home and exported.

        Raises `JobError` if the results are lost or wait for space, or if an export has failed.
        Raises `TimeoutError` after `timeout` seconds.
        """
        deadline = time.monotonic() + (FOREVER if timeout is None else timeout)
        for pause in pauses():
            try:
                self._read(deadline - time.monotonic())
            except UnavailableError as error:
                raise TimeoutError(f"cannot read {self.id}: {error}") from error
            if self.ended and has_settled_results(self.document):
                break
            if time.monotonic() >= deadline:
                raise TimeoutError(f"{self.id} is {self.state}, and not complete after {timeout} s")
            time.sleep(max(0, min(pause, deadline - time.monotonic())))
        for element in self.elements:
            _check_results(element.document)
        return self

    def wait_ready(self: AnyJob, timeout: float | None = None) -> AnyJob:
        """Returns when the server of an exposed job takes requests; for an array, that of each element.

        Raises `SpillwayError` if one has ended, and `TimeoutError` after `timeout` seconds.
        """
        deadline = time.monotonic() + (FOREVER if timeout is None else timeout)
        for element in self.elements:
            for pause in pauses():
                readiness = self._connection.json("GET", f"{job_path(element.id)}/ready")
                if readiness["ready"]:
                    break
                if time.monotonic() >= deadline:
                    raise TimeoutError(f"after {timeout} s, {readiness['reason']}")
                time.sleep(max(0, min(pause, deadline - time.monotonic())))
        self.refresh()
        return self

    def result(self, timeout: float | None = None, *, trust: str | Iterable[str] = ()) -> Any:
        """Waits for a call of an `Executor`, and returns its value or raises its exception.

        Unpickling can run code, so the job of another user is refused unless `trust` names that user.
        """
        if len(self.elements) > 1:
            raise SpillwayError(f"{self.id} is an array of {len(self.elements)} jobs: use `results`")
        return next(self.results(timeout, trust=trust))

    def results(self, timeout: float | None = None, *, trust: str | Iterable[str] = ()) -> Iterator[Any]:
        """Yields the `result` of each element in order. Unlike `Executor.map`, it never cancels a job."""
        deadline = time.monotonic() + (FOREVER if timeout is None else timeout)
        user = self._connection.json("GET", "/whoami")["user"]
        trusted_users = {user, *([trust] if isinstance(trust, str) else trust)}
        sources = self._result_sources()
        for source in sources:
            check_loadable(source.document, trusted_users)
        return (source._result(deadline) for source in sources)

    def restart(self) -> None:
        """Stops the attempt with notice; the next starts from its checkpoint. Of an array, those that run."""
        elements = self.refresh().elements
        running = [job for job in elements if job.state in ("starting", "running")]
        # If none runs, the site says why. With the epoch, a repeated request stops no later attempt.
        for job in running or elements[:1]:
            self._connection.json("POST", f"{job_path(job.id)}/restart", params={"epoch": job.document["epoch"]})

    def cancel(self) -> None:
        """Asks the job to stop; `wait` returns when it has."""
        self._connection.json("POST", f"{job_path(self.id)}/cancel")

    def why(self) -> Document:
        """The document of `job why`: `queue` and `sites` list what keeps the job waiting."""
        return self._connection.json("GET", f"{job_path(self._single_id())}/why")

    def rerun(self, *, resume: bool = False, request_id: str | None = None) -> "Job":
        """Submits the job again, and returns the new one. With `resume`, it starts from this job's last checkpoint."""
        if 1 < len(self.elements) < self.elements[0].document["array"]:
            raise ValueError("this is a part of an array; call `rerun` on each of its `elements`")
        jobs = [Job(self._connection, id) for id in rerun(self._connection, self.id, resume, request_id or new_id())]
        return jobs[0] if len(jobs) == 1 else JobArray(self._connection, jobs)

    def logs(
        self,
        *,
        follow: bool = False,
        task: int = 0,
        stderr: bool = False,
        tail: int | None = None,
        epoch: int | None = None,
    ) -> Iterator[str]:
        """Yields the lines of a task's stdout or stderr, without line feeds. With `follow`, until the job ends."""
        chunks = self.log_bytes(follow=follow, task=task, stderr=stderr, tail=tail, epoch=epoch)
        return (line.removesuffix(b"\n").decode(errors="replace") for line in split_lines(chunks))

    def log_bytes(
        self,
        *,
        follow: bool = False,
        task: int = 0,
        stderr: bool = False,
        tail: int | None = None,
        epoch: int | None = None,
    ) -> Iterator[bytes]:
        """Like `logs`, but yields the unchanged bytes as they arrive."""
        reader = LogReader(self._connection, self._single_id(), task, stderr)
        if tail is None:
            return reader.follow(epoch) if follow else reader.existing(epoch)
        if follow:
            raise ValueError("`tail` cannot be combined with `follow`")
        return iter([reader.tail(tail, epoch)])

    def files(self) -> list[Document]:
        """The items of `job files ls`."""
        return list(self._connection.json("GET", f"{job_path(self.id)}/files")["items"])

    def download(self, path: str = ".", dest: StrPath = ".") -> Path:
        """Copies a file, or the content of a folder, from the outputs or the checkpoint. Returns where it is."""
        copy = download(self._connection, self.id, path, dest)
        if not self.ended:
            self.refresh()
        if self.ended and (self.state != "finished" or self.exit_code != 0):
            warnings.warn(f"the files may be incomplete, because {outcome(self.document)}", stacklevel=2)
        return copy

    def _result_sources(self) -> Sequence["Job"]:
        return [self]

    def _result(self, deadline: float) -> object:
        self.wait(max(0, round(deadline - time.monotonic(), 1)))
        try:
            return self._connection.retry(lambda: fetch_result(self._connection, self.document, TRANSFER_SECONDS))
        except Failure as failure:
            error = failure.error
        raise error

    def _read(self, retry_seconds: float | None) -> None:
        self._document = self._connection.json("GET", job_path(self.id), retry_seconds=retry_seconds)

    def _single_id(self) -> str:
        return self.id


class JobArray(Job):
    """Elements of an array. Its properties are those of the first element that is not complete or has failed."""

    def __init__(self, connection: Connection, elements: Sequence[Job]) -> None:
        super().__init__(connection, whole_array(elements[0].id))
        self._elements = list(elements)

    @property
    def elements(self) -> Sequence[Job]:
        return self._elements

    def cancel(self) -> None:
        if len(self._elements) == self._elements[0].document["array"]:
            super().cancel()
            return
        for element in self._elements:
            element.cancel()

    def files(self) -> list[Document]:
        ids = {element.id for element in self._elements}
        return [file for file in super().files() if file["job"] in ids or file["role"] == "upload"]

    def download(self, path: str = ".", dest: StrPath = ".") -> Path:
        """Copies from each element, or from the rerun that replaces it, into the folder `dest/INDEX`."""
        for element, source in zip(self._elements, self._result_sources(), strict=True):
            source.download(path, f"{Path(dest, str(element.document['array_index']))}/")
        return Path(dest)

    def _result_sources(self) -> Sequence[Job]:
        sources = []
        for element in self.refresh().elements:
            replacement = (element.document.get("files") or {}).get("rerun")
            sources.append(Job(self._connection, replacement) if replacement else element)
        return sources

    def _read(self, retry_seconds: float | None) -> None:
        answer = self._connection.json("GET", job_path(self.id), retry_seconds=retry_seconds)
        documents = {job["id"]: job for job in answer.get("items", [answer])}
        for element in self._elements:
            element._document = documents.get(element.id)
            if element._document is None:
                element._read(retry_seconds)
        self._document = min((element.document for element in self._elements), key=_completeness)

    def _single_id(self) -> str:
        raise SpillwayError(f"{self.id} is an array of {len(self._elements)} jobs: choose one of its `elements`")


def whole_array(element: str) -> str:
    return f"{element}[*]"


def _completeness(job: Document) -> tuple[bool, bool, bool]:
    return has_ended(job), has_settled_results(job), job["exit_code"] == 0


def _check_results(job: Document) -> None:
    problem = {"lost": "are lost", "waits-for-space": "wait for space"}.get(results_state(job))
    failed = [export for export in exports(job) if export["state"] == "failed"]
    if problem:
        message = f"{outcome(job)}, but its results {problem}: {job['files']['result_note']}".removesuffix(": ")
    elif failed:
        message = f"{outcome(job)}, but its export to {failed[0]['url']} has failed: {failed[0]['note']}"
    else:
        return
    raise JobError(message, job_id=job["id"], state=job["state"], cause=job["cause"], exit_code=job["exit_code"])
