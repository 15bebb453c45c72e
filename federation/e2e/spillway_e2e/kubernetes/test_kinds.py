"""PyTorchJobs, Indexed Jobs and JobSets with PyTorch, on an engine and on the ordinary nodes of a peer."""

import json
from typing import Any

from spillway_e2e.harness import Site
from spillway_e2e.kubernetes.workload_lab import TRAINER, WorkloadTest

Manifest = dict[str, Any]

# Rank r has the target r + 1, so the weight approaches the mean of the targets only in one world.
TRAINING = """
import os, pathlib, time, torch, torch.distributed as dist
dist.init_process_group("gloo")
rank, size = dist.get_rank(), dist.get_world_size()
path = pathlib.Path("state")
first, weight = torch.load(path) if path.exists() else (0, torch.zeros(1))
for step in range(first, 4):
    if step == 2 and "FAILS" in os.environ and os.environ["SPILLWAY_EPOCH"] == "1":
        if rank == 0:
            torch.save((step, weight), path)
            pathlib.Path(os.environ["SPILLWAY_CHECKPOINT_FILE"]).touch()
        dist.barrier()
        time.sleep(3 if rank == 1 else 1000)
        os._exit(3)
    gradient = weight - (rank + 1)
    dist.all_reduce(gradient)
    weight -= gradient / size / 2
os.write(1, f"rank {rank} of {size} from step {first}: {weight.item()}\\n".encode())
dist.destroy_process_group()
"""
PYTHON = ["python", "-c", TRAINING]
TWO_PODS = {"completionMode": "Indexed", "completions": 2, "parallelism": 2, "backoffLimit": 0}
INDEX = "batch.kubernetes.io/job-completion-index"


def torchrun(*flags: str) -> list[str]:
    return ["torchrun", *flags, "--no-python", *PYTHON]


def template(command: list[str], *variables: Manifest, **fields: object) -> Manifest:
    resources = {"limits": {"nvidia.com/gpu": 1}}
    container = {"name": "pytorch", "image": TRAINER, "command": command, "env": variables, "resources": resources}
    return {"spec": {"restartPolicy": "Never", "containers": [container], **fields}}


def annotation(variable: str, key: str) -> Manifest:
    return {"name": variable, "valueFrom": {"fieldRef": {"fieldPath": f"metadata.annotations['{key}']"}}}


def document(version: str, kind: str, name: str = "train", **spec: object) -> str:
    return json.dumps({"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec})


def pytorch_job(master: Manifest | None, worker: Manifest, **spec: object) -> str:
    """It has two pods, and no retries by default."""
    roles: Manifest = {"Worker": {"replicas": 1 if master else 2, "template": worker}}
    if master:
        roles["Master"] = {"template": master}
    settings: Manifest = {"runPolicy": {"backoffLimit": 0}, **spec}
    return document("kubeflow.org/v1", "PyTorchJob", pytorchReplicaSpecs=roles, **settings)


def indexed_job() -> list[str]:
    """The Job and its Service."""
    command = torchrun("--nnodes=2", "--node-rank=$(JOB_COMPLETION_INDEX)", "--master-addr=train-0.pods")
    job = document("batch/v1", "Job", "train", **TWO_PODS, template=template(command, subdomain="pods"))
    return [document("v1", "Service", "pods", clusterIP="None", selector={"job-name": "train"}), job]


def job_set(replicas: int, pod: Manifest, **spec: object) -> str:
    job = {"completions": 2 // replicas, "parallelism": 2 // replicas, "backoffLimit": 0, "template": pod}
    groups = [{"name": "workers", "replicas": replicas, "template": {"spec": job}}]
    return document("jobset.x-k8s.io/v1alpha2", "JobSet", "train", replicatedJobs=groups, **spec)


class OnEngine(WorkloadTest):
    def setUp(self) -> None:
        super().setUp()
        self.home = self.new_home()

    def new_home(self) -> Site:
        return self.home_with_engine()

    def finish(self, manifest: str, *flags: str, exit_code: int = 0, epoch: int = 1) -> str:
        """Returns the output of all pods in the last attempt."""
        [job] = self.home.submit(manifest, *flags)
        self.addCleanup(self.home.call, "job", "cancel", job)
        ended = self.wait(self.home, job)
        logs = self.home.call("job", "logs", job, "--task=all")
        report = logs.stdout + logs.stderr + self.home.run("job", "show", job)
        self.assertEqual([ended["exit_code"], ended["epoch"]], [exit_code, epoch], report)
        return logs.stdout

    def assert_trained(self, output: str, size: int = 2, first_step: int = 0) -> None:
        weight = (size + 1) / 2 * 15 / 16
        expected = [f"{rank} of {size} from step {first_step}: {weight}" for rank in range(size)]
        results = [line.partition("rank ")[2] for line in output.splitlines() if " from step " in line]
        self.assertEqual(sorted(results), expected, output)

    def test_a_pytorch_job_forms_one_world(self) -> None:
        launched = template(torchrun())
        with self.subTest("init_process_group"):
            self.assert_trained(self.finish(pytorch_job(template(PYTHON), template(PYTHON))))
        with self.subTest("torchrun"):
            self.assert_trained(self.finish(pytorch_job(launched, launched, nprocPerNode="2")), size=4)
        with self.subTest("elastic"):
            policy = {"rdzvBackend": "etcd", "rdzvHost": "etcd", "minReplicas": 1, "maxReplicas": 4}
            self.assert_trained(self.finish(pytorch_job(None, launched, elasticPolicy=policy)))

    def test_indexed_pods_meet_by_host_names(self) -> None:
        with self.subTest("a Job and its Service, as exported by kubectl"):
            export = ["create", f"--namespace={self.namespace}", "--dry-run=server", "--output=yaml", "--filename=-"]
            self.assert_trained(self.finish(self.cluster.kubectl(*export, stdin="\n".join(indexed_job()))))
        with self.subTest("a JobSet"):
            values = {"MASTER_ADDR": "train-workers-0-0.train", "MASTER_PORT": "3389", "WORLD_SIZE": "2"}
            variables = [{"name": name, "value": value} for name, value in values.items()]
            self.assert_trained(self.finish(job_set(1, template(PYTHON, annotation("RANK", INDEX), *variables))))
        with self.subTest("a JobSet with two Jobs and a coordinator"):
            command = torchrun("--nnodes=2", "--rdzv-backend=c10d", "--rdzv-endpoint=$(LEADER):29400")
            pod = template(command, annotation("LEADER", "jobset.sigs.k8s.io/coordinator"))
            self.assert_trained(self.finish(job_set(2, pod, coordinator={"replicatedJob": "workers", "jobIndex": 1})))

    def test_a_failed_worker_restarts_the_training(self) -> None:
        policy = {"backoffLimit": 1, "cleanPodPolicy": "Running"}
        manifest = pytorch_job(template(PYTHON), template(PYTHON), runPolicy=policy)
        self.assert_trained(self.finish(manifest, "--env=FAILS=1", epoch=2))
        self.assert_trained(self.finish(manifest, "--env=FAILS=1", "--checkpoint=state", epoch=2), first_step=2)

    def test_the_master_decides_unless_a_worker_fails_first(self) -> None:
        ends = template(["sh", "-c", "sleep 2"])
        waits = template(["sleep", "1000"])
        fails = template(["sh", "-c", "sleep 8; echo saved; exit 3"])
        self.assertIn("saved", self.finish(pytorch_job(ends, fails, runPolicy={})))
        self.finish(pytorch_job(ends, waits, runPolicy={"cleanPodPolicy": "Running"}))
        self.finish(pytorch_job(waits, fails), exit_code=3)

    def test_flags_apply_to_all_pods_and_make_one_job(self) -> None:
        master, worker = (
            template(
                ["sh", "-c", f"echo {role} $A $B $PWD"], {"name": "A", "value": role}, {"name": "B", "value": role}
            )
            for role in ["master", "worker"]
        )
        output = self.finish(pytorch_job(master, worker), "--env=B=flag", "--workdir=/srv")
        self.assertIn("master master flag /srv", output)
        self.assertIn("worker worker flag /srv", output)
        pod = template(["echo", "index $(JOB_COMPLETION_INDEX)"])
        output = self.finish(document("batch/v1", "Job", "train", **TWO_PODS, template=pod), "--nodes=2")
        self.assertEqual([output.count("index 0"), output.count("index 1")], [1, 1], output)


class AtPeer(OnEngine):
    def new_home(self) -> Site:
        return self.home_with_peer()
