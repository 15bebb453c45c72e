"""A read-only S3 server for what SeaweedFS cannot do: it holds any key, as Amazon S3 does, and fails on request."""

import hashlib
import ssl
import threading
from collections.abc import Mapping
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, unquote, urlsplit
from xml.sax.saxutils import escape

from spillway_e2e.harness import free_port


def entity_tag(content: bytes) -> str:
    return f'"{hashlib.sha256(content).hexdigest()}"'


class ScriptedBucket(ThreadingHTTPServer):
    request_queue_size = 64

    def __init__(self, tls: ssl.SSLContext | None = None) -> None:
        super().__init__(("127.0.0.1", free_port()), BucketHandler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_port}"
        self.objects: dict[str, bytes] = {}
        # These objects are written after the next listing.
        self.changes: dict[str, bytes] = {}
        self.listed_sizes: dict[str, int] = {}
        self.redirect = ""
        self.denies = False
        self.is_truncated = False
        self.read_keys: list[str] = []
        # Each request adds its header, or an empty text.
        self.authorizations: list[str] = []
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def close(self) -> None:
        self.shutdown()
        self.server_close()

    def listing(self, prefix: str) -> bytes:
        rows = [
            f"<Contents><Key>{escape(key)}</Key><Size>{self.listed_sizes.get(key, len(content))}</Size>"
            f"<ETag>{entity_tag(content)}</ETag><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
            for key, content in sorted(self.objects.items())
            if key.startswith(prefix)
        ]
        rows.append(f"<IsTruncated>{str(self.is_truncated).lower()}</IsTruncated>")
        self.objects.update(self.changes)
        return f"<ListBucketResult>{''.join(rows)}</ListBucketResult>".encode()


class BucketHandler(BaseHTTPRequestHandler):
    server: ScriptedBucket

    def do_GET(self) -> None:
        bucket = self.server
        url = urlsplit(self.path)
        authorization = self.headers.get("Authorization", "")
        bucket.authorizations.append(authorization)
        if bucket.redirect:
            self.answer(HTTPStatus.TEMPORARY_REDIRECT, headers={"Location": bucket.redirect + self.path})
        elif bucket.denies:
            error = f"<Error><Code>InvalidAccessKeyId</Code><Message>{authorization}</Message></Error>"
            self.answer(HTTPStatus.FORBIDDEN, error.encode())
        elif url.query:
            self.answer(HTTPStatus.OK, bucket.listing(parse_qs(url.query).get("prefix", [""])[0]))
        else:
            self.send_object(unquote(url.path.split("/", 2)[2]))

    def send_object(self, key: str) -> None:
        content = self.server.objects.get(key)
        if content is None:
            self.answer(HTTPStatus.NOT_FOUND)
        elif self.headers.get("If-Match") not in {None, entity_tag(content)}:
            self.answer(HTTPStatus.PRECONDITION_FAILED)
        else:
            self.server.read_keys.append(key)
            self.answer(HTTPStatus.OK, content, {"ETag": entity_tag(content), "Content-Disposition": "größe"})

    def answer(self, status: HTTPStatus, body: bytes = b"", headers: Mapping[str, str] | None = None) -> None:
        self.send_response(status)
        for name, value in {"Content-Length": str(len(body)), **(headers or {})}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        pass
