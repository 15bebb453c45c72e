"""Resolves the futures of one executor from one event stream, and cancels their jobs.

A call is open from its submission until its future's callbacks have run, or its job has been asked to stop. The
threads end when the executor is shut down and nothing is open.
"""

import threading
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import InvalidStateError
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

from ._connection import TRANSFER_SECONDS, Connection, Document, job_path
from ._errors import ApiError, JobError, SpillwayError, UnavailableError
from ._events import Update, Watch
from ._future import JobFuture
from ._job import Job, whole_array
from ._listing import label_params, list_jobs
from ._results import Failure, fetch_result
from ._retry import FOREVER, LOG
from ._states import has_ended
from ._workers import Workers

DOWNLOAD_THREADS = 8
# A download that is silent for this long makes way for others. Its next attempt waits twice as long.
FIRST_READ_SECONDS = 10.0
DOWNLOAD_PAUSE_SECONDS = 0.5
# The shortest time between two searches for jobs that the stream has not mentioned.
CHECK_SECONDS = 2.0
# How long an interrupted submission may still take effect.
IN_FLIGHT_SECONDS = 1.0
NOT_FOUND = 404


@dataclass
class Array:
    # The reference that names all its jobs.
    reference: str
    # The number of futures that are not done.
    awaited: int
    is_cancelled: bool = False


class Tracker:
    def __init__(self, connection: Connection, labels: Mapping[str, str], on_stop: Callable[[], None]) -> None:
        self._connection = connection
        self._on_stop = on_stop
        self._lock = threading.RLock()
        self._open: dict[str, JobFuture[Any]] = {}
        # Open calls whose jobs have not ended, and among them those that neither the last listing nor an event had.
        self._active: set[str] = set()
        self._unseen: set[str] = set()
        # Submissions in progress, and the jobs that were seen meanwhile: an event may overtake the answer.
        self._submissions = 0
        self._early: dict[str, Document] = {}
        self._failure: Exception | None = None
        self._is_closed = False
        self._is_aborted = False
        self._is_stopping = False
        self._stopped = threading.Event()
        self._watch = Watch(connection, labels)
        self._watcher = Workers("spillway-events", 1)
        self._canceller = Workers("spillway-cancel", 1)
        self._downloaders = Workers("spillway-download", DOWNLOAD_THREADS)
        self._watcher.put(self._follow)

    @contextmanager
    def submitting(self, labels: Mapping[str, str]) -> Iterator[None]:
        """Surrounds the submission of jobs with these labels. If it is interrupted, they are cancelled."""
        with self._lock:
            if self._is_closed:
                raise RuntimeError("cannot schedule new futures after shutdown")
            if self._failure:
                raise self._failure
            self._submissions += 1
        try:
            yield
        except KeyboardInterrupt:
            with self._lock:
                self._submissions += 1
            self._canceller.put(partial(self._cancel_labelled, labels))
            raise
        finally:
            self._end_submission()

    def add(self, ids: list[str]) -> list[JobFuture[Any]]:
        """Returns the futures for the jobs of one array."""
        array = Array(whole_array(ids[0]) if len(ids) > 1 else ids[0], len(ids))
        futures: list[JobFuture[Any]] = [JobFuture(Job(self._connection, id)) for id in ids]
        for future in futures:
            future.add_done_callback(partial(self._on_done, array, future.job.id))
        with self._lock:
            self._open.update(zip(ids, futures, strict=True))
            self._active.update(ids)
            self._unseen.update(ids)
            for id in self._early.keys() & ids:
                self._observe(self._early.pop(id))
        if self._is_aborted:
            self.cancel(running_too=True)
        elif self._failure:
            self._fail_all(self._failure)
        return futures

    def cancel(self, *, running_too: bool) -> None:
        with self._lock:
            self._is_aborted |= running_too
            futures = list(self._open.values())
        # The last ones first, or they would start on the GPUs that the first ones leave.
        for future in reversed(futures):
            if running_too or not future.running():
                future.cancel()

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
        self._stop_if_idle()

    def detach(self) -> None:
        """Fails the open futures, and leaves their jobs alone."""
        self.close()
        with self._lock:
            ids = list(self._open)
            # A `map` in another thread cancels its futures when the first one fails. Only active jobs are cancelled.
            self._active -= {id for id in ids if not self._open[id].cancelled()}
        for id in ids:
            self._fail(id, SpillwayError(f"the executor is detached: use `client.job({id!r}).result()`"))
        self.join()

    def join(self) -> None:
        """Waits until nothing is open, after `close`. A future's callback cannot wait for itself."""
        if threading.current_thread() not in [*self._watcher.threads, *self._downloaders.threads]:
            self._stopped.wait()

    def _follow(self) -> None:
        suspects: set[str] = set()
        checked_at = time.monotonic()
        try:
            for update in self._watch.updates():
                self._apply(update)
                if update.is_listing or time.monotonic() - checked_at >= CHECK_SECONDS:
                    # A job that is unseen twice in a row has been archived.
                    with self._lock:
                        unseen = set(self._unseen)
                    for id in suspects & unseen:
                        self._look_up(id)
                    suspects = unseen
                    checked_at = time.monotonic()
        except Exception as error:
            with self._lock:
                self._failure = error
            self._fail_all(error)

    def _apply(self, update: Update) -> None:
        with self._lock:
            if update.is_listing:
                self._unseen = set(self._active)
            for job in update.jobs:
                self._observe(job)

    def _look_up(self, id: str) -> None:
        try:
            self._apply(Update([self._connection.json("GET", job_path(id), retry_seconds=FOREVER)]))
        except ApiError as error:
            if error.status != NOT_FOUND:
                raise
            self._fail(id, JobError(f"the call has no result: {error.message}", job_id=id))

    def _observe(self, job: Document) -> None:
        """The caller holds the lock."""
        id = job["id"]
        if id not in self._active:
            if self._submissions:
                self._early[id] = job
            return
        self._unseen.discard(id)
        future = self._open[id]
        future._has_started = job["state"] != "queued"
        future.job._document = job
        if has_ended(job):
            self._active.remove(id)
            self._downloaders.put(partial(self._download, future, job, FIRST_READ_SECONDS))

    def _download(self, future: JobFuture[Any], job: Document, read_seconds: float) -> None:
        if future.done():
            return
        try:
            value = fetch_result(self._connection, job, read_seconds)
        except UnavailableError:
            time.sleep(DOWNLOAD_PAUSE_SECONDS)
            self._downloaders.put(partial(self._download, future, job, min(2 * read_seconds, TRANSFER_SECONDS)))
        except Failure as failure:
            self._fail(job["id"], failure.error)
        except BaseException as error:
            self._fail(job["id"], error)
        else:
            self._resolve(job["id"], lambda future: future.set_result(value))

    def _fail_all(self, error: Exception) -> None:
        with self._lock:
            ids = list(self._active)
        for id in ids:
            self._fail(id, error)

    def _fail(self, id: str, error: BaseException) -> None:
        self._resolve(id, lambda future: future.set_exception(error))

    def _resolve(self, id: str, resolve: Callable[[JobFuture[Any]], None]) -> None:
        future = self._open.get(id)
        if future is None:
            return
        try:
            with suppress(InvalidStateError):
                resolve(future)
        finally:
            if not future.cancelled():
                self._release(id)

    def _on_done(self, array: Array, id: str, future: Any) -> None:
        with self._lock:
            array.awaited -= 1
        if future.cancelled():
            self._canceller.put(partial(self._cancel_job, array, id))
            # Only this wakes `wait` and `as_completed`.
            future.set_running_or_notify_cancel()

    def _cancel_job(self, array: Array, id: str) -> None:
        try:
            if id in self._active and not array.is_cancelled:
                array.is_cancelled = array.awaited == 0
                Job(self._connection, array.reference if array.is_cancelled else id).cancel()
        except SpillwayError as error:
            job = array.reference if array.is_cancelled else id
            LOG.warning("cannot cancel %s, which may keep running: %s", job, error)
        finally:
            self._release(id)

    def _cancel_labelled(self, labels: Mapping[str, str]) -> None:
        time.sleep(IN_FLIGHT_SECONDS)
        try:
            while jobs := self._uncancelled(labels):
                first = jobs[0]
                Job(self._connection, whole_array(first["id"]) if first["array"] > 1 else first["id"]).cancel()
        except SpillwayError as error:
            LOG.warning("cannot cancel the jobs labelled %s, which may keep running: %s", *label_params(labels), error)
        finally:
            self._end_submission()

    def _uncancelled(self, labels: Mapping[str, str]) -> list[Document]:
        jobs = list_jobs(self._connection, {"label": label_params(labels)}).jobs
        return [job for job in jobs if not job["cancel_requested"]]

    def _end_submission(self) -> None:
        with self._lock:
            self._submissions -= 1
            if not self._submissions:
                self._early.clear()
        self._stop_if_idle()

    def _release(self, id: str) -> None:
        with self._lock:
            self._open.pop(id, None)
            self._active.discard(id)
            self._unseen.discard(id)
        self._stop_if_idle()

    def _stop_if_idle(self) -> None:
        with self._lock:
            if not self._is_closed or self._open or self._submissions or self._is_stopping:
                return
            self._is_stopping = True
        try:
            self._watch.stop()
            for workers in (self._watcher, self._canceller, self._downloaders):
                workers.stop()
            self._on_stop()
        finally:
            self._stopped.set()
