"""One tenant uses all that it can get of a small shared server, and another is still served."""

import select
import subprocess
import zipfile
from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass
from http.client import HTTPConnection

import pytest

from spillway_e2e.browser.api import Answer, Caller, answer_of, form, zipped
from spillway_e2e.browser.sites import PATIENCE_SECONDS, WebServer, add_node, add_store, add_user, running_site
from spillway_e2e.harness import Site

CONNECTIONS = 256
TENANT_REQUESTS = CONNECTIONS // 8
MIB = 1 << 20
NAMESPACE = ["unshare", "--map-root-user", "--mount"]
SMALL_DISK = 'mount -t tmpfs -o size=32m,nr_inodes=1000 tmpfs "$0" && TMPDIR=$0 exec "$@"'


@dataclass(frozen=True)
class Tenants:
    site: Site
    server: WebServer
    # Users of several subaccounts of one account.
    busy: list[Caller]
    other: Caller


@pytest.fixture(scope="module")
def small_server() -> Iterator[Tenants]:
    if subprocess.run([*NAMESPACE, "true"], check=False).returncode != 0:
        pytest.skip("a small disk needs a mount namespace")
    with running_site("shares") as site:
        add_store(site)
        add_node(site, "n1")
        server = WebServer.shared(site, "--behind-proxy")
        disk = site.directory / "uploads"
        disk.mkdir()
        limit = ["prlimit", f"--nofile={2 * CONNECTIONS}"]
        server.daemon.command[:0] = [*limit, *NAMESPACE, "sh", "-c", SMALL_DISK, str(disk)]
        callers = [
            Caller(server.url, add_user(site, f"user{number}", "--role=submitter", f"--account={account}"))
            for number, account in enumerate(["uni", "acme", "acme/a", "acme/b"])
        ]
        yield Tenants(site, server, callers[1:], callers[0])


@pytest.fixture
def tenants(small_server: Tenants) -> Tenants:
    """The server is restarted, so that no share is held."""
    with small_server.server.stopped():
        return small_server


@pytest.fixture
def held() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


def upload_of(size: int) -> bytes:
    return form({"command": "true"}, zipped({"data": bytes(size)}, method=zipfile.ZIP_STORED))


def first_answer(connections: list[HTTPConnection]) -> Answer:
    sockets = [connection.sock for connection in connections]
    readable = select.select(sockets, [], [], PATIENCE_SECONDS)[0]
    return answer_of(connections[sockets.index(readable[0])])


def test_stalled_uploads_leave_disk_space_for_another_tenant(tenants: Tenants, held: ExitStack) -> None:
    body = upload_of(11 * MIB)
    stalled = [held.enter_context(closing(caller.begin("/jobs", body, unsent=MIB))) for caller in tenants.busy]
    refusal = first_answer(stalled)
    assert refusal.status == 503
    assert "acme has reached its share" in refusal.document["message"]
    assert tenants.other.call("/jobs", upload_of(3 * MIB)).status == 201


def test_one_upload_cannot_take_all_inodes_or_all_space(tenants: Tenants) -> None:
    for unit, files in {"files": {str(name): b"" for name in range(600)}, "disk": {"a": bytes(20 * MIB)}}.items():
        refusal = tenants.busy[0].call("/jobs", form({"command": "true"}, zipped(files)))
        assert refusal.status == 507
        assert unit in refusal.document["message"]
    assert tenants.busy[0].call("/jobs", upload_of(6 * MIB)).status == 201


def test_the_storage_limit_refuses_an_upload_before_its_end(tenants: Tenants) -> None:
    caller = Caller(tenants.server.url, add_user(tenants.site, "tina", "--role=submitter", "--account=tiny"))
    tenants.site.run("quota", "set", "tiny", "--storage=1Mi")
    with closing(caller.begin("/jobs", upload_of(8 * MIB), unsent=MIB)) as connection:
        assert "storage limit of tiny" in answer_of(connection).document["message"]


def test_the_users_of_all_subaccounts_have_one_share_of_streams(tenants: Tenants, held: ExitStack) -> None:
    streams = [held.enter_context(closing(caller.begin("/events"))) for caller in tenants.busy * TENANT_REQUESTS]
    statuses = [stream.getresponse().status for stream in streams]
    assert sorted(statuses) == [200] * TENANT_REQUESTS + [503] * 2 * TENANT_REQUESTS
    assert tenants.other.call("/jobs", upload_of(MIB)).status == 201
    held.close()
    tenants.site.wait_until("the share returns", lambda: tenants.busy[0].call("/whoami").status == 200)


def test_unread_downloads_do_not_block_the_download_of_another_tenant(tenants: Tenants, held: ExitStack) -> None:
    routes = []
    for caller in [tenants.busy[0], tenants.other]:
        body = form({"command": "head -c 64M /dev/zero >large", "outputs": ["large"]})
        job = caller.call("/jobs", body).document["jobs"][0]
        tenants.site.run("job", "wait", job)
        routes.append(f"/jobs/{job}/files/large")
    for _ in range(TENANT_REQUESTS):
        assert held.enter_context(closing(tenants.busy[0].begin(routes[0]))).getresponse().status == 200
    assert tenants.busy[0].call(routes[0]).status == 503
    with closing(tenants.other.begin(routes[1])) as download:
        assert len(download.getresponse().read()) == 64 * MIB


@pytest.mark.parametrize(
    "sent",
    [b"", b"GET / HTTP/1.1\r\nHo", b"POST /login HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\nt"],
    ids=["nothing", "part-of-a-head", "part-of-a-body"],
)
def test_connections_without_a_tenant_make_room(tenants: Tenants, held: ExitStack, sent: bytes) -> None:
    events = held.enter_context(closing(tenants.other.begin("/events"))).getresponse()
    for _ in range(2 * CONNECTIONS):
        held.enter_context(closing(tenants.busy[0].connect())).send(sent)
    job = tenants.other.call("/jobs", upload_of(MIB)).document["jobs"][0]
    assert any(job.encode() in line for line in events)
