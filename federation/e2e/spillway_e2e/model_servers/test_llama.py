"""llama.cpp's server with a replica at each of two sites, and OpenAI's client without retries."""

import json
import os
import signal
import statistics
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from spillway_e2e.browser.sites import controllers_killed
from spillway_e2e.endpoints.lab import EndpointTest
from spillway_e2e.harness import Site, free_addresses, process_tree
from spillway_e2e.sessions.lab import PATIENCE_S

PREFIX = Path(os.environ["MODEL_SERVERS"])
SERVE = (
    f"exec {PREFIX}/bin/llama-server --model {PREFIX}/model.gguf --port $MASTER_PORT --alias $SPILLWAY_JOB_ID"
    " --parallel 8 --ctx-size 2048 --threads 1 --cache-ram 0"
)
STREAMS = 8
ROUNDS = 3


def server_process(job: str) -> int:
    for pid in process_tree(os.getpid()):
        with suppress(OSError):
            if f"--alias\0{job}\0" in Path(f"/proc/{pid}/cmdline").read_text():
                return pid
    raise AssertionError(f"{job} has no server")


class Llama(EndpointTest):
    @classmethod
    def start_site(cls, name: str, nodes: int, *flags: str) -> Site:
        site = super().start_site(name, nodes, *flags)
        for controller in ["c2", "c3"]:
            site.add_controller(controller, *free_addresses(), "--no-store")
        return site

    def setUp(self) -> None:
        super().setUp()
        self.output = self.home.directory / f"{self.name}.jsonl"
        self.replicas = {site: self.start_server(site) for site in ["berlin", "giga"]}

    def start_server(self, site: str) -> str:
        job = self.submit(SERVE, f"--expose={self.name}", "--ready=/health", f"--site={site}", "--gpus=1", "--grace=2m")
        self.home.run("job", "ready", job)
        return job

    @contextmanager
    def streams(self) -> Iterator[None]:
        address = self.address(self.replicas["berlin"])
        command = [f"{PREFIX}/bin/python", str(Path(__file__).with_name("streams.py")), address.url]
        with self.output.open("ab") as file:
            client = subprocess.Popen(command, env={"OPENAI_API_KEY": address.key}, stdin=subprocess.PIPE, stdout=file)
        self.addCleanup(client.kill)
        self.await_both()
        yield
        client.communicate(timeout=PATIENCE_S)

    def answers(self, since: float = 0) -> list[Any]:
        answers = map(json.loads, self.output.read_text().split("\n")[:-1])
        return [answer for answer in answers if answer["began"] >= since]

    def await_both(self) -> None:
        now = time.monotonic()
        jobs = set(self.replicas.values())
        self.home.wait_until("both answer", lambda: jobs <= {it["job"] for it in self.answers(now) if it["end"]})

    @contextmanager
    def restarting(self, job: str) -> Iterator[None]:
        before = len(self.home.job(job)["attempts"])
        yield
        self.home.wait_until("the next attempt", lambda: len(self.home.job(job)["attempts"]) > before)
        self.await_both()

    def update(self, site: str) -> None:
        old = self.replicas[site]
        self.replicas[site] = self.start_server(site)
        self.home.run("job", "cancel", old)
        self.await_state(old, "cancelled")

    def test_recalls_updates_and_killed_leaders_fail_no_request(self) -> None:
        with self.streams():
            for _ in range(ROUNDS):
                with self.restarting(self.replicas["giga"]):
                    self.host.run("loan", "recall", self.replicas["giga"])
                for site in [self.home, self.host]:
                    with controllers_killed(site, [site.leader()]):
                        self.update(site.name)
                        self.await_both()
        answers = self.answers()
        self.assertEqual([it for it in answers if it["error"] or not it["end"]], [])
        self.assertIn("Paris", answers[0]["text"])
        first = statistics.median(it["times"][0] - it["began"] for it in answers)
        last = statistics.median(it["times"][-1] - it["began"] for it in answers)
        print(f"{len(answers)} answers; the first token after {first:.2f} s, and the last after {last:.2f} s")
        # A buffer on the way would deliver all tokens together, however fast the machine is.
        self.assertLess(first, 0.9 * last)

    def test_only_the_open_requests_of_a_killed_replica_fail_and_none_looks_complete(self) -> None:
        with self.streams():
            for job in [*self.replicas.values()] * ROUNDS:
                before = len(self.answers())
                with self.restarting(job):
                    os.kill(server_process(job), signal.SIGKILL)
                failed = [it for it in self.answers()[before:] if it["error"]]
                print(f"{len(failed)} requests failed: {sorted({it['error'] for it in failed})}")
                self.assertLessEqual({it["job"] for it in failed}, {job, ""})
                self.assertLessEqual(len(failed), STREAMS, failed)
        self.assertTrue(any(it["error"] for it in self.answers()))
        self.assertEqual([it for it in self.answers() if not it["error"] and not it["end"]], [])

    def test_the_server_requires_the_secret_by_default(self) -> None:
        script = "curl --silent --noproxy '*' --data {} 127.0.0.1:$MASTER_PORT/v1/chat/completions"
        self.assertIn(b"Invalid API Key", self.exec(self.replicas["giga"], script).stdout)
