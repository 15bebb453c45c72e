"""Jobs without a command, with real Kubernetes and real registries."""

import json
import os
import socket
from unittest import mock

from spillway_e2e.harness import Site, job_file
from spillway_e2e.kubernetes.cluster import HOST, ClusterTest
from spillway_e2e.kubernetes.registry import LOGIN, Registry, Services, create_authority, serve

PRINTS = ["sh", "-c", 'printf "[%s]" "$PWD" "$0" "$@"; echo', "$(A) $$"]


def setUpModule() -> None:
    create_authority()


def template(image: str, **fields: object) -> object:
    container = {"name": "pytorch", "image": image, "env": [{"name": "A", "value": "1"}], **fields}
    container["resources"] = {"limits": {"nvidia.com/gpu": 1}}
    return {"spec": {"restartPolicy": "Never", "containers": [container]}}


def manifest(version: str, kind: str, name: str, **spec: object) -> str:
    return json.dumps({"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec})


def run(site: Site, image: str, *flags: str) -> list[str]:
    return site.submit(job_file("native", {"run": {"image": image}}), "--gpus=1", *flags)


class EntryPoints(ClusterTest):
    def setUp(self) -> None:
        super().setUp()
        self.site = self.found("--lend=all=8", "--guests=isolated")
        self.registry = Registry(self.site)

    def outputs(self, site: Site, jobs: list[str]) -> list[str]:
        for job in jobs:
            self.assertEqual(self.wait(site, job)["exit_code"], 0, site.run("job", "show", job))
        return [site.run("job", "logs", job) for job in jobs]

    def assert_refused(self, site: Site, jobs: list[str], why: str) -> None:
        for job in jobs:
            self.wait(site, job)
            shown = " ".join(site.run("job", "show", job).split())
            self.assertIn("a `command`", shown)
            self.assertIn(why, shown)
            self.assertNotIn("confidential", shown)

    def test_the_words_are_those_of_kubectl(self) -> None:
        self.add_engine(self.site)
        both = self.registry.push("both:1", Entrypoint=PRINTS, Cmd=["$(A)", "", "a b"], WorkingDir="/srv")
        default = self.registry.push("default:1", Cmd=PRINTS)
        templates = {
            "both": template(both),
            "arguments": template(both, args=["$(A)", "$$(A)"]),
            "command": template(both, command=["echo", "own"]),
            "default": template(default),
            "replaced": template(default, args=["echo", "$(A)"]),
            "cleared": template(self.registry.push("cleared:1", Entrypoint=[""], Cmd=PRINTS)),
            "index": template(self.registry.push_index("index", ["s390x", "arm64", "amd64"])),
        }
        jobs = {}
        for name, pod in templates.items():
            file = manifest("batch/v1", "Job", name, template=pod, backoffLimit=0)
            checked = self.site.run("job", "check", "-", stdin=file)
            self.assertEqual("entry point from its registry" in checked, name != "command", checked)
            self.cluster.kubectl(f"--namespace={self.namespace}", "create", "--filename=-", stdin=file)
            jobs[name] = self.site.submit(file)
        for name, job in jobs.items():
            with self.subTest(name):
                self.kubectl("wait", "--for=condition=Complete", "--timeout=120s", f"job/{name}")
                self.assertEqual(self.outputs(self.site, job), [self.kubectl("logs", f"job/{name}")])
        self.assertEqual(self.outputs(self.site, run(self.site, both)), [self.kubectl("logs", "job/both")])

    def test_only_the_master_or_the_launcher_lacks_a_command(self) -> None:
        self.add_engine(self.site)
        image = self.registry.push("gang:1", Entrypoint=["sh", "-c", "echo entry $0; sleep 5"], Cmd=["default"])
        first = {"replicas": 1, "template": template(image, args=["first"])}
        worker = {"replicas": 1, "template": template(image, command=["echo", "worker"])}
        idle = {"replicas": 2, "template": template(image, command=["/usr/sbin/sshd", "-De"])}
        torch = manifest("kubeflow.org/v1", "PyTorchJob", "a", pytorchReplicaSpecs={"Master": first, "Worker": worker})
        launcher = {"template": {"spec": {"containers": [{"name": "launcher", "image": image}]}}}
        mpi = manifest("kubeflow.org/v2beta1", "MPIJob", "b", mpiReplicaSpecs={"Launcher": launcher, "Worker": idle})
        jobs = self.site.submit(torch) + self.site.submit(mpi)
        self.assertEqual(self.outputs(self.site, jobs), ["entry first\n", "entry default\n"])
        self.assertEqual(self.site.run("job", "logs", jobs[0], "--task=1"), "worker\n")

    def test_an_array_keeps_its_image_and_a_later_job_gets_the_pushed_one(self) -> None:
        self.add_engine(self.site)
        image = self.registry.push("moving:1", Cmd=["sh", "-c", "echo old $PWD"], WorkingDir="/old")
        self.cluster.kubectl("cordon", "node1", "node2")
        self.addCleanup(self.cluster.kubectl, "uncordon", "node1", "node2")
        array = run(self.site, image, "--array=3")
        self.site.wait_until("a Job exists", lambda: self.objects("jobs"))
        self.registry.push("moving:1", Cmd=["sh", "-c", "echo new $PWD"], WorkingDir="/new")
        later = run(self.site, image)
        self.cluster.kubectl("uncordon", "node1", "node2")
        self.assertEqual(self.outputs(self.site, array + later), [*["old /old\n"] * 3, "new /new\n"])
        self.assertEqual(self.registry.lookups("moving"), 2)

    def test_a_guest_reads_public_images_and_only_the_site_uses_its_login(self) -> None:
        secure = Registry(self.site, is_secure=True).address
        for name in ["public", "private"]:
            self.registry.push(f"{name}:1", Cmd=["echo", name])
        logins = self.site.directory / "logins"
        logins.write_text(json.dumps({"auths": {secure: {"auth": LOGIN}}}))
        self.kubectl("create", "secret", "docker-registry", "hub", f"--from-file=.dockerconfigjson={logins}")
        pod = {"imagePullSecrets": [{"name": "hub"}]}
        with mock.patch.dict(os.environ, ALL_PROXY="", HTTPS_PROXY=f"http://{serve(has_tls=False)}", NO_PROXY=HOST):
            self.add_engine(self.site, f"--registry-auth={logins}", template=pod, guest_template={})
        home = self.found()
        home.join(self.site)
        self.assertEqual(self.outputs(self.site, run(self.site, f"{secure}/private:1")), ["private\n"])
        self.assertIn(secure, Services.tunnels)
        check = ["job", "check", "--gpus=1", f"--image={secure}/public:1", "--", "true"]
        home.wait_until("the engine's GPUs are known", lambda: home.call(*check).returncode == 0)
        self.assertEqual(self.outputs(home, run(home, f"{secure}/public:1")), ["public\n"])
        self.assert_refused(home, run(home, f"{secure}/private:1"), "no valid login")

    def test_an_image_without_an_entry_point_takes_one_attempt(self) -> None:
        self.add_engine(self.site)
        jobs = run(self.site, self.registry.push("empty:1"))
        self.assert_refused(self.site, jobs, "has no entry point")
        self.assertEqual(self.site.job(jobs[0])["epoch"], 1)

    def test_an_outage_is_retried_and_an_unreadable_image_delays_no_other_job(self) -> None:
        listed = serve(has_tls=False)
        self.add_engine(self.site, f"--http-registry={listed}")
        silent = socket.create_server(("127.0.0.1", 0))
        self.addCleanup(silent.close)
        unanswered = run(self.site, f"127.0.0.1:{silent.getsockname()[1]}/train:1", "--array=3")
        image = self.registry.push("late:1", Cmd=["echo", "late"])
        self.registry.daemon.stop()
        late = run(self.site, image)
        self.wait_for_reason(self.site, late[0], "cannot reach the registry")
        self.assertEqual(self.objects("jobs"), [])
        self.registry.daemon.start()
        self.site.wait_until("the other job has a Job", lambda: self.objects("jobs"))
        self.assertEqual(self.site.job(unanswered[0])["state"], "queued")
        self.assertEqual(self.outputs(self.site, late), ["late\n"])
        reasons = {
            f"{self.registry.address}/typo:1": "no such image",
            f"{listed}/other:1": "not in a supported format",
            f"{listed}/huge:1": "an answer exceeds",
            self.registry.push("long:1", Cmd=["x" * 40_000]): "it exceeds",
            self.registry.push_index("foreign", ["s390x"]): "not built for Linux",
        }
        refused = {why: run(self.site, name) for name, why in reasons.items()}
        for why, jobs in {**refused, "cannot reach the registry": unanswered}.items():
            with self.subTest(why):
                self.assert_refused(self.site, jobs, why)
