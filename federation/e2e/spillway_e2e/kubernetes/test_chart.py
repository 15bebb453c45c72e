"""The Helm chart on real Kubernetes."""

import gzip
import json
import os
import shutil
import subprocess
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

from spillway_e2e.harness import REPOSITORY, Site
from spillway_e2e.kubernetes import images
from spillway_e2e.kubernetes.cluster import NODES, ClusterTest

CHART = REPOSITORY / "deploy/helm/spillway"
IMAGE = "lab.test/spillway:1"
PODS = ["controller-0", "controller-1", "controller-2", "store-0", "store-1", "web-0", "engine-0"]
# A pod without a request gets almost no processor time on a busy machine.
BUSY_MACHINE = ["controller.electionTimeout=2s", "controller.resources.requests.cpu=700m"]
BUSY_MACHINE += [f"{component}.resources.requests.cpu=250m" for component in ["store", "web", "engine"]]
EXEC = ["kubectl", "--namespace=spillway", "exec"]
WAITS_FOR_SIGNAL = "trap 'cp input result; exit 0' USR1; echo $$ >/tmp/pid; echo started; while :; do sleep 1; done"


def has_two_copies(site: Site) -> bool:
    stores = site.items("store", "ls")
    return sum(it["state"] == "up" and not it["single_copy_folders"] for it in stores) == 2


class Chart(ClusterTest):
    def setUp(self) -> None:
        super().setUp()
        archive = self.cluster.directory / "spillway.tar"
        images.write_image(archive, IMAGE, gzip.decompress(Path(os.environ["IMAGE"]).read_bytes()))
        for node in NODES:
            self.cluster.load(node, archive)
        for _ in PODS:
            self.cluster.add_volume()
        self.cluster.kubectl("create", "namespace", "spillway")
        self.addCleanup(self.cluster.kubectl, "delete", "namespace", "spillway")
        self.cluster.kubectl("label", "namespace", "spillway", "pod-security.kubernetes.io/enforce=restricted")

    def own(self, *arguments: str, stdin: str = "") -> str:
        return self.cluster.kubectl("--namespace=spillway", *arguments, stdin=stdin)

    def helm(self, verb: str, *flags: str) -> None:
        values = f"--set=image={IMAGE},engine.namespace={self.namespace},engine.declare=h100:8,engine.maxNodes=16"
        command = ["helm", verb, "berlin", str(CHART), "-n", "spillway", "--create-namespace", "--wait", values, *flags]
        command += [f"--set={value}" for value in BUSY_MACHINE]
        if subprocess.run(command, stdout=subprocess.DEVNULL, check=False).returncode != 0:
            self.fail(
                self.own("get", "pods") + self.own("logs", "--selector=app.kubernetes.io/name=spillway", "--prefix")
            )

    def admin_token(self, controller: int) -> str:
        return self.own("exec", f"berlin-controller-{controller}", "--", "federation", "user", "token", "admin")

    def recreate(self, pod: str) -> None:
        self.own("delete", "pod", f"berlin-{pod}")
        self.wait_until_ready(pod)

    def wait_until_ready(self, pod: str) -> None:
        self.cluster.wait_until("--namespace=spillway", "wait", "--for=condition=Ready", f"pod/berlin-{pod}")

    def stop_all(self, component: str) -> None:
        self.own("scale", "statefulset", f"berlin-{component}", "--replicas=0")
        self.own("wait", "--for=delete", "pod", f"--selector=app.kubernetes.io/component={component}", "--timeout=120s")

    def erase_volume(self, pod: str) -> Path:
        volume = self.own("get", "pvc", f"data-berlin-{pod}", "--output=jsonpath={.spec.volumeName}")
        path = Path(self.own("get", "pv", volume, "--output=jsonpath={.spec.hostPath.path}"))
        for entry in path.iterdir():
            shutil.rmtree(entry) if entry.is_dir() else entry.unlink()
        return path

    def start_with_empty_volume(self, site: Site) -> None:
        self.own("scale", "statefulset", "berlin-controller", "--replicas=3")
        logs = "kubectl --namespace=spillway logs berlin-controller-0"
        site.wait_until("it refuses to found a site", lambda: "is empty, but" in subprocess.getoutput(logs))

    def run_script(self, controller: int, *arguments: str, stdin: bytes) -> None:
        """Runs the chart's script in a controller's pod, and waits until that pod is ready."""
        script = ["sh", "/etc/spillway/chart/controller", *arguments]
        subprocess.run([*EXEC, "--stdin", f"berlin-controller-{controller}", "--", *script], input=stdin, check=True)
        self.wait_until_ready(f"controller-{controller}")

    def check_result(self, site: Site, job: str, folder: Path) -> None:
        ended = self.wait(site, job)
        self.assertEqual([ended["exit_code"], ended["epoch"], ended["host"]], [0, 1, "berlin"])
        site.run("job", "cp", f"{job}:result", str(folder))
        self.assertEqual((folder / "result").read_text(), "words\n")
        (folder / "result").unlink()

    def test_a_site_survives_an_upgrade_the_loss_of_each_pod_and_a_reinstallation(self) -> None:
        self.helm("install", "--set=store.replicas=1")
        site = self.new_site()
        site.run("login", "-", stdin=self.admin_token(0))
        self.assertEqual([site.voters(), site.node_states()], [3, {"kubernetes": "ready"}])
        web = self.own("get", "service", "berlin-web", "--output=jsonpath={.spec.clusterIP}")
        self.assertEqual(build_opener(ProxyHandler({})).open(f"http://{web}:7170/api/v1/openapi.json").status, 200)
        upload = site.directory / "upload"
        upload.mkdir()
        (upload / "input").write_text("words\n")
        files = [f"--upload={upload}", "--outputs=result"]
        job = self.start(site, WAITS_FOR_SIGNAL, *files)
        self.wait_for_log(site, job, "started")

        lending = ["--set=site.lend={all=8}", "--set-json=engine.guestTemplate={}"]
        self.helm("upgrade", *lending, "--set=store.max=80Gi")
        site.wait_until("the added store has the upload", lambda: has_two_copies(site))
        for pod in PODS:
            self.recreate(pod)
        [pod] = self.objects("pods")
        self.kubectl("exec", pod, "--container=job", "--", "sh", "-c", "kill -USR1 $(cat /tmp/pid)")
        self.check_result(site, job, upload)

        peer = self.found()
        peer.join(site)
        peer.wait_until("it sees the GPUs", lambda: peer.call("job", "check", "--gpus=1", "--", "true").returncode == 0)
        self.check_result(peer, self.start(peer, "cp input result", *files), upload)

        subprocess.run(["helm", "uninstall", "berlin", "-n", "spillway", "--wait"], check=True)
        self.helm("install", *lending)
        self.check_result(site, job, upload)
        self.replace_first_controller(site)

    def replace_first_controller(self, site: Site) -> None:
        self.stop_all("controller")
        path = self.erase_volume("controller-0")
        self.start_with_empty_volume(site)
        self.assertFalse((path / "controller").exists())
        self.wait_until_ready("controller-1")
        self.run_script(0, "replace", "c1", stdin=self.admin_token(1).encode())
        self.assertEqual(site.voters(), 3)

    def test_results_survive_the_loss_of_all_controllers_and_one_store(self) -> None:
        backups = self.cluster.add_volume("ReadWriteMany")
        claim = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
        self.cluster.create("spillway", "v1", "PersistentVolumeClaim", "backups", spec=claim)
        short_recovery = "--set=site.initFlags={--node-lease=60s,--loan-term=60s}"
        self.helm("install", "--set=controller.backups.claim=backups", short_recovery)
        site = self.new_site()
        site.run("login", "-", stdin=self.admin_token(0))
        key = subprocess.check_output([*EXEC, "berlin-controller-0", "--", "tar", "-cC/data/controller", "authority"])
        older = self.start(site, "echo words >result", "--outputs=result")
        folder = site.directory / "copy"
        folder.mkdir()
        self.check_result(site, older, folder)
        self.recreate("controller-0")
        site.wait_until("each start has made a backup", lambda: len(list(backups.glob("*.spillway-backup"))) == 2)
        newer = self.start(site, "echo words >result", "--outputs=result")
        self.check_result(site, newer, folder)
        site.wait_until("both stores have the results", lambda: has_two_copies(site))
        self.wait_until_released(site)

        self.stop_all("controller")
        self.stop_all("store")
        for pod in ["controller-0", "controller-1", "controller-2", "store-0"]:
            self.erase_volume(pod)
        self.own("scale", "statefulset", "berlin-store", "--replicas=2")
        self.start_with_empty_volume(site)
        self.run_script(0, "restore", f"/backups/{max(backups.glob('*.spillway-backup')).name}", stdin=key)
        for controller in [1, 2]:
            self.run_script(controller, "add", stdin=self.admin_token(0).encode())

        restored = self.new_site()
        restored.run("login", "-", stdin=self.admin_token(0))
        self.assertEqual(restored.voters(), 3)
        self.check_result(restored, older, folder)
        restored.wait_until("the newer result is listed", lambda: restored.items("store", "recovered", "ls"))
        restored.run("store", "recovered", "cp", newer, str(folder))
        self.assertEqual((folder / "result").read_text(), "words\n")
        restored.run("audit", "verify")
        self.replace_first_store(restored)

    def replace_first_store(self, site: Site) -> None:
        site.run("store", "rm", "berlin-store-0", "--force")
        patch = json.dumps({"stringData": {"store": self.admin_token(0)}})
        self.own("patch", "secret", "berlin-bootstrap", "--patch-file=/dev/stdin", stdin=patch)
        self.recreate("store-0")
        site.wait_until("the copies are replaced", lambda: has_two_copies(site))
