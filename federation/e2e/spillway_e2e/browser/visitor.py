"""Chromium, and a user of it whose errors are recorded."""

import json
import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from urllib.parse import urlsplit

from playwright.sync_api import Browser, ConsoleMessage, Page, Request, ViewportSize, expect, sync_playwright

from spillway_e2e.suites import CHROMIUM

DESKTOP: ViewportSize = {"width": 1440, "height": 900}
PHONE: ViewportSize = {"width": 390, "height": 844}
PATIENCE_MS = 30_000
LOOPBACK_ONLY = [
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost, EXCLUDE *.localhost",
]
REPORT_VIOLATIONS = """addEventListener("securitypolicyviolation", (event) => {
    console.error(`CSP violation: ${event.violatedDirective} blocks ${event.blockedURI}`);
})"""


@contextmanager
def chromium() -> Iterator[Browser]:
    """The installed browser. Playwright downloads none."""
    expect.set_options(timeout=PATIENCE_MS)
    program = shutil.which(CHROMIUM)
    with (
        sync_playwright() as playwright,
        closing(playwright.chromium.launch(executable_path=program, args=LOOPBACK_ONLY)) as browser,
    ):
        yield browser


class Visitor:
    """A browser profile with its own cookies and cache."""

    def __init__(self, browser: Browser) -> None:
        self.context = browser.new_context(viewport=DESKTOP)
        self.context.set_default_timeout(PATIENCE_MS)
        self.url = ""
        # The origins that the pages may request.
        self.origins: set[str] = set()
        # Chromium logs each request that fails, also if the page handles the failure.
        self.expects_failed_requests = False
        self.problems: list[str] = []
        self.context.add_init_script(REPORT_VIOLATIONS)
        self.context.on("console", self.note_message)
        self.context.on("request", self.note_request)
        self.context.on("weberror", lambda it: self.problems.append(f"uncaught: {it.error}"))
        self.page = self.context.new_page()

    def note_message(self, message: ConsoleMessage) -> None:
        is_expected = self.expects_failed_requests and message.text.startswith("Failed to load resource")
        if message.type == "error" and not is_expected:
            self.problems.append(f"console: {message.text} at {urlsplit(message.location['url']).path}")

    def note_request(self, request: Request) -> None:
        if origin_of(request.url) not in self.origins:
            self.problems.append(f"request to another host: {origin_of(request.url)}")

    def use(self, url: str) -> None:
        """Selects the server of later visits."""
        self.url = origin_of(url)
        self.origins.add(self.url)

    def follow_link(self, link: str) -> None:
        """Signs in with the link of a personal server."""
        self.use(link)
        # The page behind the link is not needed, and the cookies of these requests are the browser's.
        assert self.context.request.get(link, max_redirects=0).status == 303

    def enter_token(self, url: str, token: str) -> None:
        self.use(url)
        page = self.visit("/login")
        page.get_by_label("Token").fill(token)
        page.get_by_role("button", name="Sign in").click()
        page.wait_for_url(f"{url}/")

    def visit(self, path: str) -> Page:
        self.page.goto(self.url + path)
        return self.page

    def new_tab(self, path: str, *, is_hidden: bool = False) -> Page:
        page = self.context.new_page()
        if is_hidden:
            # Playwright presents every tab as visible.
            page.add_init_script('Object.defineProperty(document, "hidden", { value: true })')
        page.goto(self.url + path)
        return page

    def close(self) -> None:
        self.context.close()


def origin_of(url: str) -> str:
    parts = urlsplit(url)
    return f"{parts.scheme}://{parts.netloc}"


@dataclass(frozen=True)
class PlotSample:
    start_ms: int
    # The value of the lowest layer.
    value: float


def plot_samples(page: Page, plot: str = "gpu-plot") -> list[PlotSample]:
    """The samples of a plot, without its gaps. On the overview, their value is the GPUs of own jobs."""
    text = page.evaluate(f'document.querySelector("#{plot} [data-points]")?.dataset.points')
    if text is None:
        return []
    points = json.loads(text)
    return [
        PlotSample(points["start"] + at * points["step"], milli / 1000)
        for at, milli in enumerate(points["milli"][-1])
        if at not in points["gaps"]
    ]
