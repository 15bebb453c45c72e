"""The engine and Job files on real Kubernetes."""

import base64
import json
import shutil
import time
from dataclasses import dataclass
from pathlib import Path

from spillway_e2e.harness import Site, write_cdi_file
from spillway_e2e.kubernetes.cluster import BUSYBOX, GPUS, ClusterTest
from spillway_e2e.long_log import DELIVERY_SECONDS, PRINTS_LONG_LOG, has_long_log

JOBS = sorted((Path(__file__).parent / "jobs").glob("*.yaml"))
WITH_OBJECTS = ["claim", "secret"]
# The settings that the Pod Security Standard `restricted` demands.
RESTRICTED = {
    "securityContext": {"runAsNonRoot": True, "runAsUser": 4321, "seccompProfile": {"type": "RuntimeDefault"}},
    "containers": [
        {
            "image": BUSYBOX,
            "securityContext": {
                "allowPrivilegeEscalation": False,
                "readOnlyRootFilesystem": True,
                "capabilities": {"drop": ["ALL"]},
            },
        }
    ],
}
# The first node asks the second for its user and its variables, through the remote shell.
GANG = """
other=$(sed -n '2s/ .*//p' "$SPILLWAY_HOSTFILE")
"$SPILLWAY_RSH" "$other" 'id -u; env | grep -c -e ENROL_TOKEN -e LD_LIBRARY_PATH -e COMPLETION_INDEX; hostname -i'
echo "$other"
ls /var/run/secrets 2>/dev/null
tr '\\0' '\\n' </proc/1/cmdline | head -n 1
"""
SAVES_ON_SIGTERM = """
[ "$SPILLWAY_EPOCH" = 3 ] && cat state && exit
trap 'sleep 2; echo "saved $SPILLWAY_EPOCH" | tee -a state; touch "$SPILLWAY_CHECKPOINT_FILE"; exit 0' TERM
echo started
while :; do sleep 0.1; done 2>/dev/null
"""


@dataclass
class Run:
    """One pod, or one attempt."""

    output: str
    exit_code: int


def in_order(runs: list[Run]) -> list[Run]:
    return sorted(runs, key=lambda run: run.output)


class JobFiles(ClusterTest):
    def runs_of_kubectl(self, name: str) -> list[Run]:
        def has_ended() -> bool:
            types = self.kubectl("get", "job", name, "--output=jsonpath={.status.conditions[*].type}").split()
            return "Complete" in types or "Failed" in types

        self.cluster.daemons.wait_until(f"{name} ends", has_ended)
        runs = []
        for pod in json.loads(self.kubectl("get", "pods", f"--selector=job-name={name}", "--output=json"))["items"]:
            [container] = pod["status"]["containerStatuses"]
            runs.append(
                Run(self.kubectl("logs", pod["metadata"]["name"]), container["state"]["terminated"]["exitCode"])
            )
        return in_order(runs)

    def runs_of_spillway(self, site: Site, jobs: list[str]) -> list[Run]:
        runs = []
        for job in jobs:
            ended = self.wait(site, job)
            self.assertIsNotNone(ended["exit_code"], site.run("job", "show", job))
            for epoch in range(1, ended["epoch"] + 1):
                runs.append(Run(site.run("job", "logs", job, f"--epoch={epoch}"), ended["exit_code"]))
        return in_order(runs)

    def create_objects(self) -> None:
        self.kubectl("create", "secret", "generic", "hub", "--from-literal=token=a$(B)c")
        self.kubectl("create", "configmap", "settings", "--from-literal=RATE=0.1")
        sets = self.cluster.add_volume() / "sets"
        sets.mkdir()
        (sets / "corpus").write_text("words\n")
        spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        self.cluster.create(self.namespace, "v1", "PersistentVolumeClaim", "data", spec=spec)

    def test_job_files_give_the_same_results_by_kubectl_on_an_engine_and_on_an_ordinary_node(self) -> None:
        self.create_objects()
        self.kubectl("create", *(f"--filename={file}" for file in JOBS))
        site = self.found()
        self.add_engine(site)
        on_engine = {file.stem: site.run("job", "run", "-o", "name", str(file)).split() for file in JOBS}
        expected = {file.stem: self.runs_of_kubectl(file.stem) for file in JOBS}
        for name, jobs in on_engine.items():
            with self.subTest(name, way="engine"):
                self.assertEqual(self.runs_of_spillway(site, jobs), expected[name])
        if not shutil.which("podman"):
            self.skipTest("an ordinary node needs Podman")
        ordinary = self.found()
        write_cdi_file(ordinary.directory, gpus=1)
        ordinary.add_node("n1", f"--cdi-dirs={ordinary.directory}", gpus=1)
        ordinary.add_node("n2", f"--cdi-dirs={ordinary.directory}", gpus=0)
        image = f"--image=docker-archive:{self.cluster.directory}/busybox.tar"
        for file in JOBS:
            with self.subTest(file.stem, way="ordinary node"):
                submitted = ordinary.call("job", "run", "-o", "name", image, str(file))
                if file.stem in WITH_OBJECTS:
                    self.assertEqual(submitted.returncode, 6)
                    self.assertRegex(submitted.stderr, r"`volumes\[\]\.(secret|persistentVolumeClaim)`")
                else:
                    self.assertEqual(self.runs_of_spillway(ordinary, submitted.stdout.split()), expected[file.stem])
        arguments = (JOBS[0].parent / "references.yaml").read_text().replace("command: [echo]", "")
        self.assertEqual(self.runs_of_spillway(ordinary, ordinary.submit(arguments, image)), expected["references"])
        self.assertIn("needs a `command`", site.call("job", "run", "-", stdin=arguments).stderr)


class Engines(ClusterTest):
    def test_a_gang_runs_in_busybox_without_root_and_leaves_nothing_behind(self) -> None:
        self.cluster.kubectl("label", "namespace", self.namespace, "pod-security.kubernetes.io/enforce=restricted")
        site = self.found()
        self.add_engine(site, template=RESTRICTED)
        flags = ["--nodes=2", f"--gpus-per-node={GPUS}", "--starts-on=first"]
        job = site.run("job", "run", "-o", "name", *flags, "--", "sh", "-c", GANG).strip()
        self.assertEqual(self.wait(site, job)["exit_code"], 0)
        self.wait_until_released(site)
        user, variables, own_address, listed_address, first_process = site.run("job", "logs", job).split()
        self.assertEqual([user, variables, first_process], ["4321", "0", "/.spillway/gpu-agent"])
        self.assertEqual(own_address, listed_address)

    def test_a_job_saves_and_restarts_after_its_pod_is_deleted_and_after_a_suspension(self) -> None:
        site = self.found()
        self.add_engine(site)
        job = self.start(site, SAVES_ON_SIGTERM, "--retries=1", "--checkpoint=state")
        self.wait_for_log(site, job, "started")
        self.kubectl("delete", "pods", "--all", "--wait=false")
        self.wait_for_log(site, job, "started", "--epoch=2")
        newest = max(self.objects("jobs"))
        self.kubectl("patch", newest, '--patch={"spec": {"suspend": true}}')
        ended = self.wait(site, job)
        self.assertEqual([ended["exit_code"], ended["epoch"]], [0, 3])
        self.wait_until_released(site)
        logs = [site.run("job", "logs", job, f"--epoch={epoch}") for epoch in [1, 2, 3]]
        self.assertEqual(logs, ["started\nsaved 1\n", "started\nsaved 2\n", "saved 1\nsaved 2\n"])

    def test_long_logs_outlive_a_pod_that_ends_and_one_that_is_killed(self) -> None:
        site = self.found("--node-lease=20s")
        self.add_engine(site)
        ended = self.start(site, PRINTS_LONG_LOG)
        self.wait(site, ended)
        self.wait_until_released(site)
        self.assertTrue(has_long_log(site, ended))

        killed = self.start(site, f"{PRINTS_LONG_LOG}; sleep 1000", "--retries=0")
        site.wait_until("the job has printed", lambda: has_long_log(site, killed))
        time.sleep(DELIVERY_SECONDS)
        [pod] = json.loads(self.kubectl("get", "pods", "--output=json"))["items"]
        self.cluster.kill_container(pod)
        self.assertEqual(self.wait(site, killed)["state"], "lost")
        self.wait_until_released(site)
        self.assertTrue(has_long_log(site, killed))

    def test_job_why_says_why_pods_wait_and_cancelling_removes_them(self) -> None:
        site = self.found()
        self.add_engine(site)
        self.kubectl("create", "quota", "gpus", "--hard=requests.nvidia.com/gpu=6")
        too_large = self.start(site, "true", "--cpus=4096")
        self.wait_for_reason(site, too_large, "is unschedulable: 0/2 nodes are available: 2 Insufficient cpu")
        over_quota = site.run("job", "run", "-o", "name", "--gpus=6", f"--image={BUSYBOX}", "--", "true").strip()
        self.wait_for_reason(site, over_quota, "exceeded quota: gpus")
        self.kubectl("patch", max(self.objects("jobs")), '--patch={"spec": {"suspend": true}}')
        self.wait_for_reason(site, over_quota, "is suspended")
        site.run("job", "cancel", too_large, over_quota)
        self.wait_until_released(site)
        refused = site.call("job", "run", f"--image={BUSYBOX}", "--mount=/data", "--", "true")
        self.assertIn("does not support `spec.run.mounts`", refused.stderr)

    def test_a_guest_gets_the_guest_template_and_returns_its_results(self) -> None:
        site = self.found("--lend=all=8", "--guests=isolated")
        self.add_engine(site, guest_template=RESTRICTED)
        home = self.found()
        home.join(site)
        check = ["job", "check", "--gpus=1", f"--image={BUSYBOX}", "--", "true"]
        home.wait_until("the engine's GPUs are known", lambda: home.call(*check).returncode == 0)
        upload = home.directory / "upload"
        upload.mkdir()
        (upload / "input").write_text("words\n")
        job = self.start(home, "(cat input; id -u) >result", f"--upload={upload}", "--outputs=result")
        ended = self.wait(home, job)
        self.assertEqual([ended["exit_code"], ended["host"]], [0, site.name])
        home.run("job", "cp", f"{job}:result", str(upload))
        self.assertEqual((upload / "result").read_text(), "words\n4321\n")
        self.wait_until_released(site)

    def test_a_secret_reaches_a_restricted_pod_and_no_object(self) -> None:
        site = self.found()
        self.add_engine(site, template=RESTRICTED)
        value = "only-for-this-test"
        site.run("secret", "set", "TOKEN", stdin=value)
        script = 'echo "$TOKEN $(cat "$KEY")" | tr a-z A-Z; exec sleep 1000'
        job = self.start(site, script, "--secret=TOKEN", "--secret=TOKEN,file=key,env=KEY")
        site.wait_until("the job prints", lambda: site.run("job", "logs", job, check=False).count(value.upper()) == 2)
        objects = self.kubectl("get", "pods,jobs,secrets", "--output=json")
        self.assertNotIn(value, objects)
        self.assertNotIn(base64.b64encode(value.encode()).decode(), objects)
        site.run("job", "cancel", job)
        self.wait_until_released(site)
