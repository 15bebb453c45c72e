"""Submitting, finding and cancelling jobs, and the personal server."""

import gc
import json
import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest
from calls import shell_job, shell_wait
from proxy import Proxy
from sites import SharedServer
from spillway_e2e.harness import Site, job_file

import spillway

TOML = 'apiVersion = "spillway/v1"\nkind = "Job"\n[metadata]\nname = "a"\n[spec.run]\ncommand = "exit 4"\n'


def server_process(client: spillway.Client) -> int:
    server = client._connection._server
    assert server is not None
    return server._process.pid


def is_running(process: int) -> bool:
    with suppress(FileNotFoundError, ProcessLookupError):
        return ") Z " not in Path(f"/proc/{process}/stat").read_text()
    return False


@pytest.mark.parametrize("upload", [None, "."])
@pytest.mark.parametrize("name", ["a.toml", "a.json"])
def test_a_job_file_may_be_toml_or_json(client: spillway.Client, name: str, upload: str | None) -> None:
    Path("a.toml").write_text(TOML)
    Path("a.json").write_text(job_file("a", {"run": {"command": "exit 4"}}))
    job = client.submit(name, upload=upload).wait()
    assert (job.name, job.state, job.ended, job.exit_code) == ("a", "finished", True, 4)


def test_refusals_have_the_fields_of_the_answer(client: spillway.Client, server: SharedServer) -> None:
    Path("a.yaml").write_text("apiVersion: spillway/v1\nkind: Job\nmetadata: {name: a}\nspec:\n  rnu: 1\n")
    with pytest.raises(spillway.ApiError, match="rnu") as refusal:
        client.submit("a.yaml")
    assert (refusal.value.status, refusal.value.line, refusal.value.column) == (400, 5, 3)
    with pytest.raises(spillway.ApiError, match="hint: ") as refusal:
        client.submit(shell_job("true", resources={"gpus": {"count": 16}}))
    assert (refusal.value.status, refusal.value.code) == (422, "unplaceable")
    with pytest.raises(spillway.ApiError) as refusal:
        client.job("no.such-job")
    assert (refusal.value.status, refusal.value.code) == (404, "not-found")
    with spillway.Client(server.url, "wrong") as stranger, pytest.raises(spillway.ApiError) as refusal:
        stranger.jobs()
    assert refusal.value.status == 401
    with pytest.raises(spillway.SpillwayError, match="SPILLWAY_TOKEN"):
        spillway.Client(server.url)


@pytest.mark.parametrize("upload", [None, "."])
def test_a_lost_answer_submits_nothing_twice(
    proxied: spillway.Client, proxy: Proxy, labels: dict[str, str], upload: str | None
) -> None:
    Path("file").write_text("text")
    proxy.cut_after(0)
    job = proxied.submit(shell_job("true", labels), upload=upload, request_id=labels["test"])
    assert proxy.count("POST /api/v1/jobs") == 2
    assert proxied.submit(shell_job("true", labels), upload=upload, request_id=labels["test"]).id == job.id
    assert [it.id for it in proxied.jobs(all=True, labels=labels)] == [job.id]


def test_a_call_gives_up_after_its_time(proxy: Proxy, token: str) -> None:
    proxy.set_down(True)
    with spillway.Client(proxy.url, token, retry_seconds=0.3) as client, pytest.raises(spillway.UnavailableError):
        client.jobs()


def test_a_restart_begins_the_next_attempt(client: spillway.Client, gate: Path) -> None:
    job = client.submit(shell_job(f"echo ready; [ $SPILLWAY_EPOCH = 2 ] && exit; {shell_wait(gate)}"))
    assert next(job.logs(follow=True)) == "ready"
    job.restart()
    assert (job.wait().exit_code, job.document["epoch"]) == (0, 2)
    with pytest.raises(spillway.SpillwayError, match="has ended"):
        job.restart()


def test_a_waiting_job_says_why_and_can_be_cancelled(client: spillway.Client, gate: Path) -> None:
    first = client.submit(shell_job(shell_wait(gate)))
    second = client.submit(shell_job("true", after=first.id))
    assert first.id in json.dumps(second.why())
    with pytest.raises(TimeoutError):
        second.wait(timeout=0.2)
    client.job(second.id).cancel()
    assert (second.wait().state, second.exit_code) == ("cancelled", None)
    assert list(second.logs(follow=True)) == list(second.logs()) == []


def test_an_array_is_awaited_copied_and_cancelled_as_a_whole(
    home: Site, client: spillway.Client, gate: Path, labels: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    command = "echo $SPILLWAY_ARRAY_INDEX >out; exit $((SPILLWAY_ARRAY_INDEX == 3 ? 7 : 0))"
    array = client.submit(shell_job(command, labels, array={"count": 5}, outputs="out")).wait()
    assert (array.exit_code, [it.exit_code for it in array.elements]) == (7, [0, 0, 0, 7, 0])
    assert (array.download("out", "all") / "4/out").read_text() == "4\n"
    assert len(array.files()) == 5
    with pytest.raises(spillway.SpillwayError, match="elements"):
        array.logs()
    ids = [it.id for it in array.elements]
    assert [it.id for it in client.job(array.id).elements] == ids
    monkeypatch.setattr("spillway._listing.PAGE_JOBS", 2)
    listed = home.run("job", "ls", "--all", f"--label=test={labels['test']}", "-o", "name").split()
    assert [it.id for it in client.jobs(all=True, labels=labels)] == listed
    assert [it.id for it in client.jobs(all=True, labels=labels, limit=3)] == listed[2:]
    assert [it.id for it in client.jobs(state=["failed", "lost"], labels=labels)] == [ids[3]]
    waiting = client.submit(shell_job(shell_wait(gate), array={"count": 3}))
    waiting.cancel()
    assert [it.state for it in waiting.wait().elements] == ["cancelled"] * 3


def test_a_personal_server_is_restarted_and_ends_with_its_client(home: Site, token: str) -> None:
    client = spillway.Client(token=token)
    job = client.submit(shell_job("true"))
    os.kill(server_process(client), signal.SIGKILL)
    assert job.wait().document["submitter"] == "ada"
    process = server_process(client)
    client.close()
    assert not is_running(process)
    client.jobs()
    process = server_process(client)
    del client, job
    gc.collect()
    assert not is_running(process)


def test_a_personal_server_ends_with_a_killed_program(home: Site) -> None:
    program = "import os, spillway; c = spillway.Client(); print(c._connection._server._process.pid); os._exit(1)"
    process = int(subprocess.run([sys.executable, "-u", "-c", program], stdout=subprocess.PIPE, check=False).stdout)
    home.wait_until("the server ends", lambda: not is_running(process))


def test_a_personal_server_that_cannot_start_says_why(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    with pytest.raises(spillway.SpillwayError, match="(?s)cannot start `federation web`.*context"):
        spillway.Client()
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(spillway.SpillwayError, match="not on PATH"):
        spillway.Client()
