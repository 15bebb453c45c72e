"""Who enters a job's address. At the server `secure`, the page and all addresses are of one site."""

import json
import re
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import Browser, Page, expect

from spillway_e2e.browser.api import Caller
from spillway_e2e.browser.sign_on import answer_provider, start_provider, write_secret
from spillway_e2e.browser.sites import WebServer, add_node, add_store, add_user, controllers_killed, running_site
from spillway_e2e.browser.test_screens import check_both_themes
from spillway_e2e.browser.test_tokens import create_token
from spillway_e2e.browser.visitor import DESKTOP, PHONE, Visitor
from spillway_e2e.endpoints.lab import Address
from spillway_e2e.harness import Client, Site, free_address

JOB_PAGE = Path(__file__).with_name("job_page.py").read_text()
OTHER_ORIGIN = Path(__file__).with_name("other_origin.js").read_text()
CERTIFICATE = (
    "openssl req -x509 -newkey rsa:2048 -nodes -keyout web.key -out web.crt -subj /CN=web"
    " -addext subjectAltName=DNS:gpu.lab.localhost,DNS:*.apps.lab.localhost"
)
OPEN_STREAM = """async (headers) => {
    const response = await fetch("/stream", { headers });
    response.text().catch(() => document.body.append("stream aborted"));
}"""
OPEN_SOCKET = """new Promise((onopen, onerror) => Object.assign(new WebSocket("/socket"), {
    onopen, onerror, onclose: () => document.body.append("socket closed"),
}))"""
STATUS = "(headers) => fetch('/', { headers }).then((it) => it.status)"


@dataclass(frozen=True)
class Portal:
    server: WebServer
    url: str
    domain: str = "localhost"

    def address(self, name: str) -> str:
        parts = urlsplit(self.url)
        return f"{parts.scheme}://{name}--acme.{self.domain}:{parts.port}"


class Member(Client):
    def __init__(self, site: Site, token: str) -> None:
        super().__init__(environment={**site.environment, "SPILLWAY_TOKEN": token}, flags=site.flags)
        self.token = token

    def expose(self, name: str, *more: str) -> str:
        flags = ["-o", "name", "--account=acme", "--gpus=1", f"--expose={name}", *more]
        job = self.run("job", "run", *flags, "--", "python3", "-c", JOB_PAGE).strip()
        self.run("job", "ready", job)
        return job

    def add_key(self, *arguments: str) -> str:
        return self.run("endpoint", "key", "add", *arguments).strip()


def add_member(site: Site, name: str, account: str = "acme") -> Member:
    return Member(site, add_user(site, name, "--role=submitter", f"--account={account}"))


@pytest.fixture(scope="module")
def home() -> Iterator[Site]:
    with running_site("home") as site:
        add_store(site)
        add_node(site, "n1")
        yield site


@pytest.fixture(scope="module")
def ada(home: Site) -> Member:
    member = add_member(home, "ada")
    member.expose("chat")
    member.expose("board")
    return member


@pytest.fixture(scope="module")
def plain(home: Site) -> Portal:
    secret = write_secret(home, "provider")
    server = WebServer.shared(home, f"--oidc-secret-file={secret}")
    issuer = start_provider(home, secret, f"{server.url}/auth/callback", "id-token")
    home.run("sso", "set", f"--issuer={issuer}", "--client-id=spillway")
    home.run("sso", "map", "staff", "--role=submitter", "--account=acme")
    return Portal(server, server.url)


@pytest.fixture(scope="module")
def secure(home: Site) -> Portal:
    subprocess.run(CERTIFICATE.split(), cwd=home.directory, check=True, capture_output=True)
    config = home.directory / "secure.toml"
    home.run(f"--config={config}", "login", "-", stdin=home.run("user", "add", "secure", "--role=gateway"))
    address = free_address()
    url = f"https://gpu.lab.localhost:{address.rpartition(':')[2]}"
    files = [f"--tls-cert={home.directory}/web.crt", f"--tls-key={home.directory}/web.key"]
    server = WebServer(home, config, address, f"--public-url={url}", "--apps-domain=apps.lab.localhost", *files)
    return Portal(server, url, "apps.lab.localhost")


@pytest.fixture
def tab(browser: Browser) -> Iterator[Page]:
    with closing(browser.new_context(ignore_https_errors=True)) as context:
        yield context.new_page()


def sign_in(tab: Page, url: str, member: Member) -> None:
    tab.goto(url)
    tab.get_by_label("Token").fill(member.token)
    tab.get_by_role("button", name="Sign in").click()


def enter(tab: Page, url: str, member: Member) -> None:
    sign_in(tab, url, member)
    expect(tab.get_by_role("heading")).to_contain_text("job_")


def second_tab(tab: Page, url: str) -> Page:
    page = tab.context.new_page()
    page.goto(url)
    return page


def seen(tab: Page) -> str:
    return str(tab.evaluate("fetch('/seen').then((it) => it.text())"))


def pass_of(tab: Page) -> Any:
    return next(cookie for cookie in tab.context.cookies(tab.url) if "spillway-pass" in cookie["name"])


def test_a_sign_in_returns_to_the_link_and_the_job_sees_no_credential(tab: Page, secure: Portal, ada: Member) -> None:
    link = secure.address("chat") + "/a%20b/c?x=1&y=%2F"
    enter(tab, link, ada)
    expect(tab).to_have_url(link)
    tab.goto(secure.address("chat") + "/?Set-Cookie=own=1;Domain=lab.localhost")
    assert tab.evaluate(STATUS, {"authorization": f"Bearer {ada.token}", "x-api-key": ada.add_key("chat")}) == 200
    assert tab.evaluate("document.cookie") == "own=1"
    assert not [cookie["name"] for cookie in tab.context.cookies() if cookie["domain"].startswith(".")]
    assert re.findall(r"spillway-|sp[ak]1\.|gpu\.lab", seen(tab)) == []


def test_a_pass_works_at_every_server_but_only_at_its_address(
    tab: Page, secure: Portal, plain: Portal, ada: Member
) -> None:
    enter(tab, secure.address("chat"), ada)
    with secure.server.stopped():
        pass
    assert tab.evaluate(STATUS, {}) == 200
    value = pass_of(tab)["value"]
    port = urlsplit(plain.url).port
    cookies = {"Cookie": f"spillway-pass-{port}={value}; spillway-session-{port}={value}"}
    urls = [plain.address("chat"), plain.address("board"), plain.url]
    assert [Address(url).fetch("/api/v1/whoami", headers=cookies).status for url in urls] == [200, 401, 401]
    key = ada.add_key("chat")
    assert [Address(url, key).fetch("/api/v1/whoami").status for url in urls] == [200, 401, 401]


def test_a_script_reaches_neither_another_job_nor_the_api(
    tab: Page, secure: Portal, plain: Portal, ada: Member
) -> None:
    tokens = ada.items("token", "ls")
    for portal in [secure, plain]:
        enter(tab, portal.address("chat"), ada)
        board = second_tab(tab, portal.address("board"))
        cached = portal.address("board") + "/cached.js?Cache-Control=max-age=600"
        assert len(board.evaluate(OTHER_ORIGIN, cached)) >= 8
        of_page = [portal.url + path for path in ["/api/v1/tokens", "/jobs", "/logout"]]
        for url in [cached, portal.address("board") + "/foreign.js", *of_page]:
            assert tab.evaluate(OTHER_ORIGIN, url) == [], url
        assert "foreign" not in seen(board)
        expect(second_tab(tab, portal.url).locator("#user .name")).to_have_text("ada")
    assert ada.items("token", "ls") == tokens


def test_a_script_plants_no_session(tab: Page, secure: Portal, home: Site, ada: Member) -> None:
    enter(tab, secure.address("chat"), ada)
    cookie = f"spillway-session-{urlsplit(secure.url).port}={add_member(home, 'mallory', 'rival').token}"
    for prefix in ["", "__Host-", "\u2000__Host-", "=__Host-"]:
        tab.evaluate("(it) => { document.cookie = it }", f"{prefix}{cookie}; Domain=lab.localhost; Path=/jobs; Secure")
    expect(second_tab(tab, secure.url + "/jobs").locator("#user .name")).to_have_text("ada")


def test_no_script_sees_the_callback(tab: Page, plain: Portal, ada: Member) -> None:
    enter(tab, plain.address("board"), ada)
    register = "([url, scope]) => navigator.serviceWorker.register(url, { scope }).then(() => true, () => false)"
    workers = [["/w.js", "/"], ["/sub/w.js?Service-Worker-Allowed=/", "/"], ["/sub/w.js", "/sub/"]]
    assert [tab.evaluate(register, worker) for worker in workers] == [False, False, True]
    tab.goto(f"{plain.url}/auth/endpoint?label=board--acme&challenge=of-another-browser")
    expect(tab).to_have_url(plain.address("board") + "/.spillway-failure")
    check_both_themes(tab, "endpoint-failure")
    tab.get_by_role("link").click()
    expect(tab.get_by_role("heading")).to_contain_text("job_")


@pytest.mark.usefixtures("ada")
@pytest.mark.parametrize(("name", "account"), [("eve", "rival"), ("carol", "acme")])
def test_another_user_does_not_enter(tab: Page, plain: Portal, home: Site, name: str, account: str) -> None:
    other = add_member(home, name, account)
    sign_in(tab, plain.address("board"), other)
    expect(tab.get_by_role("alert")).to_contain_text("has no job at the address")
    assert other.call("endpoint", "key", "add", "board", "--account=acme").returncode != 0
    used, unused = (Address(plain.address(it), other.token).fetch() for it in ["board", "unused"])
    assert (used.status, used.body) == (401, unused.body)


def test_a_colleagues_job_of_the_same_name_gets_only_its_own_visitors(
    tab: Page, plain: Portal, home: Site, ada: Member
) -> None:
    bob = add_member(home, "bob")
    of_bob = Address(plain.address("team"), bob.add_key("team"))
    first = ada.expose("team")
    assert of_bob.fetch().status == 503
    second = bob.expose("team")
    of_admin = Address(plain.address("team"), home.run("endpoint", "key", "add", "team", "--account=acme").strip())
    home.wait_until("both replicas answer", lambda: of_admin.fetch().body != of_admin.fetch().body)
    enter(tab, plain.address("team"), ada)
    for _ in range(4):
        assert first in tab.evaluate("fetch('/').then((it) => it.text())")
    assert all(second.encode() in of_bob.fetch().body for _ in range(4))
    home.run("user", "rm", "bob", "--cancel-jobs")
    home.wait_until("the key is refused", lambda: of_bob.fetch().status == 401)


def set_share(page: Page, name: str, *, users: str = "", has_account: bool = False) -> None:
    page.get_by_role("row", name=f"{name}--acme").get_by_role("button", name="Share").click()
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text("Visitors act with the job's rights")
    dialog.get_by_label("All users of acme").set_checked(has_account)
    dialog.get_by_label("Colleagues by name").fill(users)
    dialog.get_by_role("button", name="Confirm").click()


def test_a_colleague_enters_until_the_share_is_closed(
    visitor: Visitor, tab: Page, plain: Portal, home: Site, ada: Member
) -> None:
    ben = add_member(home, "ben", "acme/sales")
    rival = add_member(home, "rita", "rival")
    job = ada.expose("demo")
    visitor.enter_token(plain.url, ada.token)
    visitor.expects_failed_requests = True
    page = visitor.visit("/endpoints")
    page.wait_for_load_state("networkidle")
    set_share(page, "demo", users="rita")
    expect(page.get_by_role("alert")).to_contain_text("rita")
    page.get_by_role("button", name="Back").click()

    set_share(page, "demo", users="ben", has_account=True)
    expect(page.get_by_role("dialog")).to_be_hidden()
    sign_in(tab, plain.address("demo"), rival)
    expect(tab.get_by_role("alert")).to_contain_text("has no job at the address")
    tab.context.clear_cookies()
    enter(tab, plain.address("demo"), ben)
    expect(tab.get_by_role("heading")).to_have_text(job)
    expect(second_tab(tab, plain.address("chat")).get_by_role("alert")).to_be_visible()
    assert ben.call("endpoint", "share", "demo", "--account=acme", "--with-account").returncode != 0

    tab.evaluate(OPEN_STREAM, {})
    tab.evaluate(OPEN_SOCKET)
    ada.run("endpoint", "unshare", "demo")
    expect(tab.locator("body")).to_contain_text("stream aborted")
    expect(tab.locator("body")).to_contain_text("socket closed")
    assert tab.evaluate(STATUS, {}) == 401

    ada.run("endpoint", "share", "demo", "--user=ben")
    tab.reload()
    expect(tab.get_by_role("heading")).to_have_text(job)

    home.run("user", "rm", "ben")
    add_member(home, "ben")
    assert "ben" not in json.dumps(ada.items("endpoint", "ls"))
    ada.run("job", "cancel", job)


def test_a_browser_stays_with_its_replica_while_that_runs(tab: Page, plain: Portal, ada: Member) -> None:
    jobs = {ada.expose("pair"), ada.expose("pair")}
    program = Address(plain.address("pair"), ada.add_key("pair"))
    ada.wait_until("both replicas answer", lambda: program.fetch().body != program.fetch().body)
    enter(tab, plain.address("pair"), ada)
    first = tab.get_by_role("heading").inner_text()
    tab.evaluate(OPEN_STREAM, {})
    read = "fetch('/').then((it) => it.text())"
    assert all(first in tab.evaluate(read) for _ in range(6))

    ada.run("job", "cancel", first)
    (second,) = jobs - {first}
    ada.wait_until("the other replica answers", lambda: second in tab.evaluate(read))
    ada.run("job", "cancel", second)


def test_an_app_gets_localhost_and_its_own_login_but_no_token(tab: Page, plain: Portal, ada: Member) -> None:
    job = ada.expose("login", "--expose-local-host", "--expose-own-login", "--ready=/")
    key = ada.add_key("login")
    enter(tab, plain.address("login"), ada)
    for headers in [{"authorization": "Basic b3du"}, {"authorization": f"Bearer {ada.token}", "x-api-key": key}]:
        assert tab.evaluate(STATUS, headers) == 200
    assert Address(plain.address("login"), key).fetch(headers={"X-Api-Key": "of-the-app"}).status == 200

    requests = json.loads(seen(tab))
    assert all("host: localhost\n" in request.lower() for request in requests)
    assert re.findall(r"Basic b3du|of-the-app|sp[ak]1\.", "".join(requests)) == ["Basic b3du", "of-the-app"]
    ada.run("job", "cancel", job)


def check_sign_out(tab: Page, portal: Portal) -> None:
    tab.evaluate(OPEN_STREAM, {})
    tab.evaluate(OPEN_SOCKET)
    second_tab(tab, portal.url).get_by_role("button", name="Sign out").click()
    expect(tab.locator("body")).to_contain_text("stream aborted")
    expect(tab.locator("body")).to_contain_text("socket closed")
    assert tab.evaluate(STATUS, {}) == 401
    tab.reload()
    expect(tab.get_by_label("Token")).to_be_visible()


def test_signing_out_ends_open_streams(tab: Page, secure: Portal, ada: Member) -> None:
    enter(tab, secure.address("chat"), ada)
    check_sign_out(tab, secure)


def test_the_streams_of_a_token_do_not_prevent_its_sign_out(tab: Page, plain: Portal, ada: Member) -> None:
    enter(tab, plain.address("chat"), ada)
    tab.evaluate(OPEN_STREAM, {})
    page = second_tab(tab, plain.url + "/tokens")
    caller = Caller(plain.url, ada.token)
    with ExitStack() as held:
        streams = [held.enter_context(closing(caller.begin("/events"))) for _ in range(257)]
        assert 503 in [stream.getresponse().status for stream in streams]
        page.get_by_role("button", name="Sign out").click()
        expect(tab.locator("body")).to_contain_text("stream aborted")


def test_single_sign_on_returns_to_the_link(tab: Page, plain: Portal, home: Site) -> None:
    for link in [plain.url + "/tokens", plain.address("own") + "/deep?a=b"]:
        tab.goto("about:blank")
        tab.context.clear_cookies()
        tab.goto(link)
        tab.get_by_role("link", name="Sign in with single sign-on").click()
        answer_provider(tab, "1", "lise", "staff")
        tab.wait_for_url(link, wait_until="networkidle")
        if link.endswith("/tokens"):
            Member(home, create_token(tab, "jobs")).expose("own")
    check_sign_out(tab, plain)


def test_a_personal_server_admits_only_its_user(tab: Page, home: Site, ada: Member) -> None:
    server = WebServer.personal(home)
    portal = Portal(server, server.url)
    job = Member(home, home.run("user", "token", "admin", "--reusable").strip()).expose("mine")
    tab.goto(server.link())
    tab.goto(portal.address("mine"))
    expect(tab.get_by_role("heading")).to_have_text(job)
    assert Address(portal.address("chat"), ada.add_key("chat")).fetch().status == 401
    check_sign_out(tab, portal)


def test_a_key_from_the_page_works_until_it_is_revoked(
    visitor: Visitor, tab: Page, plain: Portal, home: Site, ada: Member
) -> None:
    visitor.enter_token(plain.url, ada.token)
    page = visitor.visit("/endpoints")
    page.wait_for_load_state("networkidle")
    expect(page.get_by_role("row", name=plain.address("chat"))).to_contain_text("1 running at home")
    page.get_by_label("Endpoint", exact=True).fill("chat")
    page.get_by_label("Name of the key").fill("web-shop")
    page.get_by_role("button", name="Create").click()
    expect(page.locator("#key-table")).to_contain_text("web-shop")
    key = page.locator("[data-result] pre").inner_text()
    # The pictures must not contain the secret.
    page.locator("[data-result] pre").evaluate("(it) => { it.textContent = '0'.repeat(it.textContent.length) }")
    for viewport in [PHONE, DESKTOP]:
        page.set_viewport_size(viewport)
        check_both_themes(page, f"endpoints-{viewport['width']}")

    # A page of any origin may use a key.
    enter(tab, plain.address("board"), ada)
    tab.evaluate(OPEN_STREAM.replace("/stream", plain.address("chat") + "/stream"), {"authorization": f"Bearer {key}"})
    page.get_by_role("row", name="web-shop").get_by_role("button", name="Revoke").click()
    page.get_by_role("button", name="Confirm").click()
    expect(tab.locator("body")).to_contain_text("stream aborted")
    assert Address(plain.address("chat"), key).fetch().json()["error"]["code"] == "token-invalid"
    entries = [entry for entry in home.items("audit", "ls", "--user=ada") if "web-shop" in json.dumps(entry)]
    assert sorted(entry["verb"] for entry in entries) == ["endpoint-key.add", "endpoint-key.remove"]


def test_a_known_key_enters_while_no_leader_answers(plain: Portal, home: Site, ada: Member) -> None:
    known, unknown = (Address(plain.address("chat"), ada.add_key("chat")) for _ in range(2))
    assert known.fetch().status == 200
    with controllers_killed(home, [home.leader()]):
        assert [unknown.fetch().status, known.fetch().status] == [503, 200]
    home.wait_until("the other key enters", lambda: unknown.fetch().status == 200)
