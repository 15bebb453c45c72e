"""Two sites with stores, in two network namespaces, joined by a link."""

import fcntl
import json
import os
import struct
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from spillway_e2e.harness import REPOSITORY, Site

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
LINK_SOURCE = REPOSITORY / "federation/cli/examples/slow_link.rs"
TUNSETIFF = 0x400454CA
IFF_TUN_NO_PI = 0x1001
PATIENCE_S = 900


@dataclass(frozen=True)
class Link:
    # In each direction. A link without a delay is a veth pair, and has no rate limit.
    delay_ms: int = DELAY_MS
    mbit: int = MBIT
    # It also applies within each site.
    mtu: int = 1_500


class LinkedSite(Site):
    """Controllers, a store and one node, in a network namespace."""

    def __init__(self, name: str, address: str, programs: Path, directory: Path) -> None:
        super().__init__(name=name, programs=programs, directory=directory / name, flags=[f"--timeout={PATIENCE_S}s"])
        self.patience_seconds = PATIENCE_S
        self.pause_seconds = 0.05
        self.address = address
        self.namespace = f"spillway-{os.getpid()}-{name}"
        self.device = f"sw{os.getpid()}{name}"[:15]
        self.wrapper = ["nsenter", f"--net=/run/netns/{self.namespace}"]

    def create_tun(self) -> int:
        """Returns the descriptor of the TUN device that leads to the other site."""
        tun = os.open("/dev/net/tun", os.O_RDWR)
        fcntl.ioctl(tun, TUNSETIFF, struct.pack("16sH", self.device.encode(), IFF_TUN_NO_PI))
        return tun

    def create_network(self, mtu: int) -> None:
        self.directory.mkdir()
        subprocess.run(["ip", "netns", "add", self.namespace], check=True)
        subprocess.run(["ip", "link", "set", self.device, "netns", self.namespace], check=True)
        for command in [
            f"link set lo mtu {mtu} up",
            f"address add {self.address}/24 dev {self.device}",
            f"link set {self.device} mtu {mtu} txqueuelen 5000 up",
        ]:
            subprocess.run(["ip", "-n", self.namespace, *command.split()], check=True)
        subprocess.run(self.inside("nft", "-f", "-"), input=COUNTER, text=True, check=True)

    def start(self, controllers: int, *flags: str) -> None:
        self.found("c0", f"--listen={self.address}:{FIRST_PORT}", "--no-store", *flags)
        for number in range(1, controllers):
            self.add_controller(f"c{number}", f"--listen={self.address}:{FIRST_PORT + number}")
        self.add_node("n1")
        self.store = self.start_store("--max=100Gi")
        self.wait_for_store()

    def refuse_inbound(self) -> None:
        rule = f"add rule inet bench input iifname {self.device} ct state new drop"
        subprocess.run(self.inside("nft", rule), check=True)

    def restart_store(self, size: str = "100Gi") -> None:
        self.store.stop()
        self.store = self.start_store(f"--max={size}")

    def inside(self, *command: str) -> list[str]:
        return [*self.wrapper, *command]

    def link_bytes(self, direction: str) -> int:
        """The bytes that the site has `received` from the link, or `sent` to it."""
        table = Path(f"/proc/{self.controllers[0].process.pid}/net/dev").read_text()
        columns = table.split(f"{self.device}:")[1].split()
        return int(columns[0 if direction == "received" else 8])

    def controller_bytes(self) -> int:
        """The bytes that the controllers have received from anyone."""
        listed = subprocess.check_output(self.inside("nft", "--json", "list", "counters"))
        return sum(int(it["counter"]["bytes"]) for it in json.loads(listed)["nftables"] if "counter" in it)

    def elections(self) -> int:
        return max(int(controller["term"]) for controller in self.items("controller", "ls"))


class LinkedSites:
    """A home, and a host that lends all its GPUs."""

    def __init__(self, programs: Path, directory: Path) -> None:
        self.directory = directory
        self.home = LinkedSite("berlin", "10.77.0.1", programs, directory)
        self.host = LinkedSite("giga", "10.77.0.2", programs, directory)
        self.link: list[subprocess.Popen[bytes]] = []

    def start(
        self,
        is_one_way: bool = False,
        link: Link | None = None,
        controllers: int = CONTROLLERS,
        flags: Sequence[str] = (),
    ) -> None:
        """With `is_one_way`, the host cannot dial the home. Both sites are founded with the `flags`."""
        link = link or Link()
        self.create_link(link)
        self.home.create_network(link.mtu)
        self.host.create_network(link.mtu)
        if is_one_way:
            self.home.refuse_inbound()
        self.home.start(controllers, *flags)
        self.host.start(controllers, "--lend=all=8", *flags)
        self.home.join(self.host)

    def create_link(self, link: Link) -> None:
        if link.delay_ms == 0:
            pair = f"ip link add {self.home.device} type veth peer name {self.host.device}"
            subprocess.run(pair.split(), check=True)
            return
        program = self.directory / "slow_link"
        subprocess.run(["rustc", "-O", "--edition=2024", "-o", program, LINK_SOURCE], check=True)
        devices = [self.home.create_tun(), self.host.create_tun()]
        for source, target in [devices, reversed(devices)]:
            command = ["nice", "-n", "-10", str(program), str(link.delay_ms), str(link.mbit)]
            self.link.append(subprocess.Popen(command, stdin=source, stdout=target))

    def controller_bytes(self) -> int:
        return self.home.controller_bytes() + self.host.controller_bytes()

    def set_link(self, is_up: bool) -> None:
        """A cut drops all packets without an error for their sender."""
        for site, other in [(self.home, self.host), (self.host, self.home)]:
            route = ["route", "delete" if is_up else "add", other.address, "dev", "lo"]
            subprocess.run(["ip", "-n", site.namespace, *route], check=True)

    def close(self) -> None:
        for direction in self.link:
            direction.kill()
            direction.wait()
        for site in [self.host, self.home]:
            site.close()
            subprocess.run(["ip", "netns", "delete", site.namespace], check=False)
