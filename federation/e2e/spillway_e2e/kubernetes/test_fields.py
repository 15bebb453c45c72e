"""The fields that a job passes to its pods on real Kubernetes, and those that it may not."""

import json
from typing import Any

from spillway_e2e.harness import Site
from spillway_e2e.kubernetes.cluster import BUSYBOX, NODES, ClusterTest

ONE_GPU = {"limits": {"nvidia.com/gpu": 1}}
MOUNTS = [{"name": "data", "mountPath": "/data"}]


def container(name: str, script: str, **fields: Any) -> dict[str, Any]:
    return {"name": name, "image": BUSYBOX, "command": ["sh", "-c", script], **fields}


def main(script: str, **fields: Any) -> dict[str, Any]:
    return container("main", script, resources=ONE_GPU, **fields)


def manifest(*containers: object, retries: int = 0, **pod: Any) -> str:
    template = {"spec": {"containers": containers or [main("true")], **pod}}
    spec = {"backoffLimit": retries, "template": template}
    return json.dumps({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "a"}, "spec": spec}, indent=1)


def native(**passed: Any) -> str:
    """A job file, whose passed fields only the site checks."""
    spec = {
        "run": {"image": BUSYBOX, "command": ["true"]},
        "resources": {"gpus": {"count": 1}},
        "placement": {"spill": False},
        "kubernetes": {"passed": passed},
    }
    return json.dumps({"apiVersion": "spillway/v1", "kind": "Job", "metadata": {"name": "a"}, "spec": spec})


class PassedFields(ClusterTest):
    def site_with(self, *flags: str, **templates: Any) -> Site:
        site = self.found()
        self.add_engine(site, *flags, **templates)
        return site

    def output(self, site: Site, job: str) -> list[str]:
        self.assertEqual(self.wait(site, job)["exit_code"], 0, site.run("job", "show", job))
        return site.run("job", "logs", job).split()

    def add_shared_claim(self) -> str:
        """Returns the engine's flag."""
        self.cluster.add_volume("ReadWriteMany")
        spec = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
        self.cluster.create(self.namespace, "v1", "PersistentVolumeClaim", "work", spec=spec)
        return "--shared-claim=work"

    def test_containers_share_a_volume_and_sidecars_do_not_keep_the_pod(self) -> None:
        site = self.site_with(self.add_shared_claim())
        side = "test -e /.spillway || echo $NVIDIA_VISIBLE_DEVICES >/data/b; exec sleep 1000"
        script = "until test -s /data/b; do sleep 1; done; cat /data/a /data/b; id -u; grep -c db.test /etc/hosts"
        file = manifest(
            container("side", side, volumeMounts=MOUNTS),
            main(script, volumeMounts=MOUNTS, securityContext={"readOnlyRootFilesystem": True}),
            initContainers=[
                container("proxy", "exec sleep 1000", restartPolicy="Always"),
                container("fetch", "sleep 25; id -u >/data/a", volumeMounts=MOUNTS, resources=ONE_GPU),
            ],
            volumes=[{"name": "data", "emptyDir": {}}],
            securityContext={"runAsUser": 1234, "fsGroup": 99},
            hostAliases=[{"ip": "127.0.0.9", "hostnames": ["db.test"]}],
            nodeSelector={"kubernetes.io/hostname": NODES[-1]},
        )
        [job] = site.submit(file)
        self.wait_for_reason(site, job, "init container `fetch`")
        self.assertEqual(self.kubectl("get", "pods", "--output=jsonpath={..spec.nodeName}"), NODES[-1])
        self.assertEqual(self.output(site, job), ["1234", "void", "1234", "1"])
        self.wait_until_released(site, seconds=60)

    def test_an_init_container_gets_the_index_of_its_element(self) -> None:
        site = self.site_with()
        choose = container("choose", "echo $JOB_COMPLETION_INDEX >/data/a", volumeMounts=MOUNTS)
        reading = main("cat /data/a", volumeMounts=MOUNTS)
        file = json.loads(manifest(reading, initContainers=[choose], volumes=[{"name": "data"}]))
        file["spec"].update(completionMode="Indexed", completions=2, parallelism=2)
        self.assertEqual([self.output(site, job) for job in site.submit(json.dumps(file))], [["0"], ["1"]])

    def test_failures_of_init_containers_and_probes_use_retries(self) -> None:
        site = self.site_with()
        fetch = container("fetch", "echo no such data; exit 7")
        probe = {"exec": {"command": ["false"]}, "initialDelaySeconds": 10, "periodSeconds": 1}
        proxy = container("proxy", "exit 9", restartPolicy="Always", startupProbe=probe)
        hook = {"postStart": {"exec": {"command": ["false"]}}}
        cases = [
            (site.submit(manifest(initContainers=[fetch], retries=1), "--nodes=2"), [2, 7], "no such data"),
            (site.submit(manifest(initContainers=[proxy])), [1, 9], "sidecar `proxy`"),
            (site.submit(manifest(main("sleep 1000", livenessProbe=probe), retries=1)), [2, 143], "probe"),
            (site.submit(manifest(main("sleep 1000", lifecycle=hook))), [1, 143], "hook"),
        ]
        followed = site.call("job", "run", "-", "--follow", stdin=manifest(initContainers=[fetch]))
        for [job], expected, text in cases:
            with self.subTest(text):
                ended = self.wait(site, job)
                shown = site.run("job", "show", job)
                self.assertEqual([ended["epoch"], ended["exit_code"]], expected, shown)
                self.assertIn(text, shown)
        self.assertEqual(followed.returncode, 7, followed.stderr)
        self.assertIn("no such data", followed.stderr)

    def test_further_rights_need_a_permission(self) -> None:
        site = self.site_with("--allow-pod-fields=ipcLock,serviceAccountName")
        fields: dict[str, Any] = {
            "hostNetwork": True,
            "volumes": [{"name": "data", "hostPath": {"path": str(site.directory / "empty")}}],
            "initContainers": [container("setup", "true", securityContext={"privileged": True})],
        }
        for file in [manifest(**fields), native(**fields)]:
            for verb in ["check", "run"]:
                done = site.call("job", verb, "-", stdin=file)
                self.assertNotEqual(done.returncode, 0)
                for name in ["hostNetwork", "hostPath", "privileged"]:
                    self.assertRegex(done.stdout + done.stderr, f"allow-pod-fields.*{name}")
        self.kubectl("create", "serviceaccount", "trainer")
        script = "ls /var/run/secrets/kubernetes.io/serviceaccount"
        locking = main(script, securityContext={"capabilities": {"add": ["IPC_LOCK"]}})
        [job] = site.submit(manifest(locking, serviceAccountName="trainer"))
        self.assertIn("token", self.output(site, job))

    def test_a_faulty_job_is_refused_alone(self) -> None:
        flags = [self.add_shared_claim(), "--allow-pod-fields=priorityClassName,serviceAccountName"]
        site = self.site_with(*flags, template={"securityContext": {"runAsUser": 1000}})
        projected = {"sources": [{"secret": {"name": "spillway-enrolment-a"}}]}
        mounting = [container("a", "true", volumeMounts=MOUNTS)]
        cases = {
            "template sets 1000": native(securityContext={"runAsUser": 0}),
            "files of all jobs": native(volumes=[{"name": "a", "persistentVolumeClaim": {"claimName": "work"}}]),
            "no job may use a Secret": native(volumes=[{"name": "a", "projected": projected}]),
            "InvalidImageName": native(initContainers=[container("a", "true", image="lab.test/NO")]),
            'secret "s" not': native(initContainers=[container("a", "true", envFrom=[{"secretRef": {"name": "s"}}])]),
            'configmap "c"': native(initContainers=mounting, volumes=[{"name": "data", "configMap": {"name": "c"}}]),
            "Unsupported value": native(dnsPolicy="Sometimes"),
            "no PriorityClass": native(priorityClassName="absent"),
            'serviceaccount "absent"': native(serviceAccountName="absent"),
        }
        jobs = {text: site.submit(file) for text, file in cases.items()}
        [good] = site.submit(manifest(main("id -u"), securityContext={"runAsNonRoot": True}))
        self.assertEqual(self.output(site, good), ["1000"])
        for text, [job] in jobs.items():
            with self.subTest(text):
                self.assertEqual(self.wait(site, job)["state"], "refused")
                self.assertIn(text, site.run("job", "show", job))

    def test_a_gang_spreads_in_a_restricted_namespace(self) -> None:
        self.cluster.kubectl("label", "namespace", self.namespace, "pod-security.kubernetes.io/enforce=restricted")
        site = self.site_with(self.add_shared_claim())
        apart = {"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": "kubernetes.io/hostname"}]}
        file = native(affinity={"podAntiAffinity": apart}, initContainers=[container("wait", "sleep 12")])
        [job] = site.submit(file, "--nodes=2", "--gpus-per-node=1")
        self.wait_for_reason(site, job, "init container `wait`")
        self.assertEqual(len(set(self.kubectl("get", "pods", "--output=jsonpath={..spec.nodeName}").split())), 2)
        self.assertIn("spillway/request", self.kubectl("get", "pods", "--output=jsonpath={..podAntiAffinity}"))
        self.assertEqual(self.wait(site, job)["exit_code"], 0)

    def test_the_runtime_class_nvidia_is_used_where_it_exists(self) -> None:
        site = self.site_with()
        file = manifest(main("echo started; exec sleep 1000"), runtimeClassName="nvidia")
        self.wait_for_log(site, site.submit(file)[0], "started")
        self.cluster.create("default", "node.k8s.io/v1", "RuntimeClass", "nvidia", handler="runc")
        self.addCleanup(self.cluster.kubectl, "delete", "runtimeclass", "nvidia")
        self.wait_for_log(site, site.submit(file)[0], "started")
        self.assertEqual(self.kubectl("get", "pods", "--output=jsonpath={..spec.runtimeClassName}"), "nvidia")
