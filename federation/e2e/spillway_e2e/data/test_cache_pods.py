"""Data sets in pods, and the input cache of a Kubernetes engine."""

from spillway_e2e.data.lab import write_files
from spillway_e2e.harness import Site
from spillway_e2e.kubernetes.cluster import ClusterTest

DATA = ["--account=lab", "--data=lab/set:data"]


class Pods(ClusterTest):
    def site_with_data(self, *engine_flags: str) -> Site:
        site = self.found()
        self.add_engine(site, *engine_flags)
        for account in ["lab", "other"]:
            site.run("quota", "set", account, "--max=64")
        write_files(site.directory / "set", 1, 5_000_000)
        site.run("data", "push", str(site.directory / "set"), "lab/set")
        return site

    def test_a_pod_has_space_for_its_copy(self) -> None:
        site = self.site_with_data()
        job = self.start(site, "wc -c data/0/0; sleep 1000", *DATA, "--disk=2Mi")
        self.wait_for_log(site, job, "5000000")
        path = "{.items[0].spec.containers[0].resources.requests.ephemeral-storage}"
        self.assertEqual(self.kubectl("get", "pods", f"--output=jsonpath={path}"), "7Mi")
        site.run("job", "cancel", job)
        self.wait_until_released(site)

    def test_a_pod_runs_the_setup_step_without_a_cache_folder(self) -> None:
        site = self.site_with_data()
        job = self.start(site, "cat /tmp/made", "--setup=echo ${XDG_CACHE_HOME-none} >/tmp/made")
        self.assertEqual(self.wait(site, job)["exit_code"], 0)
        self.assertEqual(site.run("job", "logs", job), "none\n")
        failed = self.wait(site, self.start(site, "true", "--setup=exit 7"))
        self.assertEqual([failed["cause"], failed["exit_code"]], ["setup", 7])

    def test_only_the_pods_of_one_account_share_a_cache(self) -> None:
        self.cluster.add_volume("ReadWriteMany")
        spec = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "8Gi"}}}
        self.cluster.create(self.namespace, "v1", "PersistentVolumeClaim", "work", spec=spec)
        site = self.site_with_data("--shared-claim=work", "--input-cache-size=1Gi")
        outputs = []
        for flags in [DATA, DATA, ["--account=other"]]:
            job = self.start(site, "find /.spillway -path '*/files/0/0' -exec stat -c '%s %y' {} +", *flags)
            self.assertEqual(self.wait(site, job)["exit_code"], 0)
            outputs.append(site.run("job", "logs", job))
        self.assertIn("5000000", outputs[0])
        self.assertEqual(outputs[1:], [outputs[0], ""])
