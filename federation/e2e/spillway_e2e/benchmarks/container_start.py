"""Compares the start of a job in an image that its node has with `podman run` of that image.

Both times run from the call of the command until the container's first program writes to a pipe.
Usage, as root, with podman, runc, skopeo, docker-registry and busybox-static:
run BIN_DIR bench-container-start [--rounds N]
"""

import argparse
import os
import socket
import statistics
import subprocess
import time
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

from spillway_e2e.benchmarks.start_latency import Bench
from spillway_e2e.harness import REPOSITORY, Site, built_programs, free_port, job_file

BUILD = REPOSITORY / "gpu-agent/daemon/tests/images/build.sh"
REGISTRY_PORT = free_port()
REGISTRY = f"127.0.0.1:{REGISTRY_PORT}"
TAG = f"{REGISTRY}/busybox:1"
COMMAND = ["sh", "-c", "echo >/shared/started"]


def start_registry(directory: Path, wrapper: Sequence[str] = ()) -> subprocess.Popen[bytes]:
    config = directory / "registry.yml"
    storage = f"storage: {{filesystem: {{rootdirectory: {directory}/registry}}}}"
    config.write_text(f"version: 0.1\n{storage}\nhttp: {{addr: '{REGISTRY}'}}\n")
    rules = directory / "registries.conf"
    rules.write_text(f"[[registry]]\nlocation = '{REGISTRY}'\ninsecure = true\n")
    os.environ["CONTAINERS_REGISTRIES_CONF"] = str(rules)
    command = [*wrapper, "docker-registry", "serve", str(config)]
    return subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


def is_registry_up() -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", REGISTRY_PORT)) == 0


def push_image(directory: Path) -> str:
    """Returns the image's name with its digest."""
    archive = directory / "image.tar"
    digest = directory / "digest"
    subprocess.run([BUILD, archive, "{}", "add_busybox"], check=True)
    copy = ["skopeo", "copy", "--quiet", "--dest-tls-verify=false", f"--digestfile={digest}"]
    subprocess.run([*copy, f"oci-archive:{archive}", f"docker://{TAG}"], check=True)
    return f"{REGISTRY}/busybox@{digest.read_text()}"


def job_command(site: Site, image: str, shared: Path, name: str) -> list[str]:
    run = {"image": image, "mounts": [f"{shared}:/shared"], "command": COMMAND}
    spec = {"resources": {"gpus": {"count": 0}, "memory": "64Mi"}, "run": run}
    file = site.directory / f"{name}.json"
    file.write_text(job_file(name, spec))
    return [*site.program("federation"), f"--config={site.config}", "job", "run", str(file), "--wait"]


def podman_command(directory: Path, shared: Path) -> list[str]:
    command = ["podman", f"--root={directory}/podman", f"--runroot={directory}/run", "--runtime=runc"]
    command += ["--storage-driver=overlay", "--storage-opt=overlay.skip_mount_home=true", "run", "--rm"]
    # Podman's default limits exceed what a container without CAP_SYS_RESOURCE may set.
    command += ["--network=host", "--ulimit=nofile=1024:1024", "--ulimit=nproc=1024:1024"]
    return [*command, f"--volume={shared}:/shared", TAG, *COMMAND]


def start_millis(command: list[str], pipe: Path) -> float:
    began = time.monotonic()
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
    reader = ["timeout", "60", "cat", str(pipe)]
    subprocess.run(reader, stdout=subprocess.DEVNULL, check=False)
    millis = (time.monotonic() - began) * 1000
    errors = process.communicate()[1]
    if process.returncode != 0:
        raise RuntimeError(f"{command}: {errors.decode()}")
    return millis


def compare(site: Site, shared: Path, rounds: int) -> None:
    pipe = shared / "started"
    os.mkfifo(pipe)
    pipe.chmod(0o666)
    site.wait_until("the registry listens", is_registry_up)
    commands = {
        "digest": job_command(site, push_image(site.directory), shared, "digest"),
        "tag": job_command(site, TAG, shared, "tag"),
        "podman": podman_command(site.directory, shared),
    }
    samples: dict[str, list[float]] = {name: [] for name in commands}
    for _ in range(rounds + 1):
        for name, command in commands.items():
            samples[name].append(start_millis(command, pipe))
    # The first round pulls the image.
    medians = {name: statistics.median(millis[1:]) for name, millis in samples.items()}
    for name, median in medians.items():
        print(f"{name}_ms={median:.0f} ratio={median / medians['podman']:.2f}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=30)
    options = parser.parse_args()
    with closing(Bench(built_programs())) as site:
        site.directory.chmod(0o755)
        shared = site.directory / "shared"
        shared.mkdir()
        registry = start_registry(site.directory)
        try:
            site.start(f"--mounts={shared}")
            compare(site, shared, options.rounds)
        finally:
            registry.terminate()
            registry.wait()


if __name__ == "__main__":
    main()
