"""The Helm chart on real Kubernetes."""

import gzip
import json
import os
import shlex
import shutil
import subprocess
import sys
import time
from functools import cache
from pathlib import Path
from urllib.request import ProxyHandler, Request, build_opener

from spillway_e2e.harness import REPOSITORY, Site
from spillway_e2e.kubernetes import images
from spillway_e2e.kubernetes.cluster import NODES, ClusterTest, cluster

CHART = REPOSITORY / "deploy/helm/spillway"
IMAGE = "lab.test/spillway:1"
EARLIER_IMAGE = "lab.test/spillway:0"
MIG = "nvidia.com/mig-1g.10gb"
PODS = ["controller-0", "controller-1", "controller-2", "store-0", "store-1", "web-0", "engine-0"]
# A pod without a request gets almost no processor time on a busy machine.
BUSY_MACHINE = ["controller.resources.requests.cpu=700m"]
BUSY_MACHINE += [f"{component}.resources.requests.cpu=250m" for component in ["store", "web", "engine"]]
EXEC = ["kubectl", "--namespace=spillway", "exec"]
WAITS_FOR_SIGNAL = "trap 'cp input result; exit 0' USR1; echo $$ >/tmp/pid; echo started; while :; do sleep 1; done"


@cache
def load_image(name: str, file: str) -> None:
    archive = cluster().directory / "spillway.tar"
    images.write_image(archive, name, gzip.decompress(Path(file).read_bytes()))
    for node in NODES:
        cluster().load(node, archive)


def has_two_copies(site: Site) -> bool:
    stores = site.items("store", "ls")
    return sum(it["state"] == "up" and not it["single_copy_folders"] for it in stores) == 2


class Chart(ClusterTest):
    def setUp(self) -> None:
        super().setUp()
        load_image(IMAGE, os.environ["IMAGE"])
        for _ in PODS:
            self.cluster.add_volume()
        self.cluster.kubectl("create", "namespace", "spillway")
        self.addCleanup(self.cluster.kubectl, "delete", "namespace", "spillway")
        self.cluster.kubectl("label", "namespace", "spillway", "pod-security.kubernetes.io/enforce=restricted")

    def own(self, *arguments: str, stdin: str = "") -> str:
        return self.cluster.kubectl("--namespace=spillway", *arguments, stdin=stdin)

    def helm(self, verb: str, *flags: str) -> None:
        self.run_helm(verb, CHART, *self.values(), "--set=controller.electionTimeout=2s", *flags)

    def values(self) -> list[str]:
        values = f"image={IMAGE},engine.namespace={self.namespace},engine.declare=h100:8,engine.maxNodes=16"
        return [f"--set={value}" for value in [values, *BUSY_MACHINE]]

    def run_helm(self, verb: str, chart: Path, *flags: str) -> None:
        command = ["helm", verb, "berlin", str(chart), "-n", "spillway", "--create-namespace", "--wait", *flags]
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
        site = self.log_in()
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
        site = self.log_in()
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

        restored = self.log_in()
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

    def log_in(self) -> Site:
        site = self.new_site()
        site.run("login", "-", stdin=self.admin_token(0))
        return site

    def service_ip(self, name: str) -> str:
        return self.own("get", "service", f"berlin-{name}", "--output=jsonpath={.spec.clusterIP}")

    def start_waiting_job(self) -> str:
        site = self.log_in()
        job = self.start(site, f"echo words >input; {WAITS_FOR_SIGNAL}", "--outputs=result")
        self.wait_for_log(site, job, "started")
        return job

    def recreate_services(self) -> None:
        manifest = subprocess.check_output(["helm", "get", "manifest", "berlin", "-n", "spillway"], text=True)
        services = [document for document in manifest.split("\n---\n") if "\nkind: Service\n" in document]
        self.own("delete", "services", "--all")
        self.own("create", "--filename=-", stdin="\n---\n".join(services))

    def check_recovery(self, running_job: str) -> None:
        """The tests cannot resolve the cluster's names, so they need the IPs that the site advertises."""
        addresses = [f"{self.service_ip(pod)}:" for pod in PODS if pod.startswith(("controller", "store"))]
        script = "federation controller ls && federation store ls"

        def is_advertised() -> bool:
            listed = subprocess.getoutput(shlex.join([*EXEC, "berlin-controller-0", "--", "sh", "-c", script]))
            return all(address in listed for address in addresses)

        began = time.monotonic()
        self.cluster.daemons.wait_until("the site advertises the IPs of its Services", is_advertised)
        site = self.log_in()
        print(f"logged in {time.monotonic() - began:.0f} s after the change", file=sys.stderr)
        self.assertEqual(site.voters(), 3)
        [pod] = self.objects("pods")
        self.kubectl("exec", pod, "--container=job", "--", "sh", "-c", "kill -USR1 $(cat /tmp/pid)")
        folder = site.directory / "copy"
        folder.mkdir()
        self.check_result(site, running_job, folder)
        self.check_result(site, self.start(site, "echo words >result", "--outputs=result"), folder)
        site.wait_until("both stores have the results", lambda: has_two_copies(site))
        token = site.run("user", "token", "admin", "--reusable").strip()
        url = f"http://{self.service_ip('web')}:7170/api/v1/jobs/{running_job}"
        request = Request(url, headers={"Authorization": f"Bearer {token}"})
        self.assertEqual(json.load(build_opener(ProxyHandler({})).open(request))["exit_code"], 0)

    def test_a_site_recovers_when_its_services_are_recreated_and_its_pods_restart(self) -> None:
        self.helm("install")
        job = self.start_waiting_job()
        self.recreate_services()
        self.own("delete", "pods", "--all")
        self.check_recovery(job)

    def test_a_release_of_the_first_chart_upgrades_and_follows_recreated_services(self) -> None:
        command = ["git", "-C", str(REPOSITORY), "archive", "--prefix=spillway/", "c7cc52e:deploy/helm/spillway"]
        chart = self.cluster.directory / "first-chart.tgz"
        if subprocess.run([*command, f"--output={chart}"], check=False).returncode != 0:
            self.skipTest("needs the commit c7cc52e")
        load_image(EARLIER_IMAGE, os.environ.get("EARLIER_IMAGE", os.environ["IMAGE"]))
        self.run_helm("install", chart, *self.values(), f"--set=image={EARLIER_IMAGE}")
        job = self.start_waiting_job()
        self.run_helm("upgrade", CHART, "--reuse-values", f"--set=image={IMAGE}")
        self.recreate_services()
        self.check_recovery(job)

    def test_an_upgrade_adds_an_engine_for_another_resource_and_a_namespace_for_an_account(self) -> None:
        self.helm("install")
        vision = f"{self.namespace}-vision"
        self.cluster.kubectl("create", "namespace", vision)
        self.cluster.add_volume()
        capacity = json.dumps({"status": {"capacity": {MIG: "7"}}})
        self.kubectl("patch", "node", NODES[0], "--subresource=status", "--type=merge", f"--patch={capacity}")
        self.own("create", "secret", "generic", "oidc", "--from-literal=secret=words")
        template = {"spec": {"template": {"metadata": {"labels": {"team": "vision"}}}}}
        values = {
            "imagePullSecrets": [{"name": "registry"}],
            "networkPolicy.guestEgress": [],
            "engine.accounts.vision": {"namespace": vision, "template": template},
            "engines.mig": {"declare": "h100-1g:7", "gpuResource": MIG, "perGpu": {"memory": "1Gi"}},
            "engines.mig.resources.requests.cpu": "100m",
            "web.extraVolumes": [{"name": "oidc", "secret": {"secretName": "oidc"}}],
            "web.extraVolumeMounts": [{"name": "oidc", "mountPath": "/oidc"}],
        }
        self.helm("upgrade", *(f"--set-json={key}={json.dumps(value)}" for key, value in values.items()))
        self.assertEqual(self.own("exec", "berlin-web-0", "--", "cat", "/oidc/secret"), "words")
        site = self.log_in()
        site.wait_until("both engines are ready", lambda: site.node_states() == {"kubernetes": "ready", "mig": "ready"})
        site.run("quota", "set", "vision", "--max=8")
        job = self.start(site, WAITS_FOR_SIGNAL, "--account=vision", "--model=h100-1g")
        self.wait_for_log(site, job, "started")

        listing = [f"--namespace={vision}", "get", "--output=json"]
        [pod] = json.loads(self.cluster.kubectl(*listing, "pods", "--selector=team=vision,spillway/tenant"))["items"]
        self.assertEqual(pod["spec"]["imagePullSecrets"], values["imagePullSecrets"])
        requests = pod["spec"]["containers"][0]["resources"]["requests"]
        self.assertEqual([requests[MIG], requests["memory"]], ["1", "1Gi"])
        policies = json.loads(self.cluster.kubectl(*listing, "networkpolicies"))["items"]
        [[rule]] = [policy["spec"]["ingress"] for policy in policies if "ingress" in policy["spec"]]
        self.assertEqual(len(policies), 3)
        self.assertIn(pod["metadata"]["labels"]["spillway/tenant"], json.dumps(rule))
        site.run("job", "cancel", job)
        self.wait(site, job)
