"""An operator and a firm that use only the page, and what the page does with a job's results."""

import json
from collections.abc import Iterator, Mapping
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Locator, Page, expect

from spillway_e2e.browser.api import Caller
from spillway_e2e.browser.showcase import PLOT
from spillway_e2e.browser.sites import WebServer, add_node, add_store, add_user, run_job, running_site
from spillway_e2e.browser.test_form import open_form, run_again, submit
from spillway_e2e.browser.visitor import Visitor
from spillway_e2e.harness import Site

# It ends in its second attempt, with the lines of both.
TRAINING = """mkdir -p ckpt; echo attempt >>ckpt/lines; cp ckpt/lines result.txt
test "$(wc -l <ckpt/lines)" = 2 && exit
touch "$SPILLWAY_CHECKPOINT_FILE"; trap 'exit 143' TERM; echo started; sleep 600 & wait"""
SCRIPT = "<script>fetch('/api/v1/tokens?name=stolen', {method: 'POST'}); document.title = 'ran'</script>"


@dataclass(frozen=True)
class Sites:
    home: Site
    peer: Site


@pytest.fixture
def sites() -> Iterator[Sites]:
    """The home has no node, so a job runs only if it may spill."""
    with running_site("berlin") as home, running_site("giga", "--lend=all=8") as peer:
        add_store(home)
        add_store(peer)
        add_node(peer, "g1")
        home.join(peer)
        yield Sites(home, peer)


def confirm(scope: Page | Locator, button: str, fields: Mapping[str, str]) -> Locator:
    scope.get_by_role("button", name=button, exact=True).first.click()
    dialog = scope.get_by_role("dialog")
    for label, value in fields.items():
        dialog.get_by_label(label, exact=True).fill(value)
    dialog.get_by_role("button", name="Confirm").click()
    return dialog


def admit_firm(operator: Visitor) -> str:
    """Returns the token of its engineer."""
    page = operator.visit("/accounts")
    dialog = confirm(page, "Add an account", {"Account name": "acme", "GPUs at once": "4", "Budget in euros": "500"})
    expect(dialog.locator("[data-error]")).to_contain_text("running jobs continue when it is spent")
    page.keyboard.press("Escape")
    expect(page.locator("#account-table")).to_contain_text("500.00 EUR")
    expect(confirm(page, "Add an account", {"Account name": "acme"})).to_contain_text("the account acme exists")
    page.keyboard.press("Escape")
    confirm(page, "Add an account", {"Account name": "rival"})
    expect(page.locator("#account-table")).to_contain_text("rival")
    page = operator.visit("/usage")
    confirm(page, "Set a price", {"Euros for a GPU-hour": "3,5", "Only for the account": "acme"})
    expect(page.locator("#prices")).to_contain_text("acme: 3.50")
    confirm(page, "Set a price", {"Euros for a GPU-hour": "9", "Only for the account": "rival"})
    expect(page.locator("#prices")).to_contain_text("rival: 9.00")
    dialog = confirm(operator.visit("/users"), "Add a user", {"User name": "ada", "Accounts": "acme"})
    return dialog.locator("[data-error] pre").inner_text()


def test_a_firm_is_admitted_and_trains_at_a_peer_through_a_recall(
    visitor: Visitor, browser: Browser, sites: Sites
) -> None:
    url = WebServer.shared(sites.home).url
    with closing(Visitor(browser)) as operator:
        operator.expects_failed_requests = True
        operator.enter_token(url, add_user(sites.home, "grace", "--role=admin"))
        token = admit_firm(operator)
    entries = sites.home.items("audit", "ls", "--user=grace")
    assert {"quota.set", "user.add"} <= {entry["verb"] for entry in entries}

    visitor.enter_token(url, token)
    page = open_form(visitor)
    expect(page.get_by_label("Your prices").get_by_role("listitem")).to_have_count(1)
    page.get_by_label("Command or script").fill(TRAINING)
    page.get_by_label("Checkpoint folder").fill("ckpt")
    page.get_by_label("Outputs").fill("result.txt")
    page.get_by_role("button", name="Submit").click()
    expect(page.get_by_label("Where it may run")).to_be_focused()
    page.get_by_label("Where it may run").select_option("true")
    submit(page)
    expect(page.locator("[data-stream=stdout]")).to_contain_text("started")

    with closing(Visitor(browser)) as lender:
        lender.follow_link(WebServer.personal(sites.peer).link())
        confirm(lender.visit("/lending"), "Change", {"Most GPUs that are lent": "0"})
        sites.home.wait_until("the job is recalled", lambda: sites.home.items("job", "ls")[0]["state"] == "queued")
        confirm(lender.visit("/lending"), "Change", {"Most GPUs that are lent": "8"})
        expect(page.locator("#previews pre")).to_have_text("attempt\nattempt", timeout=120_000)
        expect(lender.visit("/usage").locator("#lent")).to_contain_text("berlin")

    page = visitor.visit("/storage")
    confirm(page, "Delete files", {})
    expect(page.get_by_role("heading", level=1)).to_have_text("No files are stored.")


@pytest.mark.parametrize(
    "route",
    [
        "/users?user=x&role=admin",
        "/users/grace/token",
        "/quotas?account=a&max=1",
        "/prices?eur=0",
        "/lend-rules?gpus=1",
    ],
)
@pytest.mark.usefixtures("admin_token")
def test_a_submitter_does_no_work_of_an_operator(lab: Site, server: WebServer, route: str) -> None:
    token = add_user(lab, f"tenant{len(lab.items('user', 'ls'))}", "--role=submitter", "--account=a")
    with closing(Caller(server.url, token).connect()) as connection:
        connection.request("POST", f"/api/v1{route}", headers={"Authorization": f"Bearer {token}"})
        assert connection.getresponse().status == 403


def test_a_script_in_a_result_does_not_run(admin: Visitor, site: Site) -> None:
    image = f'<svg xmlns="http://www.w3.org/2000/svg" width="9" height="9">{SCRIPT}</svg>'
    script = f'echo "$IMAGE" >plot.svg; echo "$IMAGE" >report.html; cp {PLOT} plot.png'
    job = run_job(site, "scripts", script, f"--env=IMAGE={image}", "--outputs=.", "--wait")
    page = admin.visit(f"/jobs/{job}")
    expect(page.locator("#previews pre").first).to_contain_text("<script>")
    expect(page.get_by_alt_text("Preview of plot.png")).not_to_have_js_property("naturalWidth", 0)
    for name in ["plot.svg", "report.html"]:
        with page.expect_download():
            page.evaluate("(url) => location.assign(url)", f"/api/v1/jobs/{job}/files/{name}")
    assert page.title() != "ran"
    assert "stolen" not in json.dumps(site.items("audit", "ls", "--user=grace"))


def test_a_dialog_sends_only_what_was_edited(admin: Visitor, site: Site) -> None:
    site.run("site", "lend", "set", "all", "--gpus=3")
    page = admin.visit("/lending")
    page.get_by_role("button", name="Change").click()
    site.run("site", "lend", "set", "all", "--gpus=1")
    page.get_by_label("Notice before a recall").fill("7m")
    page.get_by_role("button", name="Confirm").click()
    expect(page.locator("#rule-table")).to_contain_text("7m")
    expect(page.locator("[data-label='Most GPUs']")).to_have_text("1")


def test_a_check_notices_that_the_earlier_upload_is_deleted(admin: Visitor, site: Site, tmp_path: Path) -> None:
    (tmp_path / "input").write_text("to be deleted")
    job = run_job(site, "deleted", "true", f"--upload={tmp_path}", "--wait")
    site.run("job", "files", "rm", job)
    admin.expects_failed_requests = True
    page = run_again(admin, job)
    page.get_by_role("button", name="Check").click()
    expect(page.get_by_role("alert")).to_contain_text("no longer stored")


@pytest.mark.parametrize("path", ["numbers", ""], ids=["file", "archive"])
def test_a_download_resumes(admin: Visitor, site: Site, path: str) -> None:
    job = run_job(site, "numbers", "seq 900000 >numbers; seq 9 >short", "--outputs=.", "--wait")
    url = f"{admin.url}/api/v1/jobs/{job}/files/{path}"
    get = admin.context.request.get
    whole = get(url)
    for first in [1, 512, 5_000_000, len(whole.body()) - 1]:
        rest = get(url, headers={"range": f"bytes={first}-", "if-range": whole.headers["etag"]})
        assert rest.status == 206
        assert rest.body() == whole.body()[first:]
    assert get(url, headers={"range": "bytes=1-", "if-range": '"other"'}).status == 200
    assert get(url, headers={"range": f"bytes={len(whole.body())}-"}).status == 416
