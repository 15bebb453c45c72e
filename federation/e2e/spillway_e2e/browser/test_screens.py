"""Each screen in both themes and at two widths. The pictures are saved in the folder `SCREENSHOTS`."""

import os
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

import pytest
from playwright.sync_api import Page, ViewportSize, expect

from spillway_e2e.browser.showcase import LONG_NODE, PEER, Showcase, running_showcase
from spillway_e2e.browser.sites import WebServer, add_node, add_store, add_user, run_job, running_site
from spillway_e2e.browser.visitor import DESKTOP, PHONE, Visitor
from spillway_e2e.harness import Daemon, free_address

THEMES: list[Literal["light", "dark"]] = ["light", "dark"]
LAYOUT_FAULTS = Path(__file__).with_name("layout_faults.js").read_text()
TWO_FRAMES = "new Promise((resolve) => requestAnimationFrame(() => requestAnimationFrame(resolve)))"


@dataclass(frozen=True)
class Screen:
    name: str
    path: str
    # A selector that matches once the screen is complete.
    content: str
    user: Literal["admin", "peer", "submitter", "nobody"] = "admin"
    # The label of a button that is pressed first.
    button: str = ""


SCREENS = [
    Screen("overview", "/", f"main:has(#gpu-plot svg) #peer-{PEER} .state.borrowed:has-text('6')"),
    Screen("overview-of-lender", "/", "main:has(#gpu-plot svg) #peer-berlin .state.lent", user="peer"),
    Screen("overview-of-submitter", "/", "#own:has(#own-accounts) #own-jobs a:text-is('vision')", user="submitter"),
    Screen("jobs", "/jobs", "#job-table tr:has-text('sweep') .progress"),
    Screen("jobs-empty", "/jobs", "#no-jobs", user="peer"),
    Screen("job-queued", "/jobs/{queued}", "#why dt:text-is('berlin')"),
    Screen("job-running", "/jobs/{running}", "[data-stream=stdout] pre:has-text('40 %')"),
    Screen("job-failed", "/jobs/{failed}", "main:has(#files li):has([data-stream=stderr] span) #stderr"),
    Screen("job-finished", "/jobs/{finished}", "#previews:has(img) pre:has-text('0.25')"),
    Screen("job-array", "/jobs/{array}%5B*%5D", "#progress li.failed"),
    Screen("gpus-by-use", "/gpus", "#map[data-map*='H hall-2'][data-map*='R r17'] canvas[height]"),
    Screen("gpus-by-health", "/gpus?colour=health", "#map[data-colour=health] canvas[height]"),
    Screen("node", f"/nodes/{LONG_NODE}", "#gpu-5:has-text('ECC errors')"),
    Screen("accounts", "/accounts", "main:has(#history svg) #account-table .depth-2"),
    Screen("usage", "/usage", "main:has(#prices) #usage-table a:text-is('speech')", user="submitter"),
    Screen("usage-by-account", "/usage?by=account", "#usage-table a:text-is('uni')"),
    Screen("usage-empty", "/usage?month=2020-01", "#no-usage"),
    Screen("usage-of-lender", "/usage", "#lent th:text-is('berlin')", user="peer"),
    Screen("storage", "/storage", "#storage-table a:text-is('protein')", user="submitter"),
    Screen("users", "/users", "#user-table"),
    Screen("lending", "/lending", "#rule-table", user="peer"),
    Screen("new-account", "/accounts", "dialog[open]", button="Add an account"),
    Screen("secrets", "/secrets", f"#secret-table:has-text('{PEER}')"),
    Screen("form", "/submit", "#folder"),
    Screen("form-filled", "/submit?from={failed}", "[data-earlier] summary"),
    Screen("submit", "/submit?editor=true", "[data-result] .why", button="Check"),
    Screen("search", "/search?q=l", "main:has(#nodes):has(#accounts) #job-table"),
    Screen("login", "/login", "#token", user="nobody"),
    Screen("dialog", f"/nodes/{LONG_NODE}", "dialog[open]", button="Drain"),
]


@pytest.fixture(scope="module")
def showcase() -> Iterator[Showcase]:
    with running_showcase() as showcase:
        yield showcase


def open_screen(visitor: Visitor, showcase: Showcase, screen: Screen) -> Page:
    match screen.user:
        case "admin":
            visitor.follow_link(showcase.server.link())
        case "peer":
            visitor.follow_link(showcase.peer_server.link())
        case "submitter":
            visitor.enter_token(showcase.shared_server.url, showcase.submitter_token)
        case "nobody":
            visitor.use(showcase.shared_server.url)
    page = visitor.visit(screen.path.format_map(showcase.jobs))
    if screen.button:
        # The editor's script is loaded after the page.
        page.wait_for_load_state("networkidle")
        page.get_by_role("button", name=screen.button, exact=True).click()
    return page


def accessibility_faults(page: Page) -> list[str]:
    """The serious and the critical findings of axe-core."""
    if not page.evaluate("'axe' in window"):
        page.evaluate(Path(os.environ["NODE_MODULES"], "axe-core/axe.min.js").read_text())
    violations = page.evaluate("axe.run({ preload: false, resultTypes: ['violations'] }).then((it) => it.violations)")
    return [
        f"{violation['id']} at {node['target']}: {' '.join(node['failureSummary'].split())}"
        for violation in violations
        if violation["impact"] in ("serious", "critical")
        for node in violation["nodes"]
    ]


@pytest.mark.parametrize("viewport", [DESKTOP, PHONE], ids=lambda it: str(it["width"]))
@pytest.mark.parametrize("screen", SCREENS, ids=lambda it: str(it.name))
def test_a_screen_is_legible_and_accessible_in_both_themes(
    visitor: Visitor, showcase: Showcase, screen: Screen, viewport: ViewportSize
) -> None:
    visitor.page.set_viewport_size(viewport)
    page = open_screen(visitor, showcase, screen)
    expect(page.locator(screen.content)).to_be_visible()
    check_both_themes(page, f"{screen.name}-{viewport['width']}")


def test_the_overview_names_files_with_one_copy_until_they_have_two(visitor: Visitor) -> None:
    with running_site("copies") as site:
        add_store(site)
        add_node(site, "n1")
        serve = ["federation", f"--config={site.config}", "store", "serve", "--name=second", "--max=1Gi"]
        second = Daemon(site, "second", [*serve, f"--dir={site.directory}/second", f"--listen={free_address()}"])
        site.wait_until("both stores are up", lambda: [it["state"] for it in site.items("store", "ls")] == ["up"] * 2)
        second.stop()
        run_job(site, "train", "seq 100000 >out", "--outputs=out", "--wait")
        visitor.enter_token(WebServer.shared(site).url, add_user(site, "grace", "--role=admin"))
        page = visitor.visit("/")
        badge = page.get_by_text("one copy", exact=True)
        expect(badge).to_be_visible(timeout=120_000)
        for viewport in [DESKTOP, PHONE]:
            page.set_viewport_size(viewport)
            check_both_themes(page, f"one-copy-{viewport['width']}")
        second.start()
        expect(badge).to_be_hidden()
        page.close()


def check_both_themes(page: Page, name: str) -> None:
    faults = []
    for theme in THEMES:
        page.emulate_media(color_scheme=theme)
        page.evaluate(TWO_FRAMES)
        file = Path(os.environ["SCREENSHOTS"], f"{name}-{theme}.png")
        page.screenshot(path=file, full_page=page.locator("dialog[open]").count() == 0, caret="initial")
        faults += [f"{theme}: {fault}" for fault in page.evaluate(LAYOUT_FAULTS) + accessibility_faults(page)]
    assert not faults, "\n".join(faults)


@pytest.mark.parametrize(
    ("html", "fault"),
    [
        ('<p style="width: 200vw">wide</p>', "pixels too wide"),
        ('<p style="width: 1em; overflow: hidden">narrow</p>', '"narrow" leaves its <p>'),
        ('<p style="height: 5px; overflow: hidden">low</p>', '"low" is clipped'),
        ('<p style="height: 0; margin: 0">one</p><p style="margin: 0">two</p>', '"one" overlaps "two"'),
        ('<p style="width: 2em; overflow-wrap: anywhere">running</p>', '"running" is broken'),
        ('<input style="width: 2em" placeholder="Search jobs">', "placeholder"),
        ('<p style="color: #eee">pale</p>', "color-contrast"),
    ],
    ids=["wide", "narrow", "low", "overlapping", "broken", "placeholder", "pale"],
)
def test_a_planted_fault_is_found(visitor: Visitor, html: str, fault: str) -> None:
    visitor.page.set_content(f"<!doctype html>{html}")
    assert fault in "\n".join(visitor.page.evaluate(LAYOUT_FAULTS) + accessibility_faults(visitor.page))


def test_the_chosen_theme_stays_on_the_next_screen(visitor: Visitor, showcase: Showcase) -> None:
    visitor.follow_link(showcase.server.link())
    page = visitor.visit("/")
    page.get_by_role("button", name="Theme").click()
    expect(visitor.visit("/jobs").locator("html")).to_have_css("color-scheme", "dark")
