"""Requests, limits and node selection, in pods and on ordinary nodes."""

import json
import subprocess
from typing import Any

from spillway_e2e.harness import Site
from spillway_e2e.kubernetes.cluster import BUSYBOX, GPUS, NODES
from spillway_e2e.kubernetes.workload_lab import WorkloadTest

GPU = {"nvidia.com/gpu": 1}
REQUESTS = {"cpu": "100m", "memory": "128Mi", "ephemeral-storage": "1Mi"}
REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
HOST_LABEL = "kubernetes.io/hostname"
PRINTS_CPU_QUOTA = "cd /sys/fs/cgroup; cat cpu.max cpu/cpu.cfs_quota_us 2>/dev/null | cut -d' ' -f1"


def allocates(mib: int) -> str:
    return f"dd if=/dev/zero of=/dev/null bs={mib}M count=1 2>/dev/null"


def template(script: str, resources: object, **fields: object) -> dict[str, Any]:
    container = {"name": "main", "image": BUSYBOX, "command": ["sh", "-ec", script], "resources": resources}
    return {"metadata": {"labels": {"app": "train"}}, "spec": {"containers": [container], **fields}}


def job_file(script: str, resources: object, **fields: object) -> str:
    spec = {"backoffLimit": 0, "template": template(script, resources, **fields)}
    return json.dumps({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "train"}, "spec": spec})


class Resources(WorkloadTest):
    def check_killed(self, site: Site, job: str) -> None:
        causes = [attempt["cause"] for attempt in self.wait(site, job)["attempts"]]
        self.assertEqual(causes, ["memory-limit"], site.run("job", "show", job))

    def check_bounds(self, home: Site) -> None:
        script = f"{allocates(300)}; head -c 4000000 /dev/zero >/fill; {PRINTS_CPU_QUOTA}"
        # A guest may reserve only the CPUs of its GPUs, and the machine may have just two.
        gpus = {"nvidia.com/gpu": GPUS // 2}
        unlimited = job_file(script, {"requests": REQUESTS, "limits": gpus})
        self.assertNotIn(self.output_of(home, unlimited).strip(), ["", "10000", "100000"])
        limited = {"requests": REQUESTS, "limits": {**gpus, "cpu": "500m", "memory": "512Mi"}}
        self.assertEqual(self.output_of(home, job_file(script, limited)).strip(), "50000")
        for job in home.submit(job_file(allocates(600), limited)) + home.submit(unlimited, "--memory=128Mi"):
            self.check_killed(home, job)

    def pods_of(self, home: Site, file: str) -> list[Any]:
        """Runs a job until it prints `up`, and returns the specs of its pods."""
        [job] = home.submit(file)
        self.wait_for_log(home, job, "up")
        pods = json.loads(self.kubectl("get", "pods", "--output=json"))["items"]
        home.run("job", "cancel", job)
        home.wait_until("the pods are gone", lambda: not self.objects("pods"))
        return [pod["spec"] for pod in pods]

    def limits_of(self, home: Site, requests: object) -> Any:
        [pod] = self.pods_of(home, job_file("echo up; sleep 600", {"requests": requests, "limits": GPU}))
        limits = pod["containers"][0]["resources"]["limits"]
        del limits["nvidia.com/gpu"]
        self.assertEqual(pod["initContainers"][0]["resources"]["limits"], limits)
        return limits

    def test_only_a_limit_ends_a_pod(self) -> None:
        home = self.home_with_engine()
        self.check_bounds(home)
        self.output_of(home, job_file(allocates(1200), {}))

    def test_only_a_limit_ends_a_guest_on_an_ordinary_node(self) -> None:
        self.check_bounds(self.home_with_peer(nodes=1))

    def test_a_node_that_is_short_of_memory_ends_only_jobs_above_their_requests(self) -> None:
        site = self.found("--run-as=pool")
        self.add_ordinary_node(site)
        script = "dd if=/dev/zero bs={}M count=1 | (head -c 1 >/dev/null; echo up; sleep 600)"
        resources = {"requests": REQUESTS, "limits": GPU}
        [within, above] = [site.submit(job_file(script.format(mib), resources))[0] for mib in [50, 300]]
        for job in [within, above]:
            self.wait_for_log(site, job, "up")
        # Each supervisor has its own `/proc`, so only they see the shortage.
        meminfo = site.directory / "meminfo"
        meminfo.write_text("MemAvailable: 1024 kB\n")
        search = ["pgrep", f"--parent={site.nodes[0].process.pid}", "--full", "supervise"]
        for pid in subprocess.check_output(search, text=True).split():
            mount = ["mount", "--bind", str(meminfo), "/proc/meminfo"]
            subprocess.run(["nsenter", f"--target={pid}", "--mount", "--pid", *mount], check=True)
        self.check_killed(site, above)
        self.assertIn("requests only 128 MiB", site.run("job", "show", above))
        site.run("job", "exec", within, "--", "sleep", "1")
        site.run("job", "cancel", within)
        self.wait(site, within)

    def test_the_limits_of_the_operator_hold_for_a_guest_but_cover_its_requests(self) -> None:
        site = self.found("--lend=all=8", "--guests=isolated")
        limited = {"containers": [{"resources": {"limits": {"memory": "256Mi"}}}]}
        self.add_engine(site, "--per-gpu=cpu=500m", guest_template=limited)
        home = self.found()
        home.join(site)
        check = ["job", "check", "--gpus=1", f"--image={BUSYBOX}", "--", "true"]
        home.wait_until("the engine's GPUs are known", lambda: home.call(*check).returncode == 0)
        self.assertEqual(self.limits_of(home, {"cpu": "100m", "memory": "300Mi"}), {"cpu": "500m", "memory": "300Mi"})
        self.assertEqual(self.limits_of(home, {"cpu": "600m", "memory": "128Mi"}), {"cpu": "600m", "memory": "256Mi"})

    def test_a_namespace_that_demands_limits_gets_them(self) -> None:
        self.kubectl("create", "quota", "cpus", "--hard=limits.cpu=8")
        limits = [{"type": "Container", "default": {"memory": "256Mi"}}]
        self.cluster.create(self.namespace, "v1", "LimitRange", "small", spec={"limits": limits})
        home = self.home_with_engine()
        self.assertEqual(self.limits_of(home, {"cpu": "100m", "memory": "128Mi"}), {"cpu": "1", "memory": "256Mi"})
        self.assertEqual(self.limits_of(home, {"cpu": "100m", "memory": "300Mi"}), {"cpu": "1", "memory": "300Mi"})

    def test_labels_select_a_class_and_a_machine(self) -> None:
        home = self.home_with_engine()
        for node in NODES:
            labels = {"cloud.google.com/gke-accelerator": "nvidia-h100-80gb", HOST_LABEL: node}
            term = {"matchExpressions": [{"key": key, "operator": "In", "values": [labels[key]]} for key in labels]}
            affinity = {"nodeAffinity": {REQUIRED: {"nodeSelectorTerms": [term]}}}
            file = job_file("echo up; sleep 600", {"limits": {"nvidia.com/h100": 1}}, affinity=affinity)
            self.assertEqual([pod["nodeName"] for pod in self.pods_of(home, file)], [node])

    def test_the_pods_of_a_gang_attract_and_repel_each_other(self) -> None:
        home = self.home_with_engine()
        term = {"topologyKey": HOST_LABEL, "labelSelector": {"matchLabels": {"app": "train"}}}
        for rule, machines in [("podAffinity", 1), ("podAntiAffinity", 2)]:
            role = {"template": template("echo up; sleep 600", {"limits": GPU}, affinity={rule: {REQUIRED: [term]}})}
            spec = {"pytorchReplicaSpecs": {"Master": role, "Worker": role}}
            file = {"apiVersion": "kubeflow.org/v1", "kind": "PyTorchJob", "metadata": {"name": "a"}, "spec": spec}
            self.assertEqual(len({pod["nodeName"] for pod in self.pods_of(home, json.dumps(file))}), machines)
