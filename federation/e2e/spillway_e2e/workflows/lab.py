"""A site with one controller and two nodes on the loopback interface."""

import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from spillway_e2e.harness import Client, Site, free_address, free_addresses

TIMEOUT_SECONDS = 3600
CLIENT = Client(patience_seconds=TIMEOUT_SECONDS)
federation = CLIENT.run
wait_until = CLIENT.wait_until


def list_jobs(*flags: str) -> list[Any]:
    return CLIENT.items("job", "ls", *flags)


@contextmanager
def running_site(controller_settings: str = "") -> Iterator[Site]:
    """Also makes the site the default of `federation`, for this process and its children."""
    site = Site(controller_settings=controller_settings)
    os.environ["SPILLWAY_CONFIG"] = str(site.config)
    os.environ.pop("SPILLWAY_CONTEXT", None)
    try:
        site.found("site", "--run-as=agent", *free_addresses())
        for number in (1, 2):
            address = f"127.0.0.{number}"
            site.add_node(f"n{number}", "--address", address, "--listen", f"{address}:0", "--metrics", free_address())
        yield site
    finally:
        site.close(signal.SIGKILL)
