"""Eight machines with jumbo frames, and faults of their links. The router stands for their switch."""

import atexit
import json
import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from typing import Any

from spillway_e2e.harness import Daemon, Site, job_file
from spillway_e2e.trainers.lab import Lab

NODES = [f"n{number}" for number in range(1, 9)]
GANG_NODES = len(NODES) - 1
BUSY_LOOPS_PER_CPU = 4


class LinkLab(Lab):
    def __init__(self) -> None:
        self.machines: dict[str, list[str]] = {}
        super().__init__(nodes=len(NODES), gpus=1)
        self.agents = {node.name: node for node in self.site.nodes}
        # A switch drops large frames without a message.
        self.shell("""
            nft 'add table switch
                add chain switch forward { type filter hook forward priority 0; }
                add chain switch output { type filter hook output priority 0; }
                add rule switch output icmp type destination-unreachable icmp code frag-needed drop'
        """)
        # Agents remove their cgroups when they leave.
        atexit.register(self.site.close)

    def add_machine(self, number: int) -> list[str]:
        node = f"n{number}"
        self.machines[node] = super().add_machine(number)
        self.shell(f"ip link set {node} mtu 9000; {self.on(node)} ip link set eth0 mtu 9000")
        return self.machines[node]

    def on(self, node: str) -> str:
        return " ".join(self.machines[node])

    @contextmanager
    def changed(self, script: str, repair: str) -> Iterator[None]:
        self.shell(script)
        try:
            yield
        finally:
            self.shell(repair)

    def dropping(self, packets: str) -> AbstractContextManager[None]:
        """Drops packets between nodes. Those to and from the controller pass."""
        return self.changed(f"nft 'add rule switch forward {packets} drop'", "nft flush chain switch forward")

    def slow(self, node: str, rate: str = "1gbit") -> AbstractContextManager[None]:
        limit = f"tc qdisc add dev {node} root tbf rate {rate} burst 128k latency 20ms"
        return self.changed(limit, f"tc qdisc delete dev {node} root")

    def one_way(self, node: str) -> AbstractContextManager[None]:
        return self.dropping(f"iifname {node}")

    def lossy(self, node: str) -> AbstractContextManager[None]:
        return self.dropping(f"oifname {node} numgen random mod 100 < 5")

    def wrong_mtu(self, node: str) -> AbstractContextManager[None]:
        # A veth pair applies no MTU to offloaded segments.
        offload = f"{self.on(node)} ip link set eth0 gso_max_segs"
        mtu = f"ip link set {node} mtu"
        return self.changed(f"{mtu} 1500; {offload} 1", f"{mtu} 9000; {offload} 65535")

    def check(self, *nodes: str) -> dict[str, Any]:
        """The rows of `check-network`, by node."""
        done = self.site.call("node", "check-network", *(nodes or NODES), "-o", "json")
        assert done.stdout, done.stderr
        return {row["node"]: row for row in json.loads(done.stdout)["items"]}

    def withdrawn(self) -> list[str]:
        return [node for node, state in self.site.node_states().items() if state == "unsound"]

    def reset(self) -> None:
        """Returns all nodes to service, and restarts the leader, which forgets their passes."""
        self.site.run("node", "resume", *NODES)
        self.site.controllers[0].stop(signal.SIGINT)
        self.site.controllers[0].start()
        self.site.wait_until("all nodes are ready", lambda: set(self.site.node_states().values()) == {"ready"})

    def restart_agent(self, agent: Daemon, command: list[str]) -> None:
        agent.stop(signal.SIGINT)
        agent.command = command
        agent.restart("the agent runs")
        self.site.wait_until(f"{agent.name} is ready", lambda: self.site.node_states()[agent.name] == "ready")

    def submit(self, site: Site, script: str = "true", nodes: int = GANG_NODES, **fields: Any) -> str:
        spec = {
            "replicas": {"nodes": nodes},
            "resources": {"gpus": {"count": 1}},
            "run": {"command": ["sh", "-c", script]},
            "retry": {"max": 0},
        }
        return site.submit(job_file("gang", spec | fields))[0]

    def run_gang_with(self, node: str, site: Site) -> Any:
        """Runs a gang without retries whose first placement includes the node, and returns the ended job."""
        spare = NODES[NODES.index(node) - 1]
        self.site.run("node", "drain", spare)
        job = self.submit(site)
        site.wait_until("the gang is placed", lambda: site.job(job)["attempts"])
        self.site.run("node", "resume", spare)
        return ended(site, job)

    def has_replaced(self, job: Any, node: str) -> bool:
        """True if only that node is withdrawn, and the gang has succeeded without it."""
        attempts = job["attempts"]
        has_moved = node in attempts[0]["nodes"] and node not in attempts[-1]["nodes"]
        return has_moved and job["exit_code"] == 0 and self.withdrawn() == [node]


FAULTS = {"slow": LinkLab.slow, "one-way": LinkLab.one_way, "lossy": LinkLab.lossy, "mtu": LinkLab.wrong_mtu}


def ended(site: Site, job: str) -> Any:
    site.call("job", "wait", job)
    return site.job(job)


@contextmanager
def busy_cpus() -> Iterator[None]:
    with ExitStack() as loops:
        for _ in range(BUSY_LOOPS_PER_CPU * len(os.sched_getaffinity(0))):
            loop = loops.enter_context(subprocess.Popen(["sh", "-c", "while :; do :; done"]))
            loops.callback(loop.kill)
        yield
