"""Calls that fail or are cancelled."""

import concurrent.futures
import os
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path
from typing import Any

import pytest
from calls import wait_for
from proxy import Proxy
from sites import SharedServer, add_submitter
from spillway_e2e.harness import Site

import spillway

AT_HOME = {"placement": {"spill": False}}
INTERRUPTED = {
    "map": "with pool: list(pool.map(time.sleep, [600] * 3))",
    "result": "with pool: [pool.submit(time.sleep, 600) for _ in range(3)][0].result()",
    "shutdown": "with pool: [pool.submit(time.sleep, 600) for _ in range(3)]",
    "no-with": "[pool.submit(time.sleep, 600) for _ in range(3)][0].result()",
    "at-exit": "[pool.submit(time.sleep, 600) for _ in range(3)]",
}


def final_states(client: spillway.Client, labels: dict[str, str]) -> list[str]:
    return [job.wait().state for job in client.jobs(all=True, labels=labels)]


def test_exceptions_carry_the_remote_traceback(client: spillway.Client) -> None:
    class NeedsTwo(Exception):
        def __init__(self, first: str, second: str) -> None:
            super().__init__(f"{first} {second}")

    class FailsToLoad:
        def __reduce__(self) -> tuple[Any, ...]:
            return int, ("no number",)

    def diverge(error: type[BaseException], *arguments: object) -> None:
        raise error(*arguments)

    with spillway.Executor(client=client) as pool:
        plain = pool.submit(diverge, KeyError, "loss")
        exits = pool.submit(diverge, SystemExit, 2)
        not_pickled = pool.submit(lambda: diverge(ValueError, threading.Lock()))
        not_loaded = pool.submit(diverge, NeedsTwo, "a", "b")
        result_not_pickled = pool.submit(threading.Lock)
        result_not_loaded = pool.submit(FailsToLoad)
        not_imported = pool.submit(final_states, client=None, labels={})  # type: ignore[arg-type]
    expectations: list[tuple[concurrent.futures.Future[Any], type[BaseException], str, str]] = [
        (plain, KeyError, "loss", __file__),
        (exits, SystemExit, "2", "in diverge"),
        (not_pickled, spillway.RemoteError, "ValueError: <unlocked", "in diverge"),
        (not_loaded, spillway.RemoteError, "NeedsTwo: a b", "in diverge"),
        (result_not_pickled, spillway.RemoteError, "cannot pickle the result: TypeError", "Traceback"),
        (not_imported, ModuleNotFoundError, __name__, "Traceback"),
    ]
    for future, kind, message, traceback in expectations:
        with pytest.raises(kind, match=message) as raised:
            future.result()
        assert isinstance(raised.value.__cause__, spillway.RemoteTraceback)
        assert traceback in str(raised.value.__cause__)
    with pytest.raises(spillway.RemoteError, match="cannot unpickle the result: ValueError"):
        result_not_loaded.result()
    assert plain.job.exit_code == 1


def test_a_job_without_a_result_fails_only_its_own_future(home: Site, client: spillway.Client, gate: Path) -> None:
    def crash() -> None:
        print(*range(100), "out of memory", sep="\n", file=sys.stderr)
        os.kill(os.getpid(), signal.SIGKILL)

    with spillway.Executor(client=client) as pool:
        survivor = pool.submit(wait_for, gate)
        cancelled = pool.submit(wait_for, gate)
        with pytest.raises(spillway.JobError, match="(?s)crash.*99\nout of memory") as raised:
            pool.submit(crash).result()
        assert (raised.value.state, raised.value.exit_code) == ("finished", 137)
        assert raised.value.cause
        with pytest.raises(spillway.JobError, match="exited with 0"):
            pool.submit(os._exit, 0).result()
        home.run("job", "cancel", cancelled.job.id)
        with pytest.raises(spillway.JobError, match="cancelled"):
            cancelled.result()
        gate.touch()
        assert survivor.result() == "gate"


def test_a_time_limit_is_the_cause_of_the_error(client: spillway.Client, gate: Path) -> None:
    with spillway.Executor(time="1s", client=client) as pool, pytest.raises(spillway.JobError) as raised:
        pool.submit(wait_for, gate).result()
    assert (raised.value.state, raised.value.cause) == ("timeout", "time-limit")


def test_another_or_a_missing_python_is_named(client: spillway.Client, tmp_path: Path) -> None:
    other = tmp_path / "python3.9"
    other.write_text(
        "#!/usr/bin/env python3\nimport pkgutil, runpy, sys, traceback\n"
        "sys.version_info = (3, 9, 0)\nrunpy.run_path(sys.argv[1], run_name='__main__')\n"
    )
    other.chmod(0o755)
    mismatch = rf"Python 3\.{sys.version_info.minor}, but .* is Python 3\.9"
    for python, message in [(str(other), mismatch), ("no-python", "no-python: command not found")]:
        with spillway.Executor(python=python, client=client) as pool, pytest.raises(spillway.JobError, match=message):
            pool.submit(int).result()


def test_a_call_that_cannot_be_submitted_raises_at_once(client: spillway.Client, labels: dict[str, str]) -> None:
    with spillway.Executor(gpus=16, client=client, labels=labels) as pool:
        with pytest.raises(spillway.ApiError, match="no site could ever run"):
            pool.submit(int)
        with pytest.raises(TypeError, match="cannot pickle"):
            pool.map(str, [1, threading.Lock()])
    assert client.jobs(all=True, labels=labels) == []


def test_a_revoked_token_fails_the_futures(home: Site, server: SharedServer, gate: Path) -> None:
    with spillway.Client(server.url, add_submitter(home, "bob")) as client, spillway.Executor(client=client) as pool:
        future = pool.submit(wait_for, gate)
        home.run("user", "rm", "bob")
        with pytest.raises(spillway.ApiError) as refusal:
            future.result()
        assert refusal.value.status == 401
        with pytest.raises(spillway.ApiError):
            pool.submit(int)


def test_cancel_stops_queued_and_running_jobs(
    home: Site, client: spillway.Client, labels: dict[str, str], gate: Path
) -> None:
    with spillway.Executor(gpus=8, spec=AT_HOME, client=client, labels=labels) as pool:
        running = pool.submit(wait_for, gate)
        home.wait_until("it runs", running.running)
        queued = pool.submit(wait_for, gate)
        last = pool.submit(str, 1)
        assert not queued.running()
        assert queued.cancel() and running.cancel() and running.cancel()
        assert concurrent.futures.wait([running, queued], timeout=0).not_done == set()
        with pytest.raises(concurrent.futures.CancelledError):
            running.result()
        assert last.result() == "1"
        assert not last.cancel()
    assert final_states(client, labels) == ["cancelled", "cancelled", "finished"]


def test_shutdown_cancels_only_queued_futures(home: Site, client: spillway.Client, gate: Path) -> None:
    pool = spillway.Executor(gpus=8, spec=AT_HOME, client=client)
    running = pool.submit(wait_for, gate)
    home.wait_until("it runs", running.running)
    queued = pool.submit(wait_for, gate)
    pool.shutdown(wait=False, cancel_futures=True)
    assert (queued.cancelled(), queued.job.wait().state, running.done()) == (True, "cancelled", False)
    gate.touch()
    pool.shutdown()
    assert running.result(timeout=0) == "gate"


def test_a_timeout_of_map_cancels_its_array(
    proxied: spillway.Client, proxy: Proxy, labels: dict[str, str], gate: Path
) -> None:
    pool = spillway.Executor(gpus=8, client=proxied, labels=labels)
    with pool, pytest.raises(concurrent.futures.TimeoutError):
        list(pool.map(wait_for, [gate] * 100, timeout=0.5))
    assert final_states(proxied, labels) == ["cancelled"] * 100
    assert proxy.count("POST /api/v1/jobs/") < 100


@pytest.mark.parametrize("place", INTERRUPTED)
def test_ctrl_c_cancels_all_jobs(home: Site, labels: dict[str, str], place: str) -> None:
    program = f"""if True:
        import signal, time, spillway
        signal.signal(signal.SIGINT, signal.default_int_handler)
        pool = spillway.Executor(labels={labels})
        {INTERRUPTED[place]}
    """
    with spillway.Client() as client:
        process = subprocess.Popen([sys.executable, "-c", program], stderr=subprocess.PIPE, start_new_session=True)
        try:
            home.wait_until("they run", lambda: len(client.jobs(state="running", labels=labels)) == 3)
            # As a terminal does, for the whole process group.
            os.killpg(process.pid, signal.SIGINT)
            assert b"KeyboardInterrupt" in process.communicate()[1]
        finally:
            process.kill()
        assert final_states(client, labels) == ["cancelled"] * 3


def test_ctrl_c_before_the_answer_cancels_the_submitted_jobs(
    client: spillway.Client, labels: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(*_: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr("spillway._tracker.Tracker.add", interrupt)
    with pytest.raises(KeyboardInterrupt), spillway.Executor(client=client, labels=labels) as pool:
        pool.map(time.sleep, [600] * 3)
    assert final_states(client, labels) == ["cancelled"] * 3
