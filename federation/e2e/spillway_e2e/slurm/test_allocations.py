"""The resources and options of batch scripts that only the Slurm cluster can resolve."""

from spillway_e2e.key_rotation.lab import await_all, prepare, rotate
from spillway_e2e.slurm.cluster import GPUS, EngineTest, User, ordinary_site, wait_for_file
from spillway_e2e.usage.lab import usage

WAITS = "echo started >started; until [ -e done ]; do sleep 0.2; done"


def submit(user: User, directives: str, body: str, *flags: str) -> str:
    (user.home / "job.sbatch").write_text(f"#!/bin/bash\n#SBATCH {directives}\n{body}\n")
    return user.run("job", "run", "-o", "name", *flags, "job.sbatch").strip()


class Allocations(EngineTest):
    def allocation(self, user: User, directives: str) -> list[str]:
        """Runs a script, and returns the words with which Slurm describes its allocation."""
        job = submit(user, directives, WAITS)
        wait_for_file(user, user.home / "started")
        [number] = self.cluster.jobs()
        words = self.cluster.run("scontrol", "show", "job", number)
        (user.home / "started").rename(user.home / "done")
        self.assertEqual(user.wait(job)["exit_code"], 0)
        (user.home / "done").unlink()
        self.cluster.wait_until_idle()
        return words

    def test_slurm_allocates_what_the_script_asks_for(self) -> None:
        site = self.found()
        self.add_engine(site, "--sbatch-option=--exclude=n3")
        user = User(site, "ada")
        cases = {
            "--gpus=8": ["NumNodes=2", "TresPerNode=gres:gpu:4"],
            "--ntasks=16": ["NumNodes=2", "NumCPUs=16", "MinMemoryNode=0"],
            "--ntasks=8 --gpus-per-task=1": ["NumNodes=2", "NumCPUs=8"],
            "--exclusive": ["NumCPUs=8", "TresPerNode=gres:gpu:4"],
            "--gpus=1 -c 2 --mem-per-cpu=300": ["NumCPUs=2", "MinMemoryNode=600M"],
            "--gpus=1 --exclude=n[4-5] --hint=nomultithread": ["NodeList=n6"],
            "--gpus=1 --nodelist=n5": ["NodeList=n5"],
            "--nodelist=n4,n6": ["NodeList=n[4,6]"],
        }
        for directives, expected in cases.items():
            with self.subTest(directives):
                words = self.allocation(user, directives)
                self.assertLessEqual(set(expected), set(words))

    def test_an_exclusive_job_counts_the_whole_machine(self) -> None:
        site = self.found()
        self.add_engine(site)
        user = User(site, "ada")
        site.run("quota", "set", "ada", "--max=3")
        job = user.start("sleep 2", "--exclusive")
        self.assertIn("would hold 4", user.why(job))
        site.run("quota", "set", "ada", "--max=4")
        self.assertEqual(user.wait(job)["exit_code"], 0)
        self.wait_until_released(site)
        figures = usage(site, job)
        self.assertAlmostEqual(figures["gpu_hours"] / figures["used_gpu_hours"], 4, delta=0.1)

    def test_a_running_and_a_queued_job_outlast_a_new_key_and_a_restart_of_the_engine(self) -> None:
        site = self.found()
        engine = self.add_engine(site)
        user = User(site, "ada")
        jobs = [submit(user, "--exclusive --nodelist=n5", WAITS) for _ in range(2)]
        wait_for_file(user, user.home / "started")
        site.wait_until("Slurm has both", lambda: len(self.cluster.jobs()) == 2)
        prepare(site)
        rotate(site)
        await_all(site)
        engine.restart("connected to a controller")
        (user.home / "done").touch()
        for job in jobs:
            ended = user.wait(job)
            self.assertEqual([ended["exit_code"], ended["epoch"]], [0, 1])
        self.wait_until_released(site)

    def test_a_reservation_of_slurm_is_used_and_an_unknown_name_ends_the_job(self) -> None:
        site = self.found()
        self.add_engine(site)
        user = User(site, "ada")
        name = "ReservationName=course"
        self.cluster.run("scontrol", "create", name, "StartTime=now", "Duration=60", "Users=ada", "Nodes=n5")
        self.addCleanup(self.cluster.run, "scontrol", "delete", name)
        job = submit(user, "--gpus=1 --reservation=course", "hostname")
        self.assertEqual(user.wait(job)["exit_code"], 0)
        self.assertEqual(user.logs(job).split(), ["n5"])
        mistakes = {
            "--reservation=cuorse": "reservation is invalid",
            "--nodelist=n99": "Invalid node name",
            "--licenses=matlab": "Invalid license",
        }
        for directive, reason in mistakes.items():
            with self.subTest(directive):
                ended = user.wait(submit(user, f"--gpus=1 {directive}", "true"))
                self.assertIn(reason, str(ended))
        self.wait_until_released(site)

    def test_totals_and_whole_nodes_spill_to_the_engine_of_a_peer(self) -> None:
        host = self.found("--lend=all=16")
        self.add_engine(host, "--guest-user=guest")
        home = self.found()
        home.join(host)
        user = User(home, "ada")
        for directives, nodes in {"--gpus=8": 2, "--exclusive --mem=0": 1}.items():
            with self.subTest(directives):
                home.wait_until("the engine's GPUs are known", lambda: "h100" in home.run("capacity"))
                job = submit(user, directives, "echo $SLURM_NNODES $SLURM_GPUS_ON_NODE", "--upload=.")
                self.assertEqual(user.wait(job)["exit_code"], 0)
                self.assertEqual(user.logs(job).split(), [str(nodes), str(GPUS)])

    def test_the_folders_of_an_output_file_are_created_for_the_submitter(self) -> None:
        site = self.found()
        self.add_engine(site)
        for user in [User(site, "ada"), User(ordinary_site(), "ada")]:
            job = submit(user, "--gpus=1 --output=logs/%x_%j/out", "echo ran")
            self.assertEqual(user.wait(job)["exit_code"], 0)
            [log] = user.home.glob("logs/*/out")
            self.assertEqual([log.read_text(), log.parent.owner()], ["ran\n", "ada"])
