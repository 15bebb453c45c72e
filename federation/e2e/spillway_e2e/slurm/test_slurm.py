"""Engines and batch scripts on real Slurm."""

import json
import re
import shutil
import signal
import subprocess
import time
from contextlib import closing
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path

from spillway_e2e.browser.sites import WebServer
from spillway_e2e.long_log import DELIVERY_SECONDS, PRINTS_LONG_LOG, has_long_log
from spillway_e2e.slurm.cluster import GPUS, EngineTest, User, as_user, cluster, ordinary_site, wait_for_file

SCRIPTS = sorted((Path(__file__).parent / "scripts").glob("*.sbatch"))
ARGUMENTS = ["one two", "--three"]
# Exits with 0 when it has saved, and finishes in its third attempt.
SAVES_ON_SIGTERM = """
[ "$SPILLWAY_EPOCH" = 3 ] && echo resumed && exit
trap 'sleep $((SPILLWAY_EPOCH - 1)); echo saved; echo saved >>progress; exit 0' TERM
echo started; echo started >>progress
while :; do sleep 0.1; done 2>/dev/null
"""
EMULATED_GPU = "[[gpu]]\nmemory_kib = 512\nsms = 4\n"
DROPS_WRITES = '[[gpu.fault]]\nkind = "write-drop"\nsm = 1\nevery = 50\nseed = 1\n'


def first_sample(server: WebServer, job: str) -> dict[str, float]:
    token = server.link().partition("token=")[2]
    with closing(HTTPConnection(server.url.removeprefix("http://"))) as connection:
        connection.request("GET", f"/api/v1/jobs/{job}/history", headers={"Authorization": f"Bearer {token}"})
        series = json.load(connection.getresponse())["series"]
    return {it["name"]: it["values"][0] for it in series if it["values"]}


@dataclass
class Result:
    exit_code: int
    files: dict[str, list[str]]


def prepare(script: Path) -> Path:
    directory = cluster().lab.new_workdir()
    shutil.copy(script, directory)
    (directory / "work").mkdir()
    (directory / "work/files-ada.out").write_text("from an earlier job\n")
    subprocess.run(["chown", "-R", "ada", directory], check=True)
    return directory


def result(directory: Path, exit_code: int) -> Result:
    """Leaves out what must differ: the job's number, the order of the tasks' lines, and the messages of Slurm."""
    files = {}
    for path in [*directory.rglob("*.out"), *directory.rglob("*.err")]:
        name = re.sub(r"(?<=[-.])\d+", "ID", str(path.relative_to(directory)))
        lines = path.read_text().splitlines()
        files[name] = sorted(line for line in lines if not line.startswith(("srun: ", "slurmstepd")))
    return Result(exit_code, files)


class Scripts(EngineTest):
    maxDiff = None

    def test_scripts_give_the_same_results_by_sbatch_on_an_engine_and_on_ordinary_nodes(self) -> None:
        site = self.found()
        self.add_engine(site)
        users = {"engine": User(site, "ada"), "ordinary nodes": User(ordinary_site(), "ada")}
        directories = {(way, script): prepare(script) for script in SCRIPTS for way in ["sbatch", *users]}
        sbatch = [*as_user("ada"), "env", "FROM_CALLER=a b", "sbatch", "--quiet", "--wait"]
        waiting = {
            it: subprocess.Popen([*sbatch, it.name, *ARGUMENTS], cwd=directories["sbatch", it]) for it in SCRIPTS
        }
        jobs = {}
        for way, user in users.items():
            for script in SCRIPTS:
                user.work_in(directories[way, script])
                jobs[way, script] = user.run("job", "run", "-o", "name", script.name, *ARGUMENTS).split()
        for (way, script), ids in jobs.items():
            with self.subTest(script=script.name, way=way):
                exit_codes = [users[way].wait(job)["exit_code"] for job in ids]
                self.assertNotIn(None, exit_codes, users[way].run("job", "show", ids[0]))
                expected = result(directories["sbatch", script], waiting[script].wait())
                self.assertTrue(any(expected.files.values()))
                self.assertEqual(vars(result(directories[way, script], max(exit_codes))), vars(expected))
        self.wait_until_released(site)


class Engines(EngineTest):
    def test_two_users_and_a_guest_run_as_their_unix_users_and_leave_nothing_behind(self) -> None:
        site = self.found("--lend=all=8", "--guests=isolated")
        self.add_engine(site, "--guest-user=guest")
        home = self.found()
        home.join(site)
        users = {"ada": User(site, "ada"), "bob": User(site, "bob"), "guest": User(home, "ada")}
        home.wait_until(
            "the engine's GPUs are known", lambda: home.call("job", "check", "--gpus=1", "--", "true").returncode == 0
        )
        script = "id -un; env | grep -c ENROL_TOKEN; cp input result"
        jobs = {}
        for name, user in users.items():
            (user.home / "input").write_text(name)
            jobs[name] = user.start(script, "--upload=.", "--outputs=result")
        for name, job in jobs.items():
            self.assertEqual(users[name].wait(job)["exit_code"], 0)
        self.wait_until_released(site)
        for name, job in jobs.items():
            self.assertEqual(users[name].logs(job).split(), [name, "0"])
            users[name].run("job", "cp", f"{job}:result", ".")
            self.assertEqual((users[name].home / "result").read_text(), name)

    def test_long_logs_outlive_an_allocation_that_ends_and_one_that_is_killed(self) -> None:
        site = self.found("--node-lease=20s")
        self.add_engine(site)
        ada = User(site, "ada")
        # More than one segment of 16 MiB.
        lines = 3_000_000
        ended = ada.start(f"seq {lines}")
        self.assertEqual(ada.wait(ended)["exit_code"], 0)
        self.wait_until_released(site)
        self.assertTrue(ada.logs(ended) == "".join(f"{number}\n" for number in range(1, lines + 1)))

        killed = ada.start(f"{PRINTS_LONG_LOG}; sleep 1000", "--retries=0")
        site.wait_until("the job has printed", lambda: has_long_log(ada, killed))
        time.sleep(DELIVERY_SECONDS)
        [allocation] = self.cluster.jobs()
        self.cluster.run("scancel", "--signal=KILL", f"{allocation}.0")
        self.assertEqual(ada.wait(killed)["state"], "lost")
        self.wait_until_released(site)
        self.assertTrue(has_long_log(ada, killed))

    def test_an_elastic_job_and_an_elastic_guest_get_their_full_size_or_nothing(self) -> None:
        site = self.found("--lend=all=8", "--guests=isolated")
        self.add_engine(site, "--guest-user=guest", "--max-nodes=3")
        home = self.found()
        home.join(site)
        elastic = ["--min-nodes=1", f"--gpus-per-node={GPUS // 2}", "--checkpoint=ckpt"]
        command = ["--", "printenv", "SPILLWAY_NNODES"]
        for user in [User(site, "ada"), User(home, "ada")]:
            checked = user.call("job", "check", "--nodes=7", *elastic, *command)
            self.assertIn("only at its full size", checked.stdout)
            job = user.run("job", "run", "-o", "name", "--nodes=3", *elastic, *command).strip()
            self.assertEqual(user.wait(job)["exit_code"], 0)
            self.assertEqual(user.logs(job, "--task=0"), "3\n")
        self.wait_until_released(site)

    def test_sessions_reach_temporary_nodes(self) -> None:
        site = self.found()
        self.add_engine(site)
        ada = User(site, "ada")
        self.assertEqual(ada.run("job", "run", "--interactive", stdin="id -un"), "ada\n")
        self.wait_until_released(site)

    def test_an_engine_without_root_runs_jobs_without_gpus_as_itself(self) -> None:
        site = self.found()
        self.add_engine(site, wrapper=as_user("bob"))
        ada = User(site, "ada")
        self.assertEqual(ada.run("job", "run", "--follow", "--gpus=0", "--", "id", "-un"), "bob\n")
        self.assertEqual(ada.call("job", "run", f"--gpus-per-node={GPUS + 1}", "--", "true").returncode, 6)

    def test_a_job_spills_while_slurm_is_full_and_its_request_is_cancelled(self) -> None:
        site = self.found()
        self.add_engine(site)
        peer = self.found("--lend=all=1")
        peer.add_node("spare", gpus=1)
        site.join(peer)
        filler = self.cluster.fill()
        ada = User(site, "ada")
        job = ada.start("true")
        site.wait_until("the request is pending", lambda: self.cluster.jobs("--states=pending"))
        [request] = self.cluster.jobs("--states=pending")
        site.wait_until("`job why` names it", lambda: f"Slurm job {request} is pending (Resources)" in ada.why(job))
        self.assertEqual(ada.wait(job)["host"], peer.name)
        site.wait_until("the request is cancelled", lambda: self.cluster.jobs() == [filler])

    def test_a_restarted_engine_keeps_its_request_and_a_drain_withdraws_it(self) -> None:
        site = self.found()
        engine = self.add_engine(site)
        filler = self.cluster.fill()
        ada = User(site, "ada")
        job = ada.start("true")
        site.wait_until("the request is pending", lambda: self.cluster.jobs("--states=pending"))
        engine.stop(signal.SIGKILL)
        engine.start()
        [request] = self.cluster.jobs("--states=pending")
        site.wait_until("the engine lists it", lambda: f"Slurm job {request} is pending" in ada.why(job))
        self.assertEqual(self.cluster.jobs("--states=pending"), [request])
        self.assertIn("still has 1 requests", site.call("node", "rm", "gpu").stderr)
        site.run("node", "drain", "gpu")
        site.wait_until("the request is cancelled", lambda: self.cluster.jobs() == [filler])
        self.assertIn("drain", ada.why(job))
        self.cluster.run("scancel", filler)
        site.run("node", "resume", "gpu")
        self.assertEqual(ada.wait(job)["exit_code"], 0)

    def test_a_refusal_that_may_pass_is_shown_and_repeated_without_using_a_retry(self) -> None:
        site = self.found()
        self.add_engine(site, partition="short")
        ada = User(site, "ada")
        self.cluster.run("scontrol", "update", "PartitionName=short", "State=DRAIN")
        self.addCleanup(self.cluster.run, "scontrol", "update", "PartitionName=short", "State=UP")
        job = ada.start("true", "--retries=0")
        site.wait_until("`job why` has the refusal", lambda: "Required partition not available" in ada.why(job))
        self.cluster.run("scontrol", "update", "PartitionName=short", "State=UP")
        ended = ada.wait(job)
        self.assertEqual([ended["exit_code"], ended["epoch"]], [0, 1])

    def test_a_job_saves_and_restarts_after_scancel_and_after_a_preemption(self) -> None:
        site = self.found()
        self.add_engine(site, partition="spare")
        ada = User(site, "ada")
        job = ada.start(SAVES_ON_SIGTERM, "--workdir=.", "--retries=1")
        progress = ada.home / "progress"
        wait_for_file(site, progress, "started")
        self.cluster.run("scancel", *self.cluster.jobs())
        wait_for_file(site, progress, "started", count=2)
        filler = self.cluster.fill()
        wait_for_file(site, progress, "saved", count=2)
        self.cluster.run("scancel", filler)
        ended = ada.wait(job)
        self.assertEqual([ended["exit_code"], ended["epoch"]], [0, 3], ada.run("job", "show", job))
        self.wait_until_released(site)
        logs = [ada.logs(job, f"--epoch={epoch}").split() for epoch in [1, 2, 3]]
        self.assertEqual(logs, [["started", "saved"], ["started", "saved"], ["resumed"]])

    def test_a_job_avoids_the_machine_with_a_sick_gpu(self) -> None:
        site = self.found(trust="proven")
        directory = site.directory
        subprocess.run(["gpu-agent", "emulator", directory / "lib"], check=True, capture_output=True)
        (directory / "gpus.toml").write_text(EMULATED_GPU * GPUS)
        (directory / "sick.toml").write_text(f"{EMULATED_GPU}{DROPS_WRITES}{EMULATED_GPU * (GPUS - 1)}")
        # Slurm allocates the first GPU of its first machine.
        on_first = self.cluster.machines["n3"]
        subprocess.run([*on_first, "mount", "--bind", directory / "sick.toml", directory / "gpus.toml"], check=True)
        self.addCleanup(lambda: subprocess.run([*on_first, "umount", directory / "gpus.toml"], check=True))
        driver = ["env", f"LD_LIBRARY_PATH={directory}/lib", f"SPILLWAY_EMULATOR={directory}/gpus.toml"]
        self.add_engine(site, f"--declare=rtx-pro-6000:{GPUS}", wrapper=driver)
        ada = User(site, "ada")
        job = ada.start("hostname", "--retries=0")
        ended = ada.wait(job)
        self.assertEqual([ended["exit_code"], ended["epoch"], ada.logs(job)], [0, 1, "n4\n"])
        self.assertRegex(site.run("node", "show", "gpu"), r"Excluded.* n3 .*GPU 0 \(GPU-")

    def test_the_plots_of_a_job_outlast_its_allocation(self) -> None:
        site = self.found(trust="proven")
        directory = site.directory
        subprocess.run(["gpu-agent", "emulator", directory / "lib"], check=True, capture_output=True)
        (directory / "gpus.toml").write_text(f"{EMULATED_GPU}utilization = 70\nused_mib = 9\n" * GPUS)
        driver = ["env", f"LD_LIBRARY_PATH={directory}/lib", f"SPILLWAY_EMULATOR={directory}/gpus.toml"]
        self.add_engine(site, f"--declare=rtx-pro-6000:{GPUS}", wrapper=driver)
        server = WebServer.personal(site)
        job = User(site, "ada").start("sleep 999")
        site.wait_until("the job has a sample", lambda: first_sample(server, job), pause=1)
        site.run("job", "cancel", job)
        self.wait_until_released(site)
        self.assertEqual(first_sample(server, job), {"gpu_utilization": 70, "gpu_memory_mib": 9})

    def test_a_secret_file_ends_with_its_job(self) -> None:
        site = self.found()
        self.add_engine(site)
        ada = User(site, "ada")
        ada.run("secret", "set", "TOKEN", stdin="only-for-this-test")
        script = 'realpath "$KEY"; echo "$TOKEN $(cat "$KEY")" | tr a-z A-Z'
        job = ada.start(script, "--secret=TOKEN", "--secret=TOKEN,file=key,env=KEY")
        self.assertEqual(ada.wait(job)["exit_code"], 0)
        file, *values = ada.logs(job).split()
        self.assertEqual(values, ["ONLY-FOR-THIS-TEST"] * 2)
        self.assertFalse(Path(file).exists())
