"""A job's logs and files, the editor, the map, and text that users have written."""

import re
import shlex
import tarfile
from pathlib import Path
from urllib.parse import urlencode

from playwright.sync_api import Locator, Page, expect

from spillway_e2e.browser.sites import ENDLESS, run_job, wait_for_state
from spillway_e2e.browser.visitor import Visitor
from spillway_e2e.harness import Site, job_file

MARKUP = "\"'><img src=x class=planted><script class=planted>console.error(1)</script>&amp;"
# Less than the side of a cell on the map of a small site.
POINTER_STEP = 40
OPAQUE_PIXELS = """(canvas) => {
    const { data } = canvas.getContext("2d").getImageData(0, 0, canvas.width, canvas.height);
    return data.filter((value, at) => at % 4 === 3 && value === 255).length;
}"""


def log_lines(page: Page, stream: str = "stdout") -> Locator:
    return page.locator(f"[data-stream={stream}] pre > div")


def download(page: Page, label: str) -> Path:
    with page.expect_download() as started:
        page.get_by_role("link", name=label, exact=True).click()
    return started.value.path()


def test_a_live_log_shows_colours_and_redraws_a_progress_bar(admin: Visitor, site: Site, tmp_path: Path) -> None:
    gate = tmp_path / "gate"
    script = (
        r"printf 'plain \033[31mred\033[0m\n[#   ] 25 %% of a long way\r\033[K[##  ] 50 %%'; "
        f"until [ -e {gate} ]; do sleep 0.1; done; "
        r"printf '\r[####] 100 %%\ndone\n'; echo careful >&2"
    )
    page = admin.visit(f"/jobs/{run_job(site, 'coloured', script)}")
    expect(log_lines(page)).to_have_text(["plain red", "[##  ] 50 %"])
    expect(log_lines(page).get_by_text("red", exact=True)).to_have_css("color", "rgb(255, 123, 114)")
    expect(log_lines(page).get_by_text("plain")).not_to_have_css("color", "rgb(255, 123, 114)")
    gate.touch()
    expect(log_lines(page)).to_have_text(["plain red", "[####] 100 %", "done"])
    expect(log_lines(page, "stderr")).to_have_text(["careful"])


def test_a_progress_bar_of_megabytes_begins_at_its_last_state(admin: Visitor, site: Site) -> None:
    script = r"""awk 'BEGIN { for (i = 1; i <= 400000; i++) printf "\rstep %d", i }' >&2; exit 1"""
    job = run_job(site, "long-line", script)
    wait_for_state(site, job, "finished")
    page = admin.visit(f"/jobs/{job}")
    expect(page.locator("#stderr pre")).to_have_text("step 400000")
    expect(log_lines(page, "stderr")).to_have_text(["step 400000"])


def test_the_log_of_any_task_is_shown_linked_and_downloaded(admin: Visitor, site: Site) -> None:
    job = run_job(site, "gang", "echo rank $RANK", "--nodes=2", "--tasks-per-node=2", "--gpus-per-node=2")
    page = admin.visit(f"/jobs/{job}")
    expect(log_lines(page)).to_have_text(["rank 0"])
    for rank in range(1, 4):
        page.get_by_label("Task").fill(str(rank))
        expect(log_lines(page)).to_have_text([f"rank {rank}"])
    page.reload()
    expect(log_lines(page)).to_have_text(["rank 3"])
    assert download(page, "Download stdout").read_text() == "rank 3\n"


def test_results_are_downloaded_and_never_shown(admin: Visitor, site: Site) -> None:
    script = f"mkdir results; printf %s {shlex.quote(MARKUP)} >'results/report #1.html'"
    page = admin.visit(f"/jobs/{run_job(site, 'reporting', script, '--outputs=results')}")
    assert download(page, "results/report #1.html").read_text() == MARKUP
    with tarfile.open(download(page, "Download all results")) as archive:
        assert "results/report #1.html" in archive.getnames()
    path = page.get_by_role("link", name="results/report #1.html").get_attribute("href")
    assert admin.context.request.get(f"{admin.url}{path}").headers["content-disposition"].startswith("attachment")


def expect_as_text(place: Locator) -> None:
    expect(place).to_contain_text(MARKUP)
    expect(place.page.locator(".planted")).to_have_count(0)


def test_markup_in_labels_and_logs_stays_text(admin: Visitor, site: Site) -> None:
    script = 'echo "$TEXT"; echo "$TEXT" >&2; exit 1'
    job = run_job(site, "marked", script, f"--label=note={MARKUP}", f"--env=TEXT={MARKUP}")
    page = admin.visit(f"/jobs/{job}")
    for selector in ["#spec dl", "#stderr", "[data-stream=stdout]", "[data-stream=stderr]"]:
        expect_as_text(page.locator(selector))


def test_markup_in_reasons_and_searches_stays_text(admin: Visitor, site: Site) -> None:
    page = admin.visit("/nodes/n1")
    page.get_by_role("button", name="Drain").click()
    page.get_by_role("dialog").get_by_label("Reason").fill(MARKUP)
    page.get_by_role("button", name="Confirm").click()
    expect_as_text(page.locator("h1"))
    site.run("gpu", "quarantine", "n2", "0", f"--why={MARKUP}")
    for path in ["/", "/gpus"]:
        entries = admin.visit(path).locator(".attention li")
        expect_as_text(entries.filter(has_text="drained"))
        expect_as_text(entries.filter(has_text="n2/0"))
    expect_as_text(hover(page, "n2/0"))
    expect_as_text(admin.visit("/nodes/n2").locator("#gpu-0"))
    expect_as_text(admin.visit(f"/search?{urlencode({'q': MARKUP})}").locator("h1"))


def hover(page: Page, gpu: str) -> Locator:
    """Moves the pointer over the map until the tooltip names the GPU, and returns the tooltip."""
    box = page.locator("canvas[height]").bounding_box()
    assert box is not None
    for y in range(POINTER_STEP, int(box["height"]), POINTER_STEP):
        for x in range(POINTER_STEP, int(box["width"]), POINTER_STEP):
            page.mouse.move(box["x"] + x, box["y"] + y)
            if page.evaluate('document.querySelector(".tooltip b")?.textContent') == gpu:
                return page.locator(".tooltip")
    raise AssertionError(f"no place on the map names {gpu}")


def test_hovering_over_the_map_names_a_gpu_and_highlights_its_job(admin: Visitor, site: Site) -> None:
    wait_for_state(site, run_job(site, "hovered", ENDLESS, "--gpus=2"), "running")
    gpu = next(gpu for gpu in site.items("gpu", "ls") if gpu["job"])
    page = admin.visit("/gpus")
    canvas = page.locator("canvas[height]")
    opaque = canvas.evaluate(OPAQUE_PIXELS)
    expect(hover(page, f"{gpu['node']}/{gpu['index']}")).to_contain_text("job hovered")
    assert 0 < canvas.evaluate(OPAQUE_PIXELS) < opaque / 4
    page.mouse.down()
    page.mouse.up()
    expect(page.locator("article:target").get_by_role("link")).to_have_text("hovered")


def open_editor(visitor: Visitor) -> Page:
    page = visitor.visit("/submit?editor=true")
    page.wait_for_load_state("networkidle")
    return page


def job_count(site: Site) -> int:
    return len(site.items("job", "ls", "--all"))


def test_a_wrong_job_file_is_explained_and_stays_in_the_editor(admin: Visitor, site: Site) -> None:
    admin.expects_failed_requests = True
    before = job_count(site)
    page = open_editor(admin)
    editor = page.get_by_label("Job file")
    text = editor.input_value().replace("resources:", "resorces:")
    editor.fill(text)
    page.get_by_role("button", name="Submit").click()
    expect(page.get_by_role("alert")).to_contain_text(re.compile("resorces.*resources", re.DOTALL))
    expect(editor).to_have_value(text)
    assert editor.evaluate("(it) => it.value.slice(it.selectionStart, it.selectionEnd)") == "  resorces:"
    assert job_count(site) == before


def test_a_check_names_the_site_and_submits_nothing(admin: Visitor, site: Site) -> None:
    before = job_count(site)
    page = open_editor(admin)
    page.get_by_role("button", name="Several nodes").click()
    expect(page.get_by_label("Job file")).to_have_value(re.compile("name: gang"))
    page.get_by_role("button", name="Check").click()
    expect(page.get_by_label("Result").get_by_role("heading")).to_contain_text(re.compile("start", re.IGNORECASE))
    expect(page.get_by_label("Result").locator("dt").first).to_have_text("lab")
    page.get_by_label("Outputs").fill("results")
    expect(page.get_by_label("Result")).not_to_contain_text("lab")
    assert job_count(site) == before


def test_a_job_with_an_archive_runs_in_a_copy_of_it(admin: Visitor, tmp_path: Path) -> None:
    (tmp_path / "train.sh").write_text("echo from the archive\n")
    with tarfile.open(tmp_path / "code.tar.gz", "w:gz") as archive:
        archive.add(tmp_path / "train.sh", "train.sh")
    page = open_editor(admin)
    spec = {"resources": {"gpus": {"count": 1}}, "run": {"command": ["sh", "train.sh"]}}
    page.get_by_label("Job file").fill(job_file("archived", spec))
    page.get_by_label("Files, or a zip or tar archive").set_input_files(tmp_path / "code.tar.gz")
    page.get_by_role("button", name="Submit").click()
    expect(page.locator("h1")).to_contain_text("archived finished at lab")
    expect(log_lines(page)).to_have_text(["from the archive"])


def test_a_batch_script_runs_with_its_arguments_and_variables(admin: Visitor) -> None:
    page = open_editor(admin)
    page.get_by_label("Job file").fill('#!/bin/bash\n#SBATCH -J batch --gpus=1\nsrun echo "$#|$1|$RATE"\n')
    page.get_by_text("Arguments, variables and directory").click()
    page.get_by_label("Arguments").fill("--name='a b")
    page.get_by_role("button", name="Submit").click()
    expect(page.get_by_role("alert")).to_contain_text("A quote is not closed")
    page.get_by_label("Arguments").fill("--name='a b' ''")
    page.get_by_label("Variables").fill("RATE=a=1")
    page.get_by_role("button", name="Submit").click()
    expect(page.locator("h1")).to_contain_text("batch finished at lab")
    expect(log_lines(page)).to_have_text(["2|--name=a b|a=1"])


def test_each_error_of_a_batch_script_is_shown(admin: Visitor) -> None:
    admin.expects_failed_requests = True
    page = open_editor(admin)
    editor = page.get_by_label("Job file")
    editor.fill("#!/bin/bash\n#SBATCH --nodse=2\n#SBATCH --time=soon\ntrue\n")
    page.get_by_role("button", name="Check").click()
    expect(page.get_by_role("alert")).to_contain_text(["line 2: ", "line 3: "])
    assert editor.evaluate("(it) => it.value.slice(it.selectionStart, it.selectionEnd)") == "#SBATCH --nodse=2"
