"""Uploads and downloads."""

import io
import os
import subprocess
import tarfile
from pathlib import Path

import pytest
from calls import shell_job
from proxy import Proxy
from sites import SharedServer
from spillway_e2e.harness import Site

import spillway
from spillway._download import extract

PROJECT = {
    ".gitignore": "*.json\ndata/\n*.pyc\n/top\nbuild\nlogs/**\n!logs/keep\ncache/*\n!cache/keep\nw*/\n[\n",
    ".spillwayignore": "secret.json\ndata/raw\n!build/\n!wanted.json\nnotes\n",
    "lib/.gitignore": "*.so\n",
    "src/.gitignore": "!a.json\r\n*.tmp  \r\n",
    "white/.gitignore": "",
    "only/.gitignore": "*\n!*/\n!*.py\n",
}
EMPTY_FILES = """
    config.json deleted.json local.json secret.json wanted.json top notes with excluded data/big data/wanted.json
    data/raw/a data/meta/labels lib/kept.so lib/other.so lib/own.json src/top src/a.json src/b.json src/c.tmp src/.env
    src/notes/a build/a build/a.pyc logs/a logs/keep cache/a/b cache/keep/b only/a.py only/b only/c/d.py only/c/e ü
"""


def write(root: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


def git(folder: Path, *arguments: str) -> None:
    subprocess.run(["git", *arguments], cwd=folder, check=True, capture_output=True)


@pytest.mark.parametrize("is_repository", [False, True])
@pytest.mark.parametrize("folder", [".", "src", "data"])
def test_an_upload_has_the_files_that_the_command_line_sends(
    home: Site, client: spillway.Client, tmp_path: Path, folder: str, is_repository: bool
) -> None:
    root = tmp_path / "project"
    write(tmp_path, {".gitignore": ".env\n"})
    write(root, PROJECT | dict.fromkeys(EMPTY_FILES.split(), ""))
    (root / "with").chmod(0o755)
    (root / "link").symlink_to("src/top")
    (root / "empty").mkdir()
    os.link(root / "with", root / "hard")
    os.mkfifo(root / "pipe")
    if is_repository:
        git(root, "init")
        git(root, "add", "-f", "config.json", "deleted.json", "secret.json", "data/raw", "data/meta")
        git(root / "lib", "init")
        git(root / "lib", "add", "-f", "kept.so")
        write(root, {".git/info/exclude": "excluded\n"})
        (root / "deleted.json").unlink()
    command = "find . -mindepth 1 -printf '%p %y %m %l\\n' | sort"
    job = client.submit(shell_job(command), upload=root / folder)
    expected = home.run("job", "run", f"--upload={root / folder}", "--follow", "--", "sh", "-c", command)
    assert expected
    assert list(job.logs(follow=True)) == expected.splitlines()


def test_an_upload_leaves_out_a_virtual_environment(
    client: spillway.Client, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    write(tmp_path, {"env/pyvenv.cfg": "", "venv/code.py": ""})
    Path("env/python").symlink_to("/usr/bin/python3")
    assert list(client.submit(shell_job("ls"), upload=".").logs(follow=True)) == ["venv"]
    assert "env is a virtual environment" in caplog.text


def test_inputs_of_a_job_file_are_paths_in_the_upload(client: spillway.Client, tmp_path: Path) -> None:
    write(tmp_path, {"src/a": "text\n"})
    job = shell_job("cat code/a src/a", inputs=[{"from": "src", "to": "code"}])
    assert list(client.submit(job, upload=".").logs(follow=True)) == ["text", "text"]
    with pytest.raises(spillway.ApiError, match="upload") as refusal:
        client.submit(job)
    assert refusal.value.status == 400


def test_a_bad_upload_is_refused_and_leaves_no_job(
    home: Site, client: spillway.Client, token: str, tmp_path: Path, labels: dict[str, str]
) -> None:
    job = shell_job("true", labels)
    with pytest.raises(spillway.SpillwayError, match="not a folder"):
        client.submit(job, upload="missing")
    Path("out").symlink_to("../outside")
    with pytest.raises(spillway.SpillwayError, match="out: it is a symbolic link that leads outside"):
        client.submit(job, upload=".")
    write(tmp_path, {".spillwayignore": "out", "large": "x" * (20 << 20)})
    with spillway.Client(SharedServer(home, "--max-upload=1Mi").url, token, retry_seconds=10) as limited:
        with pytest.raises(spillway.ApiError) as refusal:
            limited.submit(job, upload=".")
        assert refusal.value.status == 413
    client.max_upload = 1 << 20
    with pytest.raises(spillway.SpillwayError, match="max_upload"):
        client.submit(job, upload=".")
    assert client.jobs(all=True, labels=labels) == []


def test_download_copies_like_job_cp(home: Site, proxied: spillway.Client, proxy: Proxy) -> None:
    command = """
        mkdir -p out/sub out/empty; seq 300000 >out/sub/large; echo a >'out/a #?%ü'; echo b >out/run
        chmod 755 out/run; ln -s sub/large out/link; touch -d @1700000000 out/run
    """
    job = proxied.submit(shell_job(command, outputs=["out"])).wait()
    home.run("job", "cp", f"{job.id}:out", "expected")
    proxy.cut_after(500_000)
    assert job.download("out", "copy") == Path("copy")
    subprocess.run(["diff", "-r", "--no-dereference", "expected", "copy"], check=True)
    assert os.access("copy/run", os.X_OK)
    assert Path("copy/run").stat().st_mtime == 1700000000
    proxy.cut_after(500_000)
    assert job.download("out/sub/large", "new/name").read_text() == Path("expected/sub/large").read_text()
    assert (proxy.cuts, os.listdir("new")) == (2, ["name"])
    assert job.download("out/a #?%ü", "folder/") == Path("folder/a #?%ü")
    assert job.download("./out/run") == Path("run")
    assert (job.download(dest="all") / "out/run").read_text() == "b\n"
    assert "out/sub/large" in [file["path"] for file in job.files()]
    with pytest.raises(spillway.ApiError) as refusal:
        job.download("out/missing", "missing")
    assert (refusal.value.status, Path("missing").exists()) == (404, False)
    with pytest.raises(spillway.SpillwayError, match="cannot receive a folder"):
        job.download("out", "run")
    with pytest.raises(spillway.SpillwayError, match="work folder"):
        job.download("../why")


@pytest.mark.parametrize(
    "members",
    [
        [("../file", None)],
        [("link", "..")],
        [("link", ".."), ("link/file", None)],
        [("link", "here/.."), ("here", ".")],
        [("link", ".."), ("link/other", "file")],
    ],
)
def test_a_bad_archive_writes_nothing_outside(tmp_path: Path, members: list[tuple[str, str | None]]) -> None:
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w") as archive:
        for name, target in members:
            member = tarfile.TarInfo(name)
            member.type = tarfile.SYMTYPE if target else tarfile.REGTYPE
            member.linkname = target or ""
            archive.addfile(member)
    with pytest.raises((spillway.SpillwayError, IsADirectoryError)):
        extract(iter([data.getvalue()]), tmp_path / "copy")
    assert os.listdir(tmp_path) == ["copy"]
    assert not (tmp_path / "copy/link").is_symlink()


def test_a_rerun_resumes_or_mentions_the_checkpoint(
    home: Site, proxied: spillway.Client, caplog: pytest.LogCaptureFixture
) -> None:
    command = "echo step >>ckpt; wc -l <ckpt; touch $SPILLWAY_CHECKPOINT_FILE"
    job = proxied.submit(shell_job(command, checkpoint={"path": "ckpt"})).wait()
    resumed = job.rerun(resume=True, request_id="resumed")
    assert job.rerun(resume=True, request_id="resumed").id == resumed.id
    assert list(resumed.wait().logs()) == ["2"]
    assert list(job.rerun().wait().logs()) == ["1"]
    assert f"--resume {job.id}" in caplog.text
    home.run("job", "files", "rm", job.id)
    with pytest.raises(spillway.SpillwayError, match="no stored checkpoint"):
        job.rerun(resume=True)
