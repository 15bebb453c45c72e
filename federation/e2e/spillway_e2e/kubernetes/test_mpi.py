"""MPIJobs with Open MPI, on a Kubernetes engine and on the ordinary nodes of a peer."""

import json
import re
import secrets
import subprocess
from typing import Any

from spillway_e2e.harness import Site
from spillway_e2e.kubernetes.registry import Registry
from spillway_e2e.kubernetes.workload_lab import TRAINER, WorkloadTest

# Rank 0 prints what each rank sees. The workers' setup writes the file.
ALL_REDUCE = """
import json, os
from mpi4py import MPI
world = MPI.COMM_WORLD
own = {name: os.environ.get(name) for name in ["HOSTNAME", "DATA", "RANK", "CUDA_VISIBLE_DEVICES"]}
own.update(sum=world.allreduce(world.rank + 1), prepared=open("/tmp/prepared").read().strip())
ranks = world.gather(own)
if ranks:
    print("ranks", json.dumps(ranks))
"""
LAUNCHER = """
cat /etc/mpi/hostfile
for host in $(/etc/mpi/discover_hosts.sh); do
    until ssh -o ConnectTimeout=5 -p 2222 $host exit; do sleep 1; done
done
echo "$K_MPI_JOB_ROLE reaches $(echo 'echo $K_MPI_JOB_ROLE $HOSTNAME' | ssh pi-worker-1)"
mpirun -mca plm_rsh_args "-p 2222" python -c "$PROGRAM"
"""
# The background process keeps the output of the setup open.
WORKER = "sleep 900 & sleep 2; echo $(DATA) $HOSTNAME >/tmp/prepared && /usr/sbin/sshd -De -p 2222"
# A stopped rank takes a moment to save, and the launcher must wait for that.
UNTIL_STOPPED = """
import signal, sys, time
from mpi4py import MPI
def save(*_):
    time.sleep(1)
    print(f"rank {MPI.COMM_WORLD.rank} saved", flush=True)
    sys.exit()
signal.signal(signal.SIGTERM, save)
MPI.COMM_WORLD.barrier()
print("all run", flush=True)
time.sleep(900)
"""


def mpi_job(launcher: str, worker: str = "sleep infinity", *, program: str = "", workers: int = 2) -> dict[str, Any]:
    first = {
        "name": "launcher",
        "image": TRAINER,
        "command": ["bash", "-ec", launcher],
        "env": [{"name": "PROGRAM", "value": program}],
    }
    others = {
        "name": "worker",
        "image": TRAINER,
        "command": ["sh", "-c", worker],
        "env": [{"name": "DATA", "value": "cifar"}],
        "resources": {"limits": {"nvidia.com/gpu": 2}},
        "livenessProbe": {"tcpSocket": {"port": 2222}, "periodSeconds": 1},
    }
    waiting = {"name": "wait", "image": TRAINER, "command": ["sh", "-c", "until nc -z pi-worker-0 22; do :; done"]}
    roles = {
        "Launcher": {"template": {"spec": {"initContainers": [waiting], "containers": [first]}}},
        "Worker": {"replicas": workers, "template": {"spec": {"containers": [others]}}},
    }
    spec = {"slotsPerWorker": 2, "runPolicy": {"backoffLimit": 0}, "mpiReplicaSpecs": roles}
    return {"apiVersion": "kubeflow.org/v2beta1", "kind": "MPIJob", "metadata": {"name": "pi"}, "spec": spec}


class MpiJobs(WorkloadTest):
    def test_on_an_engine(self) -> None:
        self.check_all(self.home_with_engine())

    def test_on_ordinary_nodes_of_a_peer(self) -> None:
        self.check_all(self.home_with_peer())

    def test_without_root_and_with_a_read_only_root(self) -> None:
        job = mpi_job(f"test $(id -u) = 1000\n{LAUNCHER}", WORKER, program=ALL_REDUCE)
        for role in job["spec"]["mpiReplicaSpecs"].values():
            pod = role["template"]["spec"]
            pod["volumes"] = [{"name": "tmp", "emptyDir": {}}]
            pod["containers"][0]["volumeMounts"] = [{"name": "tmp", "mountPath": "/tmp"}]
            pod["containers"][0]["securityContext"] = {"runAsUser": 1000, "readOnlyRootFilesystem": True}
        self.check_world(self.home_with_engine(), job)

    def test_a_launcher_with_only_arguments_runs_the_entry_point_after_the_setup(self) -> None:
        home = self.home_with_engine()
        image = Registry(home).push("pi:1", Entrypoint=["ssh", "pi-worker-1"])
        job = mpi_job("", "sleep 900 & sleep 1 && echo $HOSTNAME >/tmp/$(DATA) && sshd -D & wait")
        [launcher] = job["spec"]["mpiReplicaSpecs"]["Launcher"]["template"]["spec"]["containers"]
        launcher.update(command=None, args=["cat", "/tmp/$(DATA)"])
        self.assertEqual(self.output_of(home, json.dumps(job).replace(TRAINER, image)), "pi-worker-1\n")

    def test_v1alpha1_starts_a_rank_for_each_gpu(self) -> None:
        container = {"name": "pi", "image": TRAINER, "command": ["mpirun", "sh", "-c", "echo $HOSTNAME"]}
        spec = {"gpus": 4, "gpusPerNode": 2, "backoffLimit": 0, "template": {"spec": {"containers": [container]}}}
        job = {**mpi_job(""), "apiVersion": "kubeflow.org/v1alpha1", "spec": spec}
        home = self.home_with_engine()
        [submitted] = home.submit(json.dumps(job))
        self.assertEqual(self.wait(home, submitted)["exit_code"], 0)
        self.wait_until_released(home)
        # The second worker has printed nothing, and its pod is gone.
        hosts = re.findall(r"pi-worker-\d", home.run("job", "logs", submitted, "--task=all"))
        self.assertEqual(sorted(hosts), [f"pi-worker-{rank // 2}" for rank in range(4)])

    def check_all(self, home: Site) -> None:
        with self.subTest("world"):
            self.check_world(home, mpi_job(LAUNCHER, WORKER, program=ALL_REDUCE))
        for check in [self.check_launcher_as_worker, self.check_v1, self.check_failures, self.check_cancel]:
            with self.subTest(check.__name__):
                check(home)

    def check_world(self, home: Site, job: dict[str, Any]) -> None:
        output = self.output_of(home, json.dumps(job))
        self.assertIn("pi-worker-0.pi.default.svc slots=2\npi-worker-1.pi.default.svc slots=2\n", output)
        self.assertIn("launcher reaches worker pi-worker-1\n", output)
        [line] = [line for line in output.splitlines() if line.startswith("ranks ")]
        common = {"DATA": "cifar", "RANK": None, "CUDA_VISIBLE_DEVICES": "0,1", "sum": 10}
        hosts = [f"pi-worker-{rank // 2}" for rank in range(4)]
        expected = [{"HOSTNAME": host, "prepared": f"cifar {host}", **common} for host in hosts]
        self.assertEqual(json.loads(line.removeprefix("ranks ")), expected)

    def check_launcher_as_worker(self, home: Site) -> None:
        job = mpi_job("/usr/sbin/sshd && mpirun sh -c 'echo $OMPI_COMM_WORLD_RANK $HOSTNAME' | sort", workers=1)
        job["spec"].update(runLauncherAsWorker=True, slotsPerWorker=1)
        self.assertIn("0 pi-launcher\n1 pi-worker-0\n", self.output_of(home, json.dumps(job)))

    def check_v1(self, home: Site) -> None:
        script = "/etc/mpi/discover_hosts.sh; /etc/mpi/kubexec.sh pi-worker-0 echo reached; mpirun echo rank | wc -l"
        job = mpi_job(script, workers=1)
        job["apiVersion"] = "kubeflow.org/v1"
        job["spec"]["slotsPerWorker"] = 3
        self.assertIn("pi-worker-0:3\nreached\n3\n", self.output_of(home, json.dumps(job)))

    def check_failures(self, home: Site) -> None:
        [job] = home.submit(json.dumps(mpi_job("mpirun sh -c '[ $OMPI_COMM_WORLD_RANK = 3 ] && exit 7; sleep 900'")))
        self.assertEqual(self.wait(home, job)["exit_code"], 7, home.run("job", "logs", job, check=False))

        worker = "[ $HOSTNAME = pi-worker-0 ] || { echo no data; exit 9; }; sshd -D"
        [job] = home.submit(json.dumps(mpi_job("echo launched", worker)))
        self.assertEqual(self.wait(home, job)["exit_code"], 9)
        logs = home.call("job", "logs", job)
        self.assertIn("no data\nspillway: the command of pi-worker-1", logs.stdout + logs.stderr)
        self.assertNotIn("launched", logs.stdout)

    def check_cancel(self, home: Site) -> None:
        mark = secrets.token_hex(8)
        [job] = home.submit(json.dumps(mpi_job(f'mpirun python -c "$PROGRAM" {mark}', program=UNTIL_STOPPED)))
        self.wait_for_log(home, job, "all run")
        search = ["pgrep", "--full", mark]
        self.assertGreater(len(subprocess.check_output(search).split()), 4)
        home.run("job", "cancel", job)
        self.assertEqual(self.wait(home, job)["state"], "cancelled")
        for rank in range(4):
            self.wait_for_log(home, job, f"rank {rank} saved", "--task=all")
        home.wait_until("no rank is left", lambda: subprocess.call(search, stdout=subprocess.DEVNULL) == 1)
