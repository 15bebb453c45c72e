"""What the agent does to its machine, beside other agents and firewalls."""

import os
import signal
from pathlib import Path

from spillway_e2e.harness import NODE_FLAGS, Site, free_addresses
from spillway_e2e.networks.lab import OUTSIDE, Actor, NetworkTest, both

STATE = """
    nft list ruleset; ip -o link | cut -d: -f2; ip route; ip -6 route
    cat /proc/sys/net/ipv?/conf/*/*forwarding
"""
DOCKER_RULES = """nft '
    add table ip filter; add chain ip filter DOCKER-USER
    add chain ip filter FORWARD { type filter hook forward priority 0; policy drop; }
    add rule ip filter FORWARD jump DOCKER-USER'
"""
DOCKER_EXCEPTION = """nft '
    add rule ip filter DOCKER-USER iifname "spw*" accept; add rule ip filter DOCKER-USER oifname "spw*" accept'
"""


class MachineTest(NetworkTest):
    def test_rules_survive_agents_and_a_flush_and_nothing_is_left(self) -> None:
        site = self.lab.site
        agent = site.nodes[3]
        agent.stop(signal.SIGINT)
        site.wait_until("earlier links are gone", lambda: "spw" not in self.lab.on(4, "ip link"))
        before = self.lab.on(4, STATE)
        agent.start()
        self.service(None, f"tcp {OUTSIDE} 443")
        self.service(3, "tcp n3 9000")
        running = [self.job("acme", 4), self.gang("beta", 2)[1]]
        for tenant in running:
            tenant.shell("true")
        fetch = f"exec 3<>/dev/tcp/{OUTSIDE}/443 && echo >&3 && grep -q service <&3"
        short = {"run": {"command": ["bash", "-c", fetch]}, "array": {"count": 50}}
        for account in ["acme", "beta"] * 2:
            self.job("short", 4, account=account, **short)
            agent.restart("the agent runs")
            self.lab.on(4, "nft flush ruleset")
            for tenant in running:
                self.assertEqual(tenant.ask("connect", f"tcp {OUTSIDE} 443", "tcp n3 9000"), ["service0", ""])
        site.wait_until("the short jobs end", lambda: len(site.items("job", "ls")) == len(running))
        ended = [job for job in site.items("job", "ls", "--all", "--limit=1000") if job["name"] == "short"]
        self.assertEqual([job["exit_code"] for job in ended], [0] * 200)
        agent.is_stopped = True
        self.lab.on(4, f"gpu-agent leave --dir={agent.directory}")
        self.addCleanup(agent.start)
        site.wait_until("the machine is as before", lambda: self.lab.on(4, STATE) == before, seconds=60)

    def test_killed_agent_and_supervisors_leave_no_rule_or_interface(self) -> None:
        for tenant in [self.job("acme", 3), self.job("acme", 3, network="host")]:
            tenant.shell("true")
        agent = self.lab.site.nodes[2]
        tasks = Path(f"/proc/{agent.process.pid}/task").glob("*/children")
        supervisors = [int(pid) for path in tasks for pid in path.read_text().split()]
        agent.stop()
        self.addCleanup(agent.start)
        for pid in supervisors:
            os.kill(pid, signal.SIGKILL)
        leftovers = "nft list ruleset; ip -o link | sed -n /spw/p"
        self.lab.site.wait_until("nothing is left", lambda: self.lab.on(3, leftovers) == "", seconds=60)

    def test_node_beside_dockers_rules_says_what_to_allow(self) -> None:
        self.lab.machines[5] = self.lab.add_machine(5)
        self.lab.on(5, DOCKER_RULES)
        self.service(5, "udp 127.0.0.53 53")
        check = f"gpu-agent check --dir={self.lab.directory}/n5 --no-gpus || true"
        self.assertIn("iptables -I DOCKER-USER", " ".join(self.lab.on(5, check).split()))
        self.lab.start_agent(5)
        shown = self.lab.site.run("node", "show", "n5")
        self.assertIn("filtered, with shared ports: a firewall drops forwarded packets", shown)
        self.assertRegex(shown, "Guests:? +none")
        self.assertIn("on n5, jobs compete for ports", self.lab.site.call("doctor").stdout)
        acme = self.job("acme", 5)
        acme.ask("listen", *both(8000, "127.0.0.1"))
        self.assert_answers(acme, both(8000, "127.0.0.1"), "acme0")
        self.assert_closed(self.job("beta", 5), both(8000, "127.0.0.1"))
        self.lab.on(5, DOCKER_EXCEPTION)
        self.assertIn("the resolver 127.0.0.53 answers", " ".join(self.lab.on(5, check).split()))
        self.lab.site.nodes[-1].restart("the agent runs")
        self.lab.site.wait_until("n5 separates", lambda: "filtered" not in self.lab.site.run("node", "show", "n5"))

    def test_doctor_reports_a_job_from_before_the_separation(self) -> None:
        site = self.lab.site
        self.service(2, "tcp n2 9000")
        site.run("site", "set", "--job-networks=shared")
        earlier = self.job("acme")
        earlier.shell("true")
        site.run("site", "set", "--job-networks=separate")
        self.assert_answers(earlier, ["tcp n2 9000"], "service0")
        self.assert_closed(self.job("acme"), ["tcp n2 9000"])
        self.assertIn("on n1, some running jobs have no filter", site.call("doctor").stdout)

    def test_two_sites_with_two_agents_each_share_the_loopback_address(self) -> None:
        sites = [self.loopback_site(name) for name in ["east", "west"]]
        idle, server = (self.submit(site, site.name, {}) for site in sites)
        port = server.shell("echo $MASTER_PORT")
        self.assertEqual(idle.shell("echo $MASTER_PORT"), port)
        server.ask("listen", "tcp 0.0.0.0 $MASTER_PORT")
        self.service(None).await_answer(f"tcp 127.0.0.1 {port}", "west0")
        self.assert_closed(idle, [f"tcp 127.0.0.1 {port}"])
        east, west = (self.submit(site, "gang", {}, replicas={"nodes": 2}) for site in sites)
        Actor(east.directory, rank=1).ask("listen", *both(40000, "127.0.0.1"))
        self.assert_answers(east, both(40000, "127.0.0.1"), "gang1")
        self.assert_closed(west, both(40000, "127.0.0.1"))
        self.assert_answers(self.submit(sites[1], "west", {}), [f"tcp 127.0.0.1 {port}"], "west0")

    def loopback_site(self, name: str) -> Site:
        site = Site(name=name, flags=["--timeout=120s"])
        self.addCleanup(site.close)
        site.found("c1", *free_addresses(), "--no-store")
        for node in ["a", "b"]:
            site.add_node(node, *NODE_FLAGS)
        return site
