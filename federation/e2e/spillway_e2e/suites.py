"""The table of suites and benchmarks."""

import os
from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum, auto

from spillway_e2e.needs import Need, Program, Root, Variable, Venv


class Kind(Enum):
    """How the runner starts a suite."""

    UNITTEST = auto()
    BROWSER_TESTS = auto()
    CLIENT_TESTS = auto()
    SCRIPT = auto()
    BROWSER_SCRIPT = auto()
    CLIENT_SCRIPT = auto()


@dataclass(frozen=True)
class Suite:
    kind: Kind
    # A module or a package of `spillway_e2e`. For the Python client, a file of federation/python.
    # With `unittest`, several may be separated by spaces. They run in that order, and share their cluster.
    target: str
    needs: Sequence[Need] = ()
    # Whether it runs in network, mount, UTS and PID namespaces that end with it.
    is_isolated: bool = False

    @property
    def has_tests(self) -> bool:
        return self.kind in {Kind.UNITTEST, Kind.BROWSER_TESTS, Kind.CLIENT_TESTS}


def programs(names: str) -> list[Need]:
    return [Program(name) for name in names.split()]


def isolated(kind: Kind, target: str, *needs: Need) -> Suite:
    return Suite(kind, target, [Root(), Program("ip"), *needs], is_isolated=True)


TRAINERS = Variable("TRAINERS", "bin/torchrun")
SEAWEEDFS = Variable("SEAWEEDFS", "bin/weed")
NOTEBOOKS = Variable("NOTEBOOKS", "bin/jupyter-lab")
SLURM = programs("munged sbatch slurmctld slurmd")
SLURM_TOOLS: list[Need] = [Variable("SLURM_TOOLS", "bin/snakemake"), Program("setfacl")]
REGISTRY = programs("podman runc skopeo docker-registry busybox")
KUBERNETES: list[Need] = [Variable("KUBERNETES", "bin/coredns"), Program("containerd")]
WORKLOADS: list[Need] = [*KUBERNETES, *REGISTRY, TRAINERS]
CONTAINERS: list[Need] = [Root(), *programs("podman runc")]
SLOW_LINK: list[Need] = [Root(), *programs("ip nft rustc")]
CHROMIUM = os.environ.get("CHROMIUM") or "chromium"
BROWSER: list[Need] = [Venv(), Program(CHROMIUM)]

SUITES = {
    "sessions": Suite(Kind.UNITTEST, "sessions", programs("setsid")),
    "endpoints": Suite(Kind.UNITTEST, "endpoints", programs("openssl")),
    "model-servers": Suite(Kind.UNITTEST, "model_servers", [Variable("MODEL_SERVERS", "model.gguf"), Program("curl")]),
    "editors": isolated(Kind.UNITTEST, "editors", *programs("ssh scp sftp podman runc busybox")),
    "data-prefetch": Suite(Kind.UNITTEST, "data.test_prefetch"),
    "health-checks": Suite(Kind.UNITTEST, "nodes.test_health_checks", programs("flock setsid")),
    "usage": Suite(Kind.UNITTEST, "usage"),
    "billing": Suite(Kind.UNITTEST, "billing"),
    "focus": Suite(Kind.UNITTEST, "billing.focus", [Variable("FOCUS", "bin/focus-validator")]),
    "key-rotation": isolated(Kind.UNITTEST, "key_rotation"),
    "memory": Suite(Kind.UNITTEST, "memory"),
    "setup": isolated(Kind.UNITTEST, "data.test_setup", Program("git")),
    "account-caches": isolated(Kind.UNITTEST, "data.test_account_caches", *programs("podman runc busybox")),
    "fine-tuning": Suite(Kind.UNITTEST, "data.test_fine_tuning", [Root(), SEAWEEDFS, TRAINERS]),
    "data-cache": isolated(Kind.UNITTEST, "data.test_cache", *programs("podman runc busybox")),
    "offenders": Suite(Kind.UNITTEST, "nodes.test_offenders"),
    "data-sets": Suite(Kind.UNITTEST, "data.test_sets"),
    "data-copies": isolated(Kind.UNITTEST, "data.test_copies"),
    "networks": isolated(Kind.UNITTEST, "networks", Program("nft"), *REGISTRY),
    "network-checks": isolated(Kind.UNITTEST, "network_checks.test_links", *programs("nft tc")),
    "python": Suite(Kind.CLIENT_TESTS, "test.sh", [Venv(), Program("git")]),
    "released": Suite(Kind.UNITTEST, "released.test_c7cc52e", [Variable("RELEASED", "gpu-agent")]),
    "released-ec198d7": Suite(
        Kind.UNITTEST, "released.test_ec198d7", [*CONTAINERS, Variable("RELEASED_EC198D7", "gpu-agent")]
    ),
    "slurm": isolated(
        Kind.UNITTEST,
        "slurm.test_slurm slurm.test_allocations slurm.test_directives slurm.test_steps slurm.test_endpoints",
        *SLURM,
        *programs("flock setsid"),
    ),
    # `test_exits` is last, because it changes the cluster's configuration.
    "slurm-failures": isolated(Kind.UNITTEST, "slurm.test_delivery slurm.test_failures slurm.test_exits", *SLURM),
    # `test_engine` is first, because it compares lists that include the jobs that have ended.
    "slurm-shared": isolated(
        Kind.UNITTEST, "slurm_tools.test_engine slurm.test_shared", *SLURM, *programs("mariadbd slurmdbd"), *SLURM_TOOLS
    ),
    "slurm-containers": isolated(
        Kind.UNITTEST, "slurm.test_containers slurm.test_mpi data.test_cache_slurm", *SLURM, *REGISTRY, TRAINERS
    ),
    "slurm-frameworks": isolated(
        Kind.UNITTEST, "slurm.test_frameworks slurm.test_notebooks", *SLURM, Program("scp"), TRAINERS, NOTEBOOKS
    ),
    "slurm-shapes": isolated(Kind.UNITTEST, "slurm.test_shapes", *SLURM, Program("cc")),
    "slurm-chains": isolated(Kind.UNITTEST, "slurm.test_chains", *SLURM, *programs("podman runc busybox")),
    "slurm-numbers": isolated(Kind.UNITTEST, "slurm.test_numbers"),
    "slurm-tools": isolated(Kind.UNITTEST, "slurm_tools.test_nodes", *SLURM_TOOLS),
    "slurm-pyxis": isolated(
        Kind.UNITTEST, "slurm.test_pyxis", *SLURM, *programs("busybox enroot mksquashfs"), Variable("PYXIS")
    ),
    # `test_entry_points` is first, because the cluster has to start with its certificate authority.
    "kubernetes": isolated(
        Kind.UNITTEST,
        "kubernetes.test_entry_points kubernetes.test_kubernetes kubernetes.test_job_files kubernetes.test_fields "
        "kubernetes.test_endpoints data.test_cache_pods",
        *KUBERNETES,
        *programs("skopeo docker-registry"),
    ),
    # `test_failures` is last, because it deletes a node.
    "kubernetes-failures": isolated(
        Kind.UNITTEST,
        "kubernetes.test_exits kubernetes.test_delivery kubernetes.test_obstacles kubernetes.test_failures",
        *KUBERNETES,
    ),
    "kubernetes-workloads": isolated(
        Kind.UNITTEST,
        "kubernetes.test_pods kubernetes.test_objects kubernetes.test_resources kubernetes.test_names "
        "kubernetes.test_kinds kubernetes.test_mpi",
        *WORKLOADS,
        Program("pgrep"),
    ),
    "kubernetes-chart": isolated(Kind.UNITTEST, "kubernetes.test_chart", *KUBERNETES, Variable("IMAGE")),
    "kubernetes-values": Suite(Kind.UNITTEST, "kubernetes.test_values", [Variable("KUBERNETES", "bin/helm")]),
    "trainers": isolated(Kind.UNITTEST, "trainers.test_trainers", TRAINERS),
    "checkpoints": isolated(Kind.UNITTEST, "trainers.test_checkpoints", TRAINERS),
    "recalls": isolated(Kind.UNITTEST, "trainers.test_recalls", TRAINERS),
    "outputs": isolated(Kind.UNITTEST, "outputs"),
    "recovery": isolated(Kind.UNITTEST, "trainers.test_recovery", TRAINERS),
    "elastic-peers": isolated(Kind.UNITTEST, "elastic.test_peers"),
    "elastic-training": isolated(Kind.UNITTEST, "trainers.test_elastic", TRAINERS),
    "workflows": isolated(Kind.UNITTEST, "workflows", Variable("WORKFLOWS", "bin/snakemake")),
    "buckets": isolated(Kind.UNITTEST, "data.test_buckets", SEAWEEDFS),
    "bucket-objects": isolated(Kind.UNITTEST, "data.test_bucket_objects", SEAWEEDFS, Program("openssl")),
    "browser": Suite(Kind.BROWSER_TESTS, "browser", [*BROWSER, *programs("npm openssl")]),
    "notebooks": Suite(Kind.BROWSER_TESTS, "notebooks", [*BROWSER, *programs("git npm"), NOTEBOOKS]),
    "bench-batch-scripts": Suite(Kind.SCRIPT, "benchmarks.batch_scripts"),
    "bench-budgets": Suite(Kind.SCRIPT, "benchmarks.budgets", SLOW_LINK),
    "bench-container-start": Suite(
        Kind.SCRIPT, "benchmarks.container_start", [*CONTAINERS, *programs("skopeo docker-registry busybox")]
    ),
    "bench-data-sets": Suite(Kind.SCRIPT, "benchmarks.data_sets", [*SLOW_LINK, Program("curl")]),
    "bench-endpoints": Suite(Kind.SCRIPT, "benchmarks.endpoints"),
    "bench-executor": Suite(Kind.CLIENT_SCRIPT, "benches/executor.py", [Venv()]),
    "bench-file-transfer": Suite(Kind.SCRIPT, "benchmarks.file_transfer", SLOW_LINK),
    "bench-job-state": Suite(Kind.SCRIPT, "benchmarks.job_state"),
    "bench-kubernetes-files": isolated(Kind.SCRIPT, "benchmarks.kubernetes_files", *KUBERNETES),
    "bench-network-checks": isolated(Kind.SCRIPT, "benchmarks.network_checks", *programs("nft tc")),
    "bench-outputs": isolated(Kind.SCRIPT, "benchmarks.outputs"),
    "bench-page": Suite(Kind.BROWSER_SCRIPT, "benchmarks.page", BROWSER),
    "bench-sessions": Suite(Kind.SCRIPT, "benchmarks.sessions", [*SLOW_LINK, Program("curl")]),
    "bench-shutdown": isolated(Kind.SCRIPT, "benchmarks.shutdown", TRAINERS),
    "bench-start-latency": Suite(Kind.SCRIPT, "benchmarks.start_latency", [Root()]),
    "bench-speed": Suite(Kind.SCRIPT, "benchmarks.speed", SLOW_LINK),
    "bench-throughput": Suite(Kind.SCRIPT, "benchmarks.throughput", [*SLOW_LINK, *programs("openssl rclone")]),
    "bench-usage": Suite(Kind.SCRIPT, "benchmarks.usage"),
    "screenshot": Suite(Kind.BROWSER_SCRIPT, "browser.screenshot", BROWSER),
}
