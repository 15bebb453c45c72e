"""The two places where a workload runs: an engine of its home, and ordinary nodes of a peer.

Both have the images `BUSYBOX` and `TRAINER`. PyTorch and Open MPI have several GB, so they are mounted from `TRAINERS`:
by the engine's template, and on the nodes together with the GPUs.
"""

import json
import os
import shutil
import subprocess
from functools import cache
from pathlib import Path
from typing import Any

from spillway_e2e.harness import Site
from spillway_e2e.kubernetes import images
from spillway_e2e.kubernetes.cluster import BUSYBOX, GPUS, HOST, NODES, ClusterTest, cluster
from spillway_e2e.machines import add_machine

# This image has BusyBox, Bash and the C library. Its PATH has `python`, `torchrun` and `mpirun`.
TRAINER = "lab.test/trainer:1"
REGISTRY = f"{HOST}:5000"
MACHINES = range(1, 100)
UNUSED_MACHINES = iter(MACHINES)


@cache
def trainer_archive() -> Path:
    """Builds `TRAINER`, and loads it on the cluster's nodes."""
    root = cluster().directory / "trainer"
    images.busybox_tree(root)
    shutil.copy("/bin/bash", root / "bin")
    images.add_libraries(root, "/bin/bash")
    (root / "usr").mkdir(exist_ok=True)
    (root / "usr/bin").symlink_to("../bin")
    archive = root.with_suffix(".tar")
    images.write_image(archive, TRAINER, images.layer_of(root), Env=[f"PATH={os.environ['TRAINERS']}/bin:/bin"])
    for node in NODES:
        cluster().load(node, archive)
    return archive


def push(archive: Path, image: str) -> None:
    """Makes an image of `lab.test` available to ordinary nodes."""
    target = f"docker://{image.replace('lab.test', REGISTRY)}"
    command = ["skopeo", "copy", "--quiet", "--dest-tls-verify=false", f"docker-archive:{archive}", target]
    subprocess.run(command, check=True)


@cache
def node_settings() -> Path:
    """Starts the registry. Returns the directory with the files that all ordinary nodes share."""
    directory = cluster().directory / "machines"
    (directory / "cdi").mkdir(parents=True)
    hosts = "".join(f"10.39.{number}.2 n{number}\n" for number in MACHINES)
    (directory / "hosts").write_text(f"127.0.0.1 localhost\n{hosts}")
    storage = {"filesystem": {"rootdirectory": str(directory)}}
    (directory / "registry").write_text(json.dumps({"version": "0.1", "storage": storage, "http": {"addr": REGISTRY}}))
    cluster().start("registry", "docker-registry", "serve", str(directory / "registry"))
    log = cluster().programs["registry"].log
    cluster().daemons.wait_until("the registry listens", lambda: "listening on" in log.read_text())
    push(cluster().directory / "busybox.tar", BUSYBOX)
    push(trainer_archive(), TRAINER)
    registries = f'[[registry]]\nprefix = "lab.test"\nlocation = "{REGISTRY}"\ninsecure = true\n'
    (directory / "registries").write_text(registries)
    trainers = os.environ["TRAINERS"]
    edits = {"mounts": [{"hostPath": trainers, "containerPath": trainers, "options": ["ro", "bind"]}]}
    devices = [{"name": str(index)} for index in range(GPUS)]
    description = {"kind": "nvidia.com/gpu", "devices": devices, "containerEdits": edits}
    (directory / "cdi/nvidia.json").write_text(json.dumps(description))
    return directory


def with_trainers() -> dict[str, Any]:
    """The engine's template."""
    trainers = os.environ["TRAINERS"]
    mount = {"name": "trainers", "mountPath": trainers, "readOnly": True}
    return {
        "volumes": [{"name": "trainers", "hostPath": {"path": trainers}}],
        "containers": [{"volumeMounts": [mount]}],
    }


class WorkloadTest(ClusterTest):
    def home_with_engine(self, *engine_flags: str) -> Site:
        trainer_archive()
        home = self.found()
        self.add_engine(home, *engine_flags, template=with_trainers())
        return home

    def home_with_peer(self, nodes: int = 2) -> Site:
        """Returns a site without nodes, whose jobs with GPUs spill to `self.peer`."""
        self.peer = self.found(f"--lend=all={nodes * GPUS}", "--run-as=pool")
        for _ in range(nodes):
            self.add_ordinary_node(self.peer)
        home = self.found()
        home.join(self.peer)
        check = ["job", "check", f"--nodes={nodes}", "--gpus-per-node=1", f"--image={BUSYBOX}", "--", "true"]
        home.wait_until("the peer's GPUs are known", lambda: home.call(*check).returncode == 0)
        return home

    def add_ordinary_node(self, site: Site) -> None:
        """The node has its own network and host name."""
        settings = node_settings()
        number = next(UNUSED_MACHINES)
        wrapper = [*add_machine(settings, number), "env", f"CONTAINERS_REGISTRIES_CONF={settings}/registries"]
        site.add_node(f"n{number}", f"--cdi-dirs={settings}/cdi", gpus=GPUS, wrapper=wrapper)

    def output_of(self, home: Site, manifest: str, *flags: str) -> str:
        """Runs a file that makes one job, which must succeed. Returns the output of its first node."""
        [job] = home.submit(manifest, *flags)
        ended = self.wait(home, job)
        output = home.run("job", "logs", job, check=False)
        self.assertEqual(ended["exit_code"], 0, output + home.run("job", "show", job))
        return output
