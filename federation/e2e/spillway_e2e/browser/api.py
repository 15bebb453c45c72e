"""Calls the HTTP API without a browser, and can pause in the middle of a request."""

import io
import json
import zipfile
from collections.abc import Mapping
from contextlib import closing
from dataclasses import dataclass
from http.client import HTTPConnection
from typing import Any

from spillway_e2e.browser.sites import PATIENCE_SECONDS

BOUNDARY = "7c1f0e5a9b3d"


@dataclass(frozen=True)
class Answer:
    status: int
    document: Any


@dataclass(frozen=True)
class Caller:
    url: str
    token: str

    def connect(self) -> HTTPConnection:
        connection = HTTPConnection(self.url.removeprefix("http://"), timeout=PATIENCE_SECONDS)
        connection.connect()
        return connection

    def begin(self, route: str, body: bytes = b"", *, unsent: int = 0) -> HTTPConnection:
        headers = {
            "Authorization": f"Bearer {self.token}",
            "Content-Type": f"multipart/form-data; boundary={BOUNDARY}",
            "Content-Length": str(len(body)),
        }
        connection = self.connect()
        connection.request("POST" if body else "GET", f"/api/v1{route}", body[: len(body) - unsent], headers)
        return connection

    def call(self, route: str, body: bytes = b"") -> Answer:
        with closing(self.begin(route, body)) as connection:
            return answer_of(connection)


def answer_of(connection: HTTPConnection) -> Answer:
    response = connection.getresponse()
    return Answer(response.status, json.load(response))


def form(options: Mapping[str, object], upload: bytes = b"") -> bytes:
    body = b""
    for name, content in {"options": json.dumps(options).encode(), "upload": upload}.items():
        if content:
            head = f'--{BOUNDARY}\r\nContent-Disposition: form-data; name="{name}"\r\n\r\n'
            body += head.encode() + content + b"\r\n"
    return body + f"--{BOUNDARY}--\r\n".encode()


def zipped(files: Mapping[str, bytes], *, mode: int = 0, method: int = zipfile.ZIP_DEFLATED) -> bytes:
    """Without a mode, the zip file is one from Windows."""
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        for name, content in files.items():
            entry = zipfile.ZipInfo(name)
            entry.create_system = 3 if mode else 0
            entry.external_attr = mode << 16 or 0x20
            archive.writestr(entry, content, method)
    return buffer.getvalue()
