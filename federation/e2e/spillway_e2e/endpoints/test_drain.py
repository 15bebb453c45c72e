"""The node's side of an endpoint: the drain before SIGTERM, the secret, and the owner of the port."""

import os
import socket
from collections.abc import Callable
from contextlib import suppress
from http.client import HTTPException
from pathlib import Path

from spillway_e2e.browser.sites import WebServer
from spillway_e2e.endpoints.drain import LONG_GRACE, OpenRequest, await_first_end, await_stop, check_drain
from spillway_e2e.endpoints.lab import SERVER, Address, EndpointTest, address_of
from spillway_e2e.harness import process_tree
from spillway_e2e.sessions.lab import count_processes


class Drain(EndpointTest):
    def check_stop(self, stop: Callable[[str], object], *flags: str) -> None:
        job = self.start_replica(LONG_GRACE, *flags)
        check_drain(self.home, job, self.address(job), lambda: stop(job))

    def cancel(self, job: str) -> None:
        self.home.run("job", "cancel", job)

    def open_request(self, address: Address) -> OpenRequest:
        request = OpenRequest(address)
        self.addCleanup(request.close)
        return request

    def start_draining(self) -> str:
        job = self.start_replica(LONG_GRACE)
        self.open_request(self.address(job))
        self.cancel(job)
        await_stop(self.home, job)
        return job

    def test_a_cancel_waits_for_open_requests(self) -> None:
        self.check_stop(self.cancel)

    def test_a_restart_at_a_peer_waits_for_open_requests(self) -> None:
        self.check_stop(lambda job: self.home.run("job", "restart", job), "--site=giga")

    def test_a_recall_waits_for_open_requests(self) -> None:
        self.check_stop(lambda job: self.host.run("loan", "recall", job), "--site=giga", "--gpus=1")

    def test_a_preemption_waits_for_open_requests(self) -> None:
        place = ["--site=berlin", "--gpus=8"]
        self.check_stop(lambda _: self.submit("true", "--priority=100", *place), "--priority=1", *place)

    def test_the_time_limit_waits_for_open_requests(self) -> None:
        self.check_stop(lambda job: self.home.run("job", "set", job, "--time-limit=1s"))

    def test_the_drain_of_a_node_waits_for_open_requests(self) -> None:
        self.addCleanup(self.home.run, "node", "resume", "b1")
        self.check_stop(lambda _: self.home.run("node", "drain", "b1", "--deadline=0s"), "--site=berlin")

    def test_a_spent_budget_waits_for_open_requests(self) -> None:
        quota = ["quota", "set", "thrifty"]
        self.home.run(*quota, "--budget-hours=100", "--budget-period=once", "--budget-mode=stop")
        job = self.start_replica(LONG_GRACE, "--account=thrifty", "--gpus=1")
        address = address_of(self.home, job, self.name, "--account=thrifty")
        check_drain(self.home, job, address, lambda: self.home.run(*quota, "--budget-hours=0.001"))

    def test_the_other_nodes_of_a_gang_wait_too(self) -> None:
        script = f'[ $RANK = 0 ] && exec "$@"; exec python3 -c "import signal; signal.pause()" worker-{self.name}'
        flags = [f"--expose={self.name}", LONG_GRACE, "--site=giga", "--nodes=2", "--gpus-per-node=5"]
        job = self.home.run("job", "run", "-o", "name", *flags, "--", "sh", "-c", script, "sh", *SERVER).strip()
        self.addCleanup(self.home.call, "job", "cancel", job)
        self.home.run("job", "ready", job)
        request = self.open_request(self.address(job))
        self.home.wait_until("the worker runs", lambda: count_processes(f"worker-{self.name}"))
        self.cancel(job)
        await_stop(self.home, job, "--task=1")
        await_stop(self.home, job)
        self.assertEqual(count_processes(f"worker-{self.name}"), 1)
        request.finish()
        await_first_end(self.home, job)

    def test_idle_connections_and_web_sockets_delay_no_stop(self) -> None:
        job = self.start_replica(LONG_GRACE)
        address = self.address(job)
        status, connection = address.web_socket()
        with connection:
            self.assertEqual([status, address.fetch().status], [101, 200])
            self.cancel(job)
            await_first_end(self.home, job)

    def test_an_endless_response_is_cut_off_visibly(self) -> None:
        job = self.start_replica("--grace=4s")
        response = self.hold(self.address(job), "/hold-close?never")
        self.cancel(job)
        self.assertRaises((HTTPException, ConnectionError), response.read)

    def test_a_stop_waits_for_each_gateway(self) -> None:
        job = self.start_replica(LONG_GRACE)
        first = self.address(job)
        other = WebServer.personal(self.home)
        self.addCleanup(other.daemon.stop)
        second = Address(f"{first.url.rpartition(':')[0]}:{other.url.rpartition(':')[2]}", first.key)
        self.assertEqual(first.fetch().status, 200)
        check_drain(self.home, job, second, lambda: self.cancel(job))

    def test_the_wait_ends_with_a_killed_gateway(self) -> None:
        job = self.start_draining()
        with self.web.stopped():
            await_first_end(self.home, job)

    def test_the_wait_ends_with_a_killed_agent(self) -> None:
        job = self.start_draining()
        self.home.nodes[0].stop()
        self.home.nodes[0].start()
        await_first_end(self.home, job)

    def test_each_attempt_has_a_secret_that_is_in_no_file_and_no_argument(self) -> None:
        job = self.start_replica("--site=giga", "--env=VLLM_API_KEY=own")
        address = self.address(job)
        names = "SPILLWAY_ENDPOINT_SECRET LLAMA_API_KEY VLLM_API_KEY"
        secret, *others = self.exec(job, f"printenv {names}").stdout.split()
        self.assertEqual(others, [secret, b"own"])
        self.assertTrue(address.fetch().json()["has_secret"])
        arguments = [Path(f"/proc/{pid}/cmdline") for pid in process_tree(os.getpid())]
        for path in [*arguments, *self.home.directory.rglob("*"), *self.host.directory.rglob("*")]:
            with suppress(OSError):
                self.assertFalse(path.is_file() and secret in path.read_bytes(), path)
        self.home.run("job", "restart", job)
        await_first_end(self.home, job)
        self.home.run("job", "ready", job)
        self.assertNotIn(secret, address.fetch().body)
        self.assertTrue(address.fetch().json()["has_secret"])

    def take_port_of_job(self, listener: socket.socket) -> str:
        """Other sites on this machine assign the same ports, so it may need several jobs."""
        while True:
            job = self.start_job("echo port $MASTER_PORT; sleep 1000", f"--expose={self.name}", "--network=host")
            port = int(self.await_log(job, r"port (\d+)"))
            with suppress(OSError):
                listener.bind(("127.0.0.1", port))
                return job
            self.cancel(job)

    def test_another_program_on_the_port_gets_no_connection(self) -> None:
        with socket.socket() as listener:
            job = self.take_port_of_job(listener)
            listener.listen()
            self.assertEqual(self.address(job).fetch().status, 503)
            listener.setblocking(False)
            self.assertRaises(BlockingIOError, listener.accept)
