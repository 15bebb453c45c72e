"""The tests share two sites with one node each. Each test has its own user and account."""

import os
import uuid
from collections.abc import Iterator
from contextlib import closing, contextmanager

import pytest

from spillway_e2e.browser.sites import PATIENCE_SECONDS, WebServer, add_store
from spillway_e2e.browser.visitor import Visitor, chromium
from spillway_e2e.endpoints.lab import add_user
from spillway_e2e.harness import NODE_FLAGS, Site, free_addresses
from spillway_e2e.notebooks.lab import Notebook


@contextmanager
def site_with_node(name: str, *flags: str) -> Iterator[Site]:
    """Its jobs are isolated where the agent can do that."""
    site = Site(name=name, patience_seconds=PATIENCE_SECONDS, flags=[f"--timeout={PATIENCE_SECONDS}s"])
    with closing(site):
        site.found("c1", *free_addresses(), "--no-store", *flags)
        add_store(site)
        site.add_node(f"{name}1", *NODE_FLAGS, gpus=8)
        yield site


@pytest.fixture(scope="session")
def host() -> Iterator[Site]:
    with site_with_node("giga", "--lend=all=8") as site:
        yield site


@pytest.fixture(scope="session")
def home(host: Site) -> Iterator[Site]:
    with site_with_node("berlin") as site:
        site.join(host)
        yield site


@pytest.fixture(scope="session")
def server(home: Site) -> WebServer:
    return WebServer.shared(home)


@pytest.fixture
def notebook(home: Site) -> Iterator[Notebook]:
    home.run("notebook", "set", f"--command={os.environ['NOTEBOOKS']}/bin/jupyter-lab", "--idle-limit=1h")
    suffix = uuid.uuid4().hex[:6]
    name = f"ada-{suffix}"
    account = f"acme-{suffix}"
    yield Notebook(add_user(home, name, "--role=submitter", f"--account={account}"), name, account)
    if left := home.run("job", "ls", "-o", "name").split():
        home.call("job", "cancel", *left)
    home.wait_until("no job is left", lambda: not home.run("job", "ls", "-o", "name").split())


@pytest.fixture
def visitor() -> Iterator[Visitor]:
    with chromium() as browser, closing(Visitor(browser)) as visitor:
        visitor.context.set_default_timeout(PATIENCE_SECONDS * 1000)
        yield visitor


@pytest.fixture
def signed_in(visitor: Visitor, home: Site, server: WebServer, notebook: Notebook) -> Visitor:
    visitor.enter_token(server.url, home.run("user", "token", notebook.user_name, "--reusable").strip())
    return visitor
