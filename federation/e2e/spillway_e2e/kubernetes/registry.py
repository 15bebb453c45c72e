"""Real registries in the cluster's network, with a token service, a blob store and a proxy."""

import base64
import hashlib
import json
import os
import secrets
import select
import socket
import ssl
import subprocess
import threading
import time
import urllib.parse
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import ClassVar

from spillway_e2e.harness import Daemon, Site, free_port
from spillway_e2e.kubernetes import images

# This address of the cluster's bridge stands for another machine.
REMOTE = "10.200.1.1"
LOGIN = base64.b64encode(f"ada:{secrets.token_hex()}".encode()).decode()
MANIFEST = "application/vnd.oci.image.manifest.v1+json"
INDEX = "application/vnd.oci.image.index.v1+json"
CERTIFICATES = f"""
request='openssl req -x509 -newkey rsa:2048 -nodes'
$request -subj /CN=authority -keyout authority.key -out authority.crt
$request -subj /CN=registry -keyout registry.key -out registry.crt -CA authority.crt -CAkey authority.key \\
    -addext subjectAltName=IP:{REMOTE} -addext basicConstraints=CA:FALSE
"""


def lab_file(name: str) -> Path:
    return Path(os.environ["LAB"]) / name


def create_authority() -> None:
    """The programs that start afterwards trust it."""
    subprocess.run(["sh", "-ec", CERTIFICATES], cwd=lab_file("."), check=True, capture_output=True)
    os.environ["SSL_CERT_FILE"] = str(lab_file("authority.crt"))


def encode(data: bytes) -> bytes:
    return base64.urlsafe_b64encode(data).rstrip(b"=")


def sign_token(service: str, access: object) -> str:
    certificate = ssl.PEM_cert_to_DER_cert(lab_file("registry.crt").read_text())
    header = {"alg": "RS256", "x5c": [base64.b64encode(certificate).decode()]}
    claims = {"iss": "lab", "aud": service, "exp": int(time.time()) + 600, "access": access}
    text = b".".join(encode(json.dumps(part).encode()) for part in [header, claims])
    signature = subprocess.check_output(["openssl", "dgst", "-sha256", "-sign", lab_file("registry.key")], input=text)
    return (text + b"." + encode(signature)).decode()


class Services(BaseHTTPRequestHandler):
    tunnels: ClassVar[list[str]] = []

    def do_GET(self) -> None:
        url = urllib.parse.urlparse(self.path)
        if url.path == "/token":
            self.answer(200, self.token(urllib.parse.parse_qs(url.query)))
        elif url.path.startswith("/v2/"):
            self.answer(200, b'{"manifests": "confidential"}' + b" " * (5 << 20 if "huge" in url.path else 0))
        elif "Authorization" in self.headers and "ureq" in self.headers["User-Agent"]:
            self.answer(400, b"the engine has sent the registry's token to the blob store")
        else:
            self.answer(200, lab_file(f"registry{url.path}").read_bytes())

    def token(self, query: dict[str, list[str]]) -> bytes:
        """Only the repository `public` needs no login."""
        names = [scope.split(":")[1] for scope in query.get("scope", [])]
        allowed = [name for name in names if name == "public" or self.headers["Authorization"] == f"Basic {LOGIN}"]
        access = [{"type": "repository", "name": name, "actions": ["pull"]} for name in allowed]
        return json.dumps({"token": sign_token(query["service"][0], access)}).encode()

    def do_POST(self) -> None:
        """This answer makes containerd ask for its token with GET."""
        self.rfile.read(int(self.headers["Content-Length"]))
        self.answer(404, b"")

    def do_CONNECT(self) -> None:
        self.tunnels.append(self.path)
        with socket.create_connection((REMOTE, int(self.path.removeprefix(f"{REMOTE}:")))) as server:
            self.answer(200, b"")
            peers = {server: self.connection, self.connection: server}
            while True:
                source = select.select(list(peers), [], [])[0][0]
                if not (data := source.recv(65536)):
                    return
                peers[source].sendall(data)

    def answer(self, status: int, body: bytes) -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        pass


def serve(*, has_tls: bool) -> str:
    server = ThreadingHTTPServer((REMOTE, 0), Services)
    if has_tls:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(lab_file("registry.crt"), lab_file("registry.key"))
        server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"{REMOTE}:{server.server_port}"


class Registry:
    """All registries share their storage. A secure one has TLS and tokens, and redirects to a blob store."""

    def __init__(self, site: Site, *, is_secure: bool = False) -> None:
        self.address = f"{REMOTE if is_secure else '127.0.0.1'}:{free_port()}"
        http: dict[str, object] = {"addr": self.address}
        storage = {"filesystem": {"rootdirectory": str(lab_file("registry"))}}
        config: dict[str, object] = {"version": "0.1", "storage": storage, "http": http}
        if is_secure:
            services = f"https://{serve(has_tls=True)}"
            http["tls"] = {"certificate": str(lab_file("registry.crt")), "key": str(lab_file("registry.key"))}
            token = {"realm": f"{services}/token", "service": "lab registry", "issuer": "lab"}
            config["auth"] = {"token": {**token, "rootcertbundle": str(lab_file("authority.crt"))}}
            config["middleware"] = {"storage": [{"name": "redirect", "options": {"baseurl": services}}]}
        file = site.directory / f"registry-{self.address}"
        file.write_text(json.dumps(config))
        self.daemon = Daemon(site, file.name, ["docker-registry", "serve", str(file)])
        site.wait_until("the registry listens", lambda: "listening on" in self.daemon.log.read_text())

    def push(self, name: str, media: str = "v2s2", **settings: object) -> str:
        """Returns the whole name of the image."""
        image = f"{self.address}/{name}"
        archive = lab_file("pushed.tar")
        images.write_image(archive, image, images.layer_of(lab_file("busybox")), **settings)
        copy = ["skopeo", "copy", "--quiet", "--dest-tls-verify=false", f"--format={media}"]
        subprocess.run([*copy, f"docker-archive:{archive}", f"docker://{image}"], check=True)
        return image

    def push_index(self, name: str, architectures: list[str]) -> str:
        """Each image of the index prints its architecture."""
        base = f"http://{self.address}/v2/{name}/manifests"
        entries = []
        for architecture in architectures:
            self.push(f"{name}:{architecture}", "oci", Entrypoint=["echo", architecture])
            request = urllib.request.Request(f"{base}/{architecture}", headers={"Accept": MANIFEST})
            with urllib.request.urlopen(request) as answer:
                manifest = answer.read()
            digest = f"sha256:{hashlib.sha256(manifest).hexdigest()}"
            platform = {"os": "linux", "architecture": architecture}
            entries.append({"mediaType": MANIFEST, "digest": digest, "size": len(manifest), "platform": platform})
        index = json.dumps({"schemaVersion": 2, "mediaType": INDEX, "manifests": entries}).encode()
        request = urllib.request.Request(f"{base}/latest", index, {"Content-Type": INDEX}, method="PUT")
        urllib.request.urlopen(request).close()
        return f"{self.address}/{name}"

    def lookups(self, name: str) -> int:
        """Counts the requests of engines for the manifests of a repository."""
        lines = self.daemon.log.read_text().splitlines()
        return sum(f'"GET /v2/{name}/manifests/' in line and "ureq" in line for line in lines)
