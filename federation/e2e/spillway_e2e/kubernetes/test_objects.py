"""Volumes, ConfigMaps and Secrets in pods, on ordinary nodes and at peers."""

import base64
import json
import secrets
import subprocess
from typing import Any

from spillway_e2e.harness import Site
from spillway_e2e.kubernetes.cluster import BUSYBOX
from spillway_e2e.kubernetes.workload_lab import WorkloadTest

NON_ROOT = {"securityContext": {"runAsUser": 4321}}
CONFIG_MAP = f"""
apiVersion: v1
kind: ConfigMap
metadata: {{name: code}}
data:
  RATE: "$(X) 0.1"
  run.sh: |
    #!/bin/sh
    echo ran
binaryData: {{blob: AP8K, large: {base64.b64encode(bytes(250_000)).decode()}}}
"""
FILES_JOB = f"""
apiVersion: batch/v1
kind: Job
metadata: {{name: files}}
spec:
  template:
    spec:
      restartPolicy: Never
      volumes:
        - {{name: code, configMap: {{name: code, defaultMode: 0755}}}}
        - {{name: some, configMap: {{name: code, items: [{{key: RATE, path: a/b/rate, mode: 0400}}]}}}}
        - {{name: scratch, emptyDir: {{}}}}
        - {{name: shm, emptyDir: {{medium: Memory}}}}
      containers:
        - name: main
          image: {BUSYBOX}
          resources: {{limits: {{nvidia.com/gpu: 1}}}}
          envFrom: [{{prefix: ALL_, configMapRef: {{name: code}}}}]
          env: [{{name: ONE, valueFrom: {{configMapKeyRef: {{name: code, key: RATE}}}}}}]
          command: [sh, -ec]
          args:
            - |
              /code/run.sh; /bin/single; /some/inner
              echo "$ALL_RATE|$ONE|`cat /some/b/rate`"
              stat -Lc '%a %s' /code/large /some/b/rate /bin/single
              base64 /code/blob
              touch /code/new 2>/dev/null || echo read-only
              echo shared >/code/out/file; echo memory >/dev/shm/file
              cat /first/part/file /second/part/file /fast/file
          volumeMounts:
            - {{name: code, mountPath: /code}}
            - {{name: code, mountPath: /bin/single, subPath: run.sh}}
            - {{name: some, mountPath: /some, subPath: a}}
            - {{name: code, mountPath: /some/inner, subPath: run.sh}}
            - {{name: scratch, mountPath: /first}}
            - {{name: scratch, mountPath: /second}}
            - {{name: scratch, mountPath: /code/out, subPath: part}}
            - {{name: shm, mountPath: /dev/shm}}
            - {{name: shm, mountPath: /fast}}
---{CONFIG_MAP}"""
FILES_OUTPUT = """ran
ran
ran
$(X) 0.1|$(X) 0.1|$(X) 0.1
755 250000
400 8
755 19
AP8K
read-only
shared
shared
memory
"""


def pod_file(script: str, container: dict[str, Any], **spec: Any) -> str:
    main = {"name": "main", "image": BUSYBOX, "command": ["sh", "-ec", script], **container}
    main["resources"] = {"limits": {"nvidia.com/gpu": 1}}
    pod = {"restartPolicy": "Never", "containers": [main], **spec}
    return json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "objects"}, "spec": pod})


def secret_file(name: str = "db", then: str = "true") -> str:
    """The job prints the key `word` in upper case, once for each way to get it."""
    container = {
        "envFrom": [{"prefix": "DB_", "secretRef": {"name": name}}],
        "env": [
            {"name": "WORD", "valueFrom": {"secretKeyRef": {"name": name, "key": "word"}}},
            {"name": "NONE", "valueFrom": {"secretKeyRef": {"name": name, "key": "none", "optional": True}}},
            {"name": "COPY", "value": "$(WORD)"},
        ],
        "volumeMounts": [{"name": "db", "mountPath": "/db"}, {"name": "db", "mountPath": "/word", "subPath": "word"}],
    }
    words = "$WORD $DB_word $COPY $(WORD) `cat /db/word` `cat /word` ${NONE-unset} `stat -fc %T /db /word`"
    volume = {"name": "db", "secret": {"secretName": name, "defaultMode": 0o400}}
    return pod_file(f"echo {words} | tr a-z A-Z; {then}", container, volumes=[volume])


def secret_output(value: str) -> str:
    return f"{value.upper()} " * 6 + "UNSET TMPFS TMPFS\n"


class ObjectsTest(WorkloadTest):
    def add_namesakes(self) -> None:
        self.kubectl("create", "configmap", "code", "--from-literal=RATE=namespace")
        self.kubectl("create", "secret", "generic", "db", "--from-literal=word=namespace")

    def check_account_secret(self, home: Site, host: Site) -> None:
        value = f"word{secrets.token_hex(8)}"
        sharing = [] if host is home else [f"--share={host.name}"]
        home.run("secret", "set", "db.word", *sharing, stdin=value)
        self.assertIn("comes from the account (db.word)", home.call("job", "check", "-", stdin=secret_file()).stderr)
        [job] = home.submit(secret_file(then="exec sleep 1000"), "--grace=1s")
        self.wait_for_log(home, job, "UNSET")
        self.assertEqual(home.run("job", "logs", job), secret_output(value))
        shown = self.kubectl("get", "pods,jobs,secrets", "--output=json") + home.run("job", "show", job, "--env")
        self.assertNotIn(value, shown)
        self.assertNotIn(base64.b64encode(value.encode()).decode(), shown)
        search = ["grep", "-rlsF", "--file=-", str(home.directory), str(host.directory)]
        self.assertEqual(subprocess.run(search, input=value, capture_output=True, text=True, check=False).stdout, "")
        home.run("job", "cancel", job)

    def test_a_pod_gets_the_files_config_map_and_prefers_the_namespaces_secret(self) -> None:
        home = self.found()
        self.add_engine(home)
        self.assertIn("the Secret db keeps the job", home.call("job", "check", "-", stdin=secret_file()).stderr)
        [job] = home.submit(secret_file())
        self.wait(home, job)
        self.assertIn("federation secret set db.", home.run("job", "show", job))
        self.check_account_secret(home, home)
        self.add_namesakes()
        self.assertEqual(self.output_of(home, secret_file()), secret_output("namespace"))
        self.assertEqual(self.output_of(home, FILES_JOB), FILES_OUTPUT)
        self.assertEqual(self.kubectl("get", "configmap", "code", "--output=jsonpath={.data.RATE}"), "namespace")

    def test_an_init_container_gets_the_config_map_and_shares_a_directory(self) -> None:
        home = self.found()
        self.add_engine(home, template=NON_ROOT)
        self.add_namesakes()
        mounts = [{"name": name, "mountPath": f"/{name}"} for name in ["code", "out", "mixed"]]
        init = {
            "name": "prepare",
            "image": BUSYBOX,
            "command": ["sh", "-ec", '(/code/run.sh; echo "$RATE|$ONE") >/out/file'],
            "envFrom": [{"configMapRef": {"name": "code"}}],
            "env": [{"name": "ONE", "valueFrom": {"configMapKeyRef": {"name": "code", "key": "RATE"}}}],
            "volumeMounts": mounts,
        }
        volumes = [
            {"name": "code", "configMap": {"name": "code", "defaultMode": 0o755}},
            {"name": "out", "emptyDir": {}},
            {"name": "mixed", "projected": {"sources": [{"configMap": {"name": "code"}}]}},
            {"name": "unused", "persistentVolumeClaim": {"claimName": "absent"}},
        ]
        script = "cat /out/file; /code/run.sh; base64 /mixed/blob"
        pod = pod_file(script, {"volumeMounts": mounts}, volumes=volumes, initContainers=[init])
        self.assertEqual(self.output_of(home, f"{pod}\n---{CONFIG_MAP}"), "ran\n$(X) 0.1|$(X) 0.1\nran\nAP8K\n")
        home.wait_until("the Job's Secrets are deleted", lambda: self.objects("secrets") == ["secret/db"])

    def test_a_pod_without_capabilities_reads_the_files_and_mounts_a_claim_twice(self) -> None:
        home = self.found()
        self.add_engine(home, template={"containers": [{"securityContext": {"capabilities": {"drop": ["ALL"]}}}]})
        self.cluster.add_volume()
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        self.cluster.create(self.namespace, "v1", "PersistentVolumeClaim", "data", spec=claim)
        volumes = [
            {"name": "code", "configMap": {"name": "code", "defaultMode": 0o500}},
            {"name": "data", "persistentVolumeClaim": {"claimName": "data"}},
        ]
        mounts = [
            {"name": "code", "mountPath": "/code"},
            {"name": "code", "mountPath": "/single", "subPath": "run.sh"},
            {"name": "data", "mountPath": "/data"},
            {"name": "data", "mountPath": "/code/out", "subPath": "out"},
        ]
        script = "(/single; /code/run.sh) >/code/out/file; cat /data/out/file"
        pod = pod_file(script, {"volumeMounts": mounts}, volumes=volumes)
        self.assertEqual(self.output_of(home, f"{pod}\n---{CONFIG_MAP}"), "ran\nran\n")

    def test_an_accounts_secret_opens_no_enrolment_token(self) -> None:
        home = self.found()
        self.add_engine(home)
        home.run("secret", "set", "spillway-enrolment-1.word", stdin="own")
        [job] = home.submit(secret_file("spillway-enrolment-1"))
        self.wait(home, job)
        self.assertIn("no job may use a Secret", home.run("job", "show", job))

    def test_a_guests_pod_gets_its_own_objects_and_none_of_the_host(self) -> None:
        host = self.found("--lend=all=8", "--guests=isolated")
        self.add_engine(host, guest_template=NON_ROOT)
        self.add_namesakes()
        home = self.found()
        home.join(host)
        home.wait_until("the GPUs are known", lambda: home.call("job", "check", "-", stdin=FILES_JOB).returncode == 0)
        self.assertEqual(self.output_of(home, FILES_JOB), FILES_OUTPUT)
        self.check_account_secret(home, host)

    def test_an_ordinary_node_of_a_peer_gets_the_objects(self) -> None:
        home = self.home_with_peer(nodes=1)
        self.assertEqual(self.output_of(home, FILES_JOB), FILES_OUTPUT)
        converted = home.run("job", "check", "-o", "yaml", "-", stdin=FILES_JOB)
        self.assertEqual(self.output_of(home, converted), FILES_OUTPUT)
        self.assertIn("federation secret set db.word", home.call("job", "run", "-", stdin=secret_file()).stderr)
        home.run("secret", "set", "db.word", stdin="unshared")
        [job] = home.submit(secret_file(), "--request-id=once")
        self.wait_for_reason(home, job, "db.word")
        home.run("job", "cancel", job)
        home.run("secret", "rm", "db.word")
        self.assertEqual(home.submit(secret_file(), "--request-id=once"), [job])
        self.check_account_secret(home, self.peer)
