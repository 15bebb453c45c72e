"""Runs specs/examples/trainers and the launchers' failure cases with real frameworks."""

import http.client
import os
import re
import time
import unittest
from pathlib import Path

from spillway_e2e.benchmarks.shutdown import stop_gang
from spillway_e2e.harness import REPOSITORY
from spillway_e2e.trainers.lab import Job, Lab, federation, wait_until

EXAMPLES = REPOSITORY / "specs/examples/trainers"
DEBIAN_IMAGE = f"oci-archive:{os.environ['TRAINERS']}/debian.tar"
# The environments below $TRAINERS that have an MPI.
MPI_ENVIRONMENTS = [".", "mpich", "openmpi4"]
MPI_PROGRAM = """
import os, pathlib, signal, sys, time
from mpi4py import MPI
world = MPI.COMM_WORLD
signals = []
signal.signal(signal.SIGTERM, lambda *_: signals.append(1))
names = ["SPILLWAY_NODE", "SPILLWAY_GPUS", "CUDA_VISIBLE_DEVICES", "EXPORTED"]
pathlib.Path(f"running-{world.rank}").write_text(" ".join(os.environ.get(name, "") for name in names))
while not world.allreduce(len(signals) + os.path.exists("finish")):
    time.sleep(0.3)
time.sleep(3)
pathlib.Path(f"saved-{world.rank}").touch()
print(f"trained as rank {world.rank} of {world.size}")
world.barrier()
MPI.Finalize()
sys.exit(0 if signals else 7)
"""
# Rank 5 saves for longer than a launcher may take to exit. Ranks 0 to 4 exit at once, and the others have no handler.
ONE_RANK_SAVES = """
import os, pathlib, signal, time
rank = int(os.environ.get("OMPI_COMM_WORLD_RANK") or os.environ["PMI_RANK"])
if rank <= 5:
    signal.signal(signal.SIGTERM, lambda *_: None)
pathlib.Path(f"running-{rank}").touch()
signal.pause()
if rank == 5:
    time.sleep(14)
    pathlib.Path("saved").touch()
"""
ENDLESS_LIGHTNING = """
import pathlib, time, lightning
from lightning.pytorch.callbacks import OnExceptionCheckpoint
from lightning.pytorch.demos.boring_classes import BoringModel
class Model(BoringModel):
    def on_train_batch_start(self, *_):
        pathlib.Path(f"running-{self.global_rank}").touch()
        time.sleep(3)
lightning.Trainer(devices=2, strategy="ddp", max_epochs=-1, callbacks=[OnExceptionCheckpoint(".")]).fit(Model())
"""
# Makes the Trainer count the job's GPUs on a machine without any.
COUNT_TRAINER_GPUS = """#!/usr/bin/env python
import os, accelerate.state, torch
torch.cuda.is_available = lambda: True
torch.cuda.device_count = lambda: len(os.environ["CUDA_VISIBLE_DEVICES"].split(","))
torch.cuda.set_device = lambda device: None
accelerate.state.get_torch_accelerator_backend = lambda: ("cuda", torch.cuda)
accelerate.state.check_cuda_p2p_ib_support = lambda: True
from transformers import TrainingArguments
print("GPUs:", TrainingArguments("out", report_to=[]).n_gpu)
"""
PRINT_LIMITS = """#!/usr/bin/env python
import joblib, ray._common.utils, ray._private.utils
cpus = ray._private.utils.get_num_cpus()
print("limits:", joblib.cpu_count(), cpus, ray._common.utils.get_system_memory() >> 20)
"""
HOLD_CONNECTIONS = """#!/usr/bin/env python
import resource, signal, socket
resource.setrlimit(resource.RLIMIT_NOFILE, (4096, 4096))
server = socket.create_server(("", 0))
address = (socket.gethostname(), server.getsockname()[1])
connections = [(socket.create_connection(address), server.accept()) for _ in range(2000)]
print("connected")
signal.pause()
"""
LISTEN_ON_ALL_PORTS = """#!/usr/bin/env python
import os, signal, socket
ports = os.environ["SPILLWAY_PORTS"].split(",")
servers = [socket.create_server(("", int(port))) for port in ports]
open(f"{os.environ['SPILLWAY_NODE']}-{len(servers)}-{ports[0]}", "x")
signal.pause()
"""
# The worker never ends, because the first job hosts the rendezvous store of both.
ELASTIC_TORCHRUN = """#!/bin/sh
exec torchrun --nnodes 1:2 --rdzv-backend c10d --rdzv-endpoint localhost:29400 --rdzv-conf last_call_timeout=5 \\
    --no-python sh -c 'echo "world of $WORLD_SIZE"; exec sleep 1000'
"""
BATCH_RENDEZVOUS = """#!/bin/bash
#SBATCH --nodes=2 --gpus-per-node=1 --array=0-1
srun printenv PET_RDZV_ID
"""


def example(name: str, nodes: int = 2) -> str:
    return (EXAMPLES / f"{name}.yaml").read_text().replace("nodes: 2", f"nodes: {nodes}")


def http_get(job: Job, path: str) -> str:
    """The answer at the address that `job show` prints; empty while there is none."""
    found = re.search(r"Address\W+(\S+), ports (\d+)", federation("job", "show", job.id))
    if not found:
        return ""
    connection = http.client.HTTPConnection(found[1], int(found[2]), timeout=30)
    try:
        connection.request("GET", path)
        return connection.getresponse().read().decode()
    except OSError:
        return ""
    finally:
        connection.close()


class Trainers(unittest.TestCase):
    lab: Lab

    @classmethod
    def setUpClass(cls) -> None:
        cls.lab = Lab(nodes=4, gpus=4)

    def tearDown(self) -> None:
        active = ["job", "ls", "--state", "queued,starting,running,stopping", "-o", "name"]
        federation("job", "cancel", *federation(*active).split(), check=False)
        wait_until("an empty site", lambda: not federation(*active))

    def assert_world(self, job: Job, size: int, exit_code: int = 0) -> None:
        self.assertEqual(job.wait(), exit_code, job.logs())
        ranks = sorted(re.findall(r"trained as rank (\d+ of \d+)", job.logs()))
        self.assertEqual(ranks, [f"{rank} of {size}" for rank in range(size)], job.logs())
        self.assertEqual(job.processes(), [])

    def check_example(self, name: str) -> None:
        for nodes in (1, 2):
            self.assert_world(Job(example(name, nodes)), 2 * nodes)

    def test_mpirun_in_an_image(self) -> None:
        # The nodes have no /usr/bin/python with mpi4py.
        text = example("mpirun", 4).replace("mpirun python", "mpirun /usr/bin/python")
        self.assert_world(Job(text.replace("  run:\n", f"  run:\n    image: {DEBIAN_IMAGE}\n")), 8)

    def test_torchrun(self) -> None:
        self.check_example("torchrun")

    def second_elastic_world(self, env: dict[str, str]) -> str:
        """Starts two elastic jobs on the network of one node, and returns what the second prints."""
        federation("site", "set", "--run-as=agent")
        self.addCleanup(federation, "site", "set", "--run-as=pool")
        first = Job.of({"command": ELASTIC_TORCHRUN, "env": env}, 1, 1)
        wait_until("the first worker", lambda: "world of 1" in first.logs())
        second = Job.of({"command": ELASTIC_TORCHRUN, "env": env}, 1, 1)
        wait_until("the second worker", lambda: "world of" in second.logs())
        self.assertEqual(first.show()["address"], second.show()["address"])
        return second.logs()

    def test_elastic_jobs_on_one_port_do_not_merge(self) -> None:
        self.assertIn("world of 1", self.second_elastic_world({}))

    def test_elastic_jobs_that_set_the_same_id_merge(self) -> None:
        # Without the second variable, torchrun hangs when a node joins a running group.
        env = {"PET_RDZV_ID": "none", "TORCH_DISABLE_SHARE_RDZV_TCP_STORE": "1"}
        self.assertIn("world of 2", self.second_elastic_world(env))

    def test_each_element_of_a_batch_script_has_one_rendezvous_id(self) -> None:
        workdir = self.lab.new_workdir()
        (workdir / "script").write_text(BATCH_RENDEZVOUS.replace("#SBATCH", f"#SBATCH --chdir={workdir}"))
        ids = federation("job", "run", "-o", "name", str(workdir / "script")).split()
        for element in ids:
            federation("job", "wait", element)
        printed = [path.read_text() for path in workdir.glob("slurm-*.out")]
        self.assertCountEqual(printed, [f"lab-{element}-1\n" * 2 for element in ids])

    def test_ddp(self) -> None:
        self.check_example("ddp")

    def test_gloo_on_nodes_whose_own_names_are_on_loopback(self) -> None:
        with self.lab.own_names_on_loopback():
            self.assert_world(Job(example("torchrun")), 4)

    def test_ray_and_joblib_find_the_limits_of_their_job(self) -> None:
        resources = {"gpus": {"count": 1}, "cpus": 1, "memory": "2Gi"}
        job = Job.of({"command": PRINT_LIMITS}, 1, 1, resources=resources)
        self.assertEqual(job.wait(), 0, job.logs())
        self.assertIn("limits: 1 1 2048", job.logs())

    def test_accelerate(self) -> None:
        self.check_example("accelerate")

    def test_lightning(self) -> None:
        self.check_example("lightning")

    def test_hf_trainer(self) -> None:
        self.check_example("hf-trainer")

    def test_deepspeed(self) -> None:
        self.check_example("deepspeed")

    def test_jax(self) -> None:
        self.check_example("jax")

    def test_mpirun(self) -> None:
        self.check_example("mpirun")

    def test_ray(self) -> None:
        self.check_example("ray")

    def test_sweep(self) -> None:
        job = Job(example("sweep"))
        self.assertEqual(len(job.ids), 4)
        for element in job.ids:
            federation("job", "wait", element)

    def test_notebook(self) -> None:
        job = Job(example("notebook"))
        wait_until("Jupyter", lambda: "version" in http_get(job, "/api"))

    def test_model_server(self) -> None:
        job = Job(example("model-server"))
        wait_until("a prediction", lambda: http_get(job, "/predict?x=0") == '{"y":0.5}')

    def test_lightning_starts_its_own_processes_on_one_node(self) -> None:
        text = example("lightning", 1).replace("torchrun", "python").replace("count: 2", "count: 4")
        self.assert_world(Job(text), 4)

    def test_hf_trainer_uses_all_gpus_of_one_node(self) -> None:
        job = Job.of({"command": COUNT_TRAINER_GPUS}, 1, 4)
        job.wait()
        self.assertIn("GPUs: 4", job.logs())

    def test_cancelled_torchrun_saves_and_runs_no_later_step(self) -> None:
        shutdown = stop_gang(self.lab, 2, "cancel", 1)
        self.assertTrue(shutdown.is_saved and shutdown.ran_traps and not shutdown.ran_next_step)

    def start_mpi(self, environment: str, program: str = MPI_PROGRAM, rank: str = "python train.py") -> Job:
        """Returns when 8 ranks run on 4 nodes."""
        programs = Path(os.environ["TRAINERS"], environment, "bin")
        if not programs.exists():
            self.skipTest(f"{programs} is missing")
        self.workdir = self.lab.new_workdir()
        (self.workdir / "train.py").write_text(program)
        run = {
            "command": f"export PATH={programs}:$PATH EXPORTED=yes; mpirun -n 8 {rank} && touch next-step",
            "startsOn": "first",
            "workdir": str(self.workdir),
            "env": {"PATH": "/usr/bin:/bin"},
        }
        job = Job.of(run, 4, 2, time={"grace": "2m", "limit": "2h", "signal": {"name": "USR1", "before": "1h"}})
        wait_until("8 ranks", lambda: self.count("running-*") == 8 or job.show()["state"] == "finished")
        self.assertEqual(self.count("running-*"), 8, job.logs())
        return job

    def cancel_within_grace(self, job: Job) -> None:
        job.cancel()
        job.wait()
        self.assertEqual(job.show()["attempts"][0]["outcome"], "stopped", job.logs())
        self.assertEqual(self.count("next-step"), 0)

    def count(self, pattern: str) -> int:
        return len(list(self.workdir.glob(pattern)))

    def test_mpi_survives_restarts_of_agents_and_controller(self) -> None:
        for environment in MPI_ENVIRONMENTS:
            with self.subTest(environment):
                job = self.start_mpi(environment)
                for daemon in self.lab.site.nodes * 5:
                    daemon.restart("the agent runs")
                self.lab.site.controllers[0].restart("\n")
                (self.workdir / "finish").touch()
                self.assert_world(job, 8, exit_code=7)
                self.assertEqual(len(job.show()["attempts"]), 1)

    def test_mpi_ranks_have_the_gpus_of_their_node_and_save_when_cancelled(self) -> None:
        neighbour = Job.of({"command": "echo $CUDA_VISIBLE_DEVICES; sleep 1d"}, 1, 2)
        wait_until("the neighbour", lambda: "0,1" in neighbour.logs())
        for environment in MPI_ENVIRONMENTS:
            with self.subTest(environment):
                job = self.start_mpi(environment)
                nodes = job.show()["nodes"]
                self.cancel_within_grace(job)
                self.assertEqual(self.count("saved-*"), 8, job.logs())
                for rank in range(8):
                    node = nodes[rank // 2]
                    gpus = "2,3" if node in neighbour.show()["nodes"] else "0,1"
                    seen = (self.workdir / f"running-{rank}").read_text().split()
                    self.assertEqual(seen, [node, gpus, "0,1", "yes"])

    def test_mpi_waits_for_the_only_rank_that_saves(self) -> None:
        for environment in MPI_ENVIRONMENTS:
            with self.subTest(environment):
                job = self.start_mpi(environment, ONE_RANK_SAVES, "bash -c 'python train.py; touch next-step'")
                self.cancel_within_grace(job)
                self.assertEqual(self.count("saved"), 1, job.logs())

    def test_mpi_ranks_without_handlers_survive_the_warning_signal_and_stop_at_once(self) -> None:
        for environment in MPI_ENVIRONMENTS:
            with self.subTest(environment):
                job = self.start_mpi(environment, rank="sh -c 'mktemp running-XXXXXX; exec sleep 1d'")
                federation("job", "set", job.id, "--time-limit", "1h")
                time.sleep(3)  # The absence of an effect cannot be waited for.
                self.cancel_within_grace(job)

    def test_ranks_that_lightning_starts_get_one_signal(self) -> None:
        self.workdir = self.lab.new_workdir()
        (self.workdir / "train.py").write_text(ENDLESS_LIGHTNING)
        job = Job.of({"command": "python train.py", "workdir": str(self.workdir)}, 1, 2, time={"grace": "1m"})
        wait_until("training", lambda: self.count("running-*") == 2)
        self.cancel_within_grace(job)
        self.assertEqual(job.logs().count("Received SIGTERM"), 2, job.logs())
        self.assertEqual(self.count("on_exception.ckpt"), 1)

    def test_node_of_another_job_is_refused(self) -> None:
        other = Job.of({"command": "sleep 1d", "startsOn": "first"}, 2, 4)
        wait_until("the other job", lambda: other.show()["state"] == "running")
        job = Job.of({"command": f"$SPILLWAY_RSH {other.show()['nodes'][1]} true"}, 2, 4)
        self.assertEqual(job.wait(), 255)
        self.assertIn("is not a node of this job", job.logs())

    def test_200_jobs_on_one_node_have_their_own_ports(self) -> None:
        blocker = Job.of({"command": "sleep 1d"}, 3, 4)
        wait_until("three full nodes", lambda: blocker.show()["state"] == "running")
        client = Job.of({"command": HOLD_CONNECTIONS}, 1, 1)
        wait_until("connections", lambda: "connected" in client.logs())
        self.workdir = self.lab.new_workdir()
        run = {"command": LISTEN_ON_ALL_PORTS, "workdir": str(self.workdir)}
        Job.of(run, 1, 1, array={"count": 200}, resources={"gpus": {"milli": 10}})
        node = client.show()["nodes"][0]
        wait_until("200 listening jobs", lambda: self.count(f"{node}-16-*") == 200)
