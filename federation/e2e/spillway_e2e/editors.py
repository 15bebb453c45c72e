"""`scp`, `sftp`, `ssh -R` and the connection of an editor, with each kind of sandbox and network."""

import os
import shlex
import shutil
import socket
import socketserver
import struct
import subprocess
import tempfile
import threading
from pathlib import Path

from spillway_e2e.harness import NODE_FLAGS, REPOSITORY, Site, free_port
from spillway_e2e.sessions.lab import PATIENCE_S, SessionTest
from spillway_e2e.sessions.test_ports import exchange, server

# Opens all connections before it uses the first.
CLIENTS = """
import os, socket, sys
port, count, size = map(int, sys.argv[1:])
for connection in [socket.create_connection(("localhost", port)) for _ in range(count)]:
    data = os.urandom(size)
    connection.sendall(data)
    connection.shutdown(socket.SHUT_WR)
    assert connection.makefile("rb").read() == data
"""


class Echo(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        self.wfile.write(self.rfile.read())


def clients(port: int, count: int = 1, size: int = 100) -> str:
    return f"python3 -c {shlex.quote(CLIENTS)} {port} {count} {size}"


def describe(folder: Path) -> dict[Path, object]:
    return {
        path.relative_to(folder): (path.stat().st_mode, int(path.stat().st_mtime), path.is_dir() or path.read_bytes())
        for path in folder.rglob("*")
    }


class EditorTest(SessionTest):
    def setUp(self) -> None:
        self.folder = Path(tempfile.mkdtemp(dir=self.home.directory))
        self.options = self.ssh()[1:]

    def call(self, program: str, *arguments: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        command = [program, *self.options, *arguments]
        return subprocess.run(
            command, input=stdin, cwd=self.folder, capture_output=True, text=True, check=False, timeout=3 * PATIENCE_S
        )

    def output(self, program: str, *arguments: str, stdin: str = "") -> str:
        done = self.call(program, *arguments, stdin=stdin)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout

    def start_echo(self) -> str:
        echo = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Echo)
        echo.daemon_threads = True
        echo.socket.listen(1_024)
        threading.Thread(target=echo.serve_forever, daemon=True).start()
        self.addCleanup(echo.server_close)
        self.addCleanup(echo.shutdown)
        return f"127.0.0.1:{echo.server_address[1]}"

    def check_copies(self, job: str) -> None:
        tree = self.folder / job
        (tree / "empty").mkdir(parents=True)
        (tree / "weights").write_bytes(os.urandom(9 << 20))
        for name in ["a b", "größe", os.fsdecode(b"\xfe"), os.fsdecode(b"\xff"), *map(str, range(110))]:
            (tree / name).write_bytes(os.fsencode(name))
            (tree / name).chmod(0o750)
            os.utime(tree / name, (1e9, 1e9))
        self.output("scp", "-rp", job, f"{job}.spillway:new")
        self.output("scp", "-rp", f"{job}.spillway:new", f"{job}.back")
        self.assertTrue(describe(tree) == describe(self.folder / f"{job}.back"))

    def check_reverse_port(self, job: str) -> None:
        echo = self.start_echo()
        ssh = [f"-S{self.folder}/{job[-8:]}", f"{job}.spillway"]
        master = self.on_terminal(["ssh", *self.options, "-M", *ssh])
        master.await_shell()
        port = int(self.output("ssh", "-Oforward", f"-R0:{echo}", *ssh))
        self.output("ssh", *ssh, clients(port, count=200))
        self.output("ssh", *ssh, clients(port, size=9 << 20))
        self.assertEqual(exchange(port, b"from the node"), b"")
        self.assertIn("already in use", self.call("ssh", f"-R{port}:{echo}", f"{job}.spillway", "true").stderr)

        port = free_port()
        for _ in range(2):
            self.output("ssh", "-Oforward", f"-R{port}:{echo}", *ssh)
            self.output("ssh", *ssh, clients(port))
            self.output("ssh", "-Ocancel", f"-R{port}:{echo}", *ssh)
            self.assertIn("ConnectionRefusedError", self.call("ssh", *ssh, clients(port)).stderr)
        self.output("ssh", "-Oforward", f"-R{port}:127.0.0.1:{free_port()}", *ssh)
        self.assertNotEqual(self.call("ssh", *ssh, clients(port)).returncode, 0)
        master.kill()
        self.home.wait_until("the port closes", lambda: b"ConnectionRefused" in self.exec(job, clients(port)).stderr)


class IsolatedJobs(EditorTest):
    @classmethod
    def start_site(cls, name: str, nodes: int, *flags: str) -> Site:
        return super().start_site(name, nodes, "--run-as=pool", *flags)

    def test_scp_copies_trees_at_home_and_at_a_peer(self) -> None:
        self.check_copies(self.start_job("sleep 1000", "--env=LD_PRELOAD=/absent.so"))
        self.check_copies(self.start_guest())

    def test_sftp_resumes_replaces_and_links(self) -> None:
        job = self.start_guest()
        data = os.urandom(1 << 20)
        (self.folder / "whole").write_bytes(data)
        (self.folder / "part").write_bytes(data[:1_000])
        commands = "put part new; reput -f whole new; put part old; rename new old; ln -s old soft; ln old hard;"
        commands += "chmod 600 hard; reget soft part; mkdir d; rmdir d; ls -l; df; rm hard"
        printed = self.output("sftp", "-b-", f"{job}.spillway", stdin=commands.replace(";", "\n"))
        self.assertRegex(printed, r"-rw------- +2 .* 1048576 .* old\n(?s:.*)%Capacity")
        self.assertTrue((self.folder / "part").read_bytes() == data)
        self.assertEqual(self.exec(job, "test -O old && readlink soft").stdout, b"old\n")

    def test_sftp_has_only_the_view_and_the_rights_of_the_job(self) -> None:
        job = self.start_guest()
        (self.folder / "outside").touch()
        self.exec(job, f"ln -s {self.folder}/outside link; touch closed; chmod 0 closed")
        self.assertIn("No such file", self.call("scp", f"{job}.spillway:link", ".").stderr)
        self.assertIn("Permission denied", self.call("scp", f"{job}.spillway:closed", ".").stderr)
        (self.folder / "data").write_text("data")
        self.assertIn("No space left", self.call("scp", "data", f"{job}.spillway:/dev/full").stderr)

    def test_reverse_port_in_an_own_network(self) -> None:
        self.check_reverse_port(self.start_job())

    def test_reverse_port_behind_the_filter_of_a_gang(self) -> None:
        self.check_reverse_port(self.start_guest("sleep 1000", "--nodes=2"))

    def test_piped_script_starts_a_server_that_socks_reaches(self) -> None:
        """VS Code connects in this way."""
        socks = free_port()
        port = free_port()
        ssh = shlex.join(["ssh", *self.options, "-T", f"-D{socks}", f"{self.start_guest()}.spillway", "bash"])
        script = f"mkdir ~/.editor-server && ({server(port)}) &\nwait\n"
        self.on_terminal(["sh", "-c", f'printf %s "$0" | {ssh}', script]).expect("listens")
        with socket.create_connection(("127.0.0.1", socks), PATIENCE_S) as connection:
            connection.sendall(struct.pack("!BBH4sx", 4, 1, port, socket.inet_aton("127.0.0.1")))
            connection.recv(8, socket.MSG_WAITALL)
            connection.shutdown(socket.SHUT_WR)
            self.assertEqual(connection.makefile("rb").read(), b"giga")


class Containers(EditorTest):
    @classmethod
    def start_site(cls, name: str, nodes: int, *flags: str) -> Site:
        return super().start_site(name, 0, "--run-as=pool", *flags)

    def test_image_needs_no_shell_and_no_library(self) -> None:
        self.home.directory.chmod(0o711)
        self.folder.chmod(0o755)
        archive = self.folder / "image.tar"
        build = REPOSITORY / "gpu-agent/daemon/tests/images/build.sh"
        subprocess.run([build, archive, "{}", "cp /bin/busybox .; echo weights >model"], check=True)
        # The job's user may not read the agent's program.
        Path(shutil.copy(str(shutil.which("gpu-agent")), self.folder)).chmod(0o700)
        self.home.add_node("b1", *NODE_FLAGS, f"--mounts={self.folder}", programs=self.folder)
        flags = [f"--image=oci-archive:{archive}", "--gpus=0"]
        job = self.home.run("job", "run", "-o", "name", *flags, "--", "/busybox", "sleep", "1000").strip()
        self.await_state(job, "running")
        self.check_copies(job)
        self.output("scp", f"{job}.spillway:/model", ".")
        self.assertEqual((self.folder / "model").read_text(), "weights\n")
        self.on_terminal(["ssh", *self.options, "-N", f"-R8000:{self.start_echo()}", f"{job}.spillway"])
        connect = ["job", "exec", job, "--", "/busybox", "nc", "127.0.0.1", "8000"]
        self.home.wait_until("the port answers", lambda: self.home.call(*connect, stdin="hello").stdout == "hello")


class PlainJobs(EditorTest):
    @classmethod
    def start_site(cls, name: str, nodes: int, *flags: str) -> Site:
        return super().start_site(name, 1, "--run-as=agent", *flags)

    def test_copies_and_reverse_ports(self) -> None:
        job = self.start_job()
        self.check_copies(job)
        self.check_reverse_port(job)

    def test_other_jobs_cannot_use_a_reverse_port(self) -> None:
        port = free_port()
        job = self.start_job()
        with socket.create_server(("127.0.0.1", 0)) as of_user:
            forward = f"-R*:{port}:127.0.0.1:{of_user.getsockname()[1]}"
            ssh = self.on_terminal(["ssh", *self.options, forward, f"{job}.spillway"])
            ssh.await_shell()
            self.assertNotEqual(self.exec(self.start_job(), clients(port)).returncode, 0)
            ssh.expect("was refused")
            of_user.setblocking(False)
            self.assertRaises(BlockingIOError, of_user.accept)
        self.home.run("job", "cancel", job)
        self.assertNotEqual(ssh.exit_code(), 0)
