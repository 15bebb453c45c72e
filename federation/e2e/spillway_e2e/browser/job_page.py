"""A job's server without any protection of its own. `/seen` lists the requests that it has received."""

import base64
import hashlib
import json
import os
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl

WEB_SOCKET_GUID = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
seen: list[str] = []


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        seen.append(f"{self.requestline}\n{self.headers}")
        if key := self.headers["Sec-WebSocket-Key"]:
            accept = base64.b64encode(hashlib.sha1((key + WEB_SOCKET_GUID).encode()).digest()).decode()
            self.begin(101, {"Connection": "Upgrade", "Upgrade": "websocket", "Sec-WebSocket-Accept": accept})
            self.rfile.read()
        elif self.path == "/stream":
            self.begin(200, {"Content-Type": "text/event-stream", "Transfer-Encoding": "chunked"})
            self.rfile.read()
        elif self.path == "/seen":
            self.answer("application/json", json.dumps(seen))
        elif ".js" in self.path:
            self.answer("text/javascript", "")
        else:
            self.answer("text/html", f"<h1>{os.environ['SPILLWAY_JOB_ID']}</h1>")

    def do_POST(self) -> None:
        self.do_GET()

    def answer(self, media_type: str, text: str) -> None:
        """The query names further headers."""
        headers = {"Content-Type": media_type, "Content-Length": str(len(text)), "Access-Control-Allow-Origin": "*"}
        self.begin(200, headers | dict(parse_qsl(self.path.partition("?")[2])))
        self.wfile.write(text.encode())

    def begin(self, status: int, headers: dict[str, str]) -> None:
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()


if __name__ == "__main__":
    ThreadingHTTPServer(("127.0.0.1", int(os.environ["MASTER_PORT"])), Handler).serve_forever()
