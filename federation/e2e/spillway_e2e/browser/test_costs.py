"""A tenant's questions: which jobs run, how much they cost, and whether their GPUs are busy."""

import csv
import json
import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass

import pytest
from playwright.sync_api import APIResponse, Page, expect

from spillway_e2e.browser.sites import (
    ENDLESS,
    WebServer,
    add_node,
    add_store,
    add_user,
    controllers_killed,
    run_job,
    running_site,
    wait_for_state,
)
from spillway_e2e.browser.test_screens import check_both_themes
from spillway_e2e.browser.visitor import DESKTOP, PHONE, Visitor, plot_samples
from spillway_e2e.harness import Site

PEER_PRICE = 123.45
PRICE = 360


@dataclass(frozen=True)
class Cloud:
    home: Site
    server: WebServer

    def sign_in(self, visitor: Visitor, account: str) -> Page:
        """Adds a tenant. Its user and that user's context have the name of the account."""
        token = add_user(self.home, account, "--role=submitter", f"--account={account}")
        self.home.run("login", "-", f"--name={account}", stdin=self.home.run("user", "token", account))
        self.home.run("context", "use", self.home.name)
        visitor.enter_token(self.server.url, token)
        return visitor.page


@pytest.fixture(scope="module")
def cloud() -> Iterator[Cloud]:
    """Only the peer's GPU reports its load."""
    with running_site("berlin", controllers=3) as home, running_site("giga", "--lend=all=1") as peer:
        add_store(home)
        add_node(home, "b1")
        subprocess.run(["gpu-agent", "emulator", peer.directory / "lib"], check=True, capture_output=True)
        peer.add_emulated_node("g1", "utilization = 70\nused_mib = 40960\n")
        peer.wait_until("the GPU is fit", lambda: any(it["fit"] for it in peer.items("gpu", "ls")))
        peer.run("site", "costs", "set", f"--price={PEER_PRICE}")
        home.join(peer)
        home.run("usage", "price", "set", str(PRICE))
        yield Cloud(home, WebServer.shared(home))


def api(visitor: Visitor, route: str) -> APIResponse:
    return visitor.context.request.get(f"{visitor.url}/api/v1{route}")


def download(page: Page, label: str) -> str:
    with page.expect_download() as started:
        page.get_by_role("link", name=label).click()
    assert started.value.suggested_filename.endswith(".csv")
    return started.value.path().read_text()


def test_the_first_screen_has_an_old_running_job_and_the_budget(visitor: Visitor, cloud: Cloud) -> None:
    page = cloud.sign_in(visitor, "bolt")
    expect(page.locator("#own-cost")).to_contain_text("0.00 EUR")
    cloud.home.run("quota", "set", "bolt", "--budget-eur=1000")
    run_job(cloud.home, "forgotten", ENDLESS, "--account=bolt", "--no-spill")
    for number in range(6):
        run_job(cloud.home, f"short{number}", "true", "--account=bolt", "--no-spill", "--wait")
    expect(page.locator("#own-jobs")).to_contain_text("short5")
    expect(page.locator("#running-jobs tbody th")).to_have_text(["forgotten"])
    expect(page.locator("#own-cost")).to_contain_text("of 1,000.00 EUR a month")
    cloud.home.run("job", "cancel", "forgotten")
    expect(page.locator("#running-jobs")).to_be_hidden()


def test_the_first_screen_says_how_a_retried_server_has_ended(visitor: Visitor, cloud: Cloud) -> None:
    page = cloud.sign_in(visitor, "loop")
    gate = cloud.home.directory / "gate"
    script = f"until [ -e {gate} ]; do sleep 0.1; done; exit 127"
    job = run_job(cloud.home, "crashes", script, "--account=loop", "--no-spill", "--expose=chat")
    wait_for_state(cloud.home, job, "running")
    # The job stays queued after its first attempt.
    cloud.home.run("quota", "set", "loop", "--max=0")
    gate.touch()
    expect(page.locator("#own-jobs")).to_contain_text("attempt 1: exited with 127")
    expect(visitor.visit("/endpoints").locator("main")).to_contain_text("attempt 1: exited with 127")
    expect(visitor.visit(f"/jobs/{job}").locator("#address a")).to_contain_text("chat--loop.localhost")
    cloud.home.run("job", "cancel", job)


def test_the_first_screen_names_full_storage(visitor: Visitor, cloud: Cloud) -> None:
    page = cloud.sign_in(visitor, "hoard")
    script = "head -c 2M /dev/urandom >out"
    run_job(cloud.home, "writes", script, "--account=hoard", "--no-spill", "--outputs=out", "--wait")
    expect(page.locator("#own-accounts")).to_contain_text("MiB")
    cloud.home.run("quota", "set", "hoard", "--storage=1Mi")
    expect(page.locator(".attention")).to_contain_text("storage of hoard")


def test_the_plots_of_a_spilled_job_outlast_it_and_the_leader(visitor: Visitor, cloud: Cloud) -> None:
    home = cloud.home
    cloud.sign_in(visitor, "acme")
    job = run_job(home, "train", ENDLESS, "--account=acme", "--site=giga")
    page = visitor.visit(f"/jobs/{job}")
    home.wait_until("the plot has samples", lambda: len(plot_samples(page, "utilization-plot")) >= 2)
    expect(page.locator("#usage")).to_contain_text("Cost so far")
    for viewport in [PHONE, DESKTOP]:
        page.set_viewport_size(viewport)
        check_both_themes(page, f"job-plots-{viewport['width']}")
    home.run("job", "cancel", job)
    wait_for_state(home, job, "cancelled")
    usage = api(visitor, f"/jobs/{job}/usage").json()
    assert usage["cost_eur"] == pytest.approx(usage["gpu_hours"] * PRICE, abs=0.001)
    assert usage["margin_eur"] is None
    expect(page.locator("#usage")).not_to_contain_text("margin")

    visitor.expects_failed_requests = True
    with controllers_killed(home, [home.leader()]):
        expect(visitor.visit(f"/jobs/{job}").locator("#memory-plot")).to_contain_text("40 GiB")
        assert {it.value for it in plot_samples(page, "utilization-plot")} == {70}
    with controllers_killed(home, home.controllers):
        pass
    expect(visitor.visit(f"/jobs/{job}").locator("#utilization-plot")).to_contain_text("70 %")

    cloud.sign_in(visitor, "rival")
    for route in [f"/jobs/{job}/usage", f"/jobs/{job}/history", "/usage?account=acme"]:
        assert api(visitor, route).status == 404, route
    for route in ["/usage?by=job", "/usage/report.csv?by=job", "/usage/export.csv", "/search?q=a"]:
        answer = api(visitor, route)
        assert answer.ok, route
        assert job not in answer.text(), route
    assert api(visitor, "/usage/export.csv?lent=true").status == 403


def test_a_month_and_its_downloads_equal_the_commands(visitor: Visitor, cloud: Cloud) -> None:
    home = cloud.home
    cloud.sign_in(visitor, "uni")
    first = run_job(home, "sweep", "sleep 1", "--account=uni", "--no-spill", "--array=2", "--wait")
    cost = json.loads(home.run("--context=uni", "job", "usage", "sweep", "-o", "json"))["cost_eur"]
    expect(visitor.visit(f"/jobs/{first}%5B*%5D").locator("#usage")).to_contain_text(f"{cost:.2f} EUR")

    home.run("usage", "credit", "add", "uni", "--eur=50", "--id=t7", "--reason==1+1")
    entered_ms = api(visitor, "/credits").json()["items"][0]["entered_ms"]
    month = time.strftime("%Y-%m", time.gmtime(entered_ms / 1000))
    flags = ["--context=uni", f"--month={month}"]
    [total] = home.items("usage", "report", *flags)
    assert api(visitor, f"/usage?month={month}").json()["items"] == [total]
    page = visitor.visit(f"/usage?month={month}")
    expect(page.locator("#total")).to_contain_text(f"{total['cost_eur']:.2f} EUR")
    expect(page.locator("#credits")).to_contain_text("50.00 EUR")
    table = download(page, "Download this table")
    assert table == home.run("usage", "report", "--by=job", "-o", "csv", *flags)
    assert "'=1+1" in [row["resource_name"] for row in csv.DictReader(table.splitlines())]
    assert download(page, "Download daily records") == home.run("usage", "export", *flags)
    page.get_by_label("Months").get_by_role("link").first.click()
    expect(page.locator("#no-usage")).to_be_visible()


def test_the_map_and_the_search_have_routes(visitor: Visitor, cloud: Cloud) -> None:
    cloud.sign_in(visitor, "maps")
    job = run_job(cloud.home, "mapmaker", ENDLESS, "--account=maps", "--no-spill", "--gpus=2")
    wait_for_state(cloud.home, job, "running")
    [listed] = api(visitor, "/nodes/b1/jobs").json()["items"]
    [node] = api(visitor, "/overview?map=true").json()["map"]
    assert [node["allocation"][index] for index in listed["gpus"]] == ["own", "own"]
    found = api(visitor, "/search?q=map").json()
    assert [it["job"]["id"] for it in found["jobs"]] == [job]
    assert found["accounts"] == ["maps"]
