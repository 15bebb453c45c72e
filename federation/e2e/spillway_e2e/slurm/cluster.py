"""A Slurm cluster of four machines, a site with two ordinary nodes, and sites that use the cluster through engines."""

import os
import signal
import socket
import subprocess
import sys
import unittest
from collections.abc import Sequence
from functools import cache
from pathlib import Path
from typing import Any

from spillway_e2e.harness import Client, Daemon, Site, free_port
from spillway_e2e.trainers.lab import Lab

UIDS = {"ada": 2001, "bob": 2002, "guest": 2003}
# A supplementary group of all these users.
PROJECT_GID = 2100
MACHINES = ["n3", "n4", "n5", "n6"]
GPUS = 4
LOGIN_ADDRESS = "10.39.0.1"
SLURM_CONF = """
ClusterName=lab
SlurmctldHost=localhost({address})
SlurmUser=root
AuthInfo=socket={directory}/munge.socket
StateSaveLocation={directory}/state
SlurmdSpoolDir={directory}/spool-%n
SlurmctldPidFile={directory}/slurmctld.pid
SlurmdPidFile={directory}/%n.pid
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
MpiDefault=none
# The machines share /tmp, and PMIx needs a folder on each.
TmpFS=/dev/shm
SelectType=select/cons_tres
SelectTypeParameters=CR_Core
SlurmdParameters=config_overrides
SchedulerParameters=batch_sched_delay=0,sched_interval=1
GresTypes=gpu,nvme
ReturnToService=2
SlurmdTimeout=60
KillWait=5
PreemptType=preempt/partition_prio
PreemptMode=CANCEL
NodeName=n[3-6] CPUs=8 RealMemory=16000 Gres=nvme:10,gpu:h100:{gpus}
PartitionName=gpu Nodes=ALL Default=YES PriorityTier=2 PreemptMode=OFF
PartitionName=short Nodes=ALL MaxTime=1 PriorityTier=2 PreemptMode=OFF
PartitionName=spare Nodes=ALL PriorityTier=1 GraceTime=10
"""


class Cluster:
    # A suite may replace this before its first test.
    slurm_conf = SLURM_CONF

    def __init__(self) -> None:
        socket.sethostname("localhost")
        self.lab = Lab(nodes=0, gpus=GPUS, run_as="submitter", spare_machines=2 + len(MACHINES))
        self.add_users()
        # Holds the daemons of Slurm.
        self.slurm = Site(directory=self.lab.new_workdir(), has_sessions=True)
        self.slurm.directory.chmod(0o755)
        self.machines = {name: self.lab.add_machine(int(name[1:])) for name in MACHINES}
        self.configure()
        # In the foreground, Slurm's daemons write core dumps to their working directory.
        self.in_directory = ["env", f"--chdir={self.slurm.directory}"]
        self.controller = Daemon(self.slurm, "slurmctld", [*self.in_directory, "slurmctld", "-D"])
        self.slurmds = {
            name: Daemon(self.slurm, name, [*enter, *self.in_directory, "slurmd", "-D"])
            for name, enter in self.machines.items()
        }
        self.wait_until_idle()

    def add_users(self) -> None:
        users = "".join(f"{name}:x:{uid}:{uid}::/:/bin/sh\n" for name, uid in UIDS.items())
        groups = "".join(f"{name}:x:{uid}:\n" for name, uid in UIDS.items())
        groups += f"project:x:{PROJECT_GID}:{','.join(UIDS)}\n"
        for file, lines in [("passwd", users), ("group", groups)]:
            (self.lab.directory / file).write_text(lines + Path("/etc", file).read_text())
            self.lab.shell(f"mount --bind {file} /etc/{file}")

    def configure(self) -> None:
        directory = self.slurm.directory
        os.environ["SLURM_CONF"] = str(directory / "slurm.conf")
        settings = self.slurm_conf.format(directory=directory, address=LOGIN_ADDRESS, gpus=GPUS)
        (directory / "slurm.conf").write_text(settings)
        (directory / "gres.conf").write_text(f"Name=gpu Type=h100 File={directory}/gpu[0-{GPUS - 1}]\n")
        for index in range(GPUS):
            # Slurm accepts any character device as a GPU.
            (directory / f"gpu{index}").symlink_to("/dev/null")
        (directory / "munge.key").write_bytes(os.urandom(128))
        (directory / "munge.key").chmod(0o400)
        files = [f"--{name}-file={directory}/munge.{name}" for name in ["key", "pid", "seed"]]
        Daemon(
            self.slurm, "munged", ["munged", "--foreground", "--force", f"--socket={directory}/munge.socket", *files]
        )
        self.slurm.wait_until("munged listens", (directory / "munge.socket").exists)

    def run(self, *command: str) -> list[str]:
        """Runs a command of Slurm as root, and returns the words that it prints."""
        return subprocess.run(command, cwd="/", stdout=subprocess.PIPE, text=True, check=False).stdout.split()

    def jobs(self, *options: str) -> list[str]:
        return self.run("squeue", "--noheader", "--format=%i", *options)

    def wait_until_idle(self, seconds: float = 0) -> None:
        states = ["sinfo", "--noheader", "--Node", "--partition=gpu", "--format=%T"]
        idle = ["idle"] * len(MACHINES)
        self.slurm.wait_until("Slurm is idle", lambda: self.run(*states) == idle and not self.jobs(), seconds=seconds)

    def fill(self) -> str:
        """Occupies all machines, and returns the id of that job."""
        options = [f"--nodes={len(MACHINES)}", "--exclusive", "--output=/dev/null", "--wrap=sleep infinity"]
        [job] = self.run("sbatch", "--parsable", *options)
        self.slurm.wait_until("it runs", lambda: job in self.jobs("--states=running"))
        return job


@cache
def cluster() -> Cluster:
    return Cluster()


@cache
def ordinary_site() -> Site:
    """Has two nodes with agents of their own, and lends them."""
    lab = cluster().lab
    for number in [1, 2]:
        lab.add_node(lab.site, number, GPUS)
    lab.site.run("site", "lend", "set", "all", f"--gpus={2 * GPUS}")
    return lab.site


def as_user(name: str) -> list[str]:
    return ["setpriv", f"--reuid={UIDS[name]}", f"--regid={UIDS[name]}", "--clear-groups"]


def wait_for_file(client: Client, path: Path, text: str = "", count: int = 1) -> None:
    client.wait_until(f"{path.name} has {text!r}", lambda: path.exists() and path.read_text().count(text) >= count)


class User(Client):
    """A user of a site, who works in a folder of their own."""

    def __init__(self, site: Site, name: str) -> None:
        self.home = cluster().lab.new_workdir()
        config = site.directory / f"{self.home.name}.toml"
        environment = {"PATH": os.environ["PATH"], "SPILLWAY_CONFIG": str(config), "FROM_CALLER": "a b"}
        super().__init__(flags=["--timeout=300s"], environment=environment, daemons=site.daemons)
        self.work_in(self.home)
        is_known = any(user["user"] == name for user in site.items("user", "ls"))
        command = ["token", name] if is_known else ["add", name, "--role=submitter", f"--account={name}"]
        self.run("login", "-", stdin=site.run("user", *command))

    def work_in(self, directory: Path) -> None:
        self.wrapper = ["env", f"--chdir={directory}"]

    def start(self, script: str, *flags: str) -> str:
        """Submits a shell script with one GPU, and returns the job's id."""
        return self.run("job", "run", "-o", "name", "--gpus=1", *flags, "--", "sh", "-c", script).strip()

    def wait(self, job: str) -> Any:
        """Returns the job when it has ended."""
        seconds = os.environ.get("PATIENCE", "400")
        self.run("job", "wait", job, f"--timeout={seconds}s", check=False)
        ended = self.job(job)
        assert ended["finished_ms"], self.run("job", "show", job) + self.why(job)
        return ended

    def why(self, job: str) -> str:
        done = self.call("job", "why", job)
        return done.stdout + done.stderr

    def logs(self, job: str, *flags: str) -> str:
        return self.run("job", "logs", job, *flags)


class EngineTest(unittest.TestCase):
    """Each test has a site without nodes, and leaves Slurm idle."""

    def setUp(self) -> None:
        self.cluster = cluster()
        self.addCleanup(self.cluster.wait_until_idle)
        self.addCleanup(lambda: [self.cluster.run("scancel", job) for job in self.cluster.jobs()])

    def found(self, *flags: str, trust: str = "declared", controllers: int = 1) -> Site:
        port = free_port()
        environment = {name: os.environ[name] for name in ["PATH", "SLURM_CONF"]}
        directory = self.cluster.lab.new_workdir()
        site = Site(name=f"s{port}", trust=trust, directory=directory, environment=environment)
        site.flags = ["--timeout=300s"]
        self.addCleanup(self.close, site)
        site.found("c0", f"--listen={LOGIN_ADDRESS}:{port}", *flags)
        for number in range(1, controllers):
            site.add_controller(f"c{number}", f"--listen={LOGIN_ADDRESS}:{free_port()}")
        return site

    def close(self, site: Site) -> None:
        if os.environ.get("SHOW_LOGS"):
            for log in sorted(site.directory.glob("*.log")):
                print(f"== {log.name}\n{log.read_text()}", file=sys.stderr)
        site.close(signal.SIGKILL)

    def add_engine(self, site: Site, *flags: str, partition: str = "gpu", wrapper: Sequence[str] = ()) -> Daemon:
        """Starts the engine that is named after the partition."""
        token = site.directory / f"{partition}.token"
        token.write_text(site.run("node", "enroll", partition, "--engine"))
        command = [*wrapper, "gpu-agent", "engine", "slurm", f"--dir={site.directory / partition}"]
        command += [
            f"--token-file={token}",
            f"--partition={partition}",
            f"--sbatch-option=--output={site.directory}/%j.log",
        ]
        defaults = {"--declare": f"h100:{GPUS}", "--max-nodes": "16"}
        command += [f"{flag}={value}" for flag, value in defaults.items() if not any(flag in it for it in flags)]
        engine = Daemon(site, partition, [*command, *flags])
        site.wait_until("the engine is ready", lambda: site.node_states().get(partition) == "ready")
        return engine

    def wait_until_released(self, site: Site, seconds: float = 0) -> None:
        """Waits until neither a Slurm job nor a temporary node remains."""

        def is_released() -> bool:
            return not self.cluster.jobs() and not any(node["requested_by"] for node in site.items("node", "ls"))

        site.wait_until("all nodes are released", is_released, seconds=seconds)
