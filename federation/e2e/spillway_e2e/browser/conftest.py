"""The tests share one browser. All but the screenshots share one site, with three controllers and two nodes."""

from collections.abc import Iterator
from contextlib import closing

import pytest
from playwright.sync_api import Browser

from spillway_e2e.browser.sites import WebServer, add_node, add_store, add_user, running_site
from spillway_e2e.browser.visitor import Visitor, chromium
from spillway_e2e.harness import Site


@pytest.fixture(scope="session")
def browser() -> Iterator[Browser]:
    with chromium() as browser:
        yield browser


@pytest.fixture
def visitor(browser: Browser) -> Iterator[Visitor]:
    """Fails its test after a console error, a violation of the CSP or a request to another host."""
    with closing(Visitor(browser)) as visitor:
        yield visitor
        assert visitor.problems == []


@pytest.fixture(scope="session")
def lab() -> Iterator[Site]:
    with running_site("lab", controllers=3) as site:
        add_store(site)
        add_node(site, "n1")
        add_node(site, "n2")
        yield site


@pytest.fixture
def site(lab: Site) -> Iterator[Site]:
    """The shared site, without jobs and with all GPUs in service."""
    yield lab
    if left := lab.run("job", "ls", "-o", "name").split():
        lab.run("job", "cancel", *left)
    lab.run("node", "resume", "n1", "n2")
    for gpu in lab.items("gpu", "ls"):
        if gpu["withheld"]:
            lab.run("gpu", "release", gpu["node"], str(gpu["index"]))
    lab.wait_until("no job is left", lambda: not lab.run("job", "ls", "-o", "name").split())


@pytest.fixture(scope="session")
def server(lab: Site) -> WebServer:
    return WebServer.shared(lab)


@pytest.fixture(scope="session")
def admin_token(lab: Site) -> str:
    return add_user(lab, "grace", "--role=admin", "--account=staff")


@pytest.fixture
def admin(visitor: Visitor, site: Site, server: WebServer, admin_token: str) -> Visitor:
    visitor.enter_token(server.url, admin_token)
    return visitor
