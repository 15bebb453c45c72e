"""Energy counters, and wall clocks that jump."""

import calendar
import subprocess
import time

from spillway_e2e.harness import NODE_FLAGS, Daemon, job_file
from spillway_e2e.usage.lab import UsageTest, WallClock, await_state, report, submit, usage, wait_script

GPUS = """
[[gpu]]
memory_kib = 512
sms = 4
watts = 400
utilization = 90

[[gpu]]
memory_kib = 512
sms = 4
watts = 80
utilization = 0
"""


class Measurement(UsageTest):
    def test_energy_and_efficiency_of_a_guest(self) -> None:
        home = self.found("berlin")
        host = self.found("giga")
        host.run("site", "costs", "set", "--pue=1.5", "--energy=2", "--carbon=500", "--water=3")
        directory = host.directory
        (directory / "gpus.toml").write_text(GPUS)
        (directory / "token").write_text(host.run("node", "enroll", "n1"))
        subprocess.run([*host.program("gpu-agent"), "emulator", f"{directory}/lib"], check=True, capture_output=True)
        emulator = ["env", f"LD_LIBRARY_PATH={directory}/lib", f"SPILLWAY_EMULATOR={directory}/gpus.toml"]
        flags = [f"--dir={directory}/n1", f"--token-file={directory}/token", "--burn-in-seconds=1", *NODE_FLAGS]
        Daemon(host, "n1", [*emulator, *host.program("gpu-agent"), "run", *flags])
        host.wait_until("the node is ready", lambda: host.node_states().get("n1") == "ready")
        home.join(host)
        job = submit(home, "python3 -c 'import time; data = b\"x\" * (100 << 20); time.sleep(999)'", "--gpus=2")
        # The two burn-ins take minutes on a busy machine.
        home.wait_until("the job runs", lambda: usage(home, job)["gpu_hours"] > 0, seconds=600, pause=2)
        home.wait_until("half a minute has passed", lambda: usage(home, job)["gpu_hours"] > 1 / 60, pause=2)
        running = usage(home, job)
        home.run("job", "cancel", job)
        self.statement(home, host)
        for it in [running, usage(home, job)]:
            self.assertAlmostEqual(1000 * it["energy_kwh"] / it["gpu_hours"], 1.5 * 240, delta=36)
            self.assertAlmostEqual(it["gpu_utilization"], 45, delta=5)
            self.assertEqual([it["idle_gpus"], it["estimated_kwh"]], [1, 0])
            self.assertAlmostEqual(it["memory_peak_mib"], 130, delta=30)
            for key, rate in [("cost_eur", 2), ("co2_kg", 0.5), ("water_litres", 3)]:
                self.assertAlmostEqual(it[key], rate * it["energy_kwh"], places=5)

    def test_months_add_up_while_the_clock_of_a_node_jumps(self) -> None:
        midnight = calendar.timegm((2031, 1, 1, 0, 0, 0))
        clock = WallClock(self)
        of_node = WallClock(self)
        for it in [clock, of_node]:
            it.set(midnight - 600)
        site = self.found("berlin", clock.environment)
        site.add_node("n1", *NODE_FLAGS, wrapper=["env", f"FAKETIME_TIMESTAMP_FILE={of_node.file}"])
        # The job starts before midnight, however long its start takes.
        clock.freeze(midnight - 3)
        time.sleep(2)  # The controller caches the file for a second.
        gate = site.directory / "gate"
        run = {"command": f"cat /proc/uptime; {wait_script(gate)}; sleep 8; cat /proc/uptime"}
        [job] = site.submit(job_file("half", {"resources": {"gpus": {"milli": 500}}, "run": run}))
        await_state(site, job, "running")
        clock.set(midnight - 3)
        of_node.set(midnight + 3000)
        gate.touch()
        site.run("job", "wait", job)
        start, _, end, _ = map(float, site.run("job", "logs", job).split())
        hours = [report(site, f"--month={month}")["admin"]["gpu_hours"] for month in ["2030-12", "2031-01"]]
        self.assertAlmostEqual(2 * 3600 * sum(hours), end - start, delta=2)

    def test_both_sites_show_a_dispute(self) -> None:
        """The home's clock goes back, so the host seems to bill more time than the loan has lasted."""
        clock = WallClock(self)
        clock.set(time.time())
        home = self.found("berlin", clock.environment)
        host = self.found("giga")
        self.join(home, host)
        gate = home.directory / "gate"
        # The home tolerates 6 s, and reads its clock's file once a second.
        job = submit(home, f"{wait_script(gate)}; sleep 8", "--site=giga")
        await_state(home, job, "running")
        clock.set(time.time() - 120)
        gate.touch()
        home.run("job", "wait", job)
        self.assertNotIn(job, self.statement(home, host))
        for site in [home, host]:
            (row,) = report(site, "--by=peer").values()
            self.assertEqual([row["disputed"], row["gpu_hours"]], [1, 0])
            self.assertIn(f"{job}, attempt 1: it bills", site.call("doctor", "-o", "json").stdout)
