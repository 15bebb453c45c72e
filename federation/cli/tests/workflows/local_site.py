"""A site with one controller and two nodes on the loopback interface."""

import json
import os
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

TIMEOUT_SECONDS = 3600


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(what)
        time.sleep(1)


def federation(*arguments: str, stdin: str = "") -> str:
    result = subprocess.run(["federation", *arguments], input=stdin, capture_output=True, text=True, check=False)
    if result.returncode != 0:
        raise RuntimeError(f"federation {' '.join(arguments[:4])}: {result.stderr}")
    return result.stdout


def list_jobs(*flags: str) -> list[dict[str, Any]]:
    return list(json.loads(federation("job", "ls", "-o", "json", *flags))["items"])


def free_address() -> str:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{probe.getsockname()[1]}"


class Site:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.daemons: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, name: str, *command: str) -> None:
        with (self.directory / f"{name}.log").open("a") as log:
            self.daemons[name] = subprocess.Popen(command, stdout=log, stderr=log)

    def kill(self, name: str) -> None:
        daemon = self.daemons.pop(name)
        daemon.kill()
        daemon.wait()

    def start_controller(self) -> None:
        self.start("controller", "federation", "serve", "--dir", str(self.directory / "site"))

    def start_agent(self, number: int) -> None:
        node = f"n{number}"
        address = f"127.0.0.{number}"
        token = self.directory / f"{node}.token"
        token.write_text(federation("node", "enroll", node))
        command = ["gpu-agent", "run", "--declare", "b200:8", "--dir", str(self.directory / node)]
        command += ["--address", address, "--listen", f"{address}:0", "--metrics", free_address()]
        self.start(node, *command, "--token-file", str(token))
        wait_until(node, lambda: federation("node", "ls").count(" ready ") == number)


@contextmanager
def running_site(controller_settings: str = "") -> Iterator[Site]:
    """Also makes the site the default of `federation`, for this process and its children."""
    with TemporaryDirectory(prefix="spillway-", ignore_cleanup_errors=True) as directory:
        site = Site(Path(directory))
        os.environ["SPILLWAY_CONFIG"] = f"{directory}/config.toml"
        os.environ.pop("SPILLWAY_CONTEXT", None)
        addresses = ["--listen", free_address(), "--metrics", free_address()]
        settings = ["--trust", "declared", "--run-as", "agent"]
        federation("init", "--site", "lab", *settings, "--dir", f"{directory}/site", *addresses)
        with (site.directory / "site/controller.toml").open("a") as settings:
            settings.write(controller_settings)
        try:
            site.start_controller()
            site.start_agent(1)
            site.start_agent(2)
            yield site
        finally:
            for name in list(site.daemons):
                site.kill(name)
