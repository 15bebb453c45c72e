"""Measures the page on a large site of hollow nodes.

map   One GPU sickens. Prints the bytes that each screen transfers to an empty cache, and whether the
      GPU is named without scrolling. Saves screenshots.
load  One job is submitted each second. Prints the leader's processor time without pages, with ten
      open pages, and without pages again.
"""

import argparse
import os
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

from playwright.sync_api import Browser, Page, Response, ViewportSize

from spillway_e2e.browser.sites import ENDLESS, WebServer, run_job, running_site
from spillway_e2e.browser.visitor import DESKTOP, PHONE, Visitor, chromium
from spillway_e2e.harness import Daemon, HarnessError, Site, built_programs, job_file

GPUS_PER_NODE = 8
# One process has a file descriptor for each of its nodes.
NODES_PER_PROCESS = 12_500
STEP_SECONDS = 3_600
FILES_PER_COMMAND = 100
ACCOUNTS = 10
TRANSFERS = """[...performance.getEntriesByType("navigation"), ...performance.getEntriesByType("resource")]
    .map((it) => ({
        bytes: it.transferSize,
        ms: it.responseEnd - it.startTime,
        isUpdate: it.initiatorType === "fetch" && it.name === location.href,
    }))"""
# A link that is scrolled out of the window or of its list is not the element at its own place.
IS_IN_VIEW = """(link) => {
    const { left, right, top, bottom } = link.getClientRects()[0];
    return [top + 2, bottom - 2].every((y) => document.elementFromPoint((left + right) / 2, y) === link);
}"""


def node_name(number: int) -> str:
    return f"dgx{number:05}"


def node_pattern(first: int, last: int) -> str:
    return f"dgx[{first:05}-{last:05}]"


def control_socket(site: Site, number: int) -> Path:
    return site.directory / f"hollow{(number - 1) // NODES_PER_PROCESS}.socket"


def metric(controller: Daemon, series: str) -> float:
    """Zero if the series is absent."""
    address = (controller.directory / "metrics.addr").read_text().strip()
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{address}/metrics", timeout=STEP_SECONDS) as answer:
        lines = answer.read().decode().splitlines()
    return next((float(line.split()[-1]) for line in lines if line.startswith(f"{series} ")), 0)


def wait_for_metric(site: Site, series: str, least: int) -> None:
    """Each look loads the site, so they are rare."""
    print(f"waiting for {series} = {least:,}", file=sys.stderr)
    site.wait_until(series, lambda: metric(site.leader(), series) >= least, seconds=STEP_SECONDS, pause=3)


@contextmanager
def hollow_site(options: argparse.Namespace) -> Iterator[Site]:
    with running_site("berlin", controllers=options.controllers, programs=built_programs()) as site:
        site.flags = ["--timeout=5m"]
        token = site.directory / "hollow.token"
        token.write_text(site.run("node", "enroll", node_pattern(1, options.nodes), "--ttl=1h"))
        for first in range(1, options.nodes + 1, NODES_PER_PROCESS):
            nodes = node_pattern(first, min(first + NODES_PER_PROCESS - 1, options.nodes))
            flags = [f"--nodes={nodes}", f"--token-file={token}", f"--control={control_socket(site, first)}"]
            Daemon(site, f"hollow{first}", [*site.program("gpu-agent"), "hollow", *flags])
        wait_for_metric(site, 'spillway_gpus_by_health{health="healthy"}', options.nodes * GPUS_PER_NODE)
        yield site


def fill(site: Site, options: argparse.Namespace) -> dict[str, str]:
    """Submits endless one-GPU jobs in arrays of several accounts. Returns the path of each screen."""
    running = run_job(site, "first", ENDLESS)
    wait_for_metric(site, 'spillway_jobs{state="running"}', 1)
    for number in range(ACCOUNTS):
        site.run("quota", "set", f"team{number}", f"--max={options.nodes * GPUS_PER_NODE}")
    files = []
    for number, first in enumerate(range(0, options.jobs, options.array)):
        spec = {
            "account": f"team{number % ACCOUNTS}",
            "array": {"count": min(options.array, options.jobs - first)},
            "resources": {"gpus": {"count": 1}},
            "run": {"command": ENDLESS},
        }
        file = site.directory / f"sweep{number}.json"
        file.write_text(job_file(file.stem, spec))
        files.append(str(file))
    jobs = []
    for first in range(0, len(files), FILES_PER_COMMAND):
        jobs += site.run("job", "run", "-o", "name", *files[first : first + FILES_PER_COMMAND]).split()
    wait_for_metric(site, 'spillway_jobs{state="running"}', min(options.jobs + 1, options.nodes * GPUS_PER_NODE))
    return {
        "overview": "/",
        "jobs": "/jobs",
        "jobs-queued": "/jobs?state=queued",
        "job-running": f"/jobs/{running}",
        "job-last": f"/jobs/{run_job(site, 'last', ENDLESS, f'--gpus={GPUS_PER_NODE}')}",
        "job-array": f"/jobs/{jobs[-1]}%5B*%5D",
        "gpus": "/gpus",
        "node": f"/nodes/{node_name(1)}",
        "accounts": "/accounts",
        "search": "/search?q=sweep1",
    }


def measure_map(site: Site, browser: Browser, options: argparse.Namespace) -> None:
    paths = fill(site, options) | {"gpus-health": "/gpus?colour=health", "submit": "/submit"}
    number = options.nodes * 5 // 8 + 1
    control = [f"--control={control_socket(site, number)}", "sicken", node_name(number)]
    subprocess.run([*site.program("gpu-agent"), "hollow-control", *control], check=True, stdout=subprocess.DEVNULL)
    link = WebServer.personal(site).link()
    gpu = f"{node_name(number)}/0"
    with closing(Visitor(browser)) as visitor:
        visitor.follow_link(link)
        visitor.visit("/gpus").locator("#unfit li", has_text=gpu).locator(".faulty").wait_for(timeout=120_000)
    folder = options.screenshots or Path(tempfile.mkdtemp(prefix="spillway-screenshots-"))
    print(f"{options.nodes:,} nodes, {options.jobs:,} jobs; {gpu} is sick; screenshots in {folder}")
    print(f"{'screen':<12} {'width':>5} {'first kB':>9} {'update kB':>9} {'HTML ms':>8}  GPU named without scrolling")
    for name, path in paths.items():
        for viewport in [DESKTOP, PHONE] if name in ("overview", "gpus") else [DESKTOP]:
            with closing(Visitor(browser)) as visitor:
                visitor.follow_link(link)
                figures = measure_screen(visitor, path, viewport, gpu)
                visitor.page.screenshot(path=folder / f"{name}-{viewport['width']}.png", caret="initial")
                print(f"{name:<12} {viewport['width']:>5} {figures}", *visitor.problems, flush=True)


def measure_screen(visitor: Visitor, path: str, viewport: ViewportSize, gpu: str) -> str:
    page = visitor.page
    page.set_viewport_size(viewport)
    with page.expect_request_finished(lambda it: it.resource_type == "fetch" and it.url == visitor.url + path):
        visitor.visit(path)
    page.evaluate("new Promise(requestAnimationFrame)")
    transfers = page.evaluate(TRANSFERS)
    first = sum(it["bytes"] for it in transfers if not it["isUpdate"])
    update = max(it["bytes"] for it in transfers if it["isUpdate"])
    return f"{first / 1000:>9.1f} {update / 1000:>9.1f} {transfers[0]['ms']:>8.0f}  {naming(page, gpu)}"


def naming(page: Page, gpu: str) -> str:
    links = page.get_by_role("link", name=gpu, exact=True).all()
    if not links:
        return "-"
    return "yes" if any(link.evaluate(IS_IN_VIEW) for link in links) else "no"


def processor_seconds(daemon: Daemon) -> float:
    fields = Path(f"/proc/{daemon.process.pid}/stat").read_text().rpartition(")")[2].split()
    # `utime` and `stime`.
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


@dataclass(frozen=True)
class Load:
    leader_cores: float
    server_cores: float
    seconds: float

    def __str__(self) -> str:
        return (
            f"leader {self.leader_cores:.3f} cores, web server {self.server_cores:.3f} cores, in {self.seconds:.0f} s"
        )


def submit_each_second(site: Site, server: WebServer, seconds: int) -> Load:
    leader = site.leader()
    term = metric(leader, "spillway_raft_term")
    begun = time.monotonic()
    leader_before = processor_seconds(leader)
    server_before = processor_seconds(server.daemon)
    with ThreadPoolExecutor(16) as pool:
        submissions = []
        for second in range(1, seconds + 1):
            submissions.append(pool.submit(run_job, site, "steady", ENDLESS))
            time.sleep(max(begun + second - time.monotonic(), 0))
        for submission in submissions:
            submission.result()
    span = time.monotonic() - begun
    load = Load(
        leader_cores=(processor_seconds(leader) - leader_before) / span,
        server_cores=(processor_seconds(server.daemon) - server_before) / span,
        seconds=span,
    )
    if metric(leader, "spillway_raft_term") != term:
        raise HarnessError("an election has disturbed the measurement")
    return load


def measure_load(site: Site, browser: Browser, options: argparse.Namespace) -> None:
    paths = fill(site, options)
    server = WebServer.personal(site)
    print(f"{options.nodes:,} nodes, {options.jobs:,} jobs in arrays of {options.array:,}, one submission a second")
    print(f"warming up:    {submit_each_second(site, server, options.seconds // 2)}", flush=True)
    before = submit_each_second(site, server, options.seconds)
    print(f"without pages: {before}", flush=True)
    with closing(Visitor(browser)) as visitor:
        visitor.follow_link(server.link())
        for path in paths.values():
            visitor.new_tab(path)
        responses: list[Response] = []
        visitor.context.on("response", lambda it: responses.append(it))
        during = submit_each_second(site, server, options.seconds)
        # Playwright delivers its events during a call.
        visitor.context.cookies()
        print(f"with {len(paths)} pages: {during}")
        for name, path in paths.items():
            statuses = [it.status for it in responses if it.url == visitor.url + path]
            print(f"  {name:<12} {statuses.count(200)} updates, {len(statuses) - statuses.count(200)} errors")
    after = submit_each_second(site, server, options.seconds)
    print(f"without pages: {after}")
    added = during.leader_cores - (before.leader_cores + after.leader_cores) / 2
    print(f"the pages add {added:.3f} cores to the leader")


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    commands = parser.add_subparsers(required=True, dest="command")
    for_map = commands.add_parser("map", formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    for_map.set_defaults(measure=measure_map, nodes=12_500, jobs=10_000)
    for_map.add_argument("--screenshots", type=Path, metavar="DIR", help="a temporary folder if left out")
    for_load = commands.add_parser("load", formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    for_load.set_defaults(measure=measure_load, nodes=1_250, jobs=100_000)
    for_load.add_argument("--seconds", type=int, default=60, help="the length of each measurement")
    for command in [for_map, for_load]:
        command.add_argument("--nodes", type=int, help=f"hollow nodes of {GPUS_PER_NODE} GPUs")
        command.add_argument("--jobs", type=int, help="jobs of one GPU; they wait once the site is full")
        command.add_argument("--array", type=int, default=100, help="the jobs of one array")
        command.add_argument("--controllers", type=int, default=3, help="the site's controllers")
    return parser.parse_args()


def main() -> None:
    options = parse_options()
    with hollow_site(options) as site, chromium() as browser:
        options.measure(site, browser, options)


if __name__ == "__main__":
    main()
