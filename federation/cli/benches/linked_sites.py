"""Two sites with stores, in two network namespaces, joined by a slow link."""

import fcntl
import json
import os
import signal
import struct
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

DELAY_MS = 25
MBIT = 500
CONTROLLERS = 3
FIRST_PORT = 7101
COUNTER = f"""
table inet bench {{
    counter controllers {{}}
    chain input {{
        type filter hook input priority 0
        udp dport {FIRST_PORT}-{FIRST_PORT + CONTROLLERS - 1} counter name controllers
    }}
}}
"""
LINK_SOURCE = Path(__file__).resolve().parents[1] / "examples/slow_link.rs"
TUNSETIFF = 0x400454CA
IFF_TUN_NO_PI = 0x1001
PATIENCE_S = 900

Process = subprocess.Popen[bytes]


def wait_until(what: str, condition: Callable[[], object], pause: float = 0.05) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(what)
        time.sleep(pause)


class LinkedSite:
    """Three controllers, a store and one node, in a network namespace."""

    def __init__(self, name: str, address: str, programs: Path, directory: Path) -> None:
        self.name = name
        self.address = address
        self.programs = programs
        self.directory = directory / name
        self.namespace = f"spillway-{os.getpid()}-{name}"
        self.device = f"sw{os.getpid()}{name}"[:15]
        self.daemons: dict[str, Process] = {}

    def create_network(self) -> int:
        """Returns the descriptor of the TUN device that leads to the other site."""
        self.directory.mkdir()
        tun = os.open("/dev/net/tun", os.O_RDWR)
        fcntl.ioctl(tun, TUNSETIFF, struct.pack("16sH", self.device.encode(), IFF_TUN_NO_PI))
        subprocess.run(["ip", "netns", "add", self.namespace], check=True)
        subprocess.run(["ip", "link", "set", self.device, "netns", self.namespace], check=True)
        for command in [
            "link set lo up",
            f"address add {self.address}/24 dev {self.device}",
            f"link set {self.device} txqueuelen 5000 up",
        ]:
            subprocess.run(["ip", "-n", self.namespace, *command.split()], check=True)
        subprocess.run(self.inside("nft", "-f", "-"), input=COUNTER, text=True, check=True)
        return tun

    def start(self, *flags: str) -> None:
        for number in range(CONTROLLERS):
            place = ["--listen", f"{self.address}:{FIRST_PORT + number}", "--dir", str(self.directory / f"c{number}")]
            found = ["init", "--site", self.name, "--trust=declared", "--no-store", *flags]
            self.run(*(["controller", "add"] if number else found), *place)
            self.start_daemon(f"c{number}", "federation", "serve", *place[2:])
        token = self.directory / "token"
        token.write_text(self.run("node", "enroll", "n1"))
        agent = ["--dir", str(self.directory / "n1"), "--token-file", str(token), "--declare=b200:8"]
        self.start_daemon("agent", "gpu-agent", "run", *agent)
        self.start_store()
        wait_until("the store is up", lambda: [it for it in self.items("store", "ls") if it["state"] == "up"])

    def start_store(self, size: str = "100Gi") -> None:
        directory = str(self.directory / "store")
        self.start_daemon("store", "federation", "store", "serve", "--dir", directory, "--max", size)

    def kill_store(self) -> None:
        self.daemons["store"].kill()
        self.daemons["store"].wait()

    def inside(self, *command: str) -> list[str]:
        return ["nsenter", f"--net=/run/netns/{self.namespace}", *command]

    def environment(self) -> dict[str, str]:
        return os.environ | {"SPILLWAY_CONFIG": str(self.directory / "config.toml")}

    def start_daemon(self, name: str, program: str, *arguments: str) -> None:
        command = self.inside(str(self.programs / program), *arguments)
        with (self.directory / f"{name}.log").open("ab") as log:
            self.daemons[name] = subprocess.Popen(command, env=self.environment(), stderr=log)

    def run(self, *arguments: str, stdin: str = "") -> str:
        command = self.inside(str(self.programs / "federation"), f"--timeout={PATIENCE_S}s", *arguments)
        done = subprocess.run(command, input=stdin, env=self.environment(), capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise RuntimeError(f"{arguments}: {done.stderr}")
        return done.stdout

    def json(self, *arguments: str) -> Any:
        return json.loads(self.run(*arguments, "-o", "json"))

    def items(self, *arguments: str) -> list[Any]:
        return list(self.json(*arguments)["items"])

    def link_bytes(self, direction: str) -> int:
        """The bytes that the site has `received` from the link, or `sent` to it."""
        table = Path(f"/proc/{self.daemons['c0'].pid}/net/dev").read_text()
        columns = table.split(f"{self.device}:")[1].split()
        return int(columns[0 if direction == "received" else 8])

    def controller_bytes(self) -> int:
        """The bytes that the controllers have received from anyone."""
        listed = subprocess.check_output(self.inside("nft", "--json", "list", "counters"))
        return sum(int(it["counter"]["bytes"]) for it in json.loads(listed)["nftables"] if "counter" in it)

    def elections(self) -> int:
        return max(int(controller["term"]) for controller in self.items("controller", "ls"))

    def stop(self) -> None:
        for daemon in reversed(self.daemons.values()):
            daemon.send_signal(signal.SIGINT)
            daemon.wait()
        subprocess.run(["ip", "netns", "delete", self.namespace], check=False)


class LinkedSites:
    """A home, and a host that lends all its GPUs."""

    def __init__(self, programs: Path, directory: Path) -> None:
        self.directory = directory
        self.home = LinkedSite("berlin", "10.77.0.1", programs, directory)
        self.host = LinkedSite("giga", "10.77.0.2", programs, directory)
        self.link: list[Process] = []

    def start(self) -> None:
        program = self.directory / "slow_link"
        subprocess.run(["rustc", "-O", "--edition=2024", "-o", program, LINK_SOURCE], check=True)
        devices = [self.home.create_network(), self.host.create_network()]
        for source, target in [devices, reversed(devices)]:
            command = ["nice", "-n", "-10", str(program), str(DELAY_MS), str(MBIT)]
            self.link.append(subprocess.Popen(command, stdin=source, stdout=target))
        self.home.start()
        self.host.start("--lend=all=8")
        self.home.run("join", "-", stdin=self.host.run("invite"))

    def controller_bytes(self) -> int:
        return self.home.controller_bytes() + self.host.controller_bytes()

    def set_link(self, is_up: bool) -> None:
        """A cut drops all packets without an error for their sender."""
        for site, other in [(self.home, self.host), (self.host, self.home)]:
            route = ["route", "delete" if is_up else "add", other.address, "dev", "lo"]
            subprocess.run(["ip", "-n", site.namespace, *route], check=True)

    def stop(self) -> None:
        for direction in self.link:
            direction.kill()
            direction.wait()
        self.host.stop()
        self.home.stop()
