"""Records through the failures of processes and disks."""

import shutil
import signal
import time

from spillway_e2e.harness import NODE_FLAGS, free_addresses
from spillway_e2e.usage.lab import THIS_MONTH, UsageTest, await_state, report, submit, table

# Writes the machine's uptime until it ends, so that it has its own measurement after any signal.
MEASURES_ITSELF = """
while read now rest </proc/uptime; do
    echo $now >>{directory}/$SPILLWAY_JOB_ID.$SPILLWAY_EPOCH
    test -e {directory}/gate && exit
    sleep 0.25
done
"""


class Faults(UsageTest):
    def test_twenty_jobs_count_once(self) -> None:
        home = self.found("berlin")
        host = self.found("giga")
        for name in ["c2", "c3"]:
            home.add_controller(name, *free_addresses())
        host.run("site", "costs", "set", "--price=36")
        self.join(home, host)
        script = MEASURES_ITSELF.format(directory=home.directory)
        jobs = []
        for place in ["--no-spill", "--no-spill", "--site=giga", "--site=giga"]:
            jobs.append(submit(home, script, place, "--priority=10"))
            await_state(home, jobs[-1], "running")
            home.wait_until("it measures itself", (home.directory / f"{jobs[-1]}.1").exists)
        jobs.append(submit(home, script, "--no-spill", "--priority=90"))
        await_state(home, jobs[-1], "running")
        host.run("loan", "recall", jobs[3])
        home.wait_until("the recall", lambda: home.job(jobs[3])["attempts"][0]["ended_ms"])
        host.run("site", "costs", "set", "--price=72")
        jobs += [submit(home, script) for _ in range(15)]
        for daemon in [home.leader(), host.nodes[0]]:
            daemon.stop()
            daemon.start()
        # The host is cut off from the home and from its node while the guests end.
        host.controllers[0].process.send_signal(signal.SIGSTOP)
        time.sleep(10)
        (home.directory / "gate").touch()
        time.sleep(10)
        host.controllers[0].process.send_signal(signal.SIGCONT)
        for job in jobs:
            await_state(home, job, "finished")

        statement = self.statement(home, host)
        rows = table(home, "export", THIS_MONTH)
        seconds = {path.name: 0.0 for path in home.directory.glob("job_*")}
        self.assertGreaterEqual(len(seconds), 22)
        for row in rows:
            epoch = row["ChargeDescription"].split()[1]
            seconds[f"{row['ResourceId']}.{epoch}"] += 3600 * float(row["PricingQuantity"])
        for attempt, recorded in seconds.items():
            times = (home.directory / attempt).read_text().split()
            self.assertGreater(recorded, 0)
            self.assertAlmostEqual(recorded, float(times[-1]) - float(times[0]), delta=2)
        self.assertAlmostEqual(report(home)["admin"]["gpu_hours"], sum(seconds.values()) / 3600, places=5)
        self.assertEqual(statement.count('"record"'), len(table(host, "export", THIS_MONTH, "--lent")))
        self.assertEqual(report(host, "--by=peer")["berlin"]["disputed"], 0)
        self.assertEqual(report(host), {})
        early = report(home, "--by=job")[jobs[2]]
        self.assertAlmostEqual(early["cost_eur"], 36 * early["gpu_hours"], places=4)

    def test_damage_is_reported_and_another_controller_repairs_it(self) -> None:
        site = self.found("berlin")
        site.add_node("n1", *NODE_FLAGS)
        submit(site, "true", "--array=3", "--wait")
        expected = report(site, "--by=job")
        site.add_controller("c2", *free_addresses())
        leader = site.leader()
        file = next((leader.directory / "usage").glob("*.log"))
        with file.open("r+b") as damaged:
            damaged.write(bytes(20))
        result = site.call("usage", "report")
        self.assertEqual(result.returncode, 1)
        self.assertIn("lacks 1 of", result.stderr)
        leader.stop(signal.SIGTERM)
        shutil.rmtree(file.parent)
        leader.start()
        site.wait_until("the records are back", lambda: file.exists() and site.call("usage", "report").returncode == 0)
        self.assertEqual(report(site, "--by=job"), expected)

    def test_records_from_before_a_restore_reach_new_controllers(self) -> None:
        site = self.found("berlin")
        site.add_node("n1", *NODE_FLAGS)
        submit(site, "true", "--array=3", "--wait")
        saved = report(site, "--by=job")
        backup = str(site.directory / "backup")
        site.run("backup", backup)
        submit(site, "true", "--wait")
        expected = report(site, "--by=job")
        address = site.items("controller", "ls")[0]["address"]
        old = site.controllers.pop()
        old.stop(signal.SIGTERM)
        new = site.directory / "restored"
        site.run("restore", backup, f"--authority={old.directory}", f"--listen={address}", f"--dir={new}", "--no-store")
        site.serve("restored")
        self.assertEqual(report(site, "--by=job"), saved)

        for file in (old.directory / "usage").glob("*.log"):
            shutil.copy(file, new / "usage")
        site.add_controller("c2", *free_addresses())
        site.run("controller", "transfer", "1001")
        site.wait_until("the new leader has the records", lambda: site.call("usage", "report").returncode == 0)
        self.assertEqual(report(site, "--by=job"), expected)
