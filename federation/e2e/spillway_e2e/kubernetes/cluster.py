"""Kubernetes with two nodes, in the namespaces that the runner has created. Its GPUs are numbers without devices."""

import json
import os
import secrets
import signal
import subprocess
import sys
import tempfile
import unittest
from functools import cache
from pathlib import Path
from typing import Any

from spillway_e2e.harness import Daemon, Site, free_port
from spillway_e2e.kubernetes import images

HOST = "10.200.0.1"
NODES = ["node1", "node2"]
GPUS = 8
BUSYBOX = "lab.test/busybox:1"
AGENT_IMAGE = "lab.test/agent:1"
# Kubelets and runtimes write to fixed paths, and change settings of the kernel.
PREPARE = """
for path in /run /var/lib/kubelet /var/lib/cni /var/log /opt/containerd /usr/libexec/kubernetes; do
    mkdir -p $path
    mount -t tmpfs tmpfs $path
done
for setting in vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops kernel/keys/root_maxkeys \\
    kernel/keys/root_maxbytes; do
    cat /proc/sys/$setting >${setting##*/}
    mount --bind ${setting##*/} /proc/sys/$setting
done
# The tests are users outside the cluster, who cannot resolve its names.
mount --bind /dev/null /etc/resolv.conf
mount --make-rshared /
ip link add lab type bridge
ip link set lab up
for address in 10.200.0.1/16 10.200.1.1/32 10.200.1.2/32; do ip address add $address dev lab; done
ip route add default dev lab
echo 1 >/proc/sys/net/ipv4/ip_forward
openssl genrsa -out accounts.key 2048 2>/dev/null
"""
CONTAINERD = """
version = 2
root = "{directory}/root"
state = "{directory}/state"
grpc.address = "{directory}/socket"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "lab.test/pause:1"
restrict_oom_score_adj = true
containerd.snapshotter = "native"
cni = {{ bin_dir = "/usr/lib/cni", conf_dir = "{directory}/cni" }}
"""
COREDNS = """
. {{
    bind {host}
    kubernetes cluster.local in-addr.arpa {{
        kubeconfig {kubeconfig} lab
    }}
}}
"""
REQUIRED_RULES = [
    {"apiGroups": ["batch"], "resources": ["jobs"], "verbs": ["create", "list", "delete"]},
    {"apiGroups": [""], "resources": ["pods"], "verbs": ["create", "list"]},
]
ENGINE_RULES = [
    *REQUIRED_RULES,
    {"apiGroups": [""], "resources": ["pods"], "verbs": ["delete", "watch"]},
    {"apiGroups": [""], "resources": ["events"], "verbs": ["list"]},
    {"apiGroups": [""], "resources": ["secrets", "services"], "verbs": ["create"]},
    {"apiGroups": ["networking.k8s.io"], "resources": ["networkpolicies"], "verbs": ["create"]},
]


class Cluster:
    def __init__(self) -> None:
        self.directory = Path(os.environ["LAB"])
        subprocess.run(["sh", "-ec", PREPARE], cwd=self.directory, check=True)
        self.daemons = Site(directory=self.directory, has_sessions=True)
        self.programs: dict[str, Daemon] = {}
        self.start_control_plane()
        self.build_images()
        for number, name in enumerate(NODES, 1):
            self.start_node(number, name)
        for name in NODES:
            self.add_gpus(name)

    def start(self, name: str, *command: str) -> None:
        self.programs[name] = Daemon(self.daemons, name, list(command))

    def write_kubeconfig(self, name: str, token: str) -> Path:
        server = {"server": f"https://{HOST}:6443", "certificate-authority": f"{self.directory}/apiserver.crt"}
        configuration = {
            "clusters": [{"name": "lab", "cluster": server}],
            "users": [{"name": name, "user": {"token": token}}],
            "contexts": [{"name": "lab", "context": {"cluster": "lab", "user": name}}],
            "current-context": "lab",
        }
        path = self.directory / f"{name}.kubeconfig"
        path.touch(0o600)
        path.write_text(json.dumps(configuration))
        return path

    def start_control_plane(self) -> None:
        directory = self.directory
        token = secrets.token_hex()
        (directory / "tokens.csv").write_text(f"{token},admin,1,system:masters\n")
        os.environ["KUBECONFIG"] = str(self.write_kubeconfig("admin", token))
        kubeconfig = f"--kubeconfig={os.environ['KUBECONFIG']}"
        self.start("etcd", "etcd", f"--data-dir={directory}/etcd", "--unsafe-no-fsync")
        accounts = [f"--service-account-{it}-file={directory}/accounts.key" for it in ["key", "signing-key"]]
        self.start(
            "apiserver",
            *["kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", f"--advertise-address={HOST}", *accounts],
            *[f"--cert-dir={directory}", "--service-account-issuer=https://lab.test", "--authorization-mode=RBAC"],
            *["--service-cluster-ip-range=10.96.0.0/16", f"--token-auth-file={directory}/tokens.csv"],
            "--kubelet-preferred-address-types=InternalIP",
        )
        self.wait_until("get", "--raw", "/readyz")
        single = [kubeconfig, "--secure-port=0", "--leader-elect=false"]
        keys = [
            f"--service-account-private-key-file={directory}/accounts.key",
            f"--root-ca-file={directory}/apiserver.crt",
        ]
        self.start("controller-manager", "kube-controller-manager", *single, *keys)
        self.start("scheduler", "kube-scheduler", *single)
        self.start(
            "proxy",
            *["kube-proxy", kubeconfig, "--proxy-mode=nftables", "--hostname-override=node1", "--oom-score-adj=0"],
            *["--conntrack-max-per-core=0", "--conntrack-tcp-timeout-established=0"],
            *["--conntrack-tcp-timeout-close-wait=0", "--cluster-cidr=10.244.0.0/16"],
        )
        (directory / "Corefile").write_text(COREDNS.format(host=HOST, kubeconfig=os.environ["KUBECONFIG"]))
        self.start("coredns", "coredns", f"-conf={directory}/Corefile")

    def build_images(self) -> None:
        images.busybox_tree(self.directory / "busybox")
        images.agent_tree(self.directory / "agent")
        busybox = images.layer_of(self.directory / "busybox")
        pause = ["sh", "-c", "trap exit TERM; sleep 1000000 & wait"]
        images.write_image(self.directory / "pause.tar", "lab.test/pause:1", busybox, Cmd=pause)
        images.write_image(self.directory / "busybox.tar", BUSYBOX, busybox, Entrypoint=["echo"], WorkingDir="/srv")
        images.write_image(self.directory / "agent.tar", AGENT_IMAGE, images.layer_of(self.directory / "agent"))

    def start_node(self, number: int, name: str) -> None:
        directory = self.directory / name
        (directory / "cni").mkdir(parents=True)
        addresses = {"type": "host-local", "subnet": f"10.244.{number}.0/24", "routes": [{"dst": "0.0.0.0/0"}]}
        network = {"cniVersion": "0.4.0", "name": name, "plugins": [{"type": "ptp", "ipam": addresses}]}
        (directory / "cni/pods.conflist").write_text(json.dumps(network))
        (directory / "containerd.toml").write_text(CONTAINERD.format(directory=directory))
        self.start(f"containerd-{name}", "containerd", f"--config={directory}/containerd.toml")
        self.daemons.wait_until("containerd listens", (directory / "socket").exists)
        for image in ["pause", "busybox", "agent"]:
            self.load(name, self.directory / f"{image}.tar")
        settings = {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "address": f"10.200.1.{number}",
            "healthzPort": 0,
            "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
            "authorization": {"mode": "AlwaysAllow"},
            "cgroupsPerQOS": False,
            "enforceNodeAllocatable": [],
            "failSwapOn": False,
            "failCgroupV1": False,
            "makeIPTablesUtilChains": False,
            "volumeStatsAggPeriod": "5s",
            "imageGCHighThresholdPercent": 100,
            "evictionHard": {"memory.available": "100Mi"},
            "containerRuntimeEndpoint": f"unix://{directory}/socket",
            "podLogsDir": f"{directory}/logs",
            "nodeStatusUpdateFrequency": "2s",
            "resolvConf": "",
            "clusterDNS": [HOST],
            "clusterDomain": "cluster.local",
        }
        (directory / "kubelet.json").write_text(json.dumps(settings))
        self.start(
            f"kubelet-{name}",
            *["kubelet", f"--config={directory}/kubelet.json", f"--kubeconfig={os.environ['KUBECONFIG']}"],
            *[f"--hostname-override={name}", f"--node-ip=10.200.1.{number}", f"--root-dir={directory}/kubelet"],
            f"--cert-dir={directory}/pki",
        )

    def load(self, node: str, archive: Path) -> None:
        command = ["ctr", f"--address={self.directory / node}/socket", "--namespace=k8s.io", "images", "import"]
        subprocess.run([*command, "--snapshotter=native", archive], check=True, stdout=subprocess.DEVNULL)

    def kill_container(self, pod: Any) -> None:
        """Sends SIGKILL to the pod's only container."""
        [status] = pod["status"]["containerStatuses"]
        command = ["ctr", f"--address={self.directory / pod['spec']['nodeName']}/socket", "--namespace=k8s.io"]
        container = status["containerID"].removeprefix("containerd://")
        subprocess.run([*command, "tasks", "kill", "--signal=SIGKILL", container], check=True)

    def add_gpus(self, node: str) -> None:
        self.wait_until("wait", "--for=condition=Ready", f"node/{node}")
        status = json.dumps({"status": {"capacity": {"nvidia.com/gpu": str(GPUS)}}})
        self.kubectl("patch", "node", node, "--subresource=status", "--type=merge", f"--patch={status}")

    def kubectl(self, *arguments: str, stdin: str = "") -> str:
        return subprocess.run(
            ["kubectl", *arguments], input=stdin, stdout=subprocess.PIPE, text=True, check=True
        ).stdout

    def wait_until(self, *arguments: str) -> None:
        """Waits until a command of kubectl succeeds."""
        command = ["kubectl", *arguments]
        self.daemons.wait_until(
            " ".join(command), lambda: subprocess.run(command, capture_output=True, check=False).returncode == 0
        )

    def create(self, namespace: str, version: str, kind: str, name: str, **fields: Any) -> None:
        manifest = {"apiVersion": version, "kind": kind, "metadata": {"name": name}, **fields}
        self.kubectl(f"--namespace={namespace}", "create", "--filename=-", stdin=json.dumps(manifest))

    def add_volume(self, mode: str = "ReadWriteOnce") -> Path:
        """Adds a volume for the next claim. Every node has it."""
        path = Path(tempfile.mkdtemp(prefix="volume-", dir=self.directory))
        path.chmod(0o777)
        spec = {"capacity": {"storage": "1Pi"}, "accessModes": [mode], "hostPath": {"path": str(path)}}
        self.create("default", "v1", "PersistentVolume", secrets.token_hex(4), spec=spec)
        return path


@cache
def cluster() -> Cluster:
    return Cluster()


class ClusterTest(unittest.TestCase):
    """Each test has a namespace of its own."""

    def setUp(self) -> None:
        self.cluster = cluster()
        self.engine_rules = ENGINE_RULES
        self.namespace = f"ml-{secrets.token_hex(3)}"
        self.cluster.kubectl("create", "namespace", self.namespace)
        self.addCleanup(self.kubectl, "delete", "jobs,pods", "--all", "--grace-period=1", "--wait=false")
        self.cluster.wait_until(f"--namespace={self.namespace}", "get", "serviceaccount", "default")

    def kubectl(self, *arguments: str) -> str:
        return self.cluster.kubectl(f"--namespace={self.namespace}", *arguments)

    def objects(self, kinds: str) -> list[str]:
        return self.kubectl("get", kinds, "--output=name").split()

    def new_site(self) -> Site:
        directory = Path(tempfile.mkdtemp(dir=self.cluster.directory))
        directory.chmod(0o755)
        site = Site(name=f"s{free_port()}", directory=directory, flags=["--timeout=300s"])
        self.addCleanup(self.close, site)
        return site

    def found(self, *flags: str, controllers: int = 1) -> Site:
        site = self.new_site()
        site.found("c0", f"--listen={HOST}:{free_port()}", *flags)
        for number in range(1, controllers):
            site.add_controller(f"c{number}", f"--listen={HOST}:{free_port()}")
        return site

    def close(self, site: Site) -> None:
        if os.environ.get("SHOW_LOGS"):
            for log in sorted(site.directory.glob("*.log")):
                print(f"== {log.name}\n{log.read_text()}", file=sys.stderr)
        site.close(signal.SIGKILL)

    def allow_engine(self, namespace: str) -> None:
        self.cluster.create(namespace, "rbac.authorization.k8s.io/v1", "Role", "engine", rules=self.engine_rules)
        binding = ["rolebinding", "engine", "--role=engine", f"--serviceaccount={self.namespace}:engine"]
        self.cluster.kubectl(f"--namespace={namespace}", "create", *binding)

    def add_user(self, site: Site, name: str, account: str) -> str:
        """Returns the flag with which a command acts as that user."""
        login = site.run("user", "add", name, "--role=submitter", f"--account={account}")
        flag = f"--config={site.directory / name}.toml"
        site.run(flag, "login", "-", stdin=login)
        return flag

    def add_engine(self, site: Site, *flags: str, nodes_max: int = 16, **templates: object) -> Daemon:
        """Starts an engine with only the rights that the manual lists. `templates` has the pods' settings by flag."""
        self.kubectl("create", "serviceaccount", "engine")
        self.allow_engine(self.namespace)
        kubeconfig = self.cluster.write_kubeconfig(self.namespace, self.kubectl("create", "token", "engine").strip())
        token = site.directory / "token"
        token.write_text(site.run("node", "enroll", "k8s", "--engine"))
        command = [
            "env",
            f"KUBECONFIG={kubeconfig}",
            "gpu-agent",
            "engine",
            "kubernetes",
            f"--dir={site.directory}/k8s",
        ]
        command += [f"--token-file={token}", f"--namespace={self.namespace}", f"--declare=h100:{GPUS}"]
        command += [f"--max-nodes={nodes_max}", f"--agent-image={AGENT_IMAGE}", *flags]
        for name, pod in templates.items():
            (site.directory / name).write_text(json.dumps({"spec": {"template": {"spec": pod}}}))
            command.append(f"--{name.replace('_', '-')}={site.directory / name}")
        engine = Daemon(site, "k8s", command)
        site.wait_until("the engine is ready", lambda: site.node_states().get("k8s") == "ready")
        return engine

    def start(self, site: Site, script: str, *flags: str, image: str = BUSYBOX) -> str:
        """Submits a shell script with one GPU, and returns the job's id."""
        return site.run(
            "job", "run", "-o", "name", "--gpus-per-node=1", f"--image={image}", *flags, "--", "sh", "-c", script
        ).strip()

    def wait(self, site: Site, job: str) -> Any:
        """Returns the job when it has ended."""
        site.run("job", "wait", job, f"--timeout={os.environ.get('PATIENCE', '400')}s", check=False)
        ended = site.job(job)
        if not ended["finished_ms"]:
            self.fail(site.run("job", "show", job) + site.run("job", "why", job) + self.kubectl("describe", "pods"))
        return ended

    def wait_for_log(self, site: Site, job: str, text: str, *flags: str) -> None:
        site.wait_until(f"the job prints {text}", lambda: text in site.run("job", "logs", job, *flags, check=False))

    def wait_for_reason(self, site: Site, job: str, text: str) -> None:
        site.wait_until(f"`job why` says {text}", lambda: text in site.run("job", "why", job))

    def wait_until_released(self, site: Site, seconds: float = 0) -> None:
        """Waits until no Job, pod or temporary node remains."""

        def is_released() -> bool:
            return not any(node["requested_by"] for node in site.items("node", "ls")) and not self.objects("jobs,pods")

        site.wait_until("all nodes are released", is_released, seconds=seconds)
