"""Runs as a job or as a machine's service. Listens and connects as the files in its directory request.

Usage: actor.py NAME. A server answers with NAME and its rank. An endpoint is `tcp HOST PORT`, `udp HOST PORT`
or `abstract NAME`, and may have variables.
"""

import json
import os
import socket
import struct
import subprocess
import sys
import threading
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

RANK = os.environ.get("RANK", "0")
TIMEOUT_SECONDS = 10
received: list[str] = []


@dataclass
class Endpoint:
    socket: socket.socket
    address: Any

    @classmethod
    def parse(cls, text: str) -> "Endpoint":
        protocol, host, *port = os.path.expandvars(text).split()
        if protocol == "abstract":
            return cls(socket.socket(socket.AF_UNIX), f"\0{host}")
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        kind = socket.SOCK_STREAM if protocol == "tcp" else socket.SOCK_DGRAM
        return cls(socket.socket(family, kind), (host, int(port[0])))


def serve(server: socket.socket) -> None:
    name = f"{sys.argv[1]}{RANK}".encode()
    while True:
        with suppress(OSError):
            if server.type == socket.SOCK_DGRAM:
                data, sender = server.recvfrom(100)
                received.append(data.decode(errors="replace"))
                server.sendto(name, sender)
                continue
            with server.accept()[0] as connection:
                received.append(connection.recv(100).decode())
                connection.send(name)


def listen(text: str) -> str:
    endpoint = Endpoint.parse(text)
    endpoint.socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    endpoint.socket.bind(endpoint.address)
    if endpoint.socket.type == socket.SOCK_STREAM:
        endpoint.socket.listen()
    threading.Thread(target=serve, args=[endpoint.socket], daemon=True).start()
    return ""


def connect(text: str) -> str:
    """Returns the server's name, or nothing. A fourth word is the source port."""
    endpoint = Endpoint.parse(text)
    with endpoint.socket as client, suppress(OSError):
        client.settimeout(TIMEOUT_SECONDS)
        for port in text.split()[3:]:
            client.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            # Closing waits for the last acknowledgement. Until then, the port cannot connect again.
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, TIMEOUT_SECONDS))
            client.bind(("", int(port)))
        client.connect(endpoint.address)
        client.send(sys.argv[1].encode())
        name = client.recv(100).decode()
        if text.split()[3:]:
            # The server closes first, so that its socket is the one in `TIME_WAIT`.
            client.recv(1)
        return name
    return ""


def handle(verb: str, text: str) -> str:
    if verb == "exit":
        sys.exit()
    if verb == "shell":
        return subprocess.getoutput(text)
    if verb == "received":
        return str(received.count(text))
    return listen(text) if verb == "listen" else connect(text)


def main() -> None:
    request = Path(f"request-{RANK}")
    while True:
        time.sleep(0.05)
        if request.exists():
            verb, *texts = json.loads(request.read_text())
            request.write_text(json.dumps([handle(verb, text) for text in texts]))
            request.rename(f"answer-{RANK}")


if __name__ == "__main__":
    main()
