"""The engine on real Kubernetes."""

import base64
import json
import time

from spillway_e2e.kubernetes.cluster import BUSYBOX, GPUS, ClusterTest
from spillway_e2e.long_log import DELIVERY_SECONDS, PRINTS_LONG_LOG, has_long_log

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
