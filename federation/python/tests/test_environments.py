"""Setup steps, data sets and buckets of calls."""

import importlib
from pathlib import Path
from typing import Any

import pytest
from spillway_e2e.harness import Site

import spillway

SETUP = "python3 -m venv --without-pip .venv && cd .venv/lib/*/site-packages && echo 'VALUE = 7' >installed.py"


def test_a_call_runs_in_the_environment_of_its_setup_step(client: spillway.Client) -> None:
    with spillway.Executor(setup=SETUP, python=".venv/bin/python", client=client) as pool:
        assert pool.submit(lambda: importlib.import_module("installed").VALUE).result() == 7


def test_a_failed_setup_step_is_the_cause_of_the_error(client: spillway.Client) -> None:
    pool = spillway.Executor(setup="echo no such package >&2; exit 3", client=client)
    with pool, pytest.raises(spillway.JobError, match="no such package") as raised:
        pool.submit(int).result()
    assert raised.value.cause == "setup"


def test_a_call_reads_data_sets(home: Site, client: spillway.Client, tmp_path: Path) -> None:
    for name in ["words", "labels"]:
        Path(name).mkdir()
        Path(name, "file").write_text(name)
        home.run("data", "push", str(tmp_path / name), f"ada/{name}")
    with spillway.Executor(data=["ada/words:a", {"name": "ada/labels", "to": "b"}], client=client) as pool:
        assert pool.submit(lambda: [Path(it, "file").read_text() for it in "ab"]).result() == ["words", "labels"]


@pytest.mark.parametrize(
    "spec",
    [{"inputs": [{"from": "s3://unknown/in", "to": "in"}]}, {"outputs": [{"from": "out", "to": "s3://unknown/out"}]}],
)
def test_the_site_receives_bucket_urls(client: spillway.Client, spec: dict[str, Any]) -> None:
    with spillway.Executor(spec=spec, client=client) as pool, pytest.raises(spillway.ApiError, match="bucket.*unknown"):
        pool.submit(int)
