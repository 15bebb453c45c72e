"""On a cluster with enforced limits, one user's mistake costs only that user."""

import re
import subprocess
import time
from functools import partial

from spillway_e2e.harness import Daemon, Site
from spillway_e2e.slurm.accounting import enable_accounting, other_cluster, sacctmgr, scratch
from spillway_e2e.slurm.cluster import MACHINES, EngineTest, User, wait_for_file

BAD_JOBS = 50
START_SECONDS = 25


class SharedTest(EngineTest):
    def setUp(self) -> None:
        enable_accounting()
        super().setUp()

    def submit_script(self, user: User, directives: str, script: str) -> list[str]:
        (user.home / "job.sh").write_text(f"#!/bin/sh\n#SBATCH --gres=gpu:1 {directives}\n{script}\n")
        return user.run("job", "run", "-o", "name", "job.sh").split()

    def wait_for_finding(self, site: Site, text: str) -> None:
        site.wait_until(f"doctor says {text!r}", lambda: text in site.run("doctor", check=False), seconds=60)


class Mistakes(SharedTest):
    def check(self, directives: str, cause: str, state: str = "refused", name: str = "ada") -> None:
        """Of jobs that wait for a limit, one runs."""
        site = self.found()
        self.add_engine(site, "--max-nodes=1")
        user = User(site, name)
        bob = User(site, "bob")
        jobs = self.submit_script(user, f"--array=1-{BAD_JOBS} {directives}", "sleep 1000")
        submitted = time.time()
        good = bob.start("date +%s.%N")
        self.assertEqual(bob.wait(good)["exit_code"], 0)
        seconds = float(bob.logs(good)) - submitted
        for job in jobs if state == "refused" else jobs[1:]:
            self.wait_for_cause(user, job, cause)
            self.assertEqual((user.wait(job) if state == "refused" else user.job(job))["state"], state)
        print(f"{cause}: the good job started after {seconds:.1f} s, all named it in {time.time() - submitted:.0f} s")
        self.assertLess(seconds, START_SECONDS)
        user.run("job", "cancel", *jobs, check=False)
        self.wait_until_released(site, seconds=120)

    def wait_for_cause(self, user: User, job: str, cause: str) -> None:
        deadline = time.monotonic() + 45
        while cause not in (why := user.why(job)):
            self.assertLess(time.monotonic(), deadline, why)
            time.sleep(1)

    def test_an_unknown_account_is_refused(self) -> None:
        self.check("--account=visoin", "Invalid account")

    def test_an_unknown_qos_is_refused(self) -> None:
        self.check("--qos=nromal", "Invalid qos")

    def test_an_unknown_constraint_is_refused(self) -> None:
        self.check("--constraint=fsat", "Invalid feature")

    def test_a_user_without_a_unix_user_is_refused(self) -> None:
        self.check("", "no Unix user `eve`", name="eve")

    def test_more_memory_than_a_node_has_is_refused(self) -> None:
        self.check("--mem=100G", "Requested node configuration")

    def test_a_job_below_a_minimum_is_refused(self) -> None:
        self.check("--qos=two-gpus", "QOSMinGRES")

    def test_a_job_above_a_limit_for_jobs_is_refused(self) -> None:
        self.check("--qos=one-cpu --cpus-per-task=2", "QOSMaxCpuPerJobLimit")

    def test_a_job_that_is_too_long_is_refused(self) -> None:
        self.check("--qos=one-hour --time=120", "QOSMaxWallDurationPerJobLimit")

    def test_a_job_that_alone_exceeds_a_limit_for_users_is_refused(self) -> None:
        self.check("--qos=strict --cpus-per-task=2", "QOSMaxCpuPerUserLimit")

    def test_jobs_at_a_limit_of_running_jobs_yield(self) -> None:
        self.check("--qos=one-job", "QOSMaxJobsPerUserLimit", state="queued")

    def test_jobs_at_a_limit_of_submissions_yield(self) -> None:
        self.check("--qos=one-submission", "QOSMaxSubmitJobPerUserLimit", state="queued")


class Machines(SharedTest):
    def break_scratch(self, machine: str) -> None:
        scratch(machine).chmod(0o755)
        self.addCleanup(scratch(machine).chmod, 0o1777)

    def check_first_is_avoided(self, cause: str, *flags: str) -> None:
        site = self.found()
        self.add_engine(site)
        ada = User(site, "ada")
        submitted = time.monotonic()
        job = ada.run("job", "run", "-o", "name", "--gpus-per-node=1", "--retries=0", *flags, "--", "hostname").strip()
        site.wait_until("`job why` names the cause", lambda: f"on n3 reports: {cause}" in ada.why(job), seconds=60)
        self.assertEqual(ada.wait(job)["exit_code"], 0)
        print(f"{cause}: the job ended elsewhere after {time.monotonic() - submitted:.0f} s")
        self.assertNotIn("n3", ada.logs(job))
        self.wait_until_released(site)

    def test_a_gang_avoids_only_its_faulty_machine(self) -> None:
        self.break_scratch("n3")
        self.check_first_is_avoided(f"cannot create {scratch('n3')}", "--nodes=3")

    def test_a_job_avoids_a_machine_without_a_route(self) -> None:
        rule = [*self.cluster.machines["n3"], "ip", "rule"]
        subprocess.run([*rule, "add", "ipproto", "udp", "dport", "11000-19000", "blackhole"], check=True)
        self.addCleanup(subprocess.run, [*rule, "del", "blackhole"], check=True)
        self.check_first_is_avoided("cannot reach the controllers by UDP")

    def test_a_job_waits_while_all_machines_are_drained(self) -> None:
        update = ["scontrol", "update", f"NodeName={','.join(MACHINES)}"]
        self.cluster.run(*update, "State=DRAIN", "Reason=repair")
        site = self.found()
        self.add_engine(site)
        ada = User(site, "ada")
        job = ada.start("true")
        site.wait_until("Slurm gives a reason", lambda: "is pending (" in ada.why(job))
        self.cluster.run(*update, "State=RESUME")
        self.assertEqual(ada.wait(job)["exit_code"], 0)

    def test_jobs_get_the_variables_of_the_prolog_and_not_those_of_the_step(self) -> None:
        site = self.found()
        self.add_engine(site)
        ada = User(site, "ada")
        job = ada.start("env")
        ada.wait(job)
        names = set(re.findall(r"^(?:SLURM|SRUN|NCCL)\w*", ada.logs(job), re.MULTILINE))
        of_machine = {"SLURM_CLUSTER_NAME", "SLURM_TOPOLOGY_ADDR", "SLURM_TOPOLOGY_ADDR_PATTERN"}
        self.assertEqual(names - of_machine, {"NCCL_SOCKET_IFNAME", "SLURM_CONF", "SLURM_TMPDIR"})
        ada.environment = {**ada.environment, "NCCL_SOCKET_IFNAME": "wlan0"}
        script = "srun sh -c 'echo $(hostname) $SLURM_TMPDIR $NCCL_SOCKET_IFNAME'"
        [job] = self.submit_script(ada, "--nodes=4 --output=out", script)
        ada.wait(job)
        lines = sorted((ada.home / "out").read_text().splitlines())
        self.assertEqual(lines, [f"{machine} {scratch(machine)} eth0" for machine in MACHINES])


class Options(SharedTest):
    def test_a_new_engine_refuses_mistakes_and_partitions_that_suspend(self) -> None:
        cases = {
            "gpus": "no partition `gpus`",
            "pausing": "--allow-suspension",
            "slicing": "OverSubscribe=FORCE:2",
            "gpu --sbatch-option=--acount=x": "unrecognized option",
            "gpu --sbatch-option=--reservation=x": "reservation is invalid",
            "gpu --sbatch-option=--array=1-2": "cannot track",
            "gpu --sbatch-option=--clusters=lab,other": "exactly one cluster",
            "gpu --sbatch-option=--clusters=lba": "lba",
            "gpu --account-user=a@x=guest --account-user=b@x=guest": "the same Unix user",
            "gpu --account-user=a@x=root": "has the id 0",
            "gpu --account-user=guest": "expected ACCOUNT@SITE=USER",
        }
        engine = ["gpu-agent", "engine", "slurm", f"--dir={self.cluster.lab.new_workdir()}/engine", "--max-nodes=1"]
        for flags, message in cases.items():
            with self.subTest(flags):
                command = [*engine, "--partition", *flags.split()]
                done = subprocess.run(command, capture_output=True, text=True, check=False)
                self.assertIn(message, done.stderr)
                self.assertNotIn("is not enrolled", done.stderr)
                self.assertEqual(done.returncode, 2)

    def test_an_enrolled_engine_starts_from_its_file_and_doctor_names_its_mistakes(self) -> None:
        site = self.found()
        engine = self.add_engine(site, "--allow-suspension", partition="pausing")
        self.assertNotIn("suspen", site.run("doctor", check=False))
        engine.stop()
        file = site.directory / "engine.toml"
        file.write_text('partition = "pausing"\nmax_nodes = 1\ndeclare = "h100:4"\nsbatch_option = ["--wait"]\n')
        Daemon(site, "again", ["gpu-agent", "engine", "slurm", f"--dir={engine.directory}", f"--config={file}"])
        self.wait_for_finding(site, "Slurm can suspend")
        self.wait_for_finding(site, "`--wait`")
        ada = User(site, "ada")
        self.assertEqual(ada.wait(ada.start("true"))["exit_code"], 0)

    def test_an_inconclusive_dry_run_warns_until_a_request_is_accepted(self) -> None:
        site = self.found()
        self.add_engine(site, "--sbatch-option=--account=vision")
        self.wait_for_finding(site, "dry run")
        ada = User(site, "ada")
        self.assertEqual(ada.wait(ada.start("true"))["exit_code"], 0)
        site.wait_until("the warning ends", lambda: "dry run" not in site.run("doctor", check=False), seconds=60)

    def test_a_job_outlasts_a_mistake_in_the_flags_of_its_engine(self) -> None:
        site = self.found()
        engine = self.add_engine(site, "--gpu-type=h010")
        ada = User(site, "ada")
        self.assertEqual(ada.call("job", "run", "--follow", "--gpus=0", "--", "true").returncode, 0)
        job = ada.start("true")
        site.wait_until("`job why` names the dry run", lambda: "dry run" in ada.why(job), seconds=60)
        engine.stop()
        engine.command[-1] = "--gpu-type=h100"
        engine.start()
        self.assertEqual(ada.wait(job)["exit_code"], 0)

    def test_a_gang_that_exceeds_its_partition_is_refused(self) -> None:
        site = self.found()
        self.add_engine(site, partition="single")
        ada = User(site, "ada")
        job = ada.run("job", "run", "-o", "name", "--nodes=2", "--gpus-per-node=1", "--", "true").strip()
        self.assertEqual(ada.wait(job)["state"], "refused")
        # Slurm gives either reason for such a job.
        self.assertRegex(ada.why(job), "PartitionNodeLimit|PartitionConfig")

    def check_no_orphans(self, site: Site) -> None:
        ada = User(site, "ada")
        self.assertEqual(ada.wait(ada.start("true"))["exit_code"], 0)
        filler = self.cluster.fill()
        job = ada.start("true")
        site.wait_until("the engine lists its request", lambda: "is pending" in ada.why(job))
        self.assertEqual(len(self.cluster.jobs("--user=ada")), 1)
        self.assertFalse(any(word.isdigit() for word in self.cluster.jobs("--clusters=other", "--user=ada")))
        ada.run("job", "cancel", job)
        site.wait_until("the request is cancelled", lambda: self.cluster.jobs() == [filler], seconds=60)

    def test_an_engine_tracks_its_jobs_in_another_cluster(self) -> None:
        site = self.found()
        self.add_engine(site, "--sbatch-option=-Mlab", wrapper=["env", f"SLURM_CONF={other_cluster()}"])
        self.check_no_orphans(site)

    def test_requests_stay_in_their_cluster_of_a_federation(self) -> None:
        other_cluster()
        sacctmgr("add", "federation", "both", "Clusters=lab,other")
        self.addCleanup(sacctmgr, "delete", "federation", "both")
        site = self.found()
        site.wait_until("the cluster has joined", lambda: self.cluster.run("scontrol", "show", "federation"))
        self.add_engine(site)
        self.check_no_orphans(site)

    def test_slurm_sends_all_jobs_only_for_the_first_listing(self) -> None:
        site = self.found()
        self.add_engine(site)
        ada = User(site, "ada")
        ada.wait(ada.start("true"))
        self.cluster.run("sdiag", "--reset")
        ada.wait(ada.start("sleep 6"))
        calls = self.cluster.run("sdiag")
        self.assertIn("REQUEST_JOB_USER_INFO", calls)
        self.assertNotIn("REQUEST_JOB_INFO", calls)


class Guests(SharedTest):
    def lend_to(self, home: Site, *flags: str) -> Site:
        host = self.found("--lend=all=8", "--guests=isolated")
        self.add_engine(host, *flags)
        home.join(host)
        check = ["job", "check", "--gpus=1", "--", "true"]
        home.wait_until("the engine's GPUs are known", lambda: home.call(*check).returncode == 0)
        return host

    def test_each_account_has_its_unix_user_and_an_unknown_one_blocks_nobody(self) -> None:
        home = self.found()
        unix_users = {"ada": "guest", "cyd": "bob"}
        host = self.lend_to(home, *(f"--account-user={key}@{home.name}={it}" for key, it in unix_users.items()))
        eve = User(home, "eve")
        unknown = eve.start("true")
        home.wait_until("eve is told", lambda: f"--account-user eve@{home.name}" in eve.why(unknown), seconds=60)
        for name, unix_user in unix_users.items():
            user = User(home, name)
            job = user.start("id -un; sleep 1000")
            home.wait_until("it runs", partial(self.cluster.jobs, f"--user={unix_user}", "--states=running"))
            home.wait_until("it has printed", partial(user.run, "job", "logs", job, check=False))
            self.assertEqual(user.logs(job), f"{unix_user}\n")
        self.assertNotIn("share one Unix user", host.run("doctor", check=False))

    def test_one_guest_user_serves_one_account_at_a_time(self) -> None:
        home = self.found()
        host = self.lend_to(home, "--guest-user=guest")
        self.wait_for_finding(host, "share one Unix user")
        ada = User(home, "ada")
        bob = User(home, "bob")
        events = ada.home / "events"
        ada.start(f"echo start >>{events}; sleep 20; echo end >>{events}", "--array=2")
        wait_for_file(home, events, "start")
        self.assertEqual(bob.wait(bob.start(f"echo other >>{events}"))["exit_code"], 0)
        self.assertEqual(events.read_text().split(), ["start", "start", "end", "end", "other"])
