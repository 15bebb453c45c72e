"""The objects that the engine creates on real Kubernetes, and distributed training in its pods."""

import json
import os
import subprocess
from pathlib import Path
from typing import Any

from spillway_e2e.harness import Site
from spillway_e2e.kubernetes.cluster import AGENT_IMAGE, BUSYBOX, GPUS, REQUIRED_RULES, ClusterTest

ALL_KINDS = "jobs,pods,secrets,services,networkpolicies"
TRAINING = """
import torch, torch.distributed as dist
dist.init_process_group("gloo")
batch = torch.ones(32 << 20).share_memory_()
dist.all_reduce(batch[:1])
print("sum", int(batch[0]), flush=True)
dist.destroy_process_group()
"""
TORCHRUN = f"""
torchrun --nproc-per-node=1 --rdzv-backend=c10d --rdzv-endpoint=$MASTER_ADDR:29400 --no-python python -c '{TRAINING}'
"""
# The first node connects to the second by its short host name.
GREETS_BY_NAME = """
id -u
[ "$RANK" = 1 ] && exec nc -l -p 7000 -e echo hello
for try in $(seq 20); do nc "$(hostname | sed 's/0$/1/')" 7000 && exit; sleep 0.5; done
exit 1
"""


def with_pytorch() -> dict[str, Any]:
    """A template that mounts PyTorch and the C library, in place of an image of several GB."""
    trainers = os.environ["TRAINERS"]
    paths = [path for path in [trainers, "/lib", "/lib64"] if Path(path).exists()]
    volumes = [{"name": f"v{nth}", "hostPath": {"path": path}} for nth, path in enumerate(paths)]
    mounts = [{"name": f"v{nth}", "mountPath": path, "readOnly": True} for nth, path in enumerate(paths)]
    variables = [{"name": "PATH", "value": f"{trainers}/bin:/bin"}]
    return {"volumes": volumes, "containers": [{"volumeMounts": mounts, "env": variables}]}


class Training(ClusterTest):
    def train(self, script: str) -> Site:
        site = self.found()
        self.add_engine(site, template=with_pytorch())
        flags = ["--nodes=2", f"--gpus-per-node={GPUS}", f"--image={BUSYBOX}"]
        job = site.run("job", "run", "-o", "name", *flags, "--", "sh", "-c", script).strip()
        self.assertEqual(self.wait(site, job)["exit_code"], 0, site.run("job", "logs", job))
        self.assertIn("sum 2", site.run("job", "logs", job))
        return site

    def test_torchrun_meets_by_host_names(self) -> None:
        self.train(f"unset PET_LOCAL_ADDR{TORCHRUN}")

    def test_torchrun_works_with_the_smallest_role_and_doctor_names_the_missing_rights(self) -> None:
        self.engine_rules = REQUIRED_RULES
        advice = self.train(TORCHRUN).run("doctor", check=False)
        for resource in ["secrets", "services", "events"]:
            self.assertIn(f"{resource} is forbidden", advice)

    def test_a_gang_runs_in_a_restricted_namespace_without_a_template_and_leaves_no_object(self) -> None:
        self.cluster.kubectl("label", "namespace", self.namespace, "pod-security.kubernetes.io/enforce=restricted")
        site = self.found()
        self.add_engine(site, "--network-policies")
        job = self.start(site, GREETS_BY_NAME, "--nodes=2")
        self.assertEqual(self.wait(site, job)["exit_code"], 0, site.run("job", "logs", job))
        self.assertRegex(site.run("job", "logs", job), "(?s)65534.*hello")
        site.wait_until("no object remains", lambda: not self.objects(ALL_KINDS), seconds=60)


class Objects(ClusterTest):
    def add_namespace(self, suffix: str) -> str:
        name = f"{self.namespace}-{suffix}"
        self.cluster.kubectl("create", "namespace", name)
        removal = ["delete", "jobs,pods", "--all", "--grace-period=1", "--wait=false"]
        self.addCleanup(self.cluster.kubectl, f"--namespace={name}", *removal)
        self.allow_engine(name)
        return name

    def object_of(self, site: Site, kind: str, job: str) -> Any:
        command = ["get", kind, "--all-namespaces", f"--selector=spillway/job={job}"]
        site.wait_until(f"the job has a {kind}", lambda: self.cluster.kubectl(*command, "--output=name"), seconds=60)
        [found] = json.loads(self.cluster.kubectl(*command, "--output=json"))["items"]
        return found

    def test_accounts_and_guests_get_their_own_namespaces_and_policies(self) -> None:
        vision = self.add_namespace("vision")
        guests = self.add_namespace("guests")
        site = self.found("--lend=all=8")
        home = self.found()
        flags = [f"--account-namespace=lab={vision}", f"--account-namespace=@{home.name}={guests}"]
        self.add_engine(site, *flags, "--network-policies", guest_template={})
        home.join(site)
        check = ["job", "check", "--gpus=1", f"--image={BUSYBOX}", "--", "true"]
        home.wait_until("the engine's GPUs are known", lambda: home.call(*check).returncode == 0)
        tenants = set()
        for origin, user, account, namespace in [
            (site, "ada", "lab/vision", vision),
            (home, "ada", "lab/vision", guests),
            (home, "bob", "speech", guests),
        ]:
            job = self.start(origin, "echo started; exec sleep 1000", self.add_user(origin, user, account))
            pod = self.object_of(site, "pod", job)
            self.wait_for_log(origin, job, "started")
            labels = pod["metadata"]["labels"]
            self.assertEqual(pod["metadata"]["namespace"], namespace)
            self.assertEqual([labels["spillway/user"], labels["spillway/account"]], [user, account.replace("/", "_")])
            [token] = [it for it in pod["spec"]["containers"][0]["env"] if it["name"] == "SPILLWAY_ENROL_TOKEN"]
            self.assertNotIn("value", list(token))
            peer = {"podSelector": {"matchLabels": {"spillway/tenant": labels["spillway/tenant"]}}}
            self.assertEqual(self.object_of(site, "networkpolicy", job)["spec"]["ingress"], [{"from": [peer]}])
            tenants.add(labels["spillway/tenant"])
        self.assertEqual(len(tenants), 3)

        self.cluster.kubectl(f"--namespace={vision}", "delete", "rolebinding", "engine")
        site.wait_until("doctor names the namespace", lambda: vision in site.run("doctor", check=False), seconds=60)
        self.assertEqual(self.wait(site, self.start(site, "true"))["exit_code"], 0)

    def test_a_pod_requests_the_named_resources_and_is_deleted_as_an_orphan(self) -> None:
        site = self.found()
        self.add_engine(site, "--gpu-resource=nvidia.com/gpu.shared", "--per-gpu=memory=1Gi")
        job = site.run("job", "run", "-o", "name", "--gpus=2", "--disk=3Gi", f"--image={BUSYBOX}", "--", "true").strip()
        pod = self.object_of(site, "pod", job)
        expected = {"nvidia.com/gpu.shared": "2", "memory": "2Gi", "ephemeral-storage": "3Gi"}
        self.assertEqual(pod["spec"]["containers"][0]["resources"]["requests"], expected)
        self.assertEqual(pod["metadata"]["annotations"]["karpenter.sh/do-not-disrupt"], "true")
        self.assertEqual(pod["metadata"]["labels"]["sidecar.istio.io/inject"], "false")
        self.kubectl("delete", "jobs", "--all", "--cascade=orphan")
        site.run("job", "cancel", job)
        self.wait_until_released(site, seconds=90)

    def test_the_dry_run_stops_an_engine_that_could_start_no_job(self) -> None:
        command = ["gpu-agent", "engine", "kubernetes", f"--dir={self.new_site().directory}", "--max-nodes=1"]
        command += ["--declare=h100:8", f"--agent-image={AGENT_IMAGE}"]
        for cause, flags in {
            'namespaces "lm" not found': ["--namespace=lm"],
            "must be a standard resource": [f"--namespace={self.namespace}", "--gpu-resource=gpu"],
        }.items():
            ended = subprocess.run([*command, *flags], capture_output=True, text=True, check=False)
            self.assertNotEqual(ended.returncode, 0)
            self.assertIn(cause, ended.stderr.partition("no job can start")[2])
