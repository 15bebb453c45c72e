"""The gateway's routing, streaming and failures."""

import signal
import socket
import ssl
import subprocess
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import IncompleteRead
from urllib.parse import urlsplit

from spillway_e2e.browser.sites import WebServer
from spillway_e2e.endpoints.lab import Address, EndpointTest
from spillway_e2e.harness import Daemon, free_address


@contextmanager
def steady_requests(address: Address) -> Iterator[Counter[str]]:
    """Counts the answers of each job, and fails at the end if a request has failed."""
    jobs: Counter[str] = Counter()
    done = threading.Event()

    def send() -> None:
        while not done.wait(0.02):
            answer = address.fetch("/", b"question")
            assert answer.status == 200, answer.body
            jobs[answer.headers["Job"]] += 1

    with ThreadPoolExecutor() as pool:
        senders = [pool.submit(send) for _ in range(4)]
        try:
            yield jobs
        finally:
            done.set()
            for sender in senders:
                sender.result()


class Gateway(EndpointTest):
    def await_answer_of(self, address: Address, job: str) -> None:
        self.home.wait_until(f"{job} answers", lambda: address.fetch().headers["Job"] == job)

    def test_a_request_reaches_the_job_with_its_host_and_the_forwarding_headers(self) -> None:
        address = self.address(self.start_replica("--site=giga"))
        seen = address.fetch("/api/v1/jobs?a=%2F", bytes(9_000_000), {"X-Forwarded-For": "192.0.2.9"}).json()
        self.assertEqual([seen["path"], seen["bytes"], seen["has_secret"]], ["/api/v1/jobs?a=%2F", 9_000_000, True])
        self.assertEqual(seen["headers"]["host"], urlsplit(address.url).netloc)
        self.assertEqual(seen["headers"]["x-forwarded-for"], "127.0.0.1")
        self.assertNotIn("connection", seen["headers"])
        self.assertEqual(address.fetch("/bytes?9000000").body, bytes(9_000_000))
        with closing(address.connect()) as connection:
            connection.request("HEAD", "/", headers=address.headers())
            self.assertEqual(connection.getresponse().headers["Content-Length"], "42")

    def test_no_host_under_the_apps_domain_serves_the_page(self) -> None:
        for host, status in {"localhost": 200, "a.localhost": 401, "a.b.localhost": 404}.items():
            self.assertEqual(Address(self.web.url).fetch("/assets/main.js", None, {"Host": host}).status, status)

    def test_requests_share_connections_unless_the_server_closes_them(self) -> None:
        address = self.address(self.start_replica())
        self.assertEqual({address.fetch().status for _ in range(100)}, {200})
        self.assertLess(address.count("connections"), 50)
        self.assertEqual({address.fetch("/events", b"question").body for _ in range(30)}, {b"data: 1\n\n"})

    def test_idle_connections_do_not_block_a_server_with_one_thread(self) -> None:
        address = self.address(self.start_replica("--env=THREADS=1"))
        with ThreadPoolExecutor(3) as pool:
            self.assertEqual({answer.status for answer in pool.map(address.fetch, ["/"] * 9)}, {200})

    def test_bodies_and_web_sockets_stream_in_both_directions(self) -> None:
        address = self.address(self.start_replica("--site=giga"))
        with closing(address.connect()) as connection:
            connection.request("POST", "/echo", b"2\r\na\n\r\n", {**address.headers(), "Transfer-Encoding": "chunked"})
            response = connection.getresponse()
            self.assertEqual(response.read(2), b"a\n")
            connection.send(b"1\r\nb\r\n0\r\n\r\n")
            self.assertEqual(response.read(), b"b")
        status, upgraded = address.web_socket()
        with upgraded:
            upgraded.sendall(b"x")
            self.assertEqual([status, upgraded.recv(1)], [101, b"x"])
        self.assertEqual(address.fetch("/socket").status, 502)

    def test_the_job_learns_that_a_visitor_has_left(self) -> None:
        address = self.address(self.start_replica())
        self.hold(address).close()
        with closing(address.connect()) as connection:
            connection.request("POST", "/hold-silent?go", b"question", address.headers())
            self.home.wait_until("the request arrives", lambda: address.count("/hold-silent"))
        self.home.wait_until("both requests end", lambda: address.count("left") == 2)
        self.home.wait_until("none is open", lambda: self.metric("spillway_endpoint_requests_open") == 0)

    def test_a_visitor_who_does_not_read_holds_the_server_back(self) -> None:
        address = self.address(self.start_replica())
        sent = [0]

        def has_stalled() -> bool:
            sent.append(address.count("bytes"))
            return sent[-3:] == [sent[-1]] * 3

        with closing(address.open("/bytes?1000000000")):
            self.home.wait_until("the server waits", has_stalled)
        self.assertLess(sent[-1], 100_000_000)

    def test_no_response_of_a_killed_replica_looks_complete_or_is_repeated(self) -> None:
        address = self.address(self.start_replica())
        paths = ["/hold", "/hold-length", "/hold-close"]
        complete = [self.hold(address, f"{path}?go") for path in paths]
        broken = [self.hold(address, f"{path}?never") for path in paths]
        address.fetch("/release?go")
        self.assertEqual({response.read() for response in complete}, {b"last\n"})
        self.assertEqual(address.fetch("/die", b"").status, 502)
        for response in broken:
            self.assertRaises((IncompleteRead, ConnectionError), response.read)
        self.assertGreaterEqual(self.metric('spillway_endpoint_requests_total{outcome="broken"}'), 4)

    def test_the_ready_replica_with_the_fewest_open_requests_is_chosen(self) -> None:
        self.await_state(self.expose("--env=HEALTH=503"), "running")
        jobs = [self.start_replica(), self.start_replica("--site=giga")]
        address = self.address(jobs[0])
        for job in jobs:
            self.await_answer_of(address, job)
        busy = self.hold(address).headers["Job"]
        self.assertEqual({address.fetch().headers["Job"] for _ in range(10)}, set(jobs) - {busy})
        address.fetch("/set-health?503")
        self.await_answer_of(address, busy)

    def test_a_replica_at_its_limit_refuses_further_requests(self) -> None:
        address = self.address(self.start_replica())
        held = [self.hold(address) for _ in range(256)]
        self.assertIn(b"has 256 open requests", address.fetch().body)
        held.pop().close()
        self.home.wait_until("a request passes", lambda: address.fetch("/release?go").status == 200)
        self.assertEqual({response.read() for response in held}, {b"last\n"})

    def test_an_update_fails_no_request(self) -> None:
        job = self.start_replica("--grace=2m")
        with steady_requests(self.address(job)) as answers:
            for site in ["giga", "berlin", "giga"]:
                old = job
                job = self.start_replica("--grace=2m", f"--site={site}")
                self.home.run("job", "cancel", old)
                self.await_state(old, "cancelled")
            self.home.wait_until("the last job answers", lambda: answers[job])

    def test_without_a_ready_replica_the_answer_has_the_reason(self) -> None:
        job = self.expose("--env=HEALTH=418")
        address = self.address(job)
        self.home.wait_until("the probe fails", lambda: b"`GET /health` with status 418" in address.fetch().body)
        answer = address.fetch("/", bytes(5_000_000))
        self.assertEqual([answer.status, "Retry-After" in answer.headers], [503, True])
        self.home.run("job", "cancel", job)
        self.await_state(job, "cancelled")
        self.assertRegex(address.fetch().body, b"has ended|cancelled")
        self.assertIn("cancelled", self.home.call("job", "ready", job).stderr)
        self.assertIn("has no address", self.home.call("job", "ready", self.submit("true")).stderr)

    def test_requests_pass_without_a_controller(self) -> None:
        job = self.start_replica("--site=giga")
        address = self.address(job)
        self.await_answer_of(address, job)
        controller = self.home.controllers[0]
        with steady_requests(address) as answers:
            controller.stop()
            try:
                self.home.wait_until("requests pass", lambda: answers[job] > 1_000)
            finally:
                controller.start()
            self.await_state(job, "running")

    def test_a_personal_server_passes_requests_on_and_reports_readiness(self) -> None:
        job = self.start_replica()
        address = self.address(job)
        personal = WebServer.personal(self.home)
        self.addCleanup(personal.daemon.stop, signal.SIGTERM)
        url = f"http://{urlsplit(address.url).hostname}:{urlsplit(personal.url).port}"
        self.assertEqual(Address(url, address.key).fetch().headers["Job"], job)
        api = Address(personal.url, personal.link().partition("token=")[2])
        self.assertTrue(api.fetch(f"/api/v1/jobs/{job}/ready").json()["ready"])


class LostStore(EndpointTest):
    def test_requests_continue_through_another_store(self) -> None:
        job = self.start_replica()
        address = self.address(job)
        held = self.hold(address)
        first = next(daemon for daemon in self.home.daemons if daemon.name == "store")
        flags = [f"--dir={self.home.directory}/second", "--name=second", "--max=1Gi", f"--listen={free_address()}"]
        Daemon(self.home, "second", ["federation", f"--config={self.home.config}", "store", "serve", *flags])
        self.home.wait_until("2 are up", lambda: [it["state"] for it in self.home.items("store", "ls")] == ["up"] * 2)
        first.stop()
        self.assertRaises((IncompleteRead, ConnectionError), held.read)
        self.home.wait_until("the job answers", lambda: address.fetch().headers["Job"] == job)


class Certificates(EndpointTest):
    def certificate(self, flag: str, name: str) -> list[str]:
        base = self.home.directory / flag
        command = ["openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", f"/CN={flag}"]
        command += ["-addext", f"subjectAltName=DNS:{name}", "-out", f"{base}.crt", "-keyout", f"{base}.key"]
        subprocess.run(command, check=True, capture_output=True)
        return [f"--{flag}-cert={base}.crt", f"--{flag}-key={base}.key"]

    def test_the_page_and_the_apps_domain_have_their_own_certificates(self) -> None:
        job = self.start_replica()
        address = self.address(job)
        config = next(self.home.directory.glob("gateway*.toml"))
        flags = ["--public-url=https://gpu.test", "--apps-domain=apps.test", *self.certificate("tls", "gpu.test")]
        refused = self.home.call(f"--config={config}", "web", "--listen=127.0.0.1:0", *flags)
        self.assertIn("not valid for *.apps.test", refused.stderr)
        server = WebServer(self.home, config, free_address(), *flags, *self.certificate("apps-tls", "*.apps.test"))
        app_host = str(urlsplit(address.url).hostname).replace("localhost", "apps.test")
        for flag, host, text in [("tls", "gpu.test", b"<svg"), ("apps-tls", app_host, b'proto": "https"')]:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.load_verify_locations(self.home.directory / f"{flag}.crt")
            with closing(Address(server.url).connect()) as connection:
                plain = socket.create_connection((connection.host, connection.port))
                connection.sock = context.wrap_socket(plain, server_hostname=host)
                connection.request("GET", "/assets/icon.svg", headers={**address.headers(), "Host": host})
                self.assertIn(text, connection.getresponse().read())
