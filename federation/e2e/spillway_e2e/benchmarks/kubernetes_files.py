"""Runs `job check` on a folder of Kubernetes files, at a site whose engines have default settings. Prints how many are
accepted, and the obstacles of the others. Runs no workload.

The collection of specs/benchmarks.md has up to four files of each repository, in the order of a hash of their paths.
Each is of a supported kind, requests NVIDIA GPUs, and is not a Helm or Jinja template.
"""

import argparse
import json
import re
from dataclasses import dataclass
from pathlib import Path

from spillway_e2e.harness import Daemon, Site
from spillway_e2e.kubernetes.cluster import AGENT_IMAGE, GPUS, ClusterTest

FIRST_CLASS = "h100"
NODES_MAX = 1024
# The text alone decides whether a file is counted, so that a refusal cannot raise the share.
NEEDS_RIGHTS_OR_DRA = re.compile(
    r"""^[^#\n]*\b(
        (privileged|hostNetwork|hostIPC|hostPID)"?:\s*(true|True)
        | (hostPath|hostPort|priorityClassName|resourceClaims)"?:
        | serviceAccount(Name)?"?:(?!\s*"?default\b)
        | IPC_LOCK | NET_ADMIN | SYS_(ADMIN|NICE|PTRACE|RESOURCE)
    )""",
    re.MULTILINE | re.VERBOSE,
)
# Volcano has another kind with the name Job.
OTHER_KIND = b"apiVersion: batch.volcano.sh"


@dataclass(frozen=True)
class Result:
    path: Path
    is_accepted: bool
    gpu_classes: list[str]
    messages: str


def check(site: Site, path: Path) -> Result:
    done = site.call("job", "check", "--output=json", str(path))
    if "could not check" in done.stderr:
        raise SystemExit(done.stderr)
    model = json.loads(done.stdout)["spec"]["resources"]["gpus"].get("model", []) if done.stdout else []
    return Result(path, done.returncode == 0, model, done.stderr)


def add_engine(site: Site, namespace: str, gpu_class: str) -> None:
    name = f"k8s{len(site.node_states())}"
    token = site.directory / f"{name}.token"
    token.write_text(site.run("node", "enroll", name, "--engine"))
    command = ["gpu-agent", "engine", "kubernetes", f"--dir={site.directory / name}", f"--token-file={token}"]
    command += [f"--namespace={namespace}", f"--declare={gpu_class}:{GPUS}", f"--max-nodes={NODES_MAX}"]
    Daemon(site, name, [*command, f"--agent-image={AGENT_IMAGE}"])
    site.wait_until("the engine is ready", lambda: site.node_states().get(name) == "ready")


def print_share(title: str, count: int, total: int) -> None:
    print(f"{count:5}  {100 * count / total:5.1f} %  {title}")


def measure(lab: ClusterTest, files: list[Path]) -> None:
    site = lab.found()
    add_engine(site, lab.namespace, FIRST_CLASS)
    counted = [path for path in files if not NEEDS_RIGHTS_OR_DRA.search(path.read_text(errors="replace"))]
    print(f"{len(counted)} need neither further rights nor DRA")
    if not counted:
        return
    results = [check(site, path) for path in counted]
    print_share(f"accepted with one engine of {FIRST_CLASS}", sum(it.is_accepted for it in results), len(counted))
    for gpu_class in {min(it.gpu_classes, key=len) for it in results if it.gpu_classes} - {FIRST_CLASS}:
        add_engine(site, lab.namespace, gpu_class)
    results = [check(site, path) for path in counted]
    accepted = [it.messages for it in results if it.is_accepted]
    print_share("accepted with an engine of the GPU class that the file selects", len(accepted), len(counted))
    print_share("accepted, and free to spill", sum("from spilling" not in it for it in accepted), len(counted))
    print_share("accepted, and needs its entry point", sum("its registry" in it for it in accepted), len(counted))
    for result in results:
        if not result.is_accepted:
            print(f"\n{result.path}\n{result.messages.replace(str(result.path), 'FILE')}", end="")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path, help="the absolute path of a folder with a folder for each source")
    folder = parser.parse_args().folder
    files = sorted(path for path in folder.rglob("*") if path.suffix in {".yaml", ".yml", ".json"})
    files = [path for path in files if OTHER_KIND not in path.read_bytes()]
    if not files:
        parser.error(f"{folder} has no YAML or JSON file")
    print(f"{len(files)} files from {len({path.relative_to(folder).parts[0] for path in files})} sources")
    lab = ClusterTest()
    lab.setUp()
    try:
        measure(lab, files)
    finally:
        lab.doCleanups()


if __name__ == "__main__":
    main()
