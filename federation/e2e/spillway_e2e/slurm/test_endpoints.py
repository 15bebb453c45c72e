"""Exposed jobs in Slurm's allocations."""

import shlex

from spillway_e2e.browser.sites import WebServer
from spillway_e2e.endpoints.drain import LONG_GRACE, check_drain
from spillway_e2e.endpoints.lab import SERVER, address_of
from spillway_e2e.slurm.cluster import EngineTest, User


class Endpoints(EngineTest):
    def setUp(self) -> None:
        super().setUp()
        site = self.found()
        self.add_engine(site)
        site.wait_for_store()
        WebServer.shared(site)
        self.ada = User(site, "ada")

    def check(self, job: str) -> None:
        self.ada.run("job", "ready", job)
        address = address_of(self.ada, job, "chat")
        self.assertTrue(address.fetch().json()["has_secret"])
        check_drain(self.ada, job, address, lambda: self.ada.run("job", "cancel", job))

    def test_a_command_serves_and_drains(self) -> None:
        self.check(self.ada.start(shlex.join(SERVER), "--expose=chat", LONG_GRACE))

    def test_the_step_of_a_batch_script_serves_and_drains(self) -> None:
        (self.ada.home / "server.py").write_text(SERVER[-1])
        (self.ada.home / "serve.sh").write_text("#!/bin/sh\n#SBATCH --gpus=1\nsrun python3 server.py\n")
        self.check(self.ada.run("job", "run", "-o", "name", "--expose=chat", LONG_GRACE, "serve.sh").strip())
