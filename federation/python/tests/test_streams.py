"""Events and followed logs survive cuts and a change of leader."""

import subprocess
import threading
from contextlib import ExitStack
from pathlib import Path

import pytest
from calls import shell_job, shell_wait
from proxy import Proxy
from sites import leader_killed, term
from spillway_e2e.harness import Site

import spillway

LISTING = "GET /api/v1/jobs?"


def test_a_reader_of_events_ends_with_the_states_of_job_ls(
    home: Site, client: spillway.Client, proxied: spillway.Client, proxy: Proxy, labels: dict[str, str], gate: Path
) -> None:
    states: dict[str, str] = {}

    def read() -> None:
        for job in proxied.watch(labels=labels):
            if job.name == "last":
                return
            states[job.id] = job.state

    def has_listed_states() -> bool:
        listed = home.items("job", "ls", "--all", f"--label=test={labels['test']}")
        return states == {job["id"]: job["state"] for job in listed}

    def submit(command: str, count: int) -> spillway.Job:
        return client.submit(shell_job(command, labels, array={"count": count}))

    first_term = term(home)
    reader = threading.Thread(target=read, daemon=True)
    reader.start()
    home.wait_until("the stream is open", lambda: proxy.count("GET /api/v1/events"))
    for cut in range(20):
        # Within the events of one revision, because an array is submitted at once.
        proxy.cut_after(500 * cut)
        array = submit("true", 20)
        home.wait_until("the stream is cut", lambda: proxy.cuts > cut, pause=0.01)  # noqa: B023
    array.wait()
    home.wait_until("the reader has the states", lambda: len(states) == 400 and has_listed_states())
    assert proxy.count(LISTING) == 1 or term(home) > first_term, "a cut has caused a reset"

    held = submit(shell_wait(gate), 90)
    cancelled = submit(shell_wait(gate), 10)
    with leader_killed(home):
        gate.touch()
        cancelled.cancel()
        held.wait()
        home.wait_until("all have ended", lambda: not home.items("job", "ls"))
        home.wait_until("the reader has the states", has_listed_states)
    assert (len(states), proxy.cuts) == (500, 20)
    client.submit({**shell_job("true"), "metadata": {"name": "last", "labels": labels}})
    reader.join()


def test_followed_logs_of_a_spilled_job_survive_the_leader(
    home: Site, proxied: spillway.Client, proxy: Proxy, gate: Path
) -> None:
    command = f"""
        seq 20000; echo waiting; {shell_wait(gate)}
        for step in $(seq 20); do seq $step 9000; sleep 0.1; done; printf '\\377 end'
    """
    job = proxied.submit(shell_job(command, placement={"sites": ["host"]}))
    output = b""
    with ExitStack() as outage:
        for chunk in job.log_bytes(follow=True):
            output += chunk
            if output.endswith(b"waiting\n"):
                outage.enter_context(leader_killed(home))
                proxy.cut_after(100_000)
                gate.touch()
    assert (job.refresh().state, job.document["host"], proxy.cuts) == ("finished", "host", 1)
    assert output == subprocess.check_output(["federation", "job", "logs", job.id])
    assert output.endswith(b"9000\n\xff end")


def test_logs_follow_all_attempts_and_select_their_stream(proxied: spillway.Client, proxy: Proxy, gate: Path) -> None:
    command = f"""
        echo out $SPILLWAY_EPOCH $RANK; echo err $SPILLWAY_EPOCH >&2; {shell_wait(gate)}
        [ $RANK = 1 ] || {{ seq 50000; [ $SPILLWAY_EPOCH = 2 ]; }}
    """
    job = proxied.submit(shell_job(command, retry={"on": ["exit"]}, replicas={"tasksPerNode": 2}))
    numbers = [str(number) for number in range(1, 50001)]
    lines = job.logs(follow=True)
    assert next(lines) == "out 1 0"
    gate.touch()
    assert list(lines) == [*numbers, "out 2 0", *numbers]
    proxy.cut_after(100_000)
    assert list(job.logs()) == ["out 2 0", *numbers]
    assert proxy.cuts == 1
    assert list(job.logs(task=1)) == ["out 2 1"]
    assert list(job.logs(stderr=True, epoch=1, follow=True)) == ["err 1"]
    assert list(job.logs(tail=2)) == numbers[-2:]
    with pytest.raises(spillway.ApiError, match="no such task"):
        list(job.logs(task=2, follow=True))
