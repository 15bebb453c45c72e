"""Nodes that run images, and the checks that apply to every step with a container or with --mpi."""

import json
import signal
import subprocess
from functools import cache

from spillway_e2e.harness import REPOSITORY, Daemon, Site
from spillway_e2e.slurm.cluster import GPUS, LOGIN_ADDRESS, EngineTest, User, cluster, wait_for_file

REGISTRY = f"{LOGIN_ADDRESS}:5000"
PASSWORD = "only-for-this-test"
PASSWORD_HASH = "$2y$04$f2BwydGEqoqdqtIGFYFDUOwNJ0c9VbehU/aMo/p96O/iwYz0FQNpS"
IMAGE = f"--container-image={REGISTRY}#tools:1"
IMAGE_CONFIG = {"Env": ["PATH=/bin", "A=image", "B=image"], "WorkingDir": "/app", "Entrypoint": ["echo", "entry"]}
HERE = "--container-mounts=$PWD:/w --container-workdir=/w"
GANG = "#SBATCH --nodes=2 --ntasks-per-node=2 --gpus-per-task=1"
TRAINER = """trap 'echo USR1 >>signals' USR1
trap 'sleep 2; echo saved >>signals; exit' TERM
echo >>started
while :; do sleep 86399 & wait; done
"""


@cache
def container_site() -> Site:
    """Has two nodes, and a private registry for which only the account ada has a login."""
    lab = cluster().lab
    folder = lab.new_workdir()
    (folder / "users").write_text(f"ada:{PASSWORD_HASH}\n")
    config = {
        "version": "0.1",
        "storage": {"filesystem": {"rootdirectory": str(folder)}},
        "http": {"addr": REGISTRY},
        "auth": {"htpasswd": {"realm": "test", "path": str(folder / "users")}},
    }
    (folder / "config").write_text(json.dumps(config))
    registry = Daemon(lab.site, "registry", ["docker-registry", "serve", str(folder / "config")])
    wait_for_file(lab.site, registry.log, "listening on")
    build = REPOSITORY / "gpu-agent/daemon/tests/images/build.sh"
    subprocess.run([build, folder / "image", json.dumps(IMAGE_CONFIG), "add_busybox"], check=True)
    options = [f"--authfile={folder}/auth", "--tls-verify=false"]
    login = ["skopeo", "login", *options, "--username=ada", "--password-stdin", REGISTRY]
    subprocess.run(login, input=PASSWORD, text=True, capture_output=True, check=True)
    copy = ["skopeo", "copy", *options, f"oci-archive:{folder}/image", f"docker://{REGISTRY}/tools:1"]
    subprocess.run(copy, capture_output=True, check=True)
    (folder / "registries").write_text(f'[[registry]]\nlocation = "{REGISTRY}"\ninsecure = true\n')
    for number in [1, 2]:
        wrapper = [*lab.add_machine(number), "env", f"CONTAINERS_REGISTRIES_CONF={folder}/registries"]
        flags = [f"--cdi-dirs={lab.directory}/cdi", f"--mounts={lab.directory}", "--mounts=/usr/share:ro"]
        lab.site.add_node(f"n{number}", *flags, gpus=GPUS, wrapper=wrapper)
    User(lab.site, "ada")
    lab.site.run("registry", "login", REGISTRY, "--account=ada", "--username=ada", stdin=PASSWORD)
    return lab.site


def pids(*selection: str) -> list[int]:
    """The suite has its own PID namespace."""
    return [int(pid) for pid in cluster().run("pgrep", *selection)]


class StepTest(EngineTest):
    user: User

    def use_engine(self) -> None:
        site = self.found()
        self.add_engine(site)
        self.user = User(site, "ada")

    def submit(self, script: str, *flags: str, directives: str = GANG) -> str:
        (self.user.home / "job.sbatch").write_text(f"#!/bin/sh\n{directives}\n{script}\n")
        job = self.user.run("job", "run", "-o", "name", *flags, "job.sbatch").strip()
        self.addCleanup(self.user.call, "job", "cancel", job)
        return job

    def output(self, script: str, *flags: str, directives: str = GANG) -> str:
        job = self.submit(script, *flags, directives=directives)
        self.user.wait(job)
        return self.user.logs(job)

    def assert_lines(self, output: str, *lines: str) -> None:
        for line in lines:
            self.assertIn(line, output.splitlines(), output)

    def start_trainers(self, options: str) -> str:
        (self.user.home / "trainer").write_text(TRAINER)
        job = self.submit(f"srun {options} sh -c 'sh trainer; true'", "--retries=0")
        wait_for_file(self.user, self.user.home / "started", "\n", 4)
        return job

    def wait_until_trainers_are_gone(self) -> None:
        self.user.wait_until("no task is left", lambda: not pids("-f", "^(sleep 86399|sh trainer)"), seconds=20)

    def check_tasks(self, options: str) -> None:
        output = self.output(f"""
            export ID=$SLURM_JOB_ID
            srun {options} -m cyclic -l sh -c 'echo $SLURM_NODEID $CUDA_VISIBLE_DEVICES $((SLURM_JOB_ID - ID))'
            echo input | srun {options} -o task-%t.out sh -c 'cat; exit $SLURM_PROCID'
            echo code $? $(cat task-3.out)
            srun {options} -K sh -c '[ $SLURM_PROCID != 0 ] || exit 1; sleep 86399'
            srun {options} seq 100000 | wc -l
            srun {options} /missing; echo code $?
        """)
        self.assert_lines(output, "0: 0 0 0", "1: 1 0 0", "2: 0 1 0", "3: 1 1 0", "code 3 input", "400000", "code 127")

    def check_stop(self, options: str) -> None:
        job = self.start_trainers(options)
        self.user.run("job", "cancel", job)
        self.user.wait(job)
        self.wait_until_trainers_are_gone()
        self.assertEqual((self.user.home / "signals").read_text(), "saved\n" * 4)

    def check_signal(self, options: str) -> None:
        (self.user.home / "trainer").write_text(TRAINER)
        output = self.output(f"""
            touch started signals
            srun {options} sh trainer &
            until [ $(wc -l <started) = 4 ]; do sleep 0.2; done
            scancel --signal=USR1 $SLURM_JOB_ID
            until [ $(wc -l <signals) -ge 4 ]; do sleep 0.2; done
            kill $!; wait
        """)
        self.assertEqual((self.user.home / "signals").read_text(), "USR1\n" * 4 + "saved\n" * 4, output)

    def check_fencing(self, options: str) -> None:
        """Neither the site nor Slurm's controller can end the tasks."""
        site = self.found("--node-lease=30s")
        self.add_engine(site)
        self.user = User(site, "ada")
        (self.user.home / "trainer").write_text("trap '' TERM; echo >>started; sleep 86399; true")
        self.submit(f"srun {options} env -i sh trainer")
        wait_for_file(self.user, self.user.home / "started", "\n", 4)
        for daemon in [site.leader(), self.cluster.controller]:
            daemon.process.send_signal(signal.SIGSTOP)
            self.addCleanup(daemon.process.send_signal, signal.SIGCONT)
        self.user.wait_until("the lease ends", lambda: not pids("-f", "^sleep 86399"), seconds=32)

    def check_whole_script(self, image: str) -> None:
        directives = f"#SBATCH --gpus=2 '{image}' --container-workdir=/etc"
        job = self.submit("echo $A $PWD $CUDA_VISIBLE_DEVICES; exit 7", directives=directives)
        ended = self.user.wait(job)
        self.assert_lines((self.user.home / f"slurm-{ended['slurm_job_id']}.out").read_text(), "image /etc 0,1")
        self.assertEqual(ended["exit_code"], 7)

    def check_variables(self, image: str) -> None:
        output = self.output(f"A=job B=job C=job srun {image} {HERE} --container-env=B sh -c 'echo $A $B $C $PWD'")
        self.assert_lines(output, "image job job /w")
