"""Limits the rate at which a site's store sends, with a UDP relay on loopback."""

import socket
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from spillway_e2e.data.lab import daemon
from spillway_e2e.harness import Site

DATAGRAM_BYTES_MAX = 65_536
BUFFER_BYTES = 4 << 20


class SlowStore:
    """Restarts the store `s1` behind the relay."""

    def __init__(self, site: Site) -> None:
        # For each reader; zero for no limit.
        self.bytes_per_second = 0
        self.sent_bytes = 0
        self._is_closed = False
        self._clients: dict[tuple[str, int], socket.socket] = {}
        store = daemon(site, "s1")
        listen = next(flag for flag in store.command if flag.startswith("--listen="))
        self._store = ("127.0.0.1", int(listen.rpartition(":")[2]))
        self._front = self._serve(self._forward)
        address = f"127.0.0.1:{self._front.getsockname()[1]}"
        store.stop()
        store.command.append(f"--advertise={address}")
        store.start()
        site.wait_until("s1 is behind the relay", lambda: address in site.run("store", "ls", "-o", "json"))

    def close(self) -> None:
        self._is_closed = True

    def _serve(self, handle: Callable[[bytes, tuple[str, int]], None]) -> socket.socket:
        server = socket.socket(type=socket.SOCK_DGRAM)
        server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, BUFFER_BYTES)
        server.bind(("127.0.0.1", 0))
        server.settimeout(1)
        threading.Thread(target=self._receive, args=(server, handle), daemon=True).start()
        return server

    def _receive(self, server: socket.socket, handle: Callable[[bytes, tuple[str, int]], None]) -> None:
        with server:
            while not self._is_closed:
                with suppress(OSError):
                    handle(*server.recvfrom(DATAGRAM_BYTES_MAX))

    def _forward(self, datagram: bytes, client: tuple[str, int]) -> None:
        if client not in self._clients:
            self._clients[client] = self._serve(partial(self._answer, client))
        self._clients[client].sendto(datagram, self._store)

    def _answer(self, client: tuple[str, int], datagram: bytes, _store: tuple[str, int]) -> None:
        if rate := self.bytes_per_second:
            time.sleep(len(datagram) / rate)
        self.sent_bytes += len(datagram)
        self._front.sendto(datagram, client)
