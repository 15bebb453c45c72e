"""The engine under faults that take minutes."""

import os
import random
import signal
import time
from pathlib import Path

from spillway_e2e.key_rotation.lab import await_all, prepare, rotate
from spillway_e2e.kubernetes.cluster import ClusterTest

# A second copy leaves a trace. No fault of these tests may restart a job, so the lock is never released.
EXCLUSIVE_WORK = """
cd /shared
mkdir "lock-$SPILLWAY_ARRAY_INDEX" || echo "$SPILLWAY_ARRAY_INDEX" >>two-copies
echo "$SPILLWAY_ARRAY_INDEX" >>started
sleep {seconds}
echo "$SPILLWAY_ARRAY_INDEX" >>finished
"""


def with_shared_folder(path: Path) -> object:
    return {
        "volumes": [{"name": "shared", "hostPath": {"path": str(path)}}],
        "containers": [{"volumeMounts": [{"name": "shared", "mountPath": "/shared"}]}],
    }


class Failures(ClusterTest):
    def setUp(self) -> None:
        super().setUp()
        self.shared = self.cluster.directory / self.namespace
        self.shared.mkdir()

    def test_a_pod_outlasts_a_new_key_and_a_restart_of_the_engine(self) -> None:
        site = self.found()
        engine = self.add_engine(site, template=with_shared_folder(self.shared))
        job = self.start(site, "touch /shared/started; until [ -e /shared/done ]; do sleep 1; done")
        site.wait_until("it starts", (self.shared / "started").exists)
        prepare(site)
        rotate(site)
        await_all(site)
        engine.restart("connected to a controller")
        later = self.start(site, "touch /shared/done")
        for ended in [self.wait(site, later), self.wait(site, job)]:
            self.assertEqual([ended["exit_code"], ended["epoch"]], [0, 1])

    def test_one_copy_runs_to_its_end_while_its_kubelet_is_dead_and_its_node_is_deleted(self) -> None:
        site = self.found()
        self.add_engine(site, template=with_shared_folder(self.shared))
        job = self.start(site, EXCLUSIVE_WORK.format(seconds=200))
        site.wait_until("it starts", (self.shared / "started").exists)
        node = self.kubectl("get", "pods", "--output=jsonpath={.items[0].spec.nodeName}")
        kubelet = self.cluster.programs[f"kubelet-{node}"]
        kubelet.stop(signal.SIGKILL)
        time.sleep(60)
        self.cluster.kubectl("delete", "node", node)
        time.sleep(120)
        self.assertEqual(self.objects("pods"), [], "Kubernetes has given the pod up")
        ended = self.wait(site, job)
        kubelet.start()
        self.cluster.add_gpus(node)
        self.assertEqual([ended["exit_code"], ended["epoch"]], [0, 1])
        self.assertEqual([(self.shared / name).read_text() for name in ["started", "finished"]], ["0\n", "0\n"])
        self.wait_until_released(site, seconds=120)

    def test_fifty_jobs_finish_while_the_api_server_the_engine_and_the_leader_fail(self) -> None:
        site = self.found(controllers=3)
        engine = self.add_engine(site, nodes_max=8, template=with_shared_folder(self.shared))
        jobs = self.start(site, EXCLUSIVE_WORK.format(seconds=8), "--array=50").split()
        seed = int(os.environ.get("SEED") or random.randrange(1_000_000))
        rng = random.Random(seed)
        finished = self.shared / "finished"
        finished.touch()
        faults = 0
        while len(set(finished.read_text().split())) < len(jobs):
            self.assertLess(faults, 200, "the jobs make no progress")
            time.sleep(rng.uniform(5, 15))
            victims = [lambda: self.cluster.programs["apiserver"], lambda: engine, site.leader]
            victims[faults % len(victims)]().interrupt(rng)
            faults += 1
        self.cluster.wait_until("get", "--raw", "/readyz")
        self.assertEqual([self.wait(site, job)["exit_code"] for job in jobs], [0] * 50)
        self.assertFalse((self.shared / "two-copies").exists())
        self.assertEqual(len(finished.read_text().split()), 50)
        self.wait_until_released(site, seconds=120)
        print(f"SEED={seed}: {faults} faults, {len((self.shared / 'started').read_text().split())} starts")
