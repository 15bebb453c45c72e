"""Users create and revoke their own tokens."""

import json

from playwright.sync_api import APIResponse, Page, expect

from spillway_e2e.browser.sites import WebServer, add_user
from spillway_e2e.browser.test_screens import check_both_themes
from spillway_e2e.browser.visitor import DESKTOP, PHONE, Visitor
from spillway_e2e.harness import Site


def open_form(visitor: Visitor) -> Page:
    page = visitor.visit("/tokens")
    # The form's script is loaded after the page.
    page.wait_for_load_state("networkidle")
    return page


def create_token(page: Page, name: str) -> str:
    page.get_by_label("Name", exact=True).fill(name)
    page.get_by_role("button", name="Create").click()
    expect(page.locator("#token-table")).to_contain_text(name)
    return page.locator("[data-result] pre").inner_text()


def call(visitor: Visitor, token: str, route: str, method: str = "GET") -> APIResponse:
    headers = {"authorization": f"Bearer {token}"}
    return visitor.context.request.fetch(f"{visitor.url}/api/v1{route}", method=method, headers=headers)


def test_a_token_is_shown_once_and_is_revoked_with_its_tokens(visitor: Visitor, lab: Site, server: WebServer) -> None:
    visitor.enter_token(server.url, add_user(lab, "hedy", "--role=submitter", "--account=staff"))
    lab.run("user", "token", "hedy", "--reusable", "--ttl=1ms")
    page = open_form(visitor)
    expect(page.get_by_role("option")).to_have_text(["submitter", "viewer"])
    page.get_by_label("Role", exact=True).select_option("viewer")
    token = create_token(page, "dashboard")
    visitor.context.grant_permissions(["clipboard-read", "clipboard-write"])
    page.get_by_role("button", name="Copy").click()
    expect(page.get_by_role("button", name="Copied")).to_be_visible()
    assert page.evaluate("navigator.clipboard.readText()") == token
    # The pictures must not contain the secret.
    page.locator("[data-result] pre").evaluate("(it) => { it.textContent = '0'.repeat(it.textContent.length) }")
    for viewport in [PHONE, DESKTOP]:
        page.set_viewport_size(viewport)
        check_both_themes(page, f"tokens-{viewport['width']}")
    assert token not in open_form(visitor).content()

    caller = call(visitor, token, "/whoami").json()
    assert [caller["user"], caller["role"]] == ["hedy", "viewer"]
    assert call(visitor, token, "/tokens?role=submitter", "POST").status == 403
    child = call(visitor, token, "/tokens?ttl=90d", "POST").json()
    assert child["expires_ms"] == caller["expires_ms"]
    assert call(visitor, child["token"], "/tokens").status == 200

    page.get_by_role("row", name="dashboard").get_by_role("button", name="Revoke").click()
    page.get_by_role("button", name="Confirm").click()
    expect(page.locator("#token-table tbody tr")).to_have_count(2)
    assert [call(visitor, it, "/whoami").status for it in (token, child["token"])] == [401, 401]
    entries = [json.dumps(entry) for entry in lab.items("audit", "ls", "--user=hedy")]
    assert any("api-token.revoke" in entry and child["id"] in entry for entry in entries)


def test_the_limit_of_the_site_applies_to_new_and_existing_tokens(admin: Visitor, lab: Site) -> None:
    admin.expects_failed_requests = True
    page = open_form(admin)
    token = create_token(page, "early")
    try:
        lab.run("site", "set", "--token-ttl-max=7d")
        page.get_by_label("Name", exact=True).fill("late")
        page.get_by_role("button", name="Create").click()
        expect(page.get_by_role("alert")).to_contain_text("at most 7d")
        lab.run("site", "set", "--token-ttl-max=0")
        expect(page.locator("#tokens-off")).to_be_visible()
    finally:
        lab.run("site", "set", "--token-ttl-max=90d")
    expect(page.get_by_role("row", name="early")).to_contain_text("expired")
    assert call(admin, token, "/whoami").status == 401
