"""The main script's definitions, and results that another process fetches."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from calls import shell_job, wait_for
from spillway_e2e.harness import Site

import spillway


@pytest.mark.parametrize("arguments", [["project/train.py"], ["-m", "project.train"]])
def test_the_main_script_works_with_pickle_and_multiprocessing(home: Site, arguments: list[str]) -> None:
    Path("project").mkdir()
    shutil.copy(Path(__file__).with_name("main_script.py"), "project/train.py")
    ids = subprocess.check_output([sys.executable, *arguments], text=True).split()
    with spillway.Client() as client:
        trained, failed, incomplete = map(client.job, ids)
        assert trained.result().shifted() == 6
        with pytest.raises(Exception, match="loss") as raised:
            failed.result()
        assert raised.typename == "Diverged"
        with pytest.raises(AttributeError, match="Settings") as missing:
            incomplete.result()
        assert "name the missing one" in str(missing.value.__cause__)


def test_detached_calls_continue_and_are_fetched_by_id(client: spillway.Client, gate: Path) -> None:
    with spillway.Executor(client=client) as pool:
        future = pool.submit(wait_for, gate)
        pool.map(int, ["1", "two", "3"])
        slow, first, _, third = (job.id for job in pool.detach())
    with pytest.raises(spillway.SpillwayError, match="detached"):
        future.result()
    with pytest.raises(TimeoutError):
        client.job(slow).result(timeout=0.1)
    gate.touch()
    assert [client.job(id).result() for id in (slow, first, third)] == ["gate", 1, 3]
    array = client.job(f"{first}[*]")
    with pytest.raises(spillway.SpillwayError, match="use `results`"):
        array.result()
    results = array.results()
    assert next(results) == 1
    with pytest.raises(ValueError, match="two"):
        next(results)


def test_the_result_of_another_user_needs_trust(client: spillway.Client) -> None:
    with spillway.Executor(client=client) as pool:
        job = pool.submit(abs, -1).job
    with spillway.Client() as admin:
        with pytest.raises(spillway.SpillwayError, match="trust='ada'"):
            admin.job(job.id).result(trust="adam")
        assert admin.job(job.id).result(trust="ada") == 1


def test_a_missing_result_is_explained(home: Site, client: spillway.Client) -> None:
    with pytest.raises(spillway.SpillwayError, match="not a function call"):
        client.submit(shell_job("sleep 600")).result()
    with spillway.Executor(client=client) as pool:
        job = pool.submit(abs, -1).job
    assert job.rerun().result() == 1
    home.run("job", "files", "rm", job.id)
    with pytest.raises(spillway.JobError, match="removed|deleted"):
        job.result()


def test_a_rerun_replaces_its_element(client: spillway.Client, gate: Path) -> None:
    with spillway.Executor(client=client) as pool:
        pool.map(Path.read_text, [Path("/dev/null"), gate])
        first, failed = pool.detach()
    array = client.job(f"{first.id}[*]").wait()
    with pytest.warns(UserWarning, match="incomplete"):
        array.download(dest="partial")
    gate.write_text("whole")
    failed.rerun().wait()
    assert list(array.results()) == ["", "whole"]
    files = (array.download(dest="complete") / "1").rglob("*")
    assert any(file.is_file() and b"whole" in file.read_bytes() for file in files)
