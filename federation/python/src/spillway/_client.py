"""Submits and finds jobs, and manages their secrets."""

import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import nullcontext
from pathlib import Path
from typing import Any
from urllib.parse import quote

from ._archive import packed, upload_entries, upload_root
from ._connection import Connection, Document, StrPath, job_path, key_path, secret_path
from ._events import Watch
from ._job import Job, JobArray
from ._listing import label_params, list_jobs
from ._submit import new_id, submit


class Client:
    """A client of one site, which threads may share.

    `url` and `token` default to `SPILLWAY_URL` and `SPILLWAY_TOKEN`. Without a URL, it starts a personal
    `federation web`, which uses the token or else the current context.

    A call fails after `retry_seconds` without an answer. `max_upload` limits an upload, in bytes.
    """

    def __init__(
        self,
        url: str | None = None,
        token: str | None = None,
        *,
        retry_seconds: float = 300,
        max_upload: int = 10 << 30,
    ) -> None:
        url = url or os.environ.get("SPILLWAY_URL")
        token = token or os.environ.get("SPILLWAY_TOKEN")
        self.max_upload = max_upload
        self._connection = Connection(url, token, retry_seconds)

    def __enter__(self) -> "Client":
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def close(self) -> None:
        """Stops the personal server and closes all connections. A later call starts anew."""
        self._connection.close()

    def submit(
        self,
        job: StrPath | Mapping[str, Any],
        *args: StrPath,
        upload: StrPath | None = None,
        request_id: str | None = None,
        name: str | None = None,
        gpus: int | None = None,
        time: str | None = None,
        image: str | None = None,
        env: Mapping[str, str] | None = None,
        workdir: StrPath | None = None,
        outputs: str | Iterable[str] = (),
        account: str | None = None,
        notify: str | Iterable[str] = (),
        expose: str | None = None,
        ready: str | None = None,
        inherit: Mapping[str, str] | None = None,
    ) -> Job:
        """Submits a job file or a Kubernetes file, also as a dict, or a script with its arguments.

        The job starts in a copy of the folder `upload`, to which the paths in `spec.inputs` refer. Submissions with
        the same `request_id` and content create one job. The arguments from `name` to `ready` are the flags of
        `job run`. Returns a `JobArray` for an array.

        A script with `#SBATCH` lines is submitted from the current directory. It inherits the variables in `inherit`,
        which defaults to `os.environ`.
        """
        options = {
            "args": [os.fspath(argument) for argument in args],
            "name": name,
            "gpus": gpus,
            "time": time,
            "image": image,
            "env": dict(env or {}),
            "workdir": None if workdir is None else str(Path(workdir).absolute()),
            "outputs": [outputs] if isinstance(outputs, str) else list(outputs),
            "notify": [notify] if isinstance(notify, str) else list(notify),
            "expose": expose,
            "ready": ready,
            "account": account,
        }
        packing = nullcontext() if upload is None else packed(upload_entries(upload_root(upload)), self.max_upload)
        with packing as archive:
            ids = submit(self._connection, job, archive, request_id or new_id(), options, inherit)
        return self._one_handle([Job(self._connection, id) for id in ids])

    def job(self, job: str | int) -> Job:
        """Finds a job or an array by its id, a prefix of its id, its name, or its `SLURM_JOB_ID`."""
        answer = self._connection.json("GET", job_path(str(job)))
        return self._one_handle([self._job(document) for document in answer.get("items", [answer])])

    def jobs(
        self,
        *,
        all: bool = False,
        archived: bool = False,
        state: str | Iterable[str] = (),
        labels: Mapping[str, str] | None = None,
        account: str | None = None,
        submitter: str | None = None,
        limit: int | None = None,
    ) -> list[Job]:
        """Lists jobs as `job ls` does: the active ones, unless `all`, `archived` or `state` selects others."""
        if limit is not None and limit < 1:
            raise ValueError("`limit` must be at least 1")
        params = {
            "all": all,
            "archived": archived,
            "state": _joined(state) or None,
            "label": label_params(labels),
            "account": account,
            "submitter": submitter,
        }
        return [self._job(document) for document in list_jobs(self._connection, params, limit).jobs]

    def watch(self, *, labels: Mapping[str, str] | None = None) -> Iterator[Job]:
        """Yields every job that is not archived, and then each job that changes. It never ends.

        Intermediate states may be skipped, and a state may be repeated.
        """
        for update in Watch(self._connection, labels).updates():
            yield from map(self._job, update.jobs)

    def endpoints(self) -> list[Document]:
        """Lists the endpoints of exposed jobs, as `endpoint ls` does."""
        return list(self._connection.json("GET", "/endpoints")["items"])

    def endpoint_keys(self, endpoint: str | None = None, *, account: str | None = None) -> list[Document]:
        """Lists keys as `endpoint key ls` does, without their secrets."""
        params = {"endpoint": endpoint, "account": account}
        return list(self._connection.json("GET", "/endpoint-keys", params=params)["items"])

    def add_endpoint_key(
        self, endpoint: str, *, name: str | None = None, account: str | None = None, ttl: str | None = None
    ) -> Document:
        """Adds a key for one endpoint. Only this answer has the secret, under `key`. `ttl` is a span such as `90d`."""
        params = {"endpoint": endpoint, "name": name, "account": account, "ttl": ttl}
        # A repetition would add a second key.
        return self._connection.json("POST", "/endpoint-keys", params=params, retry_seconds=0)

    def remove_endpoint_key(self, key: str) -> None:
        """Revokes the key with this name or id."""
        self._connection.json("POST", f"{key_path(key)}/remove")

    def notebooks(self) -> list[Document]:
        """Lists notebooks as `notebook ls` does. `saved_job` has the folder, as its checkpoint `notebook`."""
        return list(self._connection.json("GET", "/notebooks")["items"])

    def start_notebook(self, name: str = "notebook", **options: str | int) -> Document:
        """Starts a notebook unless it is started, and returns its `job` and `url`. The options are the route's."""
        return self._change_notebook(name, "start", options)

    def stop_notebook(self, name: str = "notebook", *, account: str | None = None) -> None:
        self._change_notebook(name, "stop", {"account": account})

    def remove_notebook(self, name: str, *, account: str | None = None) -> None:
        """Deletes the folder of a stopped notebook."""
        self._change_notebook(name, "remove", {"account": account})

    def secrets(self) -> list[Document]:
        """Lists secrets as `secret ls` does, without their values."""
        return list(self._connection.json("GET", "/secrets")["items"])

    def set_secret(
        self, name: str, value: str | bytes, *, account: str | None = None, share: str | Iterable[str] | None = None
    ) -> None:
        """Creates or changes a secret. `share` names all peers that may receive it; `None` keeps them."""
        if not isinstance(value, str | bytes):
            raise TypeError(f"the value of {name} must be str or bytes, not {type(value).__name__}")
        params = {"account": account, "share": None if share is None else _joined(share)}
        self._connection.json("POST", secret_path(name), params=params, content=value)

    def share_secret(self, name: str, peers: str | Iterable[str], *, account: str | None = None) -> None:
        """Replaces the peers that may receive a secret, and keeps its value."""
        params = {"account": account, "share": _joined(peers), "keep_value": True}
        self._connection.json("POST", secret_path(name), params=params)

    def remove_secret(self, name: str, *, account: str | None = None) -> None:
        self._connection.json("POST", f"{secret_path(name)}/remove", params={"account": account})

    def _change_notebook(self, name: str, verb: str, params: Mapping[str, str | int | None]) -> Document:
        return self._connection.json("POST", f"/notebooks/{quote(name, safe='')}/{verb}", params=params)

    def _job(self, document: Document) -> Job:
        return Job(self._connection, document["id"], document)

    def _one_handle(self, jobs: list[Job]) -> Job:
        return jobs[0] if len(jobs) == 1 else JobArray(self._connection, jobs)


def _joined(names: str | Iterable[str]) -> str:
    return names if isinstance(names, str) else ",".join(names)
