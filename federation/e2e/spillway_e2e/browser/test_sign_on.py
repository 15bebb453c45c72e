"""Signing in with a link, with a token, and at a real OpenID provider."""

import json
import re
import shlex
from dataclasses import dataclass
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

from spillway_e2e.browser.sign_on import (
    Login,
    answer_provider,
    expect_user,
    running_login,
    start_provider,
    write_secret,
)
from spillway_e2e.browser.sites import PATIENCE_SECONDS, WebServer
from spillway_e2e.browser.test_tokens import call, create_token, open_form
from spillway_e2e.browser.visitor import Visitor
from spillway_e2e.harness import Site

EXIT_NOT_ALLOWED = 4


@dataclass(frozen=True)
class SignOn:
    server: WebServer
    issuer: str


@pytest.fixture(scope="module")
def sign_on(lab: Site) -> SignOn:
    secret = write_secret(lab, "provider")
    server = WebServer.shared(lab, f"--oidc-secret-file={secret}")
    issuer = start_provider(lab, secret, f"{server.url}/auth/callback", "id-token")
    lab.run("sso", "set", f"--issuer={issuer}", "--client-id=spillway")
    lab.run("sso", "map", "researchers", "--role=submitter", "--account=research")
    lab.run("sso", "map", "operators", "--role=operator")
    return SignOn(server, issuer)


@pytest.fixture
def person(visitor: Visitor, sign_on: SignOn) -> Visitor:
    visitor.use(sign_on.server.url)
    visitor.origins.add(sign_on.issuer)
    return visitor


def sign_in(person: Visitor, subject: str, name: str, groups: str, path: str = "/") -> Page:
    """Begins without a session at the server or at the provider."""
    person.page.goto("about:blank")
    person.context.clear_cookies()
    page = person.visit(path)
    page.get_by_role("link", name="Sign in with single sign-on").click()
    answer_provider(page, subject, name, groups)
    return page


def expect_no_session(visitor: Visitor) -> None:
    expect(visitor.visit("/jobs")).to_have_url(re.compile(r"/login\?next="))


def test_the_link_of_a_personal_server_signs_in(visitor: Visitor, lab: Site) -> None:
    server = WebServer.personal(lab)
    visitor.use(server.url)
    expect_no_session(visitor)
    visitor.page.goto(server.link())
    expect_user(visitor.page, "admin", "admin")
    expect(visitor.page).to_have_url(f"{server.url}/")


def test_a_wrong_token_is_refused_with_a_hint(person: Visitor) -> None:
    person.expects_failed_requests = True
    page = person.visit("/login")
    page.get_by_label("Token").fill("not-a-token")
    page.get_by_role("button", name="Sign in").click()
    expect(page.get_by_role("alert")).to_contain_text("federation user token NAME --reusable")
    expect_no_session(person)


def test_a_mapped_group_signs_in_at_the_requested_page_until_the_sign_out(person: Visitor, lab: Site) -> None:
    person.expects_failed_requests = True
    page = sign_in(person, "1001", "marie", "researchers,choir", "/jobs?state=queued")
    expect_user(page, "marie", "submitter")
    expect(page).to_have_url(f"{person.url}/jobs?state=queued")
    assert any("marie" in json.dumps(record) for record in lab.items("audit", "ls"))
    cookies = "; ".join(f"{it['name']}={it['value']}" for it in person.context.cookies(person.url))
    assert person.context.request.get(f"{person.url}/api/v1/jobs", headers={"cookie": cookies}).status == 200
    page.get_by_role("button", name="Sign out").click()
    page.wait_for_url(f"{person.url}/login")
    expect_no_session(person)
    assert person.context.request.get(f"{person.url}/api/v1/jobs", headers={"cookie": cookies}).status == 401


def test_an_own_token_outlives_the_session_and_ends_with_the_groups(person: Visitor) -> None:
    person.expects_failed_requests = True
    expect_user(sign_in(person, "1350", "rosalind", "researchers"), "rosalind", "submitter")
    token = create_token(open_form(person), "notebook")
    person.page.get_by_role("button", name="Sign out").click()
    person.page.wait_for_url(f"{person.url}/login")
    assert call(person, token, "/jobs").status == 200
    expect(sign_in(person, "1350", "rosalind", "choir").get_by_role("alert")).to_be_visible()
    assert call(person, token, "/jobs").status == 401


def test_an_admin_admits_a_person_whose_sign_in_was_refused(person: Visitor, admin_token: str) -> None:
    person.expects_failed_requests = True
    expect(sign_in(person, "1777", "sofia", "algebra").get_by_role("alert")).to_be_visible()
    person.enter_token(person.url, admin_token)
    page = person.visit("/users")
    page.locator("#refused").get_by_role("row", name="sofia").get_by_role("button", name="Admit").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("User name").fill("sofia")
    dialog.get_by_label("Accounts").fill("research")
    dialog.get_by_role("button", name="Confirm").click()
    expect(page.locator("#user-sofia")).to_contain_text("provider")
    expect_user(sign_in(person, "1777", "sofia", "algebra"), "sofia", "submitter")


def test_each_sign_in_updates_the_rights(person: Visitor) -> None:
    person.expects_failed_requests = True
    expect_user(sign_in(person, "1002", "lise", "operators"), "lise", "operator")
    expect_user(sign_in(person, "1002", "renamed", "researchers"), "lise", "submitter")
    expect(sign_in(person, "1002", "lise", "").get_by_role("alert")).to_contain_text("No group of lise has access")
    expect_no_session(person)


def test_an_unmapped_user_named_admin_is_refused_until_an_admin_runs_the_shown_command(
    person: Visitor, lab: Site
) -> None:
    person.expects_failed_requests = True
    refusal = sign_in(person, "1003", "admin", "choir").get_by_role("alert")
    expect(refusal).to_contain_text("You have no user at this site")
    command = shlex.split(refusal.locator("code").inner_text().replace("ACCOUNT", "guests"))
    assert command[:3] == ["federation", "user", "add"]
    assert command[3] != "admin"
    expect_no_session(person)
    lab.run(*command[1:])
    expect_user(sign_in(person, "1003", "admin", "choir"), command[3], "submitter")


def test_a_mapped_user_named_admin_is_not_the_admin(person: Visitor) -> None:
    name = sign_in(person, "1004", "admin", "researchers").locator("#user .name")
    expect(name).to_have_text(re.compile(r"^admin-\d+$"))
    expect(name).to_have_attribute("title", "submitter")


def confirm(page: Page, login: Login) -> None:
    page.goto(login.link)
    expect(page.locator(".device-code")).to_have_text(login.code)
    page.get_by_role("button", name="Confirm").click()


def test_a_command_line_gets_a_context_after_its_code_is_confirmed(person: Visitor, site: Site, tmp_path: Path) -> None:
    person.expects_failed_requests = True
    with running_login(site, person.url, tmp_path) as login:
        confirm(person.page, login)
        answer_provider(person.page, "1005", "emmy", "researchers")
        expect(person.page.locator("h1")).to_have_text("The command line is logged in as emmy.")
        assert login.process.wait(PATIENCE_SECONDS) == 0
    assert site.run(f"--config={login.config}", "job", "run", "--follow", "--", "echo", "hello") == "hello\n"
    assert site.call(f"--config={login.config}", "node", "drain", "n1").returncode == EXIT_NOT_ALLOWED
    person.page.goto(login.link)
    expect(person.page.get_by_role("alert")).to_contain_text("The code is unknown, used or expired")


def test_a_command_line_of_an_unmapped_user_named_admin_is_refused(person: Visitor, lab: Site, tmp_path: Path) -> None:
    person.expects_failed_requests = True
    with running_login(lab, person.url, tmp_path) as login:
        confirm(person.page, login)
        answer_provider(person.page, "1006", "admin", "")
        expect(person.page.get_by_role("alert")).to_contain_text("You have no user at this site")
        assert login.process.wait(PATIENCE_SECONDS) == EXIT_NOT_ALLOWED
    assert "--oidc-subject 1006" in (tmp_path / "output").read_text()
    assert not login.config.exists()
