"""One user submits 50 jobs that cannot start. Another user's job starts soon, and each bad job names its cause."""

import base64
import json
import ssl
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from spillway_e2e.harness import free_port
from spillway_e2e.kubernetes.cluster import BUSYBOX, GPUS, HOST, REQUIRED_RULES, ClusterTest

BAD_JOBS = 50
START_SECONDS_MAX = 25
CAUSE_SECONDS_MAX = 60


class Refuses(BaseHTTPRequestHandler):
    """A registry without images, and a webhook that denies everything."""

    def do_HEAD(self) -> None:
        self.send_error(404)

    def do_POST(self) -> None:
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        uid = review.pop("request")["uid"]
        review["response"] = {"uid": uid, "allowed": False, "status": {"message": "no cost centre"}}
        body = json.dumps(review).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: Any) -> None:
        pass


def sweep(volume: dict[str, Any] | None = None, **fields: Any) -> str:
    """A Job file. Each of its jobs takes a whole machine."""
    container = {"image": BUSYBOX, "command": ["true"], "resources": {"limits": {"nvidia.com/gpu": GPUS}}, **fields}
    pod: dict[str, Any] = {"containers": [container]}
    if volume:
        pod["volumes"] = [{"name": "data", **volume}]
        container["volumeMounts"] = [{"name": "data", "mountPath": "/data"}]
    spec = {"parallelism": BAD_JOBS, "template": {"spec": pod}}
    return json.dumps({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "sweep"}, "spec": spec})


class Mistakes(ClusterTest):
    def setUp(self) -> None:
        super().setUp()
        self.site = self.found()
        self.site.patience_seconds = CAUSE_SECONDS_MAX
        self.engine_flags: list[str] = []
        self.nodes_max = 2

    def check(self, state: str, cause: str, file: str, *flags: str) -> None:
        site = self.site
        self.add_engine(site, *self.engine_flags, nodes_max=self.nodes_max)
        ada = self.add_user(site, "ada", "vision")
        bob = self.add_user(site, "bob", "speech")
        bad = site.run(ada, "job", "run", "-o", "name", *(["-"] if file else []), *flags, stdin=file).split()
        self.assertEqual(len(bad), BAD_JOBS)
        time.sleep(1)
        submitted = time.monotonic()
        good = self.start(site, "echo started", bob)
        self.wait_for_log(site, good, "started")
        seconds = time.monotonic() - submitted
        print(f"the good job ran after {seconds:.1f} s", end="; ", file=sys.stderr)
        while bad := [job for job in bad if cause not in self.why(job)]:
            if time.monotonic() - submitted > CAUSE_SECONDS_MAX:
                self.fail(f"{len(bad)} jobs name no cause: {self.why(bad[0])}")
            time.sleep(1)
        print(f"all causes after {time.monotonic() - submitted:.1f} s", end=" ", file=sys.stderr)
        listing = ["job", "ls", "--all", "--submitter=ada"]
        site.wait_until(f"all are {state}", lambda: {job["state"] for job in site.items(*listing)} == {state})
        self.assertLess(seconds, START_SECONDS_MAX)

    def why(self, job: str) -> str:
        answer = self.site.call("job", "why", job)
        return answer.stdout + answer.stderr

    def check_gangs(self, state: str, cause: str, nodes: int) -> None:
        self.nodes_max = nodes
        flags = [f"--array={BAD_JOBS}", f"--nodes={nodes}", f"--gpus-per-node={GPUS}", f"--image={BUSYBOX}"]
        self.check(state, cause, "", *flags, "--", "true")

    def serve(self, host: str, tls: ssl.SSLContext | None = None) -> int:
        server = ThreadingHTTPServer((host, free_port()), Refuses)
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        return server.server_port

    def add_webhook(self, resource: str, port: int) -> None:
        authority = base64.b64encode((self.cluster.directory / "apiserver.crt").read_bytes()).decode()
        webhook = {
            "name": "costs.lab.test",
            "admissionReviewVersions": ["v1"],
            "sideEffects": "None",
            "clientConfig": {"url": f"https://{HOST}:{port}", "caBundle": authority},
            "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": self.namespace}},
            "objectSelector": {"matchLabels": {"spillway/user": "ada"}},
            "rules": [{"apiGroups": ["*"], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": [resource]}],
        }
        kind = "ValidatingWebhookConfiguration"
        self.cluster.create("default", "admissionregistration.k8s.io/v1", kind, self.namespace, webhooks=[webhook])

    def set_template(self, spec: object) -> None:
        path = self.site.directory / "vision.json"
        path.write_text(json.dumps({"spec": spec}))
        self.engine_flags.append(f"--account-template=vision={path}")

    def test_a_missing_claim(self) -> None:
        self.engine_rules = REQUIRED_RULES
        self.check("refused", '"datsets" not found', sweep({"persistentVolumeClaim": {"claimName": "datsets"}}))

    def test_a_missing_secret(self) -> None:
        self.check("refused", 'secret "hub" not found', sweep({"secret": {"secretName": "hub"}}))

    def test_a_missing_secret_without_the_right_to_events(self) -> None:
        self.engine_rules = REQUIRED_RULES
        self.check("queued", "check that these exist: secret hub", sweep({"secret": {"secretName": "hub"}}))

    def test_a_missing_config_map(self) -> None:
        self.check("refused", 'configmap "rates" not found', sweep(envFrom=[{"configMapRef": {"name": "rates"}}]))

    def test_a_missing_key_of_a_variable(self) -> None:
        self.kubectl("create", "secret", "generic", "hub")
        variable = {"name": "TOKEN", "valueFrom": {"secretKeyRef": {"name": "hub", "key": "tokn"}}}
        self.check("refused", "couldn't find key tokn", sweep(env=[variable]))

    def test_a_missing_key_of_a_volume(self) -> None:
        self.kubectl("create", "configmap", "rates")
        volume = {"configMap": {"name": "rates", "items": [{"key": "rat", "path": "rate"}]}}
        self.check("refused", "non-existent config key: rat", sweep(volume))

    def test_the_secret_of_an_enrolment_token(self) -> None:
        self.check("refused", "no job may use a Secret", sweep({"secret": {"secretName": "spillway-enrolment-0"}}))

    def test_an_unknown_image(self) -> None:
        self.check("refused", "typo:1: not found", sweep(image=f"127.0.0.1:{self.serve('127.0.0.1')}/typo:1"))

    def test_a_registry_that_is_down(self) -> None:
        self.check("queued", "connection refused", sweep(image=f"127.0.0.1:{free_port()}/train:1"))

    def test_a_pod_above_the_quota(self) -> None:
        self.kubectl("create", "quota", "gpus", "--hard=requests.nvidia.com/gpu=6")
        self.check("refused", "exceeded quota: gpus", sweep())

    def test_a_gang_above_the_quota(self) -> None:
        self.kubectl("create", "quota", "gpus", f"--hard=requests.nvidia.com/gpu={GPUS}")
        self.check_gangs("refused", "exceeded quota: gpus", nodes=2)

    def test_a_gang_above_the_cluster(self) -> None:
        self.check_gangs("queued", "Insufficient nvidia.com/gpu", nodes=3)

    def test_a_quota_in_use(self) -> None:
        container = {"name": "other", "image": "lab.test/pause:1", "resources": {"limits": {"nvidia.com/gpu": 1}}}
        self.cluster.create(self.namespace, "v1", "Pod", "other", spec={"containers": [container]})
        self.kubectl("create", "quota", "gpus", f"--hard=requests.nvidia.com/gpu={GPUS}")
        self.check("queued", "exceeded quota: gpus", sweep())

    def test_a_pod_above_the_limit_range(self) -> None:
        limits = [{"type": "Container", "max": {"memory": "1Gi"}}]
        self.cluster.create(self.namespace, "v1", "LimitRange", "small", spec={"limits": limits})
        self.check("refused", "maximum memory usage per Container is 1Gi", sweep(), "--memory=2Gi")

    def test_a_pod_above_every_machine(self) -> None:
        self.check("queued", "Insufficient cpu", sweep(), "--cpus=4096")

    def test_a_webhook_that_denies_pods(self) -> None:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(self.cluster.directory / "apiserver.crt", self.cluster.directory / "apiserver.key")
        self.add_webhook("pods", self.serve(HOST, tls))
        self.check("refused", "no cost centre", sweep())

    def test_a_webhook_that_is_down(self) -> None:
        self.add_webhook("jobs", free_port())
        self.check("queued", "failed calling webhook", sweep())

    def test_a_template_against_pod_security(self) -> None:
        self.cluster.kubectl("label", "namespace", self.namespace, "pod-security.kubernetes.io/enforce=restricted")
        self.set_template({"template": {"spec": {"securityContext": {"runAsUser": 0}}}})
        self.check("refused", "violates PodSecurity", sweep())

    def test_a_queue_that_suspends_jobs(self) -> None:
        self.set_template({"suspend": True})
        self.check("queued", "is suspended", sweep())
