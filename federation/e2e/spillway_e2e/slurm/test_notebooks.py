"""Notebooks in Slurm's allocations."""

import os
import subprocess

from spillway_e2e.browser.sites import WebServer
from spillway_e2e.notebooks.lab import Notebook
from spillway_e2e.slurm.cluster import EngineTest, User


class Notebooks(EngineTest):
    def test_a_copied_file_returns_in_the_next_allocation(self) -> None:
        site = self.found()
        self.add_engine(site)
        site.wait_for_store()
        WebServer.shared(site)
        site.run("notebook", "set", f"--command={os.environ['NOTEBOOKS']}/bin/jupyter-lab")
        ada = User(site, "ada")
        notebook = Notebook(ada, user_name="ada", account="ada")
        (ada.home / "ssh_config").write_text(ada.run("job", "ssh-config"))
        (ada.home / "draft").write_text("text")

        job = notebook.start()
        copy = ["scp", "-F", "ssh_config", "draft", f"{job}.spillway:"]
        subprocess.run(copy, cwd=ada.home, env=ada.environment, check=True)
        notebook.stop()
        self.wait_until_released(site)
        notebook.start()
        self.assertEqual(notebook.shell("cat draft"), "text")
