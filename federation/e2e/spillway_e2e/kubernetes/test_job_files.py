"""Jobs and Pods give the same output and exit codes by `kubectl` and by Spillway."""

import json
import shutil
from dataclasses import dataclass
from pathlib import Path

from spillway_e2e.harness import Site, write_cdi_file
from spillway_e2e.kubernetes.cluster import ClusterTest

# A workload has the name of its file, and its container is `main`.
FILES = {file.stem: file.read_text() for file in sorted((Path(__file__).parent / "jobs").glob("*.yaml"))}
PODS = ["containers", "pod"]
# The files that need an engine, with a word of the refusal at a site that has none.
ONLY_ON_ENGINE = {
    "claim": "persistentVolumeClaim",
    "containers": "nodeSelector",
    "prepared": "initContainers",
    "secret": "configMap",
}


@dataclass
class Run:
    """One pod, or one attempt."""

    output: str
    exit_code: int


@dataclass
class Case:
    """One form of a file, and what Kubernetes has made of it."""

    name: str
    form: str
    text: str
    runs: list[Run]


def in_order(runs: list[Run]) -> list[Run]:
    return sorted(runs, key=lambda run: run.output)


class JobFiles(ClusterTest):
    def pods_of(self, name: str) -> list[str]:
        """Waits until the workload has ended."""
        if name in PODS:
            phase = ["get", "pod", name, "--output=jsonpath={.status.phase}"]
            self.cluster.daemons.wait_until(f"{name} ends", lambda: self.kubectl(*phase) in ["Succeeded", "Failed"])
            return [f"pod/{name}"]
        types = ["get", "job", name, "--output=jsonpath={.status.conditions[*].type}"]
        ends = {"Complete", "Failed"}
        self.cluster.daemons.wait_until(f"{name} ends", lambda: ends.intersection(self.kubectl(*types).split()))
        return self.kubectl("get", "pods", f"--selector=job-name={name}", "--output=name").split()

    def run_of_pod(self, pod: str) -> Run:
        containers = json.loads(self.kubectl("get", pod, "--output=json"))["status"]["containerStatuses"]
        [state] = [container["state"] for container in containers if container["name"] == "main"]
        return Run(self.kubectl("logs", pod, "--container=main"), state["terminated"]["exitCode"])

    def exported(self, name: str, workload: str) -> str:
        """The workload, in a `List` with the ConfigMap of its file if there is one."""
        maps = [f"configmap/{name}"] if "kind: ConfigMap" in FILES[name] else []
        return self.kubectl("get", workload, *maps, "--show-managed-fields", "--output=yaml")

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

    def cases_of_kubectl(self) -> list[Case]:
        """Runs the files. Returns them as written and as exported, and one exported pod of each Job."""
        self.create_objects()
        for text in FILES.values():
            self.cluster.kubectl(f"--namespace={self.namespace}", "create", "--filename=-", stdin=text)
        cases = []
        for name, text in FILES.items():
            pods = self.pods_of(name)
            runs = [self.run_of_pod(pod) for pod in pods]
            cases.append(Case(name, "as written", text, in_order(runs)))
            cases.append(Case(name, "exported pod", self.exported(name, pods[-1]), runs[-1:]))
            if name not in PODS:
                cases.append(Case(name, "exported Job", self.exported(name, f"job/{name}"), in_order(runs)))
        self.kubectl("delete", "configmap", "documents")
        return cases

    def compare(self, place: str, site: Site, cases: list[Case], *flags: str) -> None:
        submissions = [site.call("job", "run", "-", "-o", "name", *flags, stdin=case.text) for case in cases]
        for case, submitted in zip(cases, submissions, strict=True):
            with self.subTest(case.name, form=case.form, place=place):
                self.assertEqual(submitted.returncode, 0, submitted.stderr)
                self.assertEqual(self.runs_of_spillway(site, submitted.stdout.split()), case.runs)

    def test_files_give_the_same_results_by_kubectl_on_an_engine_and_on_an_ordinary_node(self) -> None:
        cases = self.cases_of_kubectl()
        site = self.found()
        self.add_engine(site)
        self.compare("engine", site, cases)

        if not shutil.which("podman"):
            self.skipTest("an ordinary node needs Podman")
        ordinary = self.found()
        write_cdi_file(ordinary.directory, gpus=1)
        ordinary.add_node("n1", f"--cdi-dirs={ordinary.directory}", gpus=1)
        ordinary.add_node("n2", f"--cdi-dirs={ordinary.directory}", gpus=0)
        image = f"--image=docker-archive:{self.cluster.directory}/busybox.tar"
        references = next(case for case in cases if case.name == "references")
        cases.append(Case("references", "entry point", references.text.replace("command: [echo]", ""), references.runs))
        self.compare("ordinary node", ordinary, [case for case in cases if case.name not in ONLY_ON_ENGINE], image)
        ordinary.run("secret", "set", "hub.token", stdin="only-for-this-test")
        for name, word in ONLY_ON_ENGINE.items():
            with self.subTest(name, place="ordinary node"):
                refused = ordinary.call("job", "run", "-", image, stdin=FILES[name])
                self.assertEqual(refused.returncode, 6, refused.stderr)
                self.assertIn(word, refused.stderr)
