"""Runs function calls as jobs."""

import atexit
import concurrent.futures
import re
import sys
import tempfile
import time
import weakref
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from types import TracebackType
from typing import Any, ParamSpec, TypeVar

from ._archive import packed, upload_entries, upload_root
from ._calls import EXECUTOR_LABEL, FOLDER, RESULT, RUNNER, Arguments, Batch, pickle_calls
from ._client import Client
from ._connection import Document, StrPath
from ._future import JobFuture
from ._job import Job
from ._submit import new_id, submit
from ._tracker import Tracker

P = ParamSpec("P")
T = TypeVar("T")

SUBMISSION_LABEL = "spillway.submission"
NAME_LENGTH_MAX = 63

_trackers: "weakref.WeakSet[Tracker]" = weakref.WeakSet()


class Executor(concurrent.futures.Executor):
    """Runs each call as a job with these resources, in a copy of the folder `upload`.

    `python` is the interpreter on the node or in the `image`; it needs the minor version of this one. `name` is the
    jobs' name, by default the function's. `spec` has further fields of a job file's `spec`.

    `setup` is a shell command that runs first, in the work folder; `python` may be a path that it creates. `data` has
    data sets, each as `NAME:PATH` or as an entry of `spec.data`.
    """

    def __init__(
        self,
        *,
        gpus: int | None = None,
        model: str | Sequence[str] | None = None,
        cpus: int | None = None,
        memory: str | None = None,
        time: str | None = None,
        progress_within: str | None = None,
        notify: str | Sequence[str] | None = None,
        image: str | None = None,
        python: str = "python3",
        setup: str | None = None,
        env: Mapping[str, str] | None = None,
        secrets: str | Sequence[str | Mapping[str, str]] = (),
        data: str | Sequence[str | Mapping[str, str]] = (),
        upload: StrPath | None = None,
        name: str | None = None,
        labels: Mapping[str, str] | None = None,
        spec: Mapping[str, Any] | None = None,
        client: Client | None = None,
    ) -> None:
        spec = spec or {}
        fields = {
            "resources": {"gpus": {"count": gpus, "model": model}, "cpus": cpus, "memory": memory},
            "time": {"limit": time},
            "progress": {"within": progress_within},
            "notify": notify,
            "run": {"command": [python, RUNNER], "image": image, "setup": setup, "env": env},
            "secrets": [*_as_list(spec.get("secrets", [])), *_as_list(secrets)] or None,
            "data": [*_as_list(spec.get("data", [])), *_data_entries(data)] or None,
            "outputs": [RESULT, *_as_list(spec.get("outputs", []))],
        }
        self._spec = _merged(spec, fields)
        self._upload = None if upload is None else upload_root(upload)
        self._name = name
        self._job_ids: list[str] = []
        own_label = {EXECUTOR_LABEL: new_id()}
        self._labels = {**(labels or {}), **own_label}
        self._client = client or Client()
        on_stop = self._client.close if client is None else lambda: None
        self._tracker = Tracker(self._client._connection, own_label, on_stop)
        _trackers.add(self._tracker)
        weakref.finalize(self, self._tracker.close).atexit = False

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> JobFuture[T]:
        """Returns when the site has accepted the job, and raises if it does not."""
        return self._submit(fn, [(args, kwargs)])[0]

    def map(
        self, fn: Callable[..., T], *iterables: Iterable[Any], timeout: float | None = None, chunksize: int = 1
    ) -> Iterator[T]:
        """Submits the calls as one array. If the iteration ends early, the remaining jobs are cancelled.

        Large arguments and more than 10,000 calls take several submissions. `chunksize` has no effect.
        """
        deadline = None if timeout is None else time.monotonic() + timeout
        return _results(self._submit(fn, ((args, {}) for args in zip(*iterables, strict=False))), deadline)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """`cancel_futures` cancels the jobs that are queued. Ctrl-C during the wait cancels all."""
        self._tracker.close()
        if cancel_futures:
            self._tracker.cancel(running_too=False)
        if wait:
            _join([self._tracker])

    def detach(self) -> list[Job]:
        """Shuts down without waiting or cancelling. Returns the jobs of all calls, in the order of the calls.

        Futures that are not done fail; `Job.result` has their results.
        """
        self._tracker.detach()
        return [Job(self._client._connection, id) for id in self._job_ids]

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if isinstance(error, KeyboardInterrupt):
            _abort([self._tracker])
        else:
            self.shutdown()

    def _submit(self, function: Callable[..., T], calls: Iterable[Arguments]) -> list[JobFuture[T]]:
        label = {SUBMISSION_LABEL: new_id()}
        metadata = {"name": self._name or _job_name(function), "labels": {**self._labels, **label}}
        futures: dict[int, JobFuture[T]] = {}
        with self._tracker.submitting(label), tempfile.TemporaryDirectory(prefix="spillway-") as folder:
            batches = pickle_calls(Path(folder), function, calls)
            files = upload_entries(self._upload) if self._upload else {}
            # A call that has an executor of its own may upload its work folder.
            files = {name: path for name, path in files.items() if name.partition("/")[0] != FOLDER}
            try:
                for batch in batches:
                    ids = self._submit_batch(batch, metadata, files)
                    futures.update(zip(batch.positions, self._tracker.add(ids), strict=True))
            except BaseException:
                for future in futures.values():
                    future.cancel()
                raise
        ordered = [futures[position] for position in sorted(futures)]
        self._job_ids += [future.job.id for future in ordered]
        return ordered

    def _submit_batch(self, batch: Batch, metadata: Document, files: Mapping[str, Path]) -> list[str]:
        spec = _merged(self._spec, {"array": {"count": len(batch.positions)}})
        with packed({**files, **batch.entries(self._upload)}, self._client.max_upload) as archive:
            return submit(self._client._connection, {"metadata": metadata, "spec": spec}, archive, new_id())


def _results(futures: list[JobFuture[T]], deadline: float | None) -> Iterator[T]:
    futures.reverse()
    try:
        while futures:
            futures[-1].result(None if deadline is None else deadline - time.monotonic())
            # Keeps no reference to a result that has been yielded.
            yield futures.pop().result()
    finally:
        for future in futures:
            future.cancel()


def _as_list(value: Iterable[Any]) -> list[Any]:
    """As in a job file, a single entry needs no list."""
    return [value] if isinstance(value, str | Mapping) else list(value)


def _data_entries(data: str | Sequence[str | Mapping[str, str]]) -> list[Document]:
    if isinstance(data, Mapping):
        raise TypeError('`data` takes a list, such as ["acme/images:data"] or [{"name": "acme/images", "to": "data"}]')
    return [_data_entry(entry) for entry in _as_list(data)]


def _data_entry(entry: str | Mapping[str, str]) -> Document:
    if not isinstance(entry, str):
        return dict(entry)
    name, colon, path = entry.partition(":")
    return {"name": name, "to": path} if colon else {"name": name}


def _merged(base: Mapping[str, Any], fields: Mapping[str, Any]) -> Document:
    """Adds the fields that are set. A job file may have no empty value."""
    merged = dict(base)
    for name, value in fields.items():
        if isinstance(value, Mapping):
            value = _merged(base.get(name, {}), value) or None
        if value is not None:
            merged[name] = value
    return merged


def _job_name(function: Callable[..., object]) -> str:
    name = getattr(getattr(function, "func", function), "__name__", "")
    return re.sub(r"[^A-Za-z0-9_]", "", name).strip("_")[:NAME_LENGTH_MAX] or "call"


def _join(trackers: list[Tracker]) -> None:
    try:
        for tracker in trackers:
            tracker.close()
            tracker.join()
    except KeyboardInterrupt:
        _abort(trackers)
        raise


def _abort(trackers: list[Tracker]) -> None:
    for tracker in trackers:
        tracker.close()
        tracker.cancel(running_too=True)
    for tracker in trackers:
        tracker.join()


@atexit.register
def _at_exit() -> None:
    """As with the standard executors, a program ends after its calls, unless Ctrl-C has ended it."""
    if isinstance(getattr(sys, "last_value", None), KeyboardInterrupt) and not hasattr(sys, "ps1"):
        _abort(list(_trackers))
    else:
        _join(list(_trackers))
