"""Two joined sites with a shared web server, exposed jobs that run `job_server.py`, and their visitors."""

import json
import re
import socket
import uuid
from collections.abc import Mapping
from contextlib import closing
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPMessage, HTTPResponse
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from spillway_e2e.browser.sites import WebServer
from spillway_e2e.harness import Client, Site, free_address
from spillway_e2e.sessions.lab import PATIENCE_S, SessionTest

SERVER = ["python3", "-c", Path(__file__).with_name("job_server.py").read_text()]


@dataclass
class Answer:
    status: int
    headers: HTTPMessage
    body: bytes

    def json(self) -> Any:
        return json.loads(self.body)


@dataclass
class Address:
    """A visitor of an endpoint. It connects to 127.0.0.1, because only some resolvers know `*.localhost`."""

    url: str
    key: str = ""

    def connect(self) -> HTTPConnection:
        return HTTPConnection("127.0.0.1", urlsplit(self.url).port, timeout=PATIENCE_S)

    def headers(self) -> dict[str, str]:
        return {"Host": urlsplit(self.url).netloc, **({"Authorization": f"Bearer {self.key}"} if self.key else {})}

    def open(self, path: str, body: bytes | None = None, headers: Mapping[str, str] | None = None) -> HTTPResponse:
        """Returns after the headers. With a body, the method is POST. Closing the response closes the connection."""
        connection = self.connect()
        all_headers = {**self.headers(), "Connection": "close", **(headers or {})}
        connection.request("GET" if body is None else "POST", path, body, all_headers)
        return connection.getresponse()

    def fetch(self, path: str = "/", body: bytes | None = None, headers: Mapping[str, str] | None = None) -> Answer:
        with closing(self.open(path, body, headers)) as response:
            return Answer(response.status, response.headers, response.read())

    def drain(self, path: str) -> None:
        """Reads a large answer without keeping it."""
        buffer = bytearray(1 << 20)
        with closing(self.open(path)) as response:
            while response.readinto(buffer):
                pass
            assert response.status == 200 and response.length == 0, "the answer is not complete"

    def web_socket(self, headers: Mapping[str, str] | None = None) -> tuple[int, socket.socket]:
        """The status of an upgrade, and the connection, which echoes bytes."""
        connection = self.connect()
        upgrade = {"Connection": "Upgrade", "Upgrade": "websocket"}
        connection.request("GET", "/socket", None, {**self.headers(), **upgrade, **(headers or {})})
        with closing(connection):
            upgraded = connection.sock.dup()
            return connection.getresponse().status, upgraded

    def count(self, name: str) -> int:
        return int(self.fetch("/counts").json().get(name, 0))


def address_of(client: Client, job: str, name: str, *key_flags: str) -> Address:
    """The job's address with a new key."""
    client.wait_until("the job has an address", lambda: client.job(job).get("url"))
    return Address(client.job(job)["url"], client.run("endpoint", "key", "add", name, *key_flags).strip())


def add_user(site: Site, name: str, *flags: str) -> Client:
    environment = {**site.environment, "SPILLWAY_CONFIG": str(site.directory / f"{name}.toml")}
    user = Client(environment=environment, flags=site.flags, patience_seconds=PATIENCE_S)
    user.run("login", "-", stdin=site.run("user", "add", name, *flags))
    return user


class EndpointTest(SessionTest):
    """Each test has an endpoint `name` of its own."""

    web: WebServer
    metrics_address: str

    @classmethod
    def setUpClass(cls) -> None:
        super().setUpClass()
        cls.metrics_address = free_address()
        cls.web = WebServer.shared(cls.home, f"--metrics={cls.metrics_address}")

    def setUp(self) -> None:
        self.name = f"app-{uuid.uuid4().hex[:8]}"

    def expose(self, *flags: str, user: Client | None = None) -> str:
        """Submits a replica. `--site=giga` runs it at the peer."""
        arguments = ["-o", "name", f"--expose={self.name}", "--ready=/health", *flags, "--", *SERVER]
        jobs = (user or self.home).run("job", "run", *arguments).split()
        self.addCleanup(self.home.call, "job", "cancel", *jobs)
        return jobs[0]

    def start_replica(self, *flags: str, user: Client | None = None) -> str:
        job = self.expose(*flags, user=user)
        self.home.run("job", "ready", job)
        return job

    def address(self, job: str, user: Client | None = None) -> Address:
        return address_of(user or self.home, job, self.name)

    def hold(self, address: Address, path: str = "/hold?go") -> HTTPResponse:
        """A response whose first line has been read."""
        response = address.open(path)
        self.addCleanup(response.close)
        self.assertEqual(response.readline(), b"first\n")
        return response

    def metric(self, series: str) -> int:
        text = Address(f"http://{self.metrics_address}").fetch("/metrics").body.decode()
        return sum(map(int, re.findall(rf"^{re.escape(series)} (\d+)", text, re.MULTILINE)))
