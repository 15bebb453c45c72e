"""JupyterLab in Chromium."""

import os
import subprocess
import tarfile
from pathlib import Path

from playwright.sync_api import Page

from spillway_e2e.browser.sites import ENDLESS, PATIENCE_SECONDS, run_job, wait_for_state
from spillway_e2e.browser.visitor import PHONE, Visitor, origin_of
from spillway_e2e.harness import Site
from spillway_e2e.notebooks.cells import await_output, run_cell
from spillway_e2e.notebooks.lab import Notebook

# Reports a busy GPU until the folder has the file `quiet`, and counts its calls.
NVIDIA_SMI = """#!/bin/sh
echo >>~/polls
if [ -e ~/quiet ]; then echo 0; else echo 80; fi
"""


def screenshot(page: Page, name: str) -> None:
    page.screenshot(path=Path(os.environ["SCREENSHOTS"], f"notebooks-{name}.png"), full_page=True)


def test_a_spilled_notebook_returns_after_a_recall(
    signed_in: Visitor, notebook: Notebook, home: Site, host: Site
) -> None:
    blocker = run_job(home, "blocker", ENDLESS, "--gpus=8", "--no-spill")
    wait_for_state(home, blocker, "running")
    page = signed_in.page
    page.get_by_role("link", name="Start a notebook").click()
    page.get_by_role("button", name="Start and open").dblclick()
    run_cell(page, "print('answer', 6 * 7)")
    await_output(page, "answer 42")
    address = origin_of(page.url)
    job = notebook.view()["job"]
    assert home.job(job)["host"] == "giga"
    page.keyboard.press("Control+s")
    page.locator(".jp-Dialog input[type=text], .jp-Dialog input:not([type])").fill("work.ipynb")
    page.locator(".jp-Dialog .jp-mod-accept").click()
    home.wait_until("Jupyter has saved", lambda: "answer 42" in notebook.shell("cat work.ipynb || true"))

    local = run_job(host, "local", ENDLESS, "--gpus=8", "--no-spill")
    try:
        wait_for_state(host, local, "running")
        notebook.await_state("queued")
        screenshot(signed_in.new_tab("/notebooks"), "recalled")
        page.goto(f"{address}/lab/tree/work.ipynb")
        screenshot(page, "waiting")
        home.run("job", "cancel", blocker)
        await_output(page, "answer 42")
    finally:
        host.run("job", "cancel", local)
    assert home.job(job)["host"] == "berlin"
    screenshot(page, "returned")

    signed_in.visit("/notebooks")
    screenshot(page, "running")
    page.get_by_role("button", name="Stop").click()
    page.get_by_role("button", name="Confirm").click()
    page.get_by_text("stopped", exact=True).wait_for()
    with page.expect_download() as download:
        page.get_by_role("link", name="Download").click()
    with tarfile.open(download.value.path()) as archive:
        assert "work.ipynb" in archive.getnames()
    page.get_by_role("button", name="Delete").click()
    page.get_by_role("button", name="Confirm").click()
    page.get_by_text("You have no notebook yet.").wait_for()


def test_the_page_says_that_jupyterlab_is_missing(signed_in: Visitor, home: Site) -> None:
    home.run("notebook", "set", "--command=/missing/jupyter-lab")
    page = signed_in.visit("/notebooks")
    page.get_by_label("GPUs").fill("3")
    page.get_by_role("button", name="Start and open").click()
    page.get_by_text("JupyterLab is missing").wait_for()
    page.get_by_label("GPUs").fill("1")
    page.get_by_role("button", name="Start again").click()
    assert page.get_by_label("GPUs").input_value() == "3"
    page.emulate_media(color_scheme="dark")
    page.set_viewport_size(PHONE)
    screenshot(page, "missing")


def test_the_command_serves_a_notebook_until_it_is_idle_despite_an_open_tab(
    visitor: Visitor, notebook: Notebook, home: Site
) -> None:
    notebook.start()
    notebook.shell(f"mkdir bin; echo '{NVIDIA_SMI}' >bin/nvidia-smi; chmod +x bin/nvidia-smi; touch polls")
    notebook.stop()
    home.run("notebook", "set", f'--command=env "PATH=$HOME/bin:$PATH" {os.environ["NOTEBOOKS"]}/bin/jupyter-lab')
    command = [*home.program("federation"), "notebook", "--idle-limit=4s", "--no-browser"]
    with subprocess.Popen(command, env=notebook.user.environment, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout
            page = visitor.page
            page.goto(process.stdout.readline().strip())
            home.wait_until("the GPU has outlasted the limit", lambda: len(notebook.shell("cat polls")) > 8)
            run_cell(page, "import time; open('quiet', 'w').close(); time.sleep(10); open('done', 'w').close()")
            page.evaluate("setInterval(() => fetch('/api/contents'), 500)")
            assert process.wait(PATIENCE_SECONDS) == 0
        finally:
            process.kill()
    notebook.await_state("stopped")
    assert "done" in notebook.saved()
