"""A backup, more jobs, the loss of all controllers, and a restore by the manual."""

import json
import shutil
import time

from spillway_e2e.harness import NODE_FLAGS, Daemon, Site, free_addresses
from spillway_e2e.usage.lab import (
    THIS_MONTH,
    UsageTest,
    await_state,
    back_up,
    lose_controllers,
    report,
    restore,
    submit,
    wait_script,
)

RUN_SECONDS = 4
FIRST_ATTEMPT_RUNS = '[ "$SPILLWAY_EPOCH" != 1 ] || sleep 1000'


def start(site: Site, script: str, *flags: str) -> str:
    job = submit(site, script, *flags)
    await_state(site, job, "running")
    return job


def recovered(site: Site) -> set[str]:
    return {it["job"] for it in site.items("store", "recovered", "ls")}


def has_ended_recovery(site: Site) -> bool:
    listed = site.call("site", "ls", "-o", "json")
    return listed.returncode == 0 and not any(it["recovering"] for it in json.loads(listed.stdout)["items"])


class Settlements(UsageTest):
    def setUp(self) -> None:
        self.home = self.found_for_restores("berlin", "--no-store")
        self.host = self.found_for_restores("giga", "--no-store")
        self.host.run("site", "costs", "set", "--price=36")
        self.join(self.home, self.host, gpus=4)

    def check_agreement(self) -> str:
        statement = self.statement(self.home, self.host)
        borrowed = report(self.home, "--by=peer")["giga"]
        lent = report(self.host, "--by=peer")["berlin"]
        for figure in ["gpu_hours", "cost_eur", "energy_kwh"]:
            self.assertEqual(borrowed[figure], lent[figure])
        self.assertEqual([borrowed["disputed"], lent["disputed"]], [0, 0])
        for site in [self.home, self.host]:
            site.run("audit", "verify")
        return statement

    def check_two_restores(self, site: Site, peer: Site) -> None:
        home = self.home
        gate = home.directory / "gate"
        ended = [submit(home, "true", "--site=giga", "--wait"), start(home, wait_script(gate), "--site=giga")]
        running = [start(home, FIRST_ATTEMPT_RUNS, "--site=giga")]
        local = start(site, FIRST_ATTEMPT_RUNS, "--no-spill")
        backup = back_up(site)
        gate.touch()
        ended.append(submit(home, "true", "--site=giga", "--wait"))
        running.append(start(home, FIRST_ATTEMPT_RUNS, "--site=giga"))
        printing = ["usage", "statement", f"--peer={peer.name}", THIS_MONTH]
        site.wait_until("three records are signed", lambda: site.run(*printing).count('"record"') == 3)
        time.sleep(2 * RUN_SECONDS)

        restore(site, backup, lose_controllers(site), "once")
        for job in [ended[1], running[0]]:
            await_state(home, job, "finished")
        await_state(site, local, "finished")
        home.wait_until("all jobs have ended", lambda: not home.items("job", "ls"))
        statement = self.check_agreement()
        for job in ended + running:
            self.assertEqual(statement.count(f'"job":"{job}","attempt":1,'), 1)
        for owner, job in [(site, local), (home, running[0]), (home, running[1])]:
            self.assertGreater(3600 * report(owner, "--by=job")[job]["gpu_hours"], RUN_SECONDS)

        peer.controllers[0].stop()
        restore(site, backup, lose_controllers(site), "twice")
        incomplete = site.call(*printing)
        self.assertEqual(incomplete.returncode, 1)
        self.assertIn("has not fetched", incomplete.stderr)
        peer.controllers[0].start()
        # After two restores within a minute, the peer's report begins a recovery that excludes this admin.
        site.wait_until("the recovery has ended", lambda: has_ended_recovery(site))
        site.wait_until("the batches are back", lambda: site.call(*printing).returncode == 0)
        self.assertLessEqual(set(statement.splitlines()[:-1]), set(site.run(*printing).splitlines()))
        submit(home, "true", "--site=giga", "--wait")
        home.wait_until("all jobs have ended", lambda: not home.items("job", "ls"))
        self.check_agreement()

    def test_restored_home(self) -> None:
        self.check_two_restores(self.home, self.host)

    def test_restored_host(self) -> None:
        self.check_two_restores(self.host, self.home)


def stores_up(site: Site) -> int:
    return sum(it["state"] == "up" for it in site.items("store", "ls"))


class Results(UsageTest):
    def test_a_second_restore_gives_no_new_store_the_name_of_an_adopted_one(self) -> None:
        site = self.found_for_restores("berlin")
        backup = back_up(site)
        for first, second, old in [("d1", "d2", "c1"), ("e1", "e2", "d2")]:
            restore(site, backup, lose_controllers(site), first, f"--store-dir={site.directory / old}")
            site.add_controller(second, *free_addresses())
            site.wait_until("two stores are up", lambda: stores_up(site) == 2)

    def test_two_of_three_stores_bring_all_results_back(self) -> None:
        site = self.found_for_restores("berlin")
        for name in ["c2", "c3"]:
            site.add_controller(name, *free_addresses())
        site.wait_until("three stores are up", lambda: stores_up(site) == 3)
        site.add_node("n1", *NODE_FLAGS)
        script = "printf $SPILLWAY_JOB_ID >out"
        older = [submit(site, script, "--outputs=out", "--wait") for _ in range(4)]
        backup = back_up(site)
        newer = {submit(site, script, "--outputs=out", "--wait") for _ in range(4)}
        site.wait_until("two copies", lambda: not any(it["single_copy_folders"] for it in site.items("store", "ls")))
        gate = site.directory / "gate"
        newer.add(start(site, f"{wait_script(gate)}; {script}; rm {gate}", "--outputs=out"))
        address = lose_controllers(site)
        gate.touch()
        site.wait_until("a job ends without controllers", lambda: not gate.exists())
        shutil.rmtree(site.directory / "c1")

        for old, new in [(["c2", "c3"], ["d2", "d3"]), (["d3", "d2"], ["e3", "e2"])]:
            if site.controllers:
                lose_controllers(site)
            restore(site, backup, address, new[0], f"--store-dir={site.directory / old[0]}")
            if old[1] == "c3":
                serving = ["store", "serve", f"--dir={site.directory}/c3/store", "--max=1Gi", *free_addresses()]
                store = Daemon(site, "store", [*site.program("federation"), *serving])
                site.wait_until("the results are listed", lambda: recovered(site) == newer)
                store.stop()
            site.add_controller(new[1], *free_addresses(), f"--store-dir={site.directory / old[1]}")
            for name in old:
                shutil.rmtree(site.directory / name)
            site.wait_until("the results are listed", lambda: recovered(site) == newer)
            for job in [*older, *newer]:
                copy = site.directory / f"{new[0]}-{job}"
                site.run(*(["job"] if job in older else ["store", "recovered"]), "cp", job, str(copy))
                self.assertEqual((copy / "out").read_text(), job)

        deleted = newer.pop()
        site.run("store", "recovered", "rm", deleted)
        self.assertEqual(recovered(site), newer)
        self.assertIn("no recovered results", site.call("store", "recovered", "rm", deleted).stderr)
