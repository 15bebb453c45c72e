"""An S3 server for what SeaweedFS cannot do: it holds any key, as Amazon S3 does, and fails on request."""

import base64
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
        # As under a default retention of Object Lock, each write needs a checksum.
        self.is_locked = False
        # The second part of an upload gets this many answers "SlowDown".
        self.slow_downs = 0
        self.uploads = 0
        self.parts: dict[int, bytes] = {}
        self.paths: list[str] = []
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
            self.send_object(self.key())

    def do_HEAD(self) -> None:
        self.answer(HTTPStatus.NOT_FOUND)

    def do_DELETE(self) -> None:
        self.answer(HTTPStatus.NO_CONTENT)

    def do_PUT(self) -> None:
        bucket = self.server
        bucket.paths.append(self.path)
        content = self.rfile.read(int(self.headers["Content-Length"]))
        part = int(parse_qs(urlsplit(self.path).query).get("partNumber", ["0"])[0])
        checksum = base64.b64encode(hashlib.sha256(content).digest()).decode()
        if bucket.is_locked and self.headers.get("x-amz-checksum-sha256") != checksum:
            self.answer(HTTPStatus.BAD_REQUEST, b"<Error><Code>InvalidRequest</Code></Error>")
            return
        if part == 2 and bucket.slow_downs:
            bucket.slow_downs -= 1
            self.answer(HTTPStatus.SERVICE_UNAVAILABLE, b"<Error><Code>SlowDown</Code></Error>")
            return
        if part:
            bucket.parts[part] = content
        else:
            bucket.objects[self.key()] = content
        self.answer(HTTPStatus.OK, headers={"ETag": entity_tag(content), "x-amz-checksum-sha256": checksum})

    def do_POST(self) -> None:
        """Begins or completes the only multipart upload."""
        bucket = self.server
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if "uploadId" in self.path:
            bucket.objects[self.key()] = b"".join(content for _, content in sorted(bucket.parts.items()))
            self.answer(HTTPStatus.OK, b"<Result><ETag>whole</ETag></Result>")
            return
        bucket.uploads += 1
        self.answer(HTTPStatus.OK, b"<Result><UploadId>1</UploadId></Result>")

    def key(self) -> str:
        return unquote(urlsplit(self.path).path.split("/", 2)[2])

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
