"""`job port-forward` and `ssh -L`."""

import os
import shlex
import socket
import struct
from contextlib import suppress

from spillway_e2e.harness import free_port
from spillway_e2e.sessions.lab import PATIENCE_S, SessionTest, Terminal

# Answers with its site and the whole request, once the client has closed its direction.
SERVER = """
import os, socketserver, sys
class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        self.wfile.write(os.environ["SPILLWAY_SITE"].encode() + self.rfile.read())
socketserver.TCPServer.allow_reuse_address = True
socketserver.TCPServer.request_queue_size = 128
server = socketserver.ThreadingTCPServer((sys.argv[1], int(sys.argv[2])), Handler)
print("listens at", os.environ["SPILLWAY_SITE"])
server.serve_forever()
"""


def server(port: int | str, address: str = "127.0.0.1") -> str:
    return f"exec python3 -c {shlex.quote(SERVER)} {address} {port}"


def exchange(port: int, request: bytes = b"") -> bytes:
    """Empty if the connection is refused or reset."""
    with suppress(OSError), socket.create_connection(("127.0.0.1", port), PATIENCE_S) as connection:
        connection.sendall(request)
        connection.shutdown(socket.SHUT_WR)
        return connection.makefile("rb").read()
    return b""


def local_port(forwarder: Terminal) -> int:
    return int(forwarder.expect(r"127.0.0.1:(\d+) ")[1])


class Ports(SessionTest):
    def test_forwarder_waits_for_its_job_and_follows_a_recall(self) -> None:
        filler = self.start_job("sleep 1000", "--gpus=8", "--no-spill")
        gate = self.start_guest()
        # Other sites on this machine allocate the same MASTER_PORT.
        address = f"127.77.{os.getpid() // 250 % 250}.{os.getpid() % 250 + 1}"
        job = self.submit(server("$MASTER_PORT", address), f"--after={gate}:any")
        forwarder = self.terminal("port-forward", job)
        port = local_port(forwarder)
        forwarder.expect("which is queued")
        self.home.run("job", "cancel", gate)
        self.await_log(job, "listens at giga")
        for _ in range(100):
            with socket.create_connection(("127.0.0.1", port)) as connection:
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                connection.sendall(b"half")
        data = os.urandom(9 << 20)
        self.assertTrue(exchange(port, data) == b"giga" + data)
        self.home.run("job", "cancel", filler)
        self.host.run("site", "drain", "berlin")
        self.addCleanup(self.host.run, "site", "resume", "berlin")
        self.await_log(job, "listens at berlin")
        self.assertEqual(exchange(port), b"berlin")
        self.home.run("job", "cancel", job)
        forwarder.expect("is cancelled")
        self.assertEqual(forwarder.exit_code(), 125)

    def test_ports_of_other_jobs_and_of_the_node_are_refused(self) -> None:
        port = free_port()
        self.await_log(self.start_job(server(port), "--no-spill"), "listens")
        job = self.start_job("sleep 1000", "--no-spill")
        with socket.create_server(("127.0.0.1", 0)) as of_node:
            for foreign in [port, of_node.getsockname()[1]]:
                forwarder = self.terminal("port-forward", job, f"0:{foreign}")
                self.assertEqual(exchange(local_port(forwarder)), b"")
                forwarder.expect(f"does not listen on port {foreign}")
            of_node.setblocking(False)
            self.assertRaises(BlockingIOError, of_node.accept)
            taken = str(of_node.getsockname()[1])
            self.assertIn("cannot listen on local port", self.home.call("job", "port-forward", job, taken).stderr)

    def test_ssh_forwards_to_a_server_that_its_session_has_started(self) -> None:
        local = free_port()
        remote = free_port()
        host = f"{self.start_guest()}.spillway"
        self.on_terminal([*self.ssh(), "-L", f"{local}:localhost:{remote}", host, server(remote)]).expect("listens")
        data = os.urandom(9 << 20)
        self.assertTrue(exchange(local, data) == b"giga" + data)

    def test_sessions_need_no_controller_and_break_with_their_store(self) -> None:
        remote = free_port()
        job = self.start_guest(server(remote))
        self.await_log(job, "listens")
        shell = self.shell(job)
        forwarder = self.terminal("port-forward", job, f"0:{remote}")
        port = local_port(forwarder)
        forwarder.expect("connected to attempt")
        controllers = self.home.controllers + self.host.controllers
        for controller in controllers:
            controller.stop()
        shell.await_shell()
        self.assertEqual(exchange(port), b"giga")
        for controller in controllers:
            controller.start()
        store = next(it for it in self.host.daemons if it.name == "store")
        store.stop()
        store.start()
        shell.expect("the store of giga was lost")
        self.assertEqual(shell.exit_code(), 125)
        forwarder.expect("connected to attempt")
        self.assertEqual(exchange(port), b"giga")
