"""The form, its zip files, and "Run again"."""

import stat
import zipfile
from pathlib import Path
from unittest.mock import patch

import pytest
from playwright.sync_api import Page, expect

from spillway_e2e.browser.api import Caller, form, zipped
from spillway_e2e.browser.sites import WebServer, run_job
from spillway_e2e.browser.visitor import Visitor
from spillway_e2e.harness import Site

PROGRAM = "#!/bin/sh\ncat data/größe; ls -A\n".encode()
PROJECT = {"p/run": PROGRAM, "p/data/größe": b"7\n"}
EXECUTABLE = stat.S_IFREG | 0o755


def zip64() -> bytes:
    with patch("zipfile.ZIP64_LIMIT", 1):
        return zipped(PROJECT)


ZIP_FILES = {
    "explorer": zipped({"p/run": PROGRAM, "p/data/grXXe": b"7\n"}).replace(b"grXXe", "größe".encode("cp850")),
    "powershell": zipped({"run": PROGRAM, "data\\": b"", "data\\größe": b"7\n"}),
    "finder": zipped({**PROJECT, "__MACOSX/p/._run": b"x", "p/.DS_Store": b"x"}, mode=EXECUTABLE),
    "zip64": zip64(),
}
REFUSED_ZIP_FILES = {
    "contains `..`": zipped({"a\\..\\..\\b": b""}),
    "is an absolute path": zipped({"C:\\b": b""}),
    "may lead outside": zipped({"link": b"../b"}, mode=stat.S_IFLNK | 0o777),
    "another method": zipped(PROJECT, method=zipfile.ZIP_BZIP2),
    "not a complete zip file": zipped(PROJECT)[:-30],
    "checksum": zipped(PROJECT, method=zipfile.ZIP_STORED).replace(b"cat data", b"cut data"),
}


@pytest.fixture
def caller(server: WebServer, admin_token: str) -> Caller:
    return Caller(server.url, admin_token)


def open_form(visitor: Visitor) -> Page:
    page = visitor.visit("/submit")
    page.wait_for_load_state("networkidle")
    return page


def run_again(visitor: Visitor, job: str) -> Page:
    page = visitor.visit(f"/jobs/{job}")
    page.get_by_role("link", name="Run again").click()
    expect(page.get_by_label("The earlier job")).to_be_visible()
    return page


def submit(page: Page) -> str:
    page.get_by_role("button", name="Submit").click()
    page.wait_for_url("**/jobs/*")
    return page.url.rsplit("/", 1)[1]


def output(site: Site, job: str) -> str:
    site.run("job", "wait", job)
    return site.run("job", "logs", job)


def test_a_command_runs_in_a_folder_and_again_with_other_files(admin: Visitor, site: Site, tmp_path: Path) -> None:
    (tmp_path / ("d" * 120)).mkdir()
    (tmp_path / ("d" * 120) / 'größe "1"').write_text("deep\n")
    (tmp_path / "run").write_text("#!/bin/sh\ncat d*/*\n")
    page = open_form(admin)
    page.get_by_label("Command or script").fill("./run")
    page.get_by_label("Folder with code").set_input_files(tmp_path)
    page.get_by_label("GPUs").fill("2")
    page.get_by_label("Time limit").fill("90m")
    job = submit(page)
    assert output(site, job) == "deep\n"

    page = run_again(admin, job)
    expect(page.get_by_label("GPUs")).to_have_value("2")
    expect(page.get_by_label("Time limit")).to_have_value("1h30m")
    page.get_by_label("Files, or a zip").set_input_files({"name": "p.zip", "mimeType": "", "buffer": zipped(PROJECT)})
    assert output(site, submit(page)) == "7\ndata\nrun\n"


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_python_script_from_windows_imports_a_single_file(admin: Visitor, site: Site, encoding: str) -> None:
    page = open_form(admin)
    script = "import model\r\nprint(model.SIZE)\r\n".encode(encoding)
    page.get_by_label("Or open a script").set_input_files({"name": "my run.py", "mimeType": "", "buffer": script})
    expect(page.get_by_label("Language")).to_have_value("python")
    page.get_by_label("Files, or a zip").set_input_files({"name": "model.py", "mimeType": "", "buffer": b"SIZE = 7"})
    assert output(site, submit(page)) == "7\n"


def test_commas_separate_outputs_and_a_space_is_refused(admin: Visitor, site: Site) -> None:
    page = open_form(admin)
    page.get_by_label("Command or script").fill("true")
    page.get_by_label("Outputs").fill("my results")
    page.get_by_role("button", name="Submit").click()
    expect(page.get_by_role("alert")).to_contain_text('Write my, results, or "my results"')
    page.get_by_label("Outputs").fill('a.pt, b;"c, d",')
    assert site.job(submit(page))["spec"]["outputs"] == ["a.pt", "b", "c, d"]


def test_a_rerun_changes_only_the_edited_settings(admin: Visitor, site: Site, tmp_path: Path) -> None:
    (tmp_path / "input").write_text("kept\n")
    flags = ["--account=staff", "--nodes=2", "--gpus=2", "--retries=7", "--time=1h", f"--upload={tmp_path}"]
    job = run_job(site, "again", "cat input", *flags, '--env=A=it\'s "a"\nline', "--env=B=1", "--checkpoint=ckpt")
    site.run("job", "wait", job)
    spec = site.job(job)["spec"]
    assert site.job(submit(run_again(admin, job)))["spec"] == spec

    page = run_again(admin, job)
    page.get_by_role("link", name="Editor").click()
    expect(page.get_by_label("Job file")).not_to_have_value("")
    assert output(site, submit(page)) == "kept\n"

    page = run_again(admin, job)
    spec["run"]["command"] = 'cat input; echo "$A$B"'
    page.get_by_label("Command or script").fill(spec["run"]["command"])
    page.get_by_label("Time limit").fill("")
    page.get_by_text("Arguments, variables").click()
    page.get_by_label("Variables").fill(page.get_by_label("Variables").input_value().replace("B=1", ""))
    changed = submit(page)
    assert output(site, changed) == 'kept\nit\'s "a"\nline\n'
    del spec["time"]["limit"], spec["run"]["env"]["B"]
    assert site.job(changed)["spec"] == spec


@pytest.mark.parametrize("origin", ZIP_FILES)
def test_a_job_starts_in_the_folder_of_a_zip_file(caller: Caller, site: Site, origin: str) -> None:
    answer = caller.call("/jobs", form({"command": "./run"}, ZIP_FILES[origin]))
    assert answer.status == 201, answer
    assert output(site, answer.document["jobs"][0]) == "7\ndata\nrun\n"


@pytest.mark.parametrize("reason", REFUSED_ZIP_FILES)
def test_a_bad_zip_file_is_refused_with_the_reason(caller: Caller, reason: str) -> None:
    answer = caller.call("/jobs", form({"command": "true"}, REFUSED_ZIP_FILES[reason]))
    assert answer.status == 400
    assert reason in answer.document["message"]
