"""A site with one controller and two nodes on the loopback interface."""

import os
import signal
import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from spillway_e2e.harness import Client, Site

TIMEOUT_SECONDS = 3600
CLIENT = Client(patience_seconds=TIMEOUT_SECONDS, pause_seconds=1)
federation = CLIENT.run
wait_until = CLIENT.wait_until


def list_jobs(*flags: str) -> list[Any]:
    return CLIENT.items("job", "ls", *flags)


def free_address() -> str:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{probe.getsockname()[1]}"


@contextmanager
def running_site(controller_settings: str = "") -> Iterator[Site]:
    """Also makes the site the default of `federation`, for this process and its children."""
    site = Site(controller_settings=controller_settings)
    os.environ["SPILLWAY_CONFIG"] = str(site.config)
    os.environ.pop("SPILLWAY_CONTEXT", None)
    try:
        site.found("site", "--run-as=agent", "--listen", free_address(), "--metrics", free_address())
        for number in (1, 2):
            address = f"127.0.0.{number}"
            site.add_node(f"n{number}", "--address", address, "--listen", f"{address}:0", "--metrics", free_address())
        yield site
    finally:
        site.close(signal.SIGKILL)
