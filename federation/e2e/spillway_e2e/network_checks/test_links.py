"""The built-in exchange and the operator's command find bad links, and blame no node for anything else."""

import functools
import os
import shutil
import signal
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from spillway_e2e.harness import REPOSITORY
from spillway_e2e.network_checks.lab import FAULTS, NODES, LinkLab, busy_cpus, ended

shared_lab = functools.cache(LinkLab)
COMMAND_NODES = NODES[:4]
# The processors limit a good link. This is below a quarter of its rate on a busy machine too.
SLOW_RATE = "200mbit"


def not_passed(rows: dict[str, Any]) -> dict[str, str]:
    return {node: row["result"] for node, row in rows.items() if row["result"] != "passed"}


class LinkTest(unittest.TestCase):
    def setUp(self) -> None:
        self.lab = shared_lab()
        self.site = self.lab.site
        self.lab.reset()


class Exchange(LinkTest):
    def test_each_fault_is_named_and_a_pass_returns_the_node(self) -> None:
        details = {"slow": "was slow", "one-way": "cannot connect", "lossy": "to n3", "mtu": "MTU of 9000"}
        faults = FAULTS | {"slow": functools.partial(LinkLab.slow, rate=SLOW_RATE)}
        for name, fault in faults.items():
            with self.subTest(name):
                with fault(self.lab, "n3"):
                    rows = self.lab.check()
                self.assertEqual(self.lab.withdrawn(), ["n3"], rows)
                self.assertIn(details[name], rows["n3"]["detail"])
                self.assertEqual(not_passed(self.lab.check("n3")), {})
                self.assertEqual(self.lab.withdrawn(), [])

    def test_a_firewall_for_incoming_connections_is_found(self) -> None:
        with self.lab.dropping("oifname n8 tcp flags == syn"):
            self.assertEqual(not_passed(self.lab.check()), {"n8": "failed"})

    def test_good_links_pass_beside_a_gang_on_busy_cpus(self) -> None:
        job = self.lab.submit(self.site, "sleep infinity")
        self.addCleanup(self.site.run, "job", "cancel", job)
        self.site.wait_until("the gang runs", lambda: self.site.job(job)["state"] == "running")
        with busy_cpus(), self.lab.own_names_on_loopback():
            self.assertEqual(not_passed(self.lab.check()), {})

    def test_a_gang_gets_a_replacement_without_a_retry(self) -> None:
        with self.lab.slow("n2", SLOW_RATE):
            job = self.lab.run_gang_with("n2", self.site)
        self.assertTrue(self.lab.has_replaced(job, "n2"), job)

    def test_a_spilled_gang_gets_a_replacement(self) -> None:
        home = self.lab.found("home", "--listen=10.39.0.1:7001", "--no-store")
        self.site.run("site", "set", "--guests=isolated", "--lend=all=8")
        self.addCleanup(self.site.run, "site", "set", "--lend=all=0")
        home.join(self.site)
        with self.lab.one_way("n5"):
            job = self.lab.run_gang_with("n5", home)
        self.assertTrue(self.lab.has_replaced(job, "n5"), job)

    def test_a_stalled_gang_gets_a_replacement(self) -> None:
        script = 'test "$SPILLWAY_EPOCH" != 1 && exit; while test ! -e stall; do date; sleep 1; done; sleep infinity'
        workdir = self.lab.new_workdir()
        run = {"command": ["sh", "-c", script], "workdir": str(workdir)}
        job = self.lab.submit(self.site, run=run, progress={"within": "20s"}, retry={"max": 1})
        self.site.wait_until("the gang prints", lambda: self.site.call("job", "logs", job).stdout)
        node = self.site.job(job)["nodes"][3]
        with self.lab.one_way(node):
            (workdir / "stall").touch()
            shown = ended(self.site, job)
        self.assertTrue(self.lab.has_replaced(shown, node), shown)
        self.assertEqual(shown["attempts"][0]["cause"], "evicted", "that cause uses no retry")

    def test_a_failed_switch_withdraws_a_bounded_share(self) -> None:
        with self.lab.dropping("iifname { n1, n2, n3, n4 }"):
            self.assertEqual(list(not_passed(self.lab.check())), NODES[:4])
        self.assertLessEqual(len(self.lab.withdrawn()), 2)

    def test_no_node_is_blamed_if_all_links_fail(self) -> None:
        with self.lab.dropping(""):
            self.assertEqual(not_passed(self.lab.check()), dict.fromkeys(NODES, "undecided"))
        self.assertEqual(self.lab.withdrawn(), [])

    def test_an_agent_that_is_killed_half_way_is_not_blamed(self) -> None:
        agent = self.lab.agents["n1"]
        sockets = Path(f"/proc/{agent.process.pid}/net/tcp6")
        with ThreadPoolExecutor() as pool:
            with self.lab.one_way("n1"):
                rows = pool.submit(self.lab.check)
                self.site.wait_until("n1 listens", lambda: " 0A " in sockets.read_text(), pause=0.1)
                agent.stop(signal.SIGKILL)
            self.addCleanup(agent.restart, "the agent runs")
            self.assertEqual(not_passed(rows.result()), {"n1": "undecided"})

    @unittest.skipUnless(os.environ.get("RELEASED"), "needs RELEASED")
    def test_an_agent_of_an_earlier_release_is_skipped(self) -> None:
        agent = self.lab.agents["n4"]
        self.addCleanup(self.lab.restart_agent, agent, agent.command)
        program = shutil.copy(Path(os.environ["RELEASED"], "gpu-agent"), Path(os.environ["LAB"], "earlier-agent"))
        self.lab.restart_agent(agent, [str(program) if word == "gpu-agent" else word for word in agent.command])
        self.assertEqual(ended(self.site, self.lab.submit(self.site, nodes=len(NODES)))["exit_code"], 0)
        self.assertEqual(not_passed(self.lab.check()), {"n4": "skipped"})


class Commands(LinkTest):
    def use_script(self, script: str, seconds: int = 120) -> Path:
        """Returns the script's file."""
        path = self.lab.new_workdir() / "check"
        path.write_text(script)
        flags = [f"--network-check-command=sh {path}", f"--network-check-timeout-seconds={seconds}"]
        for node in COMMAND_NODES:
            agent = self.lab.agents[node]
            self.addCleanup(self.lab.restart_agent, agent, agent.command)
            self.lab.restart_agent(agent, [*agent.command, *flags])
        return path

    def test_exit_codes_rates_and_the_time_limit_decide(self) -> None:
        path = self.use_script("", seconds=5)
        for script, result, detail in [
            ("echo port down; exit 1", "failed", "exited with 1: port down"),
            ("echo bytes_per_second=1000; exit", "slow", "was slow"),
            ("sleep infinity", "failed", "within 5 s"),
            ("exec /missing", "undecided", "exited with 127"),
        ]:
            with self.subTest(script):
                self.site.run("node", "resume", "n2")
                path.write_text(f"if [ $(uname -n) = n2 ]; then {script}; fi; echo bytes_per_second=9000000")
                rows = self.lab.check(*COMMAND_NODES)
                self.assertEqual(not_passed(rows), {"n2": result})
                self.assertIn(detail, rows["n2"]["detail"])

    def test_the_command_does_not_run_beside_a_job(self) -> None:
        path = self.use_script('touch "$0.ran"')
        job = self.lab.submit(self.site, "sleep infinity", nodes=len(NODES))
        self.addCleanup(self.site.run, "job", "cancel", job)
        self.site.wait_until("the gang runs", lambda: self.site.job(job)["state"] == "running")
        self.assertEqual({row["test"] for row in self.lab.check(*COMMAND_NODES).values()}, {"tcp"})
        self.assertFalse(path.with_suffix(".ran").exists())

    @unittest.skipUnless(os.environ.get("TRAINERS"), "needs TRAINERS")
    def test_the_nccl_script_starts_open_mpi_and_reads_the_summary(self) -> None:
        program = Path(__file__).with_name("all_reduce_perf.py")
        script = f"PATH={os.environ['TRAINERS']}/bin:$PATH {REPOSITORY}/deploy/nccl-pair-check {program}"
        path = self.use_script(script)
        with self.lab.slow("n2", rate="20mbit"):
            rows = self.lab.check(*COMMAND_NODES)
        self.assertEqual(not_passed(rows), {"n2": "slow"}, rows)
        for option, detail in [("--wrong-sums", "1 FAILED"), ("--without-mpi", "build it with MPI=1")]:
            path.write_text(f"{script} {option}")
            self.assertIn(detail, self.lab.check("n1")["n1"]["detail"])
