"""The operator's health check, and InfiniBand ports in a simulated sysfs."""

import http.client
import json
import signal
import subprocess
import unittest
from contextlib import closing
from pathlib import Path
from typing import Any

from spillway_e2e.harness import NODE_FLAGS, Site, free_address, free_addresses

EVERY_SECOND = "--health-check-interval-seconds=1"


def replace(path: Path, text: str) -> None:
    """Writes a file that an agent may be reading."""
    path.parent.mkdir(parents=True, exist_ok=True)
    draft = path.with_suffix(".draft")
    draft.write_text(f"{text}\n")
    draft.replace(path)


class HealthTest(unittest.TestCase):
    def setUp(self) -> None:
        self.site = Site(patience_seconds=120)
        self.addCleanup(self.site.close)
        self.site.found("c1", *free_addresses())
        self.folder = self.site.directory

    def node(self, name: str) -> Any:
        return json.loads(self.site.run("node", "show", name, "-o", "json"))

    def await_reason(self, name: str, text: str) -> None:
        self.site.wait_until(f"{name} reports {text}", lambda: text in self.node(name)["unsound"])

    def await_state(self, name: str, state: str) -> None:
        self.site.wait_until(f"{name} is {state}", lambda: self.node(name)["state"] == state)


class OperatorCheck(HealthTest):
    def add_node(self, name: str, *flags: str) -> None:
        self.set_check(name, "true")
        command = f"--health-check-command=cd {self.folder} && sh $SPILLWAY_NODE.check"
        self.site.add_node(name, *NODE_FLAGS, "--run-as=agent", command, *flags, gpus=1)

    def set_check(self, name: str, script: str) -> None:
        replace(self.folder / f"{name}.check", script)

    def submit(self, script: str, *flags: str) -> list[str]:
        options = ["-o", "name", "--gpus-per-node=1", "--retries=0", *flags]
        return self.site.run("job", "submit", *options, "--", "sh", "-c", f"cd {self.folder}; {script}").split()

    def run_jobs(self, script: str, *flags: str) -> None:
        for job in self.submit(script, *flags):
            self.site.run("job", "wait", job)

    def await_file(self, name: str) -> None:
        self.site.wait_until(f"{name} exists", (self.folder / name).exists)

    def is_unlocked(self) -> bool:
        return subprocess.run(["flock", "-n", self.folder / "lock", "true"], check=False).returncode == 0

    def test_a_failure_outlasts_a_restart_and_spares_jobs_and_drains(self) -> None:
        self.add_node("n1", EVERY_SECOND)
        [running] = self.submit("touch runs; until [ -e go ]; do sleep 0.1; done")
        self.await_file("runs")
        self.set_check("n1", "echo fan stopped beside $SPILLWAY_RUNNING_JOBS job >&2; exit 3")
        self.await_reason("n1", "exit code 3: fan stopped beside 1 job")
        [waiting] = self.submit("true")
        self.site.nodes[0].restart("the health check failed")
        (self.folder / "go").touch()
        self.site.run("job", "wait", running)
        self.assertEqual(self.site.job(waiting)["state"], "queued")
        self.assertEqual(len(self.node("n1")["failures"]), 1)
        self.site.run("node", "drain", "n1")
        self.set_check("n1", "true")
        self.await_state("n1", "draining")
        self.site.run("node", "resume", "n1")
        self.site.run("job", "wait", waiting)

    def test_a_gang_without_retries_starts_nowhere_if_the_last_job_broke_a_node(self) -> None:
        self.add_node("n1")
        self.add_node("n2")
        self.set_check("n1", "until [ -e verdict ]; do sleep 0.1; done; exit 1")
        self.run_jobs("true", "--nodes=2")
        [gang] = self.submit("echo $SPILLWAY_NODE >>ran", "--nodes=2")
        self.site.wait_until("the gang is placed", lambda: gang in self.node("n1")["jobs"])
        self.add_node("n3")
        (self.folder / "verdict").touch()
        self.site.run("job", "wait", gang)
        self.assertCountEqual((self.folder / "ran").read_text().split(), ["n2", "n3"])

    def test_short_jobs_share_checks(self) -> None:
        self.add_node("n1")
        self.set_check("n1", "echo $SPILLWAY_CHECK_REASON >>order; sleep 2")
        self.run_jobs("echo task >>order", "--array=0-39")
        order = (self.folder / "order").read_text().split()
        self.assertEqual(order[:3], ["task", "job", "task"])
        self.assertLess(order.count("job"), 20)

    def test_always_checks_between_all_jobs(self) -> None:
        self.add_node("n1", "--health-check-after-jobs=always")
        self.set_check("n1", "sleep 0.2; echo check >>order")
        self.run_jobs("echo task >>order", "--array=0-10")
        self.assertEqual((self.folder / "order").read_text().split()[:20], ["task", "check"] * 10)

    def test_broken_checks_fail_with_a_readable_reason(self) -> None:
        self.add_node("n1", EVERY_SECOND, "--health-check-timeout-seconds=3")
        for script, reason in [
            ("/absent/nhc", "/absent/nhc: not found"),
            ("head -c 5000000 /dev/urandom; printf '\\n\\033[31mlast\\0words'; exit 1", "code 1: last words"),
            ("kill -KILL 0", "exit code 137"),
            ("trap '' TERM; echo mounts; sleep 600", "did not end within 3 s: mounts"),
            ("yes", "did not end within 3 s: y"),
        ]:
            self.set_check("n1", script)
            self.await_reason("n1", reason)
        self.set_check("n1", "true")
        self.await_state("n1", "ready")

    def test_daemons_end_with_the_check_and_with_a_killed_agent(self) -> None:
        self.add_node("n1", "--health-check-timeout-seconds=600")
        daemon = "setsid -f flock lock sh -c 'touch locked; sleep 600'; until [ -e locked ]; do sleep 0.1; done"
        self.set_check("n1", daemon)
        self.submit("true")
        self.await_file("locked")
        self.site.wait_until("the daemon ends", self.is_unlocked)
        (self.folder / "locked").unlink()
        self.set_check("n1", f"{daemon}; sleep 600")
        self.submit("false")
        self.await_file("locked")
        self.site.nodes[0].stop(signal.SIGKILL)
        self.site.wait_until("the daemon ends", self.is_unlocked)


class Ports(HealthTest):
    def write(self, node: str, file: str, text: str, device: str = "mlx5_0") -> None:
        replace(self.folder / f"{node}.sys" / device / "ports/1" / file, text)

    def add_node(self, name: str, *flags: str) -> None:
        self.write(name, "state", "4: ACTIVE")
        self.write(name, "rate", "400 Gb/sec (4X NDR)")
        self.write(name, "counters/link_downed", "7")
        self.write(name, "counters/symbol_error", "65535")
        self.write(name, "counters/port_rcv_errors", "N/A (no PMA)")
        self.write(name, "state", "1: DOWN", "uncabled")
        self.write(name, "state", "4: ACTIVE", "virtual")
        (self.folder / f"{name}.sys/virtual/device/physfn").mkdir(parents=True)
        self.metrics = free_address()
        addresses = ["--listen=127.0.0.1:0", "--address=127.0.0.1", f"--metrics={self.metrics}"]
        sysfs = [f"--infiniband-dir={self.folder}/{name}.sys", "--infiniband-interval-millis=100"]
        self.site.add_node(name, *addresses, *sysfs, *flags)
        self.site.wait_until("a port is required", lambda: any(it["required"] for it in self.node(name)["ports"]))

    def test_a_port_that_is_down_slow_or_flapping_withdraws_its_node(self) -> None:
        self.add_node("n1")
        self.assertEqual([it["name"] for it in self.node("n1")["ports"]], ["mlx5_0:1", "uncabled:1"])
        self.assertRegex(self.site.run("node", "show", "n1"), "mlx5_0:1 is active at 400 Gb/s.*maximum")
        self.site.nodes[0].stop()
        self.write("n1", "state", "1: DOWN")
        self.site.nodes[0].start()
        self.await_reason("n1", "mlx5_0:1 is down")
        with closing(http.client.HTTPConnection(self.metrics)) as connection:
            connection.request("GET", "/metrics")
            self.assertIn(b'spillway_agent_port_faulty{port="mlx5_0:1"} 1', connection.getresponse().read())
        self.write("n1", "rate", "100 Gb/sec (1X NDR)")
        self.write("n1", "state", "4: ACTIVE")
        self.await_reason("n1", "runs at 100 of 400 Gb/s")
        self.write("n1", "counters/link_downed", "0")
        self.write("n1", "rate", "400 Gb/sec (4X NDR)")
        self.await_state("n1", "ready")
        self.write("n1", "counters/link_downed", "12")
        self.await_reason("n1", "loses its link repeatedly")
        self.await_state("n1", "ready")

    def test_a_failed_switch_withdraws_a_bounded_share(self) -> None:
        names = ["n1", "n2", "n3", "n4", "n5"]
        for name in names:
            self.add_node(name, "--infiniband-ports=mlx5_0")
        for name in names:
            self.write(name, "state", "1: DOWN")
        self.site.wait_until("doctor names all", lambda: self.doctor_names(names))
        self.assertCountEqual(self.site.node_states().values(), ["unsound"] * 2 + ["ready"] * 3)
        for name in names:
            self.write(name, "state", "4: ACTIVE")
        self.site.wait_until("all return", lambda: set(self.site.node_states().values()) == {"ready"})

    def doctor_names(self, names: list[str]) -> bool:
        lines = self.site.run("doctor", check=False).splitlines()
        return all(any(name in line and "mlx5_0" in line for line in lines) for name in names)
