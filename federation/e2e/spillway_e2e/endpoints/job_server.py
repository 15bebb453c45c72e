"""The HTTP server that the suite's jobs run. The header `Job` of each answer names the job.

/                    the request as JSON
/health              200, or the status in HEALTH, or the one that `/set-health?STATUS` has set
/hold?NAME           a line at once, and a second one after `/release?NAME` or the file NAME
/hold-length, /hold-close   the same with a length, and ended only by closing; `/hold-silent` sends nothing
/echo                each chunk of the request at once
/bytes?N             N zeros
/events              one event; then closes the connection without notice
/headers?NAME=VALUE  an answer with these headers
/socket              an upgrade to WebSocket; then echoes bytes
/counts              connections, requests by path, and holds that their visitor has left
/die                 kills the process
"""

import json
import os
import select
import signal
from collections import Counter
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, HTTPServer, ThreadingHTTPServer
from urllib.parse import parse_qsl

counts: Counter[str] = Counter()
released: set[str] = set()
CHUNKED = ("Transfer-Encoding", "chunked")


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    wbufsize = 65_536
    health = int(os.environ.get("HEALTH", "200"))

    def handle(self) -> None:
        counts["connections"] += 1
        with suppress(ConnectionError):
            super().handle()

    def log_request(self, code: int | str = "", size: int | str = "") -> None:
        pass

    def do_GET(self) -> None:
        path, _, self.query = self.path.partition("?")
        counts[path] += 1
        self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        getattr(self, "serve_" + path[1:].replace("-", "_"), self.describe)()

    def do_POST(self) -> None:
        self.do_GET()

    def do_HEAD(self) -> None:
        self.begin(200, ("Content-Length", "42"))

    def begin(self, status: int, *headers: tuple[str, str]) -> None:
        self.send_response(status)
        for name, value in [("Job", os.environ.get("SPILLWAY_JOB_ID", "")), *headers]:
            self.send_header(name, value)
        self.end_headers()

    def write(self, data: bytes) -> None:
        self.wfile.write(data)
        self.wfile.flush()

    def write_chunk(self, data: bytes) -> None:
        self.write(b"%x\r\n%s\r\n" % (len(data), data))

    def answer(self, value: object, status: int = 200) -> None:
        text = json.dumps(value).encode()
        self.begin(status, ("Content-Length", str(len(text))), ("Content-Type", "application/json"))
        self.write(text)

    def describe(self) -> None:
        headers = {name.lower(): value for name, value in self.headers.items()}
        has_secret = headers.get("authorization") == f"Bearer {os.environ.get('SPILLWAY_ENDPOINT_SECRET')}"
        request = {"path": self.path, "headers": headers, "bytes": len(self.body), "has_secret": has_secret}
        self.answer({**request, "port": self.connection.getsockname()[1]})

    def wait_for_release(self) -> None:
        while self.query not in released and not os.path.isfile(self.query):
            if select.select([self.connection], [], [], 0.1)[0]:
                counts["left"] += 1
                raise ConnectionError

    def serve_health(self) -> None:
        self.answer(None, Handler.health)

    def serve_set_health(self) -> None:
        Handler.health = int(self.query)
        self.answer(None)

    def serve_hold(self) -> None:
        self.begin(200, CHUNKED)
        self.write_chunk(b"first\n")
        self.wait_for_release()
        self.write_chunk(b"last\n")
        self.write_chunk(b"")

    def serve_hold_length(self) -> None:
        self.hold_unchunked(("Content-Length", "11"))

    def serve_hold_close(self) -> None:
        self.protocol_version = "HTTP/1.0"
        self.hold_unchunked(("Connection", "close"))

    def hold_unchunked(self, header: tuple[str, str]) -> None:
        self.begin(200, header)
        self.write(b"first\n")
        self.wait_for_release()
        self.write(b"last\n")

    def serve_hold_silent(self) -> None:
        self.wait_for_release()
        self.answer(None)

    def serve_release(self) -> None:
        released.add(self.query)
        self.answer(None)

    def serve_echo(self) -> None:
        self.begin(200, CHUNKED)
        size = 1
        while size:
            size = int(self.rfile.readline(), 16)
            self.write_chunk(self.rfile.read(size + 2)[:-2])

    def serve_bytes(self) -> None:
        self.begin(200, ("Content-Length", self.query))
        for left in range(int(self.query), 0, -65_536):
            self.write(bytes(min(left, 65_536)))
            counts["bytes"] += min(left, 65_536)

    def serve_events(self) -> None:
        self.begin(200, CHUNKED, ("Content-Type", "text/event-stream"))
        self.write_chunk(b"data: 1\n\n")
        self.write_chunk(b"")
        select.select([self.connection], [], [], 0.05)
        self.close_connection = True

    def serve_headers(self) -> None:
        self.begin(200, ("Content-Length", "0"), *parse_qsl(self.query))

    def serve_socket(self) -> None:
        self.begin(101, ("Connection", "Upgrade"), ("Upgrade", "websocket"))
        self.wfile.flush()
        while data := self.connection.recv(65_536):
            self.write(data)
        self.close_connection = True

    def serve_counts(self) -> None:
        self.answer(dict(counts))

    def serve_die(self) -> None:
        os.kill(os.getpid(), signal.SIGKILL)


class Server(ThreadingHTTPServer):
    request_queue_size = 512


if __name__ == "__main__":
    server = HTTPServer if os.environ.get("THREADS") == "1" else Server
    server(("127.0.0.1", int(os.environ["MASTER_PORT"])), Handler).serve_forever()
