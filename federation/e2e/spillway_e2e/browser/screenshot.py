"""Makes the README's picture of the demo's overview."""

import argparse
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import closing
from pathlib import Path

from spillway_e2e.browser.visitor import Visitor, chromium, plot_samples
from spillway_e2e.harness import REPOSITORY, STOP_SECONDS, Client

PICTURE = REPOSITORY / "specs/manual/images/overview.png"
PICTURE_BYTES_MAX = 200_000
WIDTH = 1280
VERDICT_SECONDS = 900


def wait_for_link(demo: "subprocess.Popen[bytes]", output: Path) -> str:
    """Returns the link of the first site, once the verdict is good."""
    Client().wait_until(
        "the demo's verdict", lambda: "GOOD:" in output.read_text() or demo.poll() is not None, seconds=VERDICT_SECONDS
    )
    text = output.read_text()
    link = re.search(r"^page: (\S+)$", text, re.MULTILINE)
    if link is None or "\nGOOD:" not in text:
        sys.exit("the demo has failed:\n" + re.sub(r"token=\S*", "token=…", text))
    return link[1]


def take_picture(link: str, samples: int) -> bytes:
    verdict_ms = time.time() * 1000
    with chromium() as browser, closing(Visitor(browser)) as visitor:
        visitor.follow_link(link)
        # The picture grows to the height of the page.
        visitor.page.set_viewport_size({"width": WIDTH, "height": 400})
        page = visitor.visit("/")
        Client().wait_until(
            "the plots have a history",
            lambda: sum(sample.start_ms > verdict_ms for sample in plot_samples(page)) >= samples,
            seconds=samples * 10 + 60,
            pause=1,
        )
        page.locator("#peers .state.borrowed").first.wait_for(timeout=120_000)
        picture = page.screenshot(full_page=True, caret="initial")
        if visitor.problems:
            sys.exit("\n".join(visitor.problems))
        return picture


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--samples", type=int, default=12, help="10 s samples after the verdict (default: 12)")
    options = parser.parse_args()
    # The demo opens no browser of its own.
    environment = os.environ | {"BROWSER": "", "DISPLAY": "", "WAYLAND_DISPLAY": ""}
    command = ["federation", "demo", "--web"]
    with (
        tempfile.NamedTemporaryFile() as output,
        subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, env=environment) as demo,
    ):
        try:
            picture = take_picture(wait_for_link(demo, Path(output.name)), options.samples)
        finally:
            demo.send_signal(signal.SIGINT)
            demo.wait(STOP_SECONDS)
    if len(picture) >= PICTURE_BYTES_MAX:
        sys.exit(f"the picture has {len(picture):,} bytes, and the limit is {PICTURE_BYTES_MAX:,}")
    PICTURE.parent.mkdir(exist_ok=True)
    PICTURE.write_bytes(picture)
    print(f"{PICTURE}: {len(picture):,} bytes")
    if demo.returncode != 0:
        sys.exit(f"the demo has ended with {demo.returncode} after SIGINT")


if __name__ == "__main__":
    main()
