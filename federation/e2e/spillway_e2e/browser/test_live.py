"""Open pages follow the site, and outlast the loss of their server and of controllers."""

import re
import time

import pytest
from playwright.sync_api import Page, expect

from spillway_e2e.browser.sites import ENDLESS, WebServer, controllers_killed, run_job, wait_for_state
from spillway_e2e.browser.visitor import PlotSample, Visitor, plot_samples
from spillway_e2e.harness import Site

# No other test allocates this many, so the samples of one job can be told apart.
PLOTTED_GPUS = 7


def test_a_cancel_reaches_eight_tabs(admin: Visitor, site: Site) -> None:
    job = run_job(site, "watched", ENDLESS)
    wait_for_state(site, job, "running")
    page = admin.visit(f"/jobs/{job}")
    paths = [f"/jobs/{job}"] * 5 + ["/jobs?q=watched", "/search?q=watched"]
    tabs = [page, *(admin.new_tab(path, is_hidden=True) for path in paths)]
    for tab in tabs:
        expect(tab.locator("main .state").first).to_have_text("running")
    page.get_by_role("button", name="Cancel job").click()
    expect(page.get_by_role("dialog")).to_contain_text("Cancel watched?")
    expect(page.get_by_role("dialog")).to_contain_text(f"federation job cancel {job}")
    begun = time.monotonic()
    page.get_by_role("button", name="Confirm").click()
    for tab in tabs:
        expect(tab.locator("main .state").first).to_have_text("cancelled")
    print(f"all tabs were updated after {time.monotonic() - begun:.1f} s")


def test_an_update_keeps_scroll_position_selection_and_input(admin: Visitor, site: Site) -> None:
    first = run_job(site, "first", ENDLESS)
    jobs = [run_job(site, f"kept{number}", ENDLESS, f"--after={first}") for number in range(10)]
    admin.page.set_viewport_size({"width": 1440, "height": 400})
    page = admin.visit("/jobs?q=kept")
    page.get_by_label("Account", exact=True).fill("half typed")
    page.get_by_role("search").get_by_role("searchbox").fill("also typed")
    selected = page.get_by_role("link", name="kept4")
    selected.select_text()
    selected.scroll_into_view_if_needed()
    place = selected.bounding_box()
    assert page.evaluate("scrollY") > 0

    site.run("job", "cancel", jobs[0])
    run_job(site, "kept-new", ENDLESS, f"--after={first}")
    expect(page.locator("tr", has_text="kept0").locator(".state")).to_have_text("cancelled")
    expect(page.locator("tbody tr").first).to_contain_text("kept-new")

    assert place is not None
    assert selected.bounding_box() == pytest.approx(place, abs=1)
    assert page.evaluate("getSelection().toString()") == "kept4"
    expect(page.get_by_label("Account", exact=True)).to_have_value("half typed")
    expect(page.get_by_role("search").get_by_role("searchbox")).to_have_value("also typed")


def test_an_update_keeps_an_open_dialog_with_its_input_and_focus(admin: Visitor, site: Site) -> None:
    page = admin.visit("/nodes/n1")
    page.get_by_role("button", name="Drain").click()
    page.keyboard.type("fan no")
    site.run("node", "drain", "n1", "--reason=somebody was faster")
    expect(page.locator("h1")).to_contain_text("somebody was faster")
    page.keyboard.type("ise")
    expect(page.get_by_role("dialog").get_by_label("Reason")).to_have_value("fan noise")
    page.keyboard.press("Escape")
    expect(page.locator("#action").get_by_role("button")).to_have_text(["Resume"])


def expect_banner(page: Page, reason: str) -> None:
    text = re.compile(rf"Not connected\. {reason} does not answer\. The data is \d+ s old\.")
    expect(page.locator("#connection")).to_have_text(text)
    expect(page.locator("#connection p")).to_be_in_viewport()


def expect_recovery(page: Page, site: Site, name: str) -> None:
    """The page lists jobs."""
    run_job(site, name, "true")
    expect(page.get_by_role("link", name=name)).to_be_visible()
    expect(page.locator("#connection")).to_be_empty()


def test_a_banner_shows_while_the_server_is_away(admin: Visitor, site: Site, server: WebServer) -> None:
    admin.expects_failed_requests = True
    page = admin.visit("/jobs")
    with server.stopped():
        expect_banner(page, "The server")
        expect(page.locator("#states")).to_be_visible()
    expect_recovery(page, site, "after-the-server")


def samples_of_job(page: Page) -> list[PlotSample]:
    return [sample for sample in plot_samples(page) if sample.value == PLOTTED_GPUS]


def test_pages_recover_and_plots_keep_their_history_when_controllers_are_killed(admin: Visitor, site: Site) -> None:
    admin.expects_failed_requests = True
    job = run_job(site, "plotted", ENDLESS, f"--gpus={PLOTTED_GPUS}")
    overview = admin.visit("/?range=15m")
    jobs = admin.new_tab("/jobs")
    # Controllers sample at slightly different moments, so only the middle sample is the same on all.
    site.wait_until("the plot has three samples of the job", lambda: len(samples_of_job(overview)) >= 3)
    sample = samples_of_job(overview)[1]
    site.run("job", "cancel", job)

    with controllers_killed(site, [site.leader()]):
        expect_recovery(jobs, site, "after-the-leader")
        expect_new_sample(overview, site)
        assert sample in plot_samples(overview)

    with controllers_killed(site, site.controllers):
        expect_banner(overview, "The site")
        expect_banner(jobs, "The site")
        assert sample in plot_samples(overview)
    expect_recovery(jobs, site, "after-the-restart")
    expect_new_sample(overview, site)
    expect(overview.locator("#connection")).to_be_empty()
    assert sample in plot_samples(overview)


def expect_new_sample(page: Page, site: Site) -> None:
    now_ms = time.time() * 1000
    site.wait_until("the plot has a new sample", lambda: any(it.start_ms > now_ms for it in plot_samples(page)))


def test_a_page_that_was_opened_without_the_site_fills_itself(admin: Visitor, site: Site) -> None:
    admin.expects_failed_requests = True
    with controllers_killed(site, site.controllers):
        page = admin.visit("/jobs")
        expect(page.locator("#connection")).to_contain_text("Not connected")
    expect_recovery(page, site, "after-the-outage")
