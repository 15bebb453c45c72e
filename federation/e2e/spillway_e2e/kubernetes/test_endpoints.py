"""Exposed jobs in pods."""

from spillway_e2e.browser.sites import WebServer
from spillway_e2e.endpoints.drain import BUSYBOX_ECHO, LONG_GRACE, check_drain
from spillway_e2e.endpoints.lab import address_of
from spillway_e2e.kubernetes.cluster import ClusterTest


class Endpoints(ClusterTest):
    def setUp(self) -> None:
        super().setUp()
        self.site = self.found()
        self.add_engine(self.site)
        self.site.wait_for_store()
        WebServer.shared(self.site)
        self.job = self.start(self.site, BUSYBOX_ECHO, "--expose=chat", LONG_GRACE)
        self.site.run("job", "ready", self.job)
        self.address = address_of(self.site, self.job, "chat")

    def test_a_cancel_waits_for_open_requests(self) -> None:
        check_drain(self.site, self.job, self.address, lambda: self.site.run("job", "cancel", self.job))

    def test_a_deleted_pod_waits_for_open_requests(self) -> None:
        check_drain(self.site, self.job, self.address, lambda: self.kubectl("delete", "pods", "--all", "--wait=false"))
