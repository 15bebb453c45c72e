"""Two joined sites on loopback, and the clients that enter their jobs."""

import fcntl
import os
import re
import select
import shutil
import struct
import subprocess
import termios
import time
import unittest
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from spillway_e2e.harness import NODE_FLAGS, Site, free_address, free_addresses

PATIENCE_S = 120


def command_line(site: Site, *arguments: str) -> list[str]:
    return [*site.program("federation"), f"--config={site.config}", *site.flags, *arguments]


def count_processes(word: str) -> int:
    """The processes with that argument."""
    count = 0
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            count += word.encode() in path.read_bytes().split(b"\0")
    return count


class Terminal:
    """A program on a terminal of its own."""

    def __init__(self, command: Sequence[str]) -> None:
        self.master, self.device = os.openpty()
        self.resize(30, 100)
        self.process = subprocess.Popen(
            ["setsid", "--ctty", *command], stdin=self.device, stdout=self.device, stderr=self.device
        )
        self.unread = ""

    def resize(self, rows: int, columns: int) -> None:
        fcntl.ioctl(self.master, termios.TIOCSWINSZ, struct.pack("4H", rows, columns, 0, 0))

    def type(self, keys: str) -> None:
        os.write(self.master, keys.encode())

    def expect(self, pattern: str) -> re.Match[str]:
        deadline = time.monotonic() + PATIENCE_S
        while not (match := re.search(pattern, self.unread)):
            has_ended = self.process.poll() is not None
            if select.select([self.master], [], [], 1)[0]:
                self.unread += os.read(self.master, 65_536).decode(errors="replace")
            elif has_ended or time.monotonic() > deadline:
                raise AssertionError(f"no {pattern!r} in {self.unread!r}")
        self.unread = self.unread[match.end() :]
        return match

    def await_shell(self) -> None:
        self.type("echo up$((1 + 1))\n")
        self.expect("up2")

    def exit_code(self) -> int:
        code = self.process.wait(PATIENCE_S)
        if not termios.tcgetattr(self.device)[3] & termios.ICANON:
            raise AssertionError("the terminal was left in raw mode")
        return code

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


class SessionTest(unittest.TestCase):
    """`home` has one node, and `host` lends two. Jobs are isolated where the agents can do that."""

    home: Site
    host: Site

    @classmethod
    def setUpClass(cls) -> None:
        cls.home = cls.start_site("berlin", 1)
        cls.host = cls.start_site("giga", 2, "--lend=all=64")
        for site in [cls.home, cls.host]:
            site.start_store("--max=1Gi", f"--listen={free_address()}")
            site.wait_for_store()
        cls.home.join(cls.host)

    @classmethod
    def start_site(cls, name: str, nodes: int, *flags: str) -> Site:
        site = Site(name=name, patience_seconds=PATIENCE_S, flags=[f"--timeout={PATIENCE_S}s"])
        cls.addClassCleanup(site.close)
        site.found("c1", *free_addresses(), "--no-store", *flags)
        for number in range(1, nodes + 1):
            site.add_node(f"{name[0]}{number}", *NODE_FLAGS)
        return site

    def submit(self, script: str, *flags: str) -> str:
        job = self.home.run("job", "run", "-o", "name", *flags, "--", "sh", "-c", script).strip()
        self.addCleanup(self.home.call, "job", "cancel", job)
        return job

    def start_job(self, script: str = "sleep 1000", *flags: str) -> str:
        job = self.submit(script, *flags)
        self.await_state(job, "running")
        return job

    def start_guest(self, script: str = "sleep 1000", *flags: str) -> str:
        return self.start_job(script, "--site=giga", *flags)

    def await_state(self, job: str, state: str) -> None:
        self.home.wait_until(f"{job} is {state}", lambda: self.home.job(job)["state"] == state)

    def await_log(self, job: str, pattern: str, *flags: str) -> str:
        self.home.wait_until(pattern, lambda: re.search(pattern, self.home.call("job", "logs", job, *flags).stdout))
        return str(re.findall(pattern, self.home.run("job", "logs", job, *flags))[0])

    def exec(self, job: str, script: str, *flags: str, stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
        command = command_line(self.home, "job", "exec", job, *flags, "--", "sh", "-c", script)
        return subprocess.run(command, input=stdin, capture_output=True, check=False, timeout=3 * PATIENCE_S)

    def on_terminal(self, command: Sequence[str]) -> Terminal:
        terminal = Terminal(command)
        self.addCleanup(terminal.kill)
        return terminal

    def terminal(self, *arguments: str) -> Terminal:
        return self.on_terminal(command_line(self.home, "job", *arguments))

    def shell(self, job: str, *flags: str) -> Terminal:
        terminal = self.terminal("exec", job, *flags)
        terminal.await_shell()
        return terminal

    def ssh(self) -> list[str]:
        if not shutil.which("ssh"):
            self.skipTest("needs ssh")
        config = self.home.directory / "ssh_config"
        config.write_text(self.home.run("job", "ssh-config"))
        return ["ssh", "-F", str(config)]
