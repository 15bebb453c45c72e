"""Adds accounting with enforced limits, a task prolog and a second cluster to the Slurm cluster."""

import shutil
import signal
import subprocess
from functools import cache
from pathlib import Path

from spillway_e2e.harness import Daemon
from spillway_e2e.slurm.cluster import LOGIN_ADDRESS, UIDS, cluster

SLURMDBD_CONF = """
DbdHost=localhost
SlurmUser=root
AuthInfo=socket={directory}/munge.socket
PidFile={directory}/slurmdbd.pid
StorageType=accounting_storage/mysql
StorageHost=127.0.0.1
StorageUser=root
"""
ACCOUNTING = """
AccountingStorageType=accounting_storage/slurmdbd
AccountingStorageHost={address}
AccountingStoragePass={directory}/munge.socket
AccountingStorageTRES=gres/gpu
AccountingStorageEnforce=limits,qos
TaskProlog={directory}/prolog
PartitionName=single Nodes=ALL PriorityTier=2 PreemptMode=OFF MaxNodes=1
PartitionName=pausing Nodes=ALL PriorityTier=1 PreemptMode=SUSPEND
PartitionName=slicing Nodes=ALL PriorityTier=2 PreemptMode=OFF OverSubscribe=FORCE:2
"""
PROLOG = """#!/bin/sh
echo "export SLURM_TMPDIR={directory}/scratch-$SLURMD_NODENAME"
echo "export NCCL_SOCKET_IFNAME=eth0"
"""
QOS = {
    "one-job": ["MaxJobsPerUser=1"],
    "one-submission": ["MaxSubmitJobsPerUser=1"],
    "two-gpus": ["MinTRESPerJob=gres/gpu=2"],
    "one-cpu": ["MaxTRESPerJob=cpu=1"],
    "one-hour": ["MaxWall=60"],
    "strict": ["MaxTRESPerUser=cpu=1", "Flags=DenyOnLimit"],
}


def sacctmgr(*arguments: str) -> None:
    subprocess.run(["sacctmgr", "--immediate", *arguments], check=True, stdout=subprocess.DEVNULL)


def scratch(machine: str) -> Path:
    return cluster().slurm.directory / f"scratch-{machine}"


def succeeds(*command: str) -> bool:
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


def start_database() -> None:
    slurm = cluster().slurm
    directory = slurm.directory
    options = ["--no-defaults", "--user=root", f"--datadir={directory}/database", "--skip-name-resolve"]
    subprocess.run(
        ["mariadb-install-db", *options, "--auth-root-authentication-method=normal"], check=True, capture_output=True
    )
    Daemon(
        slurm, "mariadbd", ["mariadbd", *options, "--bind-address=127.0.0.1", f"--socket={directory}/database.socket"]
    )
    slurm.wait_until("the database listens", (directory / "database.socket").exists)
    (directory / "slurmdbd.conf").write_text(SLURMDBD_CONF.format(directory=directory))
    (directory / "slurmdbd.conf").chmod(0o600)
    Daemon(slurm, "slurmdbd", [*cluster().in_directory, "slurmdbd", "-D"])
    slurm.wait_until("slurmdbd answers", lambda: succeeds("sacctmgr", "show", "cluster"))


@cache
def enable_accounting() -> None:
    directory = cluster().slurm.directory
    daemons = [cluster().controller, *cluster().slurmds.values()]
    for daemon in daemons:
        daemon.stop(signal.SIGTERM)
    settings = (directory / "slurm.conf").read_text().replace("PreemptMode=CANCEL", "PreemptMode=CANCEL,GANG")
    (directory / "slurm.conf").write_text(settings + ACCOUNTING.format(directory=directory, address=LOGIN_ADDRESS))
    (directory / "prolog").write_text(PROLOG.format(directory=directory))
    (directory / "prolog").chmod(0o755)
    for machine in cluster().machines:
        scratch(machine).mkdir()
        scratch(machine).chmod(0o1777)
    start_database()
    for name in ["lab", "other"]:
        sacctmgr("add", "cluster", name)
    sacctmgr("add", "qos", ",".join(QOS))
    sacctmgr("add", "account", "vision")
    sacctmgr("add", "user", ",".join(UIDS), "Account=vision", f"QOS=normal,{','.join(QOS)}")
    shutil.rmtree(directory / "state")
    for daemon in daemons:
        daemon.start()
    cluster().wait_until_idle()
    # A limit can name GPUs once slurmctld has registered them.
    for name, limits in QOS.items():
        sacctmgr("modify", "qos", name, "set", *limits)


@cache
def other_cluster() -> Path:
    """Starts the cluster `other`, whose nodes are down. Returns its configuration file."""
    slurm = cluster().slurm
    settings = (slurm.directory / "slurm.conf").read_text()
    for old, new in [("=lab", "=other"), ("/state", "/other-state"), ("/slurmctld.pid", "/other.pid")]:
        settings = settings.replace(old, new)
    settings = settings.replace("NodeName=n[3-6]", "NodeName=n[3-6] State=DOWN")
    file = slurm.directory / "other.conf"
    file.write_text(f"{settings}SlurmctldPort=7817\nSlurmdPort=7818\n")
    Daemon(slurm, "other", [*cluster().in_directory, f"SLURM_CONF={file}", "slurmctld", "-D"])
    slurm.wait_until("the other cluster answers", lambda: succeeds("sinfo", "--clusters=other"))
    return file
