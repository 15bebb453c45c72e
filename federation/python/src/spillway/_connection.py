"""Sends requests to a server, turns its refusals into exceptions, and retries."""

import atexit
import os
import socket
import ssl
import threading
import weakref
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from typing import Any, TypeVar
from urllib.parse import quote

import httpx

from ._errors import ApiError, SpillwayError, UnavailableError
from ._retry import Retry
from ._server import Endpoint, PersonalServer

T = TypeVar("T")
Document = dict[str, Any]
StrPath = str | os.PathLike[str]

PREFIX = "/api/v1"
RETRIED_STATUSES = {429, 502, 503, 504}
CONNECT_SECONDS = 10.0
READ_SECONDS = 60.0
# The server answers a submission after it has stored the upload, and a download after the files have arrived.
TRANSFER_SECONDS = 900.0

_connections: "weakref.WeakSet[Connection]" = weakref.WeakSet()


class Connection:
    """Is safe for threads. Without a URL, it runs a personal server, which logs in with `token`."""

    def __init__(self, url: str | None, token: str | None, retry_seconds: float) -> None:
        self.retry_seconds = retry_seconds
        self._shared = _shared_endpoint(url, token) if url else None
        # A restarted server has to reach the same site, whatever happens to `os.environ` meanwhile.
        self._environment = {**os.environ, "SPILLWAY_TOKEN": token} if token else dict(os.environ)
        # Reentrant, because the finalizer of an executor may call `close` in any thread.
        self._lock = threading.RLock()
        self._resources = ExitStack()
        self._http: httpx.Client | None = None
        self._server: PersonalServer | None = None
        weakref.finalize(self, self._resources.close).atexit = False
        _connections.add(self)
        self._open()

    def close(self) -> None:
        """Closes the sockets and stops the personal server. The next request opens them again."""
        with self._lock:
            self._resources.close()
            self._http = None
            self._server = None

    def json(self, method: str, path: str, *, retry_seconds: float | None = None, **options: Any) -> Document:
        def attempt() -> Document:
            with self.request(method, path, **options) as response:
                response.read()
            try:
                return dict(response.json())
            except (ValueError, TypeError):
                raise SpillwayError(f"{response.url} is not Spillway's API: its answer is no JSON object") from None

        return self.retry(attempt, retry_seconds)

    def retry(self, attempt: Callable[[], T], seconds: float | None = None) -> T:
        retry = Retry(self.retry_seconds if seconds is None else seconds)
        while True:
            try:
                return attempt()
            except UnavailableError as error:
                retry.pause(error)

    @contextmanager
    def request(
        self,
        method: str,
        path: str,
        *,
        params: Mapping[str, Any] | None = None,
        headers: Mapping[str, str] | None = None,
        read_seconds: float | None = READ_SECONDS,
        **body: Any,
    ) -> Iterator[httpx.Response]:
        """Makes one attempt. Raises `UnavailableError` if another may succeed, also while the body is read."""
        try:
            http, endpoint = self._open()
        except SpillwayError as error:
            raise UnavailableError(str(error)) from None
        try:
            with http.stream(
                method,
                f"{endpoint.url}{PREFIX}{path}",
                params={name: value for name, value in (params or {}).items() if _is_set(value)},
                headers={"Authorization": f"Bearer {endpoint.token}", **(headers or {})},
                timeout=httpx.Timeout(READ_SECONDS, connect=CONNECT_SECONDS, read=read_seconds),
                **body,
            ) as response:
                if not response.is_success:
                    raise _refusal(response)
                yield response
        except httpx.TransportError as error:
            kind = SpillwayError if _is_permanent(error) else UnavailableError
            raise kind(f"cannot reach {endpoint.url}: {str(error) or type(error).__name__}") from error

    def _open(self) -> tuple[httpx.Client, Endpoint]:
        with self._lock:
            endpoint = self._shared or self._running_server().endpoint
            if self._http is None:
                # The proxies of the environment cannot reach a personal server.
                http = httpx.Client(trust_env=self._shared is not None, limits=httpx.Limits(max_connections=None))
                self._http = self._resources.enter_context(http)
            return self._http, endpoint

    def _running_server(self) -> PersonalServer:
        if self._server is None or not self._server.is_running():
            self._server = PersonalServer(self._environment)
            self._resources.callback(self._server.stop)
        return self._server


@atexit.register
def _at_exit() -> None:
    """Runs after the hook of the executors, which is registered later."""
    for connection in list(_connections):
        connection.close()


def job_path(job: str) -> str:
    return f"/jobs/{_segment(job)}"


def key_path(key: str) -> str:
    return f"/endpoint-keys/{_segment(key)}"


def secret_path(name: str) -> str:
    return f"/secrets/{_segment(name)}"


def _segment(text: str) -> str:
    # URLs give `.` and `..` a meaning of their own.
    return quote(text, safe="").replace(".", "%2E")


def socket_of(response: httpx.Response) -> socket.socket:
    found: socket.socket = response.extensions["network_stream"].get_extra_info("socket")
    return found


def split_lines(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Keeps the line feeds. Unlike httpx, it splits at no other character."""
    rest = bytearray()
    for chunk in chunks:
        *complete, last = chunk.split(b"\n")
        for line in complete:
            yield bytes(rest) + line + b"\n"
            rest.clear()
        rest += last
    if rest:
        yield bytes(rest)


def _shared_endpoint(url: str, token: str | None) -> Endpoint:
    if not url.startswith(("http://", "https://")):
        raise SpillwayError(f"the server's URL must begin with http:// or https://: {url}")
    token = (token or "").strip()
    if not token:
        raise SpillwayError(f"{url} needs a token: set SPILLWAY_TOKEN, or pass `token`")
    # The error of httpx would print the token.
    if not token.isascii() or not token.isprintable():
        raise SpillwayError("a token is one line of ASCII characters")
    return Endpoint(url.rstrip("/").removesuffix(PREFIX), token)


def _is_set(value: object) -> bool:
    return value is not None and value is not False


def _refusal(response: httpx.Response) -> SpillwayError:
    response.read()
    try:
        body = dict(response.json())
    except (ValueError, TypeError):
        body = {}
    message = body.get("message") or f"{response.url} answers {response.status_code} {response.reason_phrase}"
    if response.status_code in RETRIED_STATUSES:
        return UnavailableError(message)
    return ApiError(
        message,
        status=response.status_code,
        code=body.get("code") or "",
        hint=body.get("hint") or "",
        line=body.get("line"),
        column=body.get("column"),
    )


def _is_permanent(error: BaseException | None) -> bool:
    while error is not None:
        if isinstance(error, httpx.LocalProtocolError | httpx.UnsupportedProtocol | ssl.SSLCertVerificationError):
            return True
        error = error.__cause__ or error.__context__
    return False
