"""Sites that replace their keys."""

import json
import os
import signal
import subprocess
from pathlib import Path
from typing import Any

from spillway_e2e.harness import Client, Daemon, Site, free_address, free_addresses
from spillway_e2e.usage.lab import PATIENCE_S, UsageTest, submit

SECRET = "sealed-before-the-rotation"
CHECK_SECRET = f'test "$TOKEN" = {SECRET}'


def key_file(site: Site, number: int) -> Path:
    """The offline key that the rotation of this number installs."""
    return site.directory / f"key-{number}"


def status(client: Client) -> Any:
    return json.loads(client.run("authority", "status", "-o", "json"))


def lagging(site: Site) -> set[str]:
    return {it["name"] for it in status(site)["holders"] if it["state"] != "current"}


def await_all(site: Site) -> None:
    site.wait_until("no machine or peer lags", lambda: not lagging(site))


def prepare(site: Site) -> None:
    site.run("authority", "prepare", str(key_file(site, 1)))
    await_all(site)


def rotate_command(site: Site, number: int = 1) -> list[str]:
    return ["authority", "rotate", str(key_file(site, number)), f"--next={key_file(site, number + 1)}"]


def rotate(site: Site, number: int = 1) -> None:
    site.run(*rotate_command(site, number))


def site_row(client: Client, name: str) -> Any:
    return next(it for it in client.items("site", "ls") if it["site"] == name)


def fingerprint(client: Client, name: str) -> str:
    return str(site_row(client, name)["key_fingerprint"])


def add_store(site: Site) -> Daemon:
    store = site.start_store("--name=files", "--max=1Gi", f"--listen={free_address()}")
    site.wait_until("the store is up", lambda: store_states(site).get("files") == "up")
    return store


def store_states(site: Site) -> dict[str, str]:
    return {it["name"]: it["state"] for it in site.items("store", "ls")}


def add_user(site: Site, name: str) -> Client:
    """A viewer with a configuration of its own."""
    config = site.directory / f"{name}.toml"
    user = Client(environment={**os.environ, "SPILLWAY_CONFIG": str(config)}, flags=site.flags)
    user.run("login", stdin=site.run("user", "add", name, "--role=viewer"))
    return user


def add_proven_node(site: Site, name: str) -> None:
    subprocess.run(["gpu-agent", "emulator", site.directory / "lib"], check=True, capture_output=True)
    site.add_emulated_node(name)
    site.wait_until("its GPU is proven", lambda: proofs(site).get(name))


def proofs(site: Site) -> dict[str, int]:
    """The time at which each node passed its burn-in."""
    return {it["node"]: it["proof"]["passed_at"] for it in site.items("gpu", "ls") if it.get("proof")}


def use_secret(site: Site, *flags: str) -> None:
    submit(site, CHECK_SECRET, "--secret=TOKEN", "--wait", *flags)


class RotationTest(UsageTest):
    def found_site(self, name: str, *flags: str, controllers: int = 1, programs: Path | None = None) -> Site:
        """The site has the secret TOKEN."""
        site = Site(name=name, programs=programs, patience_seconds=PATIENCE_S, flags=[f"--timeout={PATIENCE_S}s"])
        self.addCleanup(site.close, signal.SIGKILL)
        site.found("c1", *free_addresses(), "--run-as=agent", "--lend=all=64", *flags)
        for number in range(2, controllers + 1):
            site.add_controller(f"c{number}", *free_addresses(), "--no-store")
        site.run("secret", "set", "TOKEN", stdin=SECRET)
        return site
