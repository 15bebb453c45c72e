"""An exposed port is reached only through a gateway."""

from spillway_e2e.browser.sites import WebServer
from spillway_e2e.endpoints.drain import BUSYBOX_ECHO, LONG_GRACE, check_drain
from spillway_e2e.endpoints.lab import address_of
from spillway_e2e.harness import job_file
from spillway_e2e.networks.lab import NetworkTest, addresses


class Exposed(NetworkTest):
    def test_the_exposed_port_is_closed_to_people_and_to_the_same_account(self) -> None:
        server = self.job("acme", expose={"name": "private"})
        exposed, other, *_ = server.shell("echo $SPILLWAY_PORTS").split(",")
        server.ask("listen", f"tcp :: {exposed}", f"tcp :: {other}")
        self.assert_answers(server, [f"tcp 127.0.0.1 {exposed}", f"tcp n1 {exposed}"], "acme0")
        for client in [self.service(1), self.service(2), self.job("acme"), self.job("acme", 2)]:
            client.await_answer(f"tcp n1 {other}", "acme0")
            self.assert_closed(client, [f"tcp {host} {exposed}" for host in ["127.0.0.1", *addresses(1)]])

    def test_the_exposed_port_of_a_gang_is_closed_to_other_jobs(self) -> None:
        server, worker = self.gang("acme", 1, expose={"name": "gang"})
        exposed, other, *_ = server.shell("echo $SPILLWAY_PORTS").split(",")
        host = server.shell("echo $MASTER_ADDR")
        server.ask("listen", f"tcp :: {exposed}", f"tcp :: {other}")
        worker.await_answer(f"tcp {host} {exposed}", "acme0")
        for client in [self.job("acme"), self.job("acme", 3)]:
            client.await_answer(f"tcp {host} {other}", "acme0")
            self.assert_closed(client, [f"tcp {host} {exposed}"])

    def test_a_container_with_an_exposed_port_serves_and_drains(self) -> None:
        site = self.lab.site
        self.addCleanup(WebServer.shared(site).daemon.stop)
        run = {"image": self.lab.image, "command": ["sh", "-c", BUSYBOX_ECHO]}
        file = job_file("chat", {"run": run, "placement": {"attributes": {"name": "n1"}}})
        [job] = site.submit(file, "--expose=chat", LONG_GRACE)
        self.addCleanup(site.call, "job", "cancel", job)
        site.run("job", "ready", job)
        check_drain(site, job, address_of(site, job, "chat"), lambda: site.run("job", "cancel", job))
