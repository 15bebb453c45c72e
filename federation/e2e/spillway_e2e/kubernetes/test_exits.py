"""Pods that Kubernetes ends after their job has started. The sites have the default node lease of five minutes."""

import json
import time
from typing import Any

from spillway_e2e.harness import Site
from spillway_e2e.kubernetes.cluster import BUSYBOX, ClusterTest

# Files in memory belong to no process, so the kernel kills the agent. With cgroup v2 it always does.
FILLS_SHARED_MEMORY = "cat /dev/zero >/dev/shm/fill"
LARGE_SHARED_MEMORY = {
    "volumes": [{"name": "shm", "emptyDir": {"medium": "Memory"}}],
    "containers": [{"volumeMounts": [{"name": "shm", "mountPath": "/dev/shm"}]}],
}
SMALL_SCRATCH = {
    "volumes": [{"name": "scratch", "emptyDir": {"sizeLimit": "1Mi"}}],
    "containers": [{"volumeMounts": [{"name": "scratch", "mountPath": "/scratch"}]}],
}


def causes(job: Any) -> list[str]:
    return [attempt["cause"] for attempt in job["attempts"]]


class Exits(ClusterTest):
    def running_pods(self) -> list[str]:
        running = "--field-selector=status.phase=Running"
        return self.kubectl("get", "pods", running, "--output=jsonpath={.items[*].metadata.name}").split()

    def evict(self, pod: str) -> None:
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        body = json.dumps({**eviction, "deleteOptions": {"gracePeriodSeconds": 1}})
        path = f"/api/v1/namespaces/{self.namespace}/pods/{pod}/eviction"
        self.cluster.kubectl("create", f"--raw={path}", "--filename=-", stdin=body)

    def check_memory_kill(self, site: Site, command: str) -> None:
        job = self.start(site, f"echo loading; sleep 2; date +%s; {command}", "--memory=300Mi")
        self.assertEqual(causes(self.wait(site, job)), ["memory-limit"], site.run("job", "show", job))
        self.assertIn("OOMKilled", site.run("job", "show", job))
        [first, last] = site.run("job", "logs", job).split()
        seconds = time.time() - int(last)
        print(f"{command}: the cause and the log after {seconds:.0f} s")
        self.assertEqual(first, "loading")
        self.assertLess(seconds, 30)

    def test_a_task_is_killed_for_its_memory(self) -> None:
        site = self.found()
        self.add_engine(site)
        self.check_memory_kill(site, "dd if=/dev/zero of=/dev/null bs=1000M")

    def test_a_guest_is_killed_for_its_memory_together_with_its_agent(self) -> None:
        site = self.found("--lend=all=8", "--guests=isolated")
        self.add_engine(site, guest_template=LARGE_SHARED_MEMORY)
        home = self.found()
        home.join(site)
        check = ["job", "check", "--gpus=1", f"--image={BUSYBOX}", "--", "true"]
        home.wait_until("the engine's GPUs are known", lambda: home.call(*check).returncode == 0)
        self.check_memory_kill(home, FILLS_SHARED_MEMORY)

    def test_exceeded_storage_is_the_exit_of_a_job_and_of_a_gang(self) -> None:
        site = self.found()
        self.add_engine(site, template=SMALL_SCRATCH)
        script = '[ "${{RANK:-0}}" = {} ] && fallocate -l {} /{}/fill; sleep 600'
        command = ["sh", "-c", script.format(0, 2**21, "scratch")]
        pod = {"restartPolicy": "Never", "containers": [{"name": "main", "image": BUSYBOX, "command": command}]}
        spec = {"backoffLimit": 1, "template": {"spec": pod}}
        file = site.directory / "job.yaml"
        file.write_text(json.dumps({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "a"}, "spec": spec}))
        retried = site.run("job", "run", "-o", "name", str(file)).strip()
        gang = self.start(site, script.format(1, 2**21, "scratch"), "--nodes=2")
        large = self.start(site, script.format(0, 2**30, ".spillway"), "--disk=1Mi")
        for job, attempts, words in [(retried, 2, "EmptyDir"), (gang, 1, "EmptyDir"), (large, 1, "ephemeral")]:
            self.assertEqual(causes(self.wait(site, job)), ["disk-limit"] * attempts, site.run("job", "show", job))
            self.assertIn(words, site.run("job", "show", job))

    def test_an_evicted_gang_restarts_at_once_even_if_its_agents_are_killed(self) -> None:
        site = self.found()
        self.add_engine(site)
        script = '[ "$SPILLWAY_EPOCH" = 2 ] && trap "" TERM; echo "attempt $SPILLWAY_EPOCH"; sleep 600'
        job = self.start(site, script, "--retries=1", "--nodes=2")
        self.wait_for_log(site, job, "attempt 1")
        for epoch in [1, 2]:
            site.wait_until("both pods run", lambda: len(self.running_pods()) == 2)
            pods = self.running_pods()
            self.assertIn(f"attempt {epoch}\n", self.kubectl("logs", pods[0], "--container=job"))
            for pod in pods:
                self.evict(pod)
            evicted_at = time.time()
            self.wait_for_log(site, job, f"attempt {epoch + 1}")
            seconds = site.job(job)["attempts"][epoch]["started_ms"] / 1000 - evicted_at
            print(f"attempt {epoch + 1} starts {seconds:.0f} s after the eviction")
            self.assertLess(seconds, 25)
        self.assertEqual(causes(site.job(job)), ["evicted", "evicted", None])
        self.assertGreaterEqual(site.run("job", "show", job).count("EvictionByEvictionAPI"), 2)
