"""All tests share two sites: a home with three controllers, and a host that lends its GPUs."""

import os
import signal
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from proxy import Proxy
from sites import SharedServer, add_submitter, running_site
from spillway_e2e.harness import Site

import spillway

TEST_SECONDS = 300


@pytest.fixture(autouse=True)
def isolated(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[None]:
    """Keeps a test from the developer's own site, and ends it if it hangs."""
    for name in list(os.environ):
        if name.startswith("SPILLWAY_") or name.lower().endswith("_proxy"):
            monkeypatch.delenv(name)
    monkeypatch.setenv("SPILLWAY_CONFIG", str(tmp_path / "no-config.toml"))
    monkeypatch.chdir(tmp_path)
    signal.signal(signal.SIGALRM, lambda *_: pytest.fail(f"the test takes more than {TEST_SECONDS} s"))
    signal.setitimer(signal.ITIMER_REAL, TEST_SECONDS, 5)
    yield
    signal.setitimer(signal.ITIMER_REAL, 0)


@pytest.fixture(scope="session")
def sites() -> Iterator[Site]:
    with running_site("home", controllers=3) as home, running_site("host", "--lend=all=8") as host:
        home.join(host)
        yield home


@pytest.fixture
def home(sites: Site, isolated: None, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    """Is also the site of personal servers."""
    monkeypatch.setenv("SPILLWAY_CONFIG", str(sites.config))
    yield sites
    if left := sites.run("job", "ls", "-o", "name").split():
        sites.run("job", "cancel", *left)


@pytest.fixture(scope="session")
def server(sites: Site) -> SharedServer:
    return SharedServer(sites)


@pytest.fixture(scope="session")
def token(sites: Site) -> str:
    return add_submitter(sites, "ada")


@pytest.fixture
def client(home: Site, server: SharedServer, token: str) -> Iterator[spillway.Client]:
    with spillway.Client(server.url, token) as client:
        yield client


@pytest.fixture
def proxy(server: SharedServer) -> Iterator[Proxy]:
    with closing(Proxy(server.address)) as proxy:
        yield proxy


@pytest.fixture
def proxied(home: Site, proxy: Proxy, token: str) -> Iterator[spillway.Client]:
    with spillway.Client(proxy.url, token) as client:
        yield client


@pytest.fixture
def labels(request: pytest.FixtureRequest) -> dict[str, str]:
    """Sets the jobs of one test apart."""
    return {"test": request.node.name}


@pytest.fixture
def gate(tmp_path: Path) -> Path:
    """A file for which jobs wait."""
    return tmp_path / "gate"
