"""A rotation under 30 jobs, while an agent, a store, a controller and a peer are off."""

from spillway_e2e.harness import NODE_FLAGS, Site
from spillway_e2e.key_rotation.lab import (
    CHECK_SECRET,
    RotationTest,
    add_proven_node,
    add_store,
    add_user,
    await_all,
    fingerprint,
    lagging,
    prepare,
    proofs,
    rotate,
    store_states,
    use_secret,
)
from spillway_e2e.usage.lab import await_state, submit

DECLARED = "--model=b200"
PROVEN = "--model=rtx-pro-6000"
SAVE = 'mkdir -p ckpt; echo $SPILLWAY_EPOCH >>ckpt/epochs; touch "$SPILLWAY_CHECKPOINT_FILE"'
CALL_OTHER_NODE = '$SPILLWAY_RSH $(tail -n1 "$SPILLWAY_HOSTFILE" | cut -d" " -f1) true'


def count_jobs(site: Site, state: str) -> int:
    return sum(it["state"] == state for it in site.items("job", "ls", "--all"))


class RunningJobs(RotationTest):
    def setUp(self) -> None:
        self.home = self.found_site("berlin", controllers=3)
        self.host = self.found_site("giga")
        self.gate = self.home.directory / "gate"
        self.wait = f"until test -e {self.gate}; do sleep 2; done"
        # The gangs of both sites may get the same ports, so each node has its own address.
        for subnet, site in enumerate([self.home, self.host]):
            for number in [1, 2]:
                site.add_node(f"n{number}", *NODE_FLAGS[:2], f"--address=127.0.{subnet}.{number}", gpus=10)
            add_proven_node(site, "e1")
            site.wait_for_store()
        self.store = add_store(self.home)
        self.home.join(self.host)
        self.home.run("secret", "set", "TOKEN", "--keep-value", "--share=giga")
        self.user = add_user(self.home, "ada")

    def start_jobs(self, site: Site, count: int) -> str:
        """Starts a gang, a job on a proven GPU, an array with a secret, and a job with files, which it returns."""
        home = self.home
        place = f"--site={site.name}"
        gang = submit(home, f"{self.wait}; {CALL_OTHER_NODE}", place, DECLARED, "--nodes=2", "--starts-on=first")
        await_state(home, gang, "running")
        submit(home, self.wait, place, PROVEN)
        submit(home, f"{self.wait}; {CHECK_SECRET}", place, DECLARED, "--secret=TOKEN", f"--array={count - 3}")
        script = f"{SAVE}; {self.wait}; cp ckpt/epochs result"
        job = submit(home, script, place, DECLARED, "--checkpoint=ckpt", "--outputs=result")
        home.wait_until("its checkpoint is stored", lambda: "checkpoint" in home.call("job", "files", "ls", job).stdout)
        return job

    def result(self, job: str) -> list[str]:
        self.home.run("job", "wait", job)
        target = self.home.directory / job
        self.home.run("job", "cp", job, str(target))
        return (target / "result").read_text().split()

    def check_exit_codes(self) -> None:
        failed = [it["id"] for it in self.home.items("job", "ls", "--all") if it["exit_code"] != 0]
        self.assertFalse([self.home.call("job", "logs", job) for job in failed])

    def test_no_job_is_disturbed_and_all_return_without_a_token(self) -> None:
        home = self.home
        host = self.host
        submit(home, "true", "--site=giga", "--wait")
        earlier_statement = self.statement(home, host)
        with_files = [self.start_jobs(home, 20), self.start_jobs(host, 10)]
        home.wait_until("30 jobs run", lambda: count_jobs(home, "running") == 30)
        proven = [proofs(home), proofs(host)]
        old_key = fingerprint(home, "berlin")
        prepare(home)
        self.user.run("node", "ls")

        absent = [home.nodes[1], self.store, home.controllers[2], host.controllers[0]]
        for daemon in absent:
            daemon.stop()
        rotate(home)
        home.wait_until("only the absent lag", lambda: lagging(home) == {"n2", "files", "c3", "giga"})
        for daemon in absent:
            daemon.start()
        await_all(home)
        self.assertEqual(store_states(home)["files"], "up")
        self.assertNotEqual(fingerprint(home, "berlin"), old_key)
        self.assertEqual(fingerprint(host, "berlin"), fingerprint(self.user, "berlin"))

        home.run("controller", "transfer", "c3")
        self.assertEqual(count_jobs(home, "running"), 30)
        for job in with_files:
            home.run("job", "exec", job, "--", "true")
        self.gate.touch()
        self.assertEqual([self.result(job) for job in with_files], [["1"], ["1"]])
        home.wait_until("all jobs end", lambda: not count_jobs(home, "running"))
        self.check_exit_codes()
        ends = [(it["state"], it["epoch"]) for it in home.items("job", "ls", "--all")]
        self.assertEqual(ends, [("finished", 1)] * 31)

        use_secret(home, "--site=giga", PROVEN)
        submit(host, "true", "--site=berlin", PROVEN, "--wait")
        self.assertEqual([proofs(home), proofs(host)], proven)
        self.statement(home, host)
        host.run("usage", "verify", "-", stdin=earlier_statement)
        home.run("audit", "verify")

    def test_jobs_resume_from_earlier_checkpoints_after_both_sites_have_rotated_twice(self) -> None:
        home = self.home
        host = self.host
        with_files = [self.start_jobs(home, 5), self.start_jobs(host, 5)]
        proven = [proofs(home), proofs(host)]
        for site in [home, host]:
            prepare(site)
        # Neither site is up while the other rotates.
        for site, other in [(home, host), (host, home)]:
            absent = [site.nodes[2], *other.controllers]
            for daemon in absent:
                daemon.stop()
            for daemon in [it for it in site.controllers if it.is_stopped]:
                daemon.start()
            rotate(site, 1)
            rotate(site, 2)
        for daemon in [it for it in home.daemons + host.daemons if it.is_stopped]:
            daemon.start()
        for site in [home, host]:
            await_all(site)

        for job in with_files:
            home.run("job", "restart", job)
        home.wait_until("both have restarted", lambda: all(home.job(job)["epoch"] == 2 for job in with_files))
        self.gate.touch()
        self.assertEqual([self.result(job) for job in with_files], [["1", "2"], ["1", "2"]])
        home.wait_until("all jobs end", lambda: count_jobs(home, "finished") == 10)
        self.check_exit_codes()
        use_secret(home, "--site=giga", PROVEN)
        self.assertEqual([proofs(home), proofs(host)], proven)
        self.statement(home, host)
