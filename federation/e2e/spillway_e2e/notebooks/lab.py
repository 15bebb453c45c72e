"""A user's notebook, driven by the command line."""

import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from spillway_e2e.harness import Client

# A request to Jupyter from inside its job. The arguments are the method, the path and the body.
REQUEST = """
import os, sys, urllib.request
method, path, body = sys.argv[1:]
url = f"http://127.0.0.1:{os.environ['MASTER_PORT']}{path}"
headers = {"Authorization": "token " + os.environ["SPILLWAY_ENDPOINT_SECRET"]}
opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
opener.open(urllib.request.Request(url, body.encode(), headers, method=method))
"""


@dataclass
class Notebook:
    user: Client
    user_name: str
    account: str

    def view(self) -> Any:
        (view,) = self.user.items("notebook", "ls")
        return view

    def submit(self, *flags: str) -> str:
        return self.user.run("notebook", "--detach", *flags).strip()

    def start(self, *flags: str) -> str:
        job = self.submit(*flags)
        self.user.run("job", "ready", job)
        return job

    def stop(self) -> None:
        self.user.run("notebook", "stop")

    def await_state(self, state: str) -> None:
        self.user.wait_until(f"the notebook is {state}", lambda: self.view()["state"] == state)

    def shell(self, script: str) -> str:
        """Runs in the folder."""
        self.await_state("running")
        return self.user.run("job", "exec", self.view()["job"], "--", "sh", "-ec", script)

    def request(self, method: str, path: str, body: str = "") -> None:
        """The job may end before the answer."""
        self.user.call("job", "exec", self.view()["job"], "--", "python3", "-c", REQUEST, method, path, body)

    def saved(self) -> set[str]:
        """The names at the top of the saved folder, without hidden ones."""
        with tempfile.TemporaryDirectory() as directory:
            self.user.call("notebook", "cp", "--to", directory)
            return {path.name for path in Path(directory).glob("[!.]*")}
