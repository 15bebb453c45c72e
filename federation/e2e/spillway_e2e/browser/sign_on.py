"""Real OpenID providers on the loopback interface, and the steps of a sign-in."""

import json
import os
import re
import secrets
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from playwright.sync_api import Page, expect

from spillway_e2e.harness import Daemon, Site, free_address


def write_secret(site: Site, provider: str) -> Path:
    """Creates the provider's folder, with the secret of the site's client."""
    secret = site.directory / provider / "secret"
    secret.parent.mkdir()
    secret.write_text(secrets.token_urlsafe())
    return secret


def start_provider(site: Site, secret: Path, redirect_uri: str, delivery: str) -> str:
    """Returns the issuer."""
    folder = secret.parent
    (folder / "node_modules").symlink_to(os.environ["NODE_MODULES"])
    script = shutil.copy(Path(__file__).with_name("provider.js"), folder / "provider.mjs")
    port = free_address().rpartition(":")[2]
    provider = Daemon(site, folder.name, ["node", str(script), port, redirect_uri, str(secret), delivery])
    site.wait_until("the provider listens", lambda: "listening" in provider.log.read_text())
    # The server is at 127.0.0.1, so the browser applies its rules for cookies between two sites.
    return f"http://localhost:{port}"


def answer_provider(page: Page, subject: str, name: str, groups: str, /, **claims: object) -> None:
    page.get_by_label("Subject").fill(subject)
    page.get_by_label("Name").fill(name)
    page.get_by_label("Groups").fill(groups)
    page.get_by_label("Claims").fill(json.dumps(claims))
    page.get_by_role("button", name="Continue").click()


def expect_user(page: Page, name: str, role: str) -> None:
    expect(page.locator("#user .name")).to_have_text(name)
    expect(page.locator("#user .name")).to_have_attribute("title", role)


@dataclass(frozen=True)
class Login:
    """A running `federation login --sso`."""

    process: "subprocess.Popen[bytes]"
    config: Path
    link: str
    code: str


@contextmanager
def running_login(site: Site, url: str, folder: Path) -> Iterator[Login]:
    config = folder / "config.toml"
    output = folder / "output"
    command = [*site.program("federation"), f"--config={config}", "login", "--sso", url]
    with (
        output.open("wb") as file,
        subprocess.Popen(command, stdout=file, stderr=file, env=site.environment) as process,
    ):
        try:
            site.wait_until("the code is printed", lambda: "the code" in output.read_text() or process.poll())
            printed = re.search(r"(http://\S+).*the code (\w{4}-\w{4})", output.read_text(), re.DOTALL)
            assert printed, output.read_text()
            yield Login(process, config, link=printed[1], code=printed[2])
        finally:
            process.kill()
