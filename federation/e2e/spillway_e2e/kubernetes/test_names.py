"""The variables and host names of workloads, in pods and in the containers of ordinary nodes."""

import json
import re
from typing import Any

from spillway_e2e.harness import Site
from spillway_e2e.kubernetes.workload_lab import TRAINER, WorkloadTest, trainer_archive, with_trainers

INDEX = "metadata.annotations['batch.kubernetes.io/job-completion-index']"
# A pod prints its variables, and the addresses of the names in NAMES.
REPORT = """
import json, os, socket, subprocess, sys
found = {name: socket.gethostbyname(name) for name in os.environ.get("NAMES", "").split()}
host = subprocess.getoutput("bash -c hostname")
facts = dict(found=found, host=host, full=socket.getfqdn(), words=sys.argv[1:], cwd=os.getcwd())
print("report", json.dumps({**os.environ, **facts}))
"""
WAITS_ONCE = f"{REPORT}import time; time.sleep(0 if $(SPILLWAY_POD_RESTARTS) else 600)"
# Each copy of a file sums its own number.
TRAINING = """
import os, torch, torch.distributed as dist
dist.init_process_group("gloo")
total = torch.tensor(int(os.environ["NUMBER"]))
dist.all_reduce(total)
print("sum", int(total), flush=True)
dist.destroy_process_group()
"""


def field(name: str, path: str) -> dict[str, Any]:
    return {"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}}


def pod(command: list[str], *references: dict[str, Any], **values: str) -> dict[str, Any]:
    env = [field("IP", "status.podIP"), field("POD", "metadata.name"), *references]
    env += [{"name": name, "value": value} for name, value in values.items()]
    resources = {"limits": {"nvidia.com/gpu": 2, "memory": "1Gi"}}
    container = {"name": "pytorch", "image": TRAINER, "command": command, "env": env, "resources": resources}
    return {"containers": [container]}


def manifest(version: str, kind: str, spec: dict[str, Any]) -> str:
    return json.dumps({"apiVersion": version, "kind": kind, "metadata": {"name": "a", "namespace": "ml"}, "spec": spec})


def job_spec(template: dict[str, Any], pods: int = 2) -> dict[str, Any]:
    sizes = {"completions": pods, "parallelism": pods, "backoffLimit": 1}
    return {"completionMode": "Indexed", **sizes, "template": {"spec": {"restartPolicy": "Never", **template}}}


def indexed_job(template: dict[str, Any]) -> str:
    return manifest("batch/v1", "Job", job_spec({**template, "subdomain": "pods"}))


def with_domains(name: str) -> list[str]:
    return [name, f"{name}.ml", f"{name}.ml.svc", f"{name}.ml.svc.cluster.local"]


def reports(output: str) -> list[Any]:
    return sorted((json.loads(it) for it in re.findall(r"report (\{.*)", output)), key=lambda it: it["POD"])


def values_of(report: Any, names: str) -> list[Any]:
    return [report.get(name) for name in names.split()]


class Names(WorkloadTest):
    def test_on_ordinary_nodes_of_a_peer(self) -> None:
        self.check_all(self.home_with_peer())

    def test_copies_stay_apart_on_shared_networks(self) -> None:
        home = self.home_with_peer()
        self.peer.run("site", "set", "--job-networks=shared")
        self.check_copies(home)

    def test_in_the_pods_of_a_guest_without_root_and_with_a_read_only_root(self) -> None:
        trainer_archive()
        template = with_trainers()
        template["volumes"].append({"name": "tmp", "emptyDir": {}})
        [container] = template["containers"]
        container["volumeMounts"].append({"name": "tmp", "mountPath": "/tmp"})
        container["securityContext"] = {"runAsUser": 1000, "readOnlyRootFilesystem": True}
        peer = self.found("--lend=all=16")
        self.add_engine(peer, guest_template=template)
        home = self.found()
        home.join(peer)
        check = ["job", "check", "--gpus=1", f"--image={TRAINER}", "--", "true"]
        home.wait_until("the engine's GPUs are known", lambda: home.call(*check).returncode == 0)
        self.check_all(home)

    def reports_of(self, home: Site, file: str, *flags: str) -> list[Any]:
        [job] = home.submit(file, *flags)
        ended = self.wait(home, job)
        output = home.run("job", "logs", job, "--task=all", check=False)
        self.assertEqual(ended["exit_code"], 0, output + home.run("job", "show", job))
        return reports(output)

    def check_all(self, home: Site) -> None:
        for check in [self.check_roles, self.check_job_set, self.check_single_pod, self.check_retry, self.check_copies]:
            with self.subTest(check.__name__):
                check(home)

    def check_roles(self, home: Site) -> None:
        hosts = ["a-master-0", "a-worker-0"]
        names = " ".join(name for host in hosts for name in with_domains(host))
        role = field("ROLE", "metadata.labels['training.kubeflow.org/replica-type']")
        long_script = REPORT + "#" * 20_000
        master = pod(["python", "-c", long_script, "$(ONLY) $(RANK)"], role, NAMES=names, ONLY="lead", RATE="1")
        master["containers"][0]["workingDir"] = "/srv"
        worker = pod(["python", "-c", REPORT, "$(MASTER_ADDR) $$(RANK)"], role, NAMES=names, RANK="7", RATE="2")
        roles = {"Master": {"template": {"spec": master}}, "Worker": {"template": {"spec": worker}}}
        file = manifest("kubeflow.org/v1", "PyTorchJob", {"nprocPerNode": "2", "pytorchReplicaSpecs": roles})
        first, second = self.reports_of(home, file, "--env=RATE=3")
        self.assertEqual(values_of(first, "words cwd ONLY ROLE"), [["lead 0"], "/srv", "lead", "master"])
        self.assertEqual(values_of(second, "words cwd ONLY ROLE"), [["a-master-0 $(RANK)"], "/", None, "worker"])
        addresses = {name: it["IP"] for it in [first, second] for name in with_domains(it["POD"])}
        self.assertNotEqual(first["IP"], second["IP"])
        for rank, report in enumerate([first, second]):
            self.assertEqual(report["found"], addresses)
            self.assertEqual(values_of(report, "POD HOSTNAME host"), [hosts[rank]] * 3)
            self.assertEqual(values_of(report, "RANK PET_NODE_RANK"), [str(rank)] * 2)
            self.assertEqual(values_of(report, "WORLD_SIZE PET_NNODES RATE LOCAL_RANK"), ["4", "2", "3", None])

    def check_job_set(self, home: Site) -> None:
        index = field("NODE_RANK", "metadata.labels['jobset.sigs.k8s.io/job-index']")
        template = pod(["python", "-c", REPORT], index, NAMES="a-w-1-0.a a.ml.svc", MASTER_PORT="3389")
        group = {"name": "w", "replicas": 2, "template": {"spec": job_spec(template, pods=1)}}
        file = manifest("jobset.x-k8s.io/v1alpha2", "JobSet", {"replicatedJobs": [group]})
        first, second = self.reports_of(home, file)
        self.assertEqual(first["found"], {"a-w-1-0.a": second["IP"], "a.ml.svc": first["IP"]})
        self.assertRegex(second["POD"], r"^a-w-1-0-\w{5}$")
        self.assertEqual(second["full"], "a-w-1-0.a.ml.svc.cluster.local")
        self.assertEqual(values_of(second, "NODE_RANK JOB_COMPLETION_INDEX MASTER_PORT"), ["1", "0", "3389"])
        self.assertEqual(values_of(second, "RANK WORLD_SIZE LOCAL_RANK PET_NNODES"), [None] * 4)

    def check_single_pod(self, home: Site) -> None:
        memory = {"name": "MIB", "valueFrom": {"resourceFieldRef": {"resource": "limits.memory", "divisor": "1Mi"}}}
        fields = [memory, field("NODE", "spec.nodeName"), field("HOST_IP", "status.hostIP")]
        template = pod(["python", "-c", REPORT], *fields, NAMES="b.c", CUDA_VISIBLE_DEVICES="1,2,3", WORLD_SIZE="9")
        template |= {"hostname": "b", "subdomain": "c", "setHostnameAsFQDN": True, "restartPolicy": "Never"}
        [report] = self.reports_of(home, manifest("v1", "Pod", template))
        self.assertEqual(values_of(report, "HOSTNAME host"), ["b.c.ml.svc.cluster.local"] * 2)
        self.assertEqual(values_of(report, "POD MIB WORLD_SIZE CUDA_VISIBLE_DEVICES"), ["a", "1024", "9", "1"])
        self.assertEqual(report["found"], {"b.c": report["IP"]})
        self.assertRegex(f"{report['NODE']} {report['HOST_IP']}", r"^n(ode)?\d+ 10\.")

    def check_retry(self, home: Site) -> None:
        script = f"assert $(SPILLWAY_POD_RESTARTS) == 1{REPORT}"
        first, second = self.reports_of(home, indexed_job(pod(["python", "-c", script], NAMES="a-0 a-1.pods")))
        self.assertEqual(second["found"], {"a-0": first["IP"], "a-1.pods": second["IP"]})

    def check_copies(self, home: Site) -> None:
        for rendezvous in [
            "--node-rank=$(RANK) --master-addr=a-0.pods --master-port=29500",
            "--rdzv-backend=c10d --rdzv-id=1 --rdzv-endpoint=a-0.pods.ml.svc.cluster.local:29500",
        ]:
            command = ["torchrun", "--nnodes=2", *rendezvous.split(), "--no-python", "python", "-c", TRAINING]
            file = indexed_job(pod(command, field("RANK", INDEX), GLOO_SOCKET_IFNAME="eth0"))
            jobs = {number: home.submit(file, f"--env=NUMBER={number}")[0] for number in [1, 10]}
            for number, job in jobs.items():
                ended = self.wait(home, job)
                output = home.run("job", "logs", job, "--task=all")
                self.assertEqual([ended["exit_code"], ended["epoch"]], [0, 1], output)
                self.assertEqual(re.findall(r"sum (\d+)", output), [str(2 * number)] * 2)

    def test_host_aliases_and_the_keys_of_a_secret_reach_a_gang(self) -> None:
        self.kubectl("create", "secret", "generic", "s", "--from-literal=MASTER_PORT=7000", "--from-literal=A=secret")
        template = pod(["python", "-c", REPORT], NAMES="store")
        template["hostAliases"] = [{"ip": "192.0.2.1", "hostnames": ["store"]}]
        template["containers"][0]["envFrom"] = [{"configMapRef": {"name": "m"}}, {"secretRef": {"name": "s"}}]
        defaults = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: m}\ndata: {A: map, B: map}\n---\n"
        report, _ = self.reports_of(self.home_with_engine(), defaults + indexed_job(template))
        self.assertEqual(values_of(report, "A B MASTER_PORT found"), ["secret", "map", "7000", {"store": "192.0.2.1"}])

    def test_the_keys_of_an_object_do_not_reach_the_container_runtime(self) -> None:
        self.kubectl("create", "configmap", "m", "--from-literal=NVIDIA_VISIBLE_DEVICES=all", "--from-literal=A=map")
        template = pod(["sh", "-c", 'echo "A=$A"; sleep 300'])
        template["containers"][0]["envFrom"] = [{"configMapRef": {"name": "m"}}]
        home = self.home_with_engine()
        [job] = home.submit(indexed_job(template))
        self.wait_for_log(home, job, "A=map")
        devices = self.kubectl("exec", min(self.objects("pods")), "--", "sh", "-c", 'echo "$NVIDIA_VISIBLE_DEVICES"')
        self.assertEqual(devices.strip(), "")

    def test_the_names_follow_a_replaced_pod(self) -> None:
        home = self.home_with_engine()
        [job] = home.submit(indexed_job(pod(["python", "-c", WAITS_ONCE], NAMES="a-0 a-1")))
        self.wait_for_log(home, job, "report")
        self.kubectl("delete", "--wait=false", min(self.objects("pods")))
        self.check_repaired(home, job)

    def test_the_names_follow_a_replaced_node(self) -> None:
        home = self.found("--run-as=pool")
        for _ in range(3):
            self.add_ordinary_node(home)
        [job] = home.submit(indexed_job(pod(["python", "-c", WAITS_ONCE], NAMES="a-0 a-1")))
        self.wait_for_log(home, job, "report")
        node = reports(home.run("job", "logs", job, "--task=all"))[0]["SPILLWAY_NODE"]
        home.run("node", "drain", node, "--deadline=1s")
        self.check_repaired(home, job)

    def check_repaired(self, home: Site, job: str) -> None:
        self.assertEqual(self.wait(home, job)["epoch"], 2)
        first, second = reports(home.run("job", "logs", job, "--task=all"))
        for report in [first, second]:
            self.assertEqual(report["found"], {"a-0": first["IP"], "a-1": second["IP"]})
