"""What a pod leaves on real Kubernetes."""

import json
import os
import subprocess
import time

from spillway_e2e import delivery
from spillway_e2e.kubernetes.cluster import ClusterTest


class Deliveries(ClusterTest):
    def setUp(self) -> None:
        super().setUp()
        self.shared = self.cluster.add_volume("ReadWriteMany")
        spec = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "8Gi"}}}
        self.cluster.create(self.namespace, "v1", "PersistentVolumeClaim", "work", spec=spec)
        self.site = self.found("--lend=all=8")
        self.engine = self.add_engine(self.site, "--shared-claim=work", guest_template={})

    def evict_all(self, grace_seconds: int) -> None:
        """Returns when the pods are gone."""
        pods = self.objects("pods")
        for name in [pod.removeprefix("pod/") for pod in pods]:
            options = {"gracePeriodSeconds": grace_seconds}
            body = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}, "deleteOptions": options}
            path = f"/api/v1/namespaces/{self.namespace}/pods/{name}/eviction"
            self.cluster.kubectl("create", f"--raw={path}", "--filename=-", stdin=json.dumps(body))
        self.site.wait_until("the pods are gone", lambda: not set(pods) & set(self.objects("pods")))

    def wait_until_clean(self) -> None:
        self.wait_until_released(self.site)
        self.assertEqual(list(self.shared.glob("*/*")), [])

    def test_a_gib_of_results_arrives_after_the_time_limit_and_an_eviction(self) -> None:
        job = self.start(self.site, delivery.WRITES_A_GIB, "--time=1m", "--outputs=out")
        # `job wait` would wait for the results too.
        self.site.wait_until("the job times out", lambda: self.site.job(job)["state"] == "timeout")
        self.evict_all(1)
        self.assertTrue(delivery.has_the_gib(self.site, job))
        self.wait_until_clean()

    def test_a_checkpoint_that_misses_the_grace_period_starts_the_next_attempt(self) -> None:
        job = self.start(self.site, "SAVE_SECONDS=4.3" + delivery.SAVES_ON_SIGTERM, "--checkpoint=state")
        delivery.wait_for_files(self.site, self.shared, "work/ready")
        self.evict_all(5)
        free_at = time.time()
        ended = self.wait(self.site, job)
        self.assertEqual([ended["epoch"], ended["exit_code"]], [2, 0], self.site.run("job", "show", job))
        seconds = delivery.report("the next attempt starts", ended["started_ms"] / 1000 - free_at)
        self.wait_until_clean()
        self.assertIn("saved", self.site.run("job", "logs", job, "--epoch=1"))
        self.assertLess(seconds, delivery.RESTART_SECONDS_MAX)

    def test_a_restricted_guest_gang_that_finishes_during_a_cut_and_is_evicted_runs_once(self) -> None:
        self.cluster.kubectl("label", "namespace", self.namespace, "pod-security.kubernetes.io/enforce=restricted")
        home = self.found()
        home.join(self.site)
        check = ["job", "check", "--gpus=1", "--image=busybox", "--", "true"]
        home.wait_until("the engine's GPUs are known", lambda: home.call(*check).returncode == 0)
        job = self.start(home, delivery.FINISHES_ON_DEMAND, "--nodes=2", "--outputs=out")
        delivery.wait_for_files(home, self.shared, "work/ready", 2)
        self.site.controllers[0].stop()
        delivery.finish(home, self.shared, 2)
        self.evict_all(1)
        self.site.controllers[0].start()
        home.wait_until("a delivery starts", lambda: "starting a delivery" in self.engine.log.read_text())
        self.engine.restart("the engine runs")
        ended = self.wait(home, job)
        self.assertEqual([ended["epoch"], ended["exit_code"]], [1, 0], home.run("job", "show", job))
        self.assertEqual(delivery.in_results(home, job, "cat 0 1"), "1\n1\n")
        self.wait_until_clean()
        self.assertIn("last words", home.run("job", "logs", job))

    def test_a_job_sees_only_its_own_folder_and_removes_empty_ones(self) -> None:
        for name in ["spillway-empty", "spillway-other/node-1"]:
            (self.shared / name).mkdir(parents=True)
        for folder in self.shared.iterdir():
            os.utime(folder, (0, 0))
        job = self.start(self.site, "find /.spillway -name 'node-*' | wc -l")
        self.wait(self.site, job)
        self.assertEqual(self.site.run("job", "logs", job).strip(), "1")
        self.assertEqual([(self.shared / it).exists() for it in ["spillway-empty", "spillway-other"]], [False, True])

        mounts = [{"name": "all", "mountPath": "/all"}]
        pod = {
            "restartPolicy": "Never",
            "containers": [{"name": "job", "image": "busybox", "command": ["true"], "volumeMounts": mounts}],
            "volumes": [{"name": "all", "persistentVolumeClaim": {"claimName": "work"}}],
        }
        file = {"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "a"}, "spec": {"template": {"spec": pod}}}
        [job] = self.site.submit(json.dumps(file))
        self.assertEqual(self.wait(self.site, job)["state"], "refused")
        self.assertIn("no job may use the claim", self.site.run("job", "show", job))

        (self.site.directory / "guest_template").write_text(json.dumps({"spec": file["spec"]}))
        refused = subprocess.run(self.engine.command, capture_output=True, text=True, check=False)
        self.assertIn("a template mounts `work`", refused.stderr)
