"""Starts, founds, enrols, awaits and stops real `federation` and `gpu-agent` programs.

Needs Python 3.10 and no package. The module also drives earlier releases, so it passes only flags that they know.
"""

import json
import os
import random
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

REPOSITORY = Path(__file__).resolve().parents[3]
STOP_SECONDS = 300
FIRST_PAUSE_SECONDS = 0.1
# The same ports and blocks as in federation/harness/src/ports.rs.
PORT_BLOCKS = range(11_000, 19_000, 40)
NODE_FLAGS = ["--listen=127.0.0.1:0", "--metrics=127.0.0.1:0", "--address=127.0.0.1"]
# Read once, because tests clear their environment and that of their sites.
DAEMON_VARIABLES = {name: value for name, value in os.environ.items() if name == "SPILLWAY_ELECTION_TIMEOUT"}


class HarnessError(RuntimeError):
    """A command has failed, a daemon has ended, or a wait has timed out."""


def reserve_ports() -> Iterator[int]:
    """Reserves each block by binding an abstract socket with its name, until this process ends."""
    with ExitStack() as reservations:
        for first in PORT_BLOCKS:
            reservation = reservations.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
            with suppress(OSError):
                reservation.bind(f"\0spillway-ports-{first}")
                yield from range(first, first + PORT_BLOCKS.step)


RESERVED_PORTS = reserve_ports()


def free_port() -> int:
    """A port that is free for TCP and UDP. No other test gets it, so it stays free while its daemon restarts."""
    for port in RESERVED_PORTS:
        with suppress(OSError), socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
            tcp.bind(("127.0.0.1", port))
            udp.bind(("127.0.0.1", port))
            return port
    raise HarnessError("all ports for tests are in use")


def free_address() -> str:
    return f"127.0.0.1:{free_port()}"


def free_addresses() -> list[str]:
    """The flags that give a daemon ports of its own."""
    return [f"--listen={free_address()}", f"--metrics={free_address()}"]


def built_programs() -> Path:
    """The runner's BIN_DIR, which it adds to PATH."""
    return Path(str(shutil.which("federation"))).parent


def job_file(name: str, spec: Mapping[str, Any]) -> str:
    return json.dumps({"apiVersion": "spillway/v1", "kind": "Job", "metadata": {"name": name}, "spec": spec})


def write_cdi_file(directory: Path, gpus: int) -> None:
    """Lets containers use declared GPUs, which have no device files."""
    devices = [{"name": str(index)} for index in range(gpus)]
    (directory / "nvidia.json").write_text(json.dumps({"kind": "nvidia.com/gpu", "devices": devices}))


def process_tree(pid: int) -> list[int]:
    tree = [pid]
    with suppress(OSError):
        for thread in list(Path(f"/proc/{pid}/task").iterdir()):
            with suppress(OSError):
                tree += [it for child in (thread / "children").read_text().split() for it in process_tree(int(child))]
    return tree


def send(pids: list[int], how: signal.Signals) -> None:
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, how)


class Daemon:
    """A running controller, agent or store."""

    def __init__(self, site: "Site", name: str, command: list[str]) -> None:
        self.site = site
        self.name = name
        self.command = command
        self.directory = site.directory / name
        self.log = site.directory / f"{name}.log" if site.has_logs else Path(os.devnull)
        self.start()
        site.daemons.append(self)

    def start(self) -> None:
        site = self.site
        environment = {**DAEMON_VARIABLES, **site.environment}
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                self.command, stdout=log, stderr=log, env=environment, start_new_session=site.has_sessions
            )
        self.is_stopped = False

    def stop(self, how: signal.Signals = signal.SIGKILL) -> None:
        self.is_stopped = True
        self.process.send_signal(how)
        self.process.wait(STOP_SECONDS)

    def interrupt(self, rng: random.Random) -> None:
        """Pauses the process, or kills and restarts it. A pause can exceed the 10 s timeout of Slurm's commands."""
        if rng.random() < 0.5:
            self.process.send_signal(signal.SIGSTOP)
            time.sleep(rng.uniform(2, 15))
            self.process.send_signal(signal.SIGCONT)
            return
        self.stop(signal.SIGKILL)
        time.sleep(rng.uniform(0, 5))
        self.start()

    def restart(self, ready_message: str) -> None:
        """Kills the process, and waits until its successor has logged the message."""
        self.stop()
        before = self.log.read_text().count(ready_message)
        self.start()
        self.site.wait_until(f"{self.name} restarts", lambda: self.log.read_text().count(ready_message) > before)


def kill_machine(node: Daemon) -> None:
    tree = process_tree(node.process.pid)
    send(tree, signal.SIGSTOP)
    send(tree[1:], signal.SIGKILL)
    node.stop()


@dataclass(kw_only=True)
class Client:
    """Runs `federation` with the configuration that the environment names."""

    # The folder of the programs. Without one, they are looked up in PATH.
    programs: Path | None = None
    # Global flags of every command, such as `--timeout`.
    flags: Sequence[str] = ()
    # A command that runs every program, such as `nsenter`.
    wrapper: Sequence[str] = ()
    environment: Mapping[str, str] = field(default_factory=lambda: os.environ)
    patience_seconds: float = 300
    # The longest pause between two checks of a wait. A call of `federation` costs up to 40 ms of processor time.
    pause_seconds: float = 1
    daemons: list[Daemon] = field(default_factory=list)

    def program(self, name: str, programs: Path | None = None) -> list[str]:
        return [*self.wrapper, os.path.join(programs or self.programs or "", name)]

    def client_environment(self) -> Mapping[str, str]:
        return self.environment

    def call(self, *arguments: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        command = [*self.program("federation"), *self.flags, *arguments]
        environment = self.client_environment()
        return subprocess.run(command, input=stdin, env=environment, capture_output=True, text=True, check=False)

    def run(self, *arguments: str, stdin: str = "", check: bool = True) -> str:
        done = self.call(*arguments, stdin=stdin)
        if check and done.returncode != 0:
            raise HarnessError(f"{' '.join(arguments):.300}: exit {done.returncode}: {done.stderr}")
        return done.stdout

    def items(self, *arguments: str) -> list[Any]:
        return list(json.loads(self.run(*arguments, "-o", "json"))["items"])

    def submit(self, file: str, *flags: str) -> list[str]:
        """Returns the ids of the file's jobs."""
        return self.run("job", "run", "-", "-o", "name", *flags, stdin=file).split()

    def job(self, job: str) -> Any:
        return json.loads(self.run("job", "show", job, "-o", "json"))

    def wait_until(self, what: str, condition: Callable[[], object], *, seconds: float = 0, pause: float = 0) -> None:
        """Checks at growing intervals of at most `pause`. Fails early if a daemon ends that nobody has stopped."""
        seconds = seconds or self.patience_seconds
        deadline = time.monotonic() + seconds
        interval = FIRST_PAUSE_SECONDS
        while not condition():
            if time.monotonic() > deadline:
                raise HarnessError(f"not within {seconds:.0f} s: {what}")
            for daemon in self.daemons:
                if not daemon.is_stopped and daemon.process.poll() is not None:
                    log_end = daemon.log.read_text(errors="replace")[-500:]
                    raise HarnessError(f"{daemon.name} ended with {daemon.process.returncode}\n{log_end}")
            interval = min(interval, pause or self.pause_seconds)
            time.sleep(interval)
            interval *= 1.5


@dataclass(kw_only=True)
class Site(Client):
    """A site with declared GPUs. `directory` holds `config.toml`, and each daemon's data and log."""

    name: str = "lab"
    trust: str = "declared"
    directory: Path = field(default_factory=lambda: Path(tempfile.mkdtemp(prefix="spillway-")))
    # A table for each `controller.toml`. Its first line is the table's header.
    controller_settings: str = ""
    has_logs: bool = True
    # Whether each daemon has a session of its own, as services do.
    has_sessions: bool = False
    controllers: list[Daemon] = field(default_factory=list)
    nodes: list[Daemon] = field(default_factory=list)

    @property
    def config(self) -> Path:
        return self.directory / "config.toml"

    def client_environment(self) -> Mapping[str, str]:
        return {**self.environment, "SPILLWAY_CONFIG": str(self.config)}

    def found(self, name: str, *flags: str) -> None:
        """Creates the site with its first controller `name`. The flags include `--listen`."""
        self.run("init", "--site", self.name, f"--trust={self.trust}", f"--dir={self.directory / name}", *flags)
        self.serve(name)

    def add_controller(self, name: str, *flags: str, programs: Path | None = None) -> None:
        self.run("controller", "add", f"--dir={self.directory / name}", *flags)
        self.serve(name, programs)

    def serve(self, name: str, programs: Path | None = None) -> None:
        """Starts a controller whose directory exists, and waits until there are as many voters as `controllers`."""
        file = self.directory / name / "controller.toml"
        settings = file.read_text()
        # `restore` and `controller replace` may have copied the table from the old controller.
        if self.controller_settings.partition("\n")[0] not in settings.splitlines():
            file.write_text(f"{settings}\n{self.controller_settings}")
        command = [*self.program("federation", programs), "serve", f"--dir={self.directory / name}"]
        self.controllers.append(Daemon(self, name, command))
        self.wait_until(f"{len(self.controllers)} controllers vote", lambda: self.voters() == len(self.controllers))

    def voters(self) -> int:
        return len(re.findall(r'"voter": *true', self.run("controller", "ls", "-o", "json", check=False)))

    def leader(self) -> Daemon:
        """The leading controller. It must advertise the address at which it listens."""
        address = next(it["address"] for it in self.items("controller", "ls") if it["leader"])
        line = f'listen = "{address}"'
        return next(it for it in self.controllers if line in (it.directory / "controller.toml").read_text().split("\n"))

    def add_node(
        self, name: str, *flags: str, gpus: int = 8, programs: Path | None = None, wrapper: Sequence[str] = ()
    ) -> None:
        """Enrols a node, starts its agent, and waits until it is ready."""
        token = self.directory / f"{name}.token"
        token.write_text(self.run("node", "enroll", name))
        place = [f"--dir={self.directory / name}", f"--token-file={token}"]
        command = [*wrapper, *self.program("gpu-agent", programs), "run", *place, *flags]
        command.append(f"--declare=b200:{gpus}" if gpus else "--no-gpus")
        self.nodes.append(Daemon(self, name, command))
        self.wait_until(f"{name} is ready", lambda: self.node_states().get(name) == "ready")

    def add_emulated_node(self, name: str, gpu_settings: str = "") -> None:
        """Starts a node with one GPU of the emulator in `lib`. Its kernel log is `NAME.kernel`."""
        base = self.directory / name
        base.with_suffix(".token").write_text(self.run("node", "enroll", name))
        base.with_suffix(".toml").write_text(f'[[gpu]]\nuuid = "{name}"\nmemory_kib = 128\nsms = 3\n{gpu_settings}')
        base.with_suffix(".kernel").touch()
        emulator = ["env", f"LD_LIBRARY_PATH={self.directory}/lib", f"SPILLWAY_EMULATOR={base}.toml"]
        flags = [f"--dir={base}", f"--token-file={base}.token", f"--kernel-log={base}.kernel", "--burn-in-seconds=0"]
        self.nodes.append(Daemon(self, name, [*emulator, "gpu-agent", "run", *flags, *NODE_FLAGS]))

    def node_states(self) -> dict[str, str]:
        return {node["node"]: node["state"] for node in self.items("node", "ls")}

    def start_store(self, *flags: str) -> Daemon:
        serve = [f"--config={self.config}", "store", "serve", f"--dir={self.directory}/store", *flags]
        return Daemon(self, "store", [*self.program("federation"), *serve])

    def wait_for_store(self) -> None:
        self.wait_until("a store is up", lambda: any(store["state"] == "up" for store in self.items("store", "ls")))

    def join(self, other: "Site") -> None:
        self.run("join", "-", stdin=other.run("invite"))
        # `join` waits only for a few seconds, and only for one direction.
        self.wait_until("both sites have reported", lambda: self.has_heard_peers() and other.has_heard_peers())

    def has_heard_peers(self) -> bool:
        return all(site["own"] or site["heard_ms"] is not None for site in self.items("site", "ls"))

    def close(self, how: signal.Signals = signal.SIGINT) -> None:
        """Stops the daemons, the last one first, and removes the directory."""
        for daemon in reversed(self.daemons):
            daemon.stop(how)
        shutil.rmtree(self.directory, ignore_errors=True)
