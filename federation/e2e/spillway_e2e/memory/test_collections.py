"""Every daemon's collections return to their level after jobs, nodes, users and peers have gone."""

import re
import signal
import unittest
import urllib.request
from pathlib import Path

from spillway_e2e.harness import Daemon, HarnessError, Site, free_address

PATIENCE_S = 120
NODE_FLAGS = ["--listen=127.0.0.1:0", "--address=127.0.0.1"]
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))
# These collections outlast the test, and have the following limits.
# - The Raft log keeps 32 MiB before the last snapshot, and after it 32 MiB or half the state. It
#   keeps up to four times that while a follower catches up.
# - `changes.batches` keeps 100,000 changes for readers of events.
# - `log_index.all` has a log as long as its file exists.
# - `by_connection` has a store's session until it expires.
# - `summary.left` has the nodes at the time of the summary's last use.
# - `tokens` has each token, and each node that has used one, until 30 days after the token's end.
# - The others have no limit. They grow by a few entries for each removed user or node, purged
#   account, and former peer with its accounts.
RETAINED = {
    "agent.store.log_index.all",
    "raft.log",
    "state.agreed.closes",
    "state.agreed.former_names",
    "state.agreed.former_peers",
    "state.agreed.guest_uids",
    "state.agreed.included_lists",
    "state.agreed.purges",
    "state.agreed.revocations",
    "state.agreed.settlements",
    "state.agreed.tokens",
    "state.revoked_keys",
    "store.sessions.state.by_connection",
    "term.changes.batches",
    "term.leader.indexes.summary.left",
}


def sizes(address: str) -> dict[str, int]:
    with HTTP.open(f"http://{address}/metrics") as response:
        found = re.findall(r'spillway_collection_entries\{collection="(.*)"\} (\d+)', response.read().decode())
    return {name: int(entries) for name, entries in found}


class Collections(unittest.TestCase):
    def found(self, name: str, metrics: str, store_metrics: str) -> Site:
        site = Site(
            name=name,
            patience_seconds=PATIENCE_S,
            flags=[f"--timeout={PATIENCE_S}s"],
            controller_settings=f'store_metrics = "{store_metrics}"\n[ended_jobs]\nkeep = 0\nmin_age_seconds = 2\n',
        )
        self.addCleanup(site.close)
        flags = [f"--store-listen={free_address()}", "--run-as=agent", "--lend=all=8"]
        site.found("c1", f"--listen={free_address()}", f"--metrics={metrics}", *flags)
        return site

    def setUp(self) -> None:
        self.metrics = {name: free_address() for name in ["controller", "agent", "store", "web"]}
        self.site = site = self.found("berlin", self.metrics["controller"], self.metrics["store"])
        site.add_node("n1", *NODE_FLAGS, f"--metrics={self.metrics['agent']}")
        site.wait_for_store()
        self.add_user("web", "--role=gateway")
        self.web = free_address()
        flags = [f"--config={site.config}", "--context=web", f"--listen={self.web}", f"--metrics={self.metrics['web']}"]
        web = Daemon(site, "web", [*site.program("federation"), "web", *flags])
        site.wait_until("the web server is up", lambda: "URL" in web.log.read_text())

    def add_user(self, name: str, *flags: str) -> None:
        token = self.site.run("user", "add", name, *flags)
        self.site.run("login", "-", f"--name={name}", stdin=token)
        self.site.run("context", "use", "berlin")

    def all_sizes(self) -> dict[str, int]:
        return {name: entries for address in self.metrics.values() for name, entries in sizes(address).items()}

    def test_collections_return_to_their_level(self) -> None:
        site = self.site
        before = self.all_sizes()
        self.add_user("ada", "--role=submitter", "--account=ada")
        site.add_node("n2", *NODE_FLAGS, "--metrics=127.0.0.1:0")
        peer = self.found("giga", free_address(), free_address())
        peer.add_node("n1", *NODE_FLAGS, "--metrics=127.0.0.1:0")
        peer.wait_for_store()
        site.join(peer)
        peer.run("job", "run", "--site=berlin", "--array=12", "--wait", "--", "true")
        upload = f"--upload={Path(__file__).parent}"
        for host in ["berlin", "giga"]:
            site.run("--context=ada", "job", "run", f"--site={host}", upload, "--array=20", "--wait", "--", "true")
        token = site.run("user", "token", "ada", "--reusable").strip()
        headers = {"Authorization": f"Bearer {token}"}
        HTTP.open(urllib.request.Request(f"http://{self.web}/api/v1/jobs", headers=headers)).close()
        self.assertLessEqual({"state", "term", "controller", "store"}, {it.split(".")[0] for it in self.grown(before)})

        site.run("site", "leave", "giga")
        site.wait_until("the peer has left", lambda: len(site.items("site", "ls")) == 1)
        site.nodes[1].stop(signal.SIGTERM)
        site.run("node", "rm", "n2")
        site.run("user", "rm", "ada")
        site.run("quota", "rm", "ada", "--purge", "--yes")
        try:
            site.wait_until("the collections shrink", lambda: not self.grown(before))
        except HarnessError:
            self.assertFalse(self.grown(before))
            raise

    def grown(self, before: dict[str, int]) -> dict[str, int]:
        now = self.all_sizes()
        return {
            name: entries for name, entries in now.items() if entries > before.get(name, 0) and name not in RETAINED
        }
