"""Calls and their results."""

import concurrent.futures
import hashlib
import os
import random
import subprocess
import sys
import threading
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import pytest
from calls import wait_for
from proxy import Proxy
from sites import SharedServer, add_submitter, running_site
from spillway_e2e.harness import Site

import spillway

LARGE_BYTES = 100_000_000


def test_map_returns_200_results_in_order_although_the_server_restarts(
    home: Site, server: SharedServer, client: spillway.Client, labels: dict[str, str], gate: Path
) -> None:
    def call(number: int, data: bytes) -> tuple[int, bytes]:
        if number >= 150:
            wait_for(gate)
        return number, random.Random(1).randbytes(LARGE_BYTES) if number == 120 else hashlib.sha256(data).digest()

    def restart_during_the_submission() -> None:
        home.wait_until("the array is submitted", lambda: client.jobs(labels=labels, all=True, limit=1), pause=0.02)
        server.restart()

    arguments = [os.urandom(LARGE_BYTES if number == 50 else 10) for number in range(200)]
    expected = [(number, hashlib.sha256(data).digest()) for number, data in enumerate(arguments)]
    expected[120] = (120, random.Random(1).randbytes(LARGE_BYTES))
    restarter = threading.Thread(target=restart_during_the_submission)
    restarter.start()
    wrong = []
    # All files cross between the sites. The array leaves one of the 8 GPUs to the large argument's job.
    spec = {"placement": {"sites": ["host"]}, "array": {"maxRunning": 7}}
    with spillway.Executor(client=client, labels=labels, spec=spec) as pool:
        for number, result in enumerate(pool.map(call, range(200), arguments)):
            if result != expected[number]:
                wrong.append(number)
            if number == 110:
                restarter.join()
                server.restart()
                gate.touch()
    assert (number, wrong) == (199, [])
    jobs = home.items("job", "ls", "--all", f"--label=test={labels['test']}")
    assert sorted(job["array"] for job in jobs) == [1] + [199] * 199


def test_futures_share_one_stream_and_work_with_the_standard_functions(
    proxied: spillway.Client, proxy: Proxy, gate: Path
) -> None:
    with spillway.Executor(client=proxied) as pool:
        slow = pool.submit(wait_for, gate=gate)
        fast = pool.submit(str.upper, "a")
        first = concurrent.futures.wait([slow, fast], return_when=concurrent.futures.FIRST_COMPLETED)
        assert first.done == {fast}
        with pytest.raises(concurrent.futures.TimeoutError):
            slow.result(timeout=0.1)
        chained: list[concurrent.futures.Future[str]] = []
        fast.add_done_callback(lambda done: chained.append(pool.submit(str.lower, done.result())))
        gate.touch()
        results = [future.result() for future in concurrent.futures.as_completed([slow, fast, *chained])]
        assert sorted(results) == ["A", "a", "gate"]
        assert list(pool.map(str, [])) == []
    assert proxy.count("GET /api/v1/events") == proxy.count("GET /api/v1/jobs?") == 1
    assert (slow.job.name, slow.job.state) == ("wait_for", "finished")
    with pytest.raises(RuntimeError, match="after shutdown"):
        pool.submit(int)


def test_arguments_reach_the_job_file(client: spillway.Client) -> None:
    @dataclass
    class Report:
        variable: str
        gpus: str
        pickler: str

    def call() -> Report:
        Path("extra").write_text("kept")
        pickler = os.path.relpath(str(sys.modules["cloudpickle"].__file__))
        return Report(os.environ["NAME"], os.environ["CUDA_VISIBLE_DEVICES"], pickler)

    spec = {"priority": 7, "outputs": "extra", "time": {"grace": "1s"}}
    with spillway.Executor(gpus=0, memory="256Mi", time="1h", env={"NAME": "a"}, spec=spec, client=client) as pool:
        future = pool.submit(call)
    assert future.result() == Report("a", "", "_spillway/cloudpickle/__init__.py")
    shown = future.job.refresh().document["spec"]
    assert (shown["priority"], shown["time"]) == (7, {"grace": "1s", "limit": "1h"})
    assert future.job.download("extra").read_text() == "kept"


def test_the_first_task_of_a_gang_answers(client: spillway.Client) -> None:
    with spillway.Executor(gpus=2, spec={"replicas": {"tasksPerNode": 2}}, client=client) as pool:
        assert pool.submit(lambda: os.environ["RANK"] + os.environ["WORLD_SIZE"]).result() == "02"


def test_a_long_map_is_divided_into_arrays(
    client: spillway.Client, labels: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("spillway._calls.ARRAY_CALLS_MAX", 3)
    monkeypatch.setattr("spillway._calls.ARRAY_BYTES_MAX", 1000)
    sizes = [1, 2, 3, 4, 600, 601]
    with spillway.Executor(client=client, labels=labels) as pool:
        assert list(pool.map(len, [bytes(size) for size in sizes])) == sizes
    assert [job.document["array"] for job in client.jobs(all=True, labels=labels)] == [3, 3, 3, 2, 2, 1]


def test_a_program_imports_from_its_upload_and_waits_for_its_calls_at_exit(home: Site) -> None:
    Path("src").mkdir()
    Path("data").write_text("text")
    Path("src/model.py").write_text("import pathlib\ndef train(): return pathlib.Path('data').read_text()")
    Path("src/main.py").write_text(
        "import model, spillway\n"
        "spillway.Executor(upload='.').submit(model.train).add_done_callback(lambda it: print(it.result()))"
    )
    assert subprocess.check_output([sys.executable, "src/main.py"], text=True) == "text\n"


def test_futures_poll_a_site_without_events(proxied: spillway.Client, proxy: Proxy) -> None:
    proxy.has_events = False
    with spillway.Executor(client=proxied) as pool:
        assert list(pool.map(abs, range(-5, 0))) == [5, 4, 3, 2, 1]
    assert proxy.count("GET /api/v1/jobs/") == 5, "only the downloads name a job"


@pytest.mark.parametrize("has_events", [True, False])
def test_a_job_that_is_archived_during_an_outage_resolves_its_future(gate: Path, has_events: bool) -> None:
    with running_site("brief", settings="[ended_jobs]\nkeep = 0\nmin_age_seconds = 0\n") as site:
        server = SharedServer(site)
        with closing(Proxy(server.address)) as proxy, spillway.Client(proxy.url, add_submitter(site, "ada")) as client:
            proxy.has_events = has_events
            with spillway.Executor(client=client) as pool:
                future = pool.submit(wait_for, gate)
                site.wait_until("it runs", future.running)
                proxy.set_down(True)
                gate.touch()
                site.wait_until("it is archived", lambda: not site.items("job", "ls", "--all"))
                proxy.set_down(False)
                assert future.result() == "gate"
            assert client.job(future.job.id).result() == "gate"
