"""Checks that a request survives the beginning of a stop, wherever its replica runs."""

from collections.abc import Callable
from contextlib import closing

from spillway_e2e.endpoints.lab import Address
from spillway_e2e.harness import Client

# A stop that waits for half of it exceeds the patience of `await_first_end`.
LONG_GRACE = "--grace=10m"
# The `/echo` of `job_server.py`, for images without Python.
BUSYBOX_ECHO = r"""busybox nc -ll -p $MASTER_PORT -e sh -c '
    while read -r line && [ ${#line} -gt 1 ]; do :; done
    printf "HTTP/1.1 200 OK\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n"
    cat'"""


class OpenRequest:
    """A request to `/echo` that lasts until its visitor ends it."""

    def __init__(self, address: Address) -> None:
        self.connection = address.connect()
        headers = {**address.headers(), "Transfer-Encoding": "chunked"}
        self.connection.request("POST", "/echo", b"6\r\nfirst\n\r\n", headers)
        self.response = self.connection.getresponse()
        line = self.response.readline()
        assert line == b"first\n", line

    def finish(self) -> None:
        self.connection.send(b"4\r\nlast\r\n0\r\n\r\n")
        assert self.response.read() == b"last"

    def close(self) -> None:
        self.response.close()
        self.connection.close()


def await_stop(client: Client, job: str, *flags: str) -> None:
    """A supervisor refuses commands from the beginning of a stop on."""
    client.wait_until("the stop begins", lambda: client.call("job", "exec", job, *flags, "--", "true").returncode)


def await_first_end(client: Client, job: str) -> None:
    client.wait_until("the attempt ends", lambda: client.job(job)["attempts"][0]["ended_ms"], seconds=240)


def check_drain(client: Client, job: str, address: Address, stop: Callable[[], object]) -> None:
    with closing(OpenRequest(address)) as request:
        stop()
        await_stop(client, job)
        assert address.fetch().status == 503
        request.finish()
    await_first_end(client, job)
