"""Batch scripts that submit, cancel and requeue jobs: on nodes, at a peer and on a Slurm engine."""

import json
import subprocess
from functools import cache
from typing import Any

from spillway_e2e.harness import REPOSITORY, Site
from spillway_e2e.slurm.cluster import GPUS, EngineTest, User, cluster, wait_for_file

CHAIN = """
    echo "link ${LINK:=1} $FROM_CALLER"
    if [ $LINK -lt 3 ]; then LINK=$((LINK + 1)) sbatch --dependency=afterok:$SLURM_JOB_ID "$0" >/dev/null; fi
"""
LINKS = ["link 1 a b", "link 2 a b", "link 3 a b"]
# The first attempt exits with 0 after its requeue, and the second one with 1.
REQUEUES = """
    trap '' TERM
    echo "start ${SLURM_RESTART_COUNT:=0} $SLURM_JOB_ID"
    [ $SLURM_RESTART_COUNT = 2 ] && exit 7
    scontrol requeue $SLURM_JOB_ID || echo failed
    exit $SLURM_RESTART_COUNT
"""


@cache
def isolated_site() -> Site:
    """Has two nodes that isolate jobs and separate their networks, and lends them."""
    lab = cluster().lab
    lab.site.run("site", "set", "--run-as=pool", "--guests=isolated", f"--lend=all={2 * GPUS}")
    for number in [1, 2]:
        flags = [f"--cdi-dirs={lab.directory}/cdi", f"--mounts={lab.directory}"]
        lab.site.add_node(f"n{number}", *flags, gpus=GPUS, wrapper=lab.add_machine(number))
    return lab.site


def submit(user: User, text: str, *flags: str, directives: str = "", shell: str = "/bin/bash") -> str:
    """All jobs of a user append to the file `out`."""
    (user.home / "job.sh").write_text(f"#!{shell}\n#SBATCH --output=out --open-mode=append {directives}\n{text}\n")
    return user.run("job", "run", "-o", "name", *flags, "job.sh").strip()


def finish(user: User) -> list[str]:
    """Returns the lines of `out` when all jobs of the user have ended."""
    wait_for_all(user)
    return (user.home / "out").read_text().splitlines()


def wait_for_all(user: User) -> None:
    user.wait_until("all jobs end", lambda: all(job["finished_ms"] for job in jobs(user)), seconds=120)


def jobs(user: User) -> list[Any]:
    return user.items("job", "ls", "--all")


class ChainTest(EngineTest):
    maxDiff = None

    def check_requeues(self, user: User, directives: str) -> None:
        job = submit(user, REQUEUES, "--retries=1", directives=directives)
        lines = finish(user)
        self.assertEqual(lines, [f"start {count} {lines[0].split()[-1]}" for count in range(3)])
        self.assertEqual(user.job(job)["exit_code"], 7)

    def check_uploaded_chain(self, user: User) -> None:
        (user.home / "count").write_text("0")
        text = """
            count=$(($(cat count) + 1)); echo $count >count
            if [ $count -lt 3 ]; then sbatch --dependency=afterany:$SLURM_JOB_ID job.sh; fi
            exit $count
        """
        first = submit(user, text, "--upload=.", "--outputs=count", directives="--gpus=1")
        wait_for_all(user)
        self.assertEqual(sorted(job["exit_code"] for job in jobs(user)), [1, 2, 3], user.logs(first))

    def check_requeue_at_the_limit(self, user: User) -> None:
        text = """
            [ "$SLURM_RESTART_COUNT" ] && exec echo again
            trap 'scontrol requeue $SLURM_JOB_ID; echo requeued $?; exit 1' TERM
            sleep 100 & wait
        """
        job = submit(user, text, "--time=4s", directives="--nodes=2 --gpus-per-node=1")
        self.assertEqual(finish(user), ["requeued 0", "again"])
        self.assertEqual(user.job(job)["exit_code"], 0)


class OnNodes(ChainTest):
    def test_successors_inherit_restrictions_and_secrets_but_no_values(self) -> None:
        user = User(isolated_site(), "heir")
        user.run("secret", "set", "TOKEN", "--account=heir", stdin="swordfish-42")
        text = f'export HEADER="Bearer $TOKEN" PATH=/opt:$PATH; echo ${{#TOKEN}} >>lengths; exec 2>>notes\n{CHAIN}'
        submit(user, text, "--secret=TOKEN", "--site=lab")
        self.assertEqual(finish(user), LINKS)
        self.assertEqual((user.home / "lengths").read_text().split(), ["12"] * 3)
        self.assertIn("not exported: HEADER", (user.home / "notes").read_text())
        for job in jobs(user):
            shown = user.run("job", "show", job["id"], "--env", "-o", "json")
            self.assertIn("FROM_CALLER", shown)
            self.assertNotRegex(shown, "swordfish|/attempts/")
            self.assertIn('"sites": ["lab"]', json.dumps(json.loads(shown)))

    def test_a_chain_stays_in_its_image(self) -> None:
        user = User(isolated_site(), "image")
        archive = user.home / "image.tar"
        build = REPOSITORY / "gpu-agent/daemon/tests/images/build.sh"
        subprocess.run([build, archive, "{}", "add_busybox; touch in-image"], check=True)
        submit(
            user, f"test -e /in-image || exit\n{CHAIN}", f"--image=oci-archive:{archive}", "--mount=.", shell="/bin/sh"
        )
        self.assertEqual(finish(user), LINKS)

    def test_an_uploaded_chain_passes_its_outputs_on(self) -> None:
        self.check_uploaded_chain(User(isolated_site(), "upload"))

    def test_a_successor_is_refused_if_it_would_lack_the_checkpoint(self) -> None:
        user = User(isolated_site(), "checkpoint")
        job = submit(user, "sbatch --wrap=true", "--upload=.", "--checkpoint=state")
        self.assertEqual(user.wait(job)["exit_code"], 1)
        self.assertIn("scontrol requeue", user.logs(job))

    def test_a_requeue_overrides_the_exit_code(self) -> None:
        self.check_requeues(User(isolated_site(), "requeue"), "--gpus=1")

    def test_a_gang_requeues_itself_at_its_time_limit(self) -> None:
        self.check_requeue_at_the_limit(User(isolated_site(), "limit"))

    def test_no_requeue_is_respected(self) -> None:
        user = User(isolated_site(), "once")
        job = submit(user, "scontrol requeue $SLURM_JOB_ID", directives="--no-requeue")
        self.assertIn("--no-requeue", "".join(finish(user)))
        self.assertEqual(user.job(job)["exit_code"], 1)

    def test_a_cancelled_job_starts_nothing(self) -> None:
        user = User(isolated_site(), "cancel")
        text = """
            trap 'sbatch --wrap=true; echo $?; scontrol requeue $SLURM_JOB_ID; echo $?; exit' TERM
            exec 2>/dev/null
            scancel $SLURM_JOB_ID
            sleep 100 & wait
        """
        submit(user, text)
        self.assertEqual(finish(user), ["1", "1"])
        self.assertEqual([job["state"] for job in jobs(user)], ["cancelled"])

    def test_all_tasks_of_a_gang_call_at_once(self) -> None:
        user = User(isolated_site(), "gang")
        submit(user, "srun sh -c 'for i in $(seq 40); do squeue -h -o %T & done; wait'", directives="--nodes=2")
        self.assertEqual(finish(user), ["RUNNING"] * 80)

    def test_the_job_of_an_admin_cannot_see_another_tenant(self) -> None:
        site = isolated_site()
        tenant = User(site, "tenant")
        other = submit(tenant, "echo $SLURM_JOB_ID; sleep 300")
        self.addCleanup(tenant.run, "job", "cancel", other)
        wait_for_file(tenant, tenant.home / "out", "\n")
        number = (tenant.home / "out").read_text().strip()
        site.run("user", "add", "boss", "--role=admin", "--account=boss")
        admin = User(site, "boss")
        text = f"exec 2>/dev/null; squeue -h -o %u; scancel {number}; scontrol requeue {number}"
        job = submit(admin, text)
        self.assertEqual(admin.wait(job)["exit_code"], 1)
        self.assertEqual(admin.logs(job).split(), ["boss"])
        self.assertEqual(tenant.job(other)["state"], "running")

    def test_a_guest_only_shows_requeues_and_cancels_itself(self) -> None:
        home = self.found()
        home.join(isolated_site())
        user = User(home, "guest")
        submit(user, "true", "--upload=.", directives="--hold --gpus=1 --job-name=other")
        text = """
            if [ ! "$SLURM_RESTART_COUNT" ]; then
                trap '' TERM
                echo saved >state; touch $SPILLWAY_CHECKPOINT_FILE
                scontrol requeue $SLURM_JOB_ID; exit
            fi
            echo $SPILLWAY_SITE $(cat state) $(squeue -h -o %j)
            sbatch --chdir=/ --wrap=true
            scontrol update JobId=$SLURM_JOB_ID TimeLimit=100
            scancel $SLURM_JOB_ID
        """
        job = submit(user, text, "--upload=.", "--checkpoint=state", directives="--gpus=1")
        self.assertEqual(user.wait(job)["state"], "cancelled", user.logs(job))
        self.assertIn("lab saved job.sh\n", user.logs(job))
        self.assertEqual(user.logs(job).count("only show, cancel and requeue itself"), 2, user.logs(job))

    def test_calls_outlast_the_agent_and_the_leader(self) -> None:
        site = self.found(controllers=3)
        site.add_node("plain", "--metrics=127.0.0.1:0", gpus=1)
        user = User(site, "ada")
        text = "until [ -e enough ]; do sbatch --parsable --hold --wrap=true || exit; done"
        job = submit(user, text)
        out = user.home / "out"
        for daemon in [site.nodes[0], site.leader()]:
            wait_for_file(user, out, "\n")
            daemon.stop()
            daemon.start()
            wait_for_file(user, out, "\n", out.read_text().count("\n") + 5)
        (user.home / "enough").touch()
        self.assertEqual(user.wait(job)["exit_code"], 0)
        names = user.run("job", "ls", "--all", "-o", "name").split()
        self.assertEqual(len(names) - 1, len(out.read_text().splitlines()))


class OnEngine(ChainTest):
    def setUp(self) -> None:
        super().setUp()
        site = self.found()
        self.add_engine(site)
        self.ada = User(site, "ada")

    def test_an_uploaded_chain_passes_its_outputs_on(self) -> None:
        self.check_uploaded_chain(self.ada)

    def test_a_chain_runs(self) -> None:
        submit(self.ada, CHAIN, directives="--gpus=1")
        self.assertEqual(finish(self.ada), LINKS)

    def test_a_requeue_overrides_the_exit_code(self) -> None:
        self.check_requeues(self.ada, "--gpus=1")

    def test_a_gang_requeues_itself_at_its_time_limit(self) -> None:
        self.check_requeue_at_the_limit(self.ada)

    def test_the_number_never_reaches_the_cluster(self) -> None:
        text = """
            exec 2>errors
            state="squeue -h -j $SLURM_JOB_ID -o %T"
            PATH=/usr/bin:$PATH
            $state; env $state; bash -lc "$state"; srun --export=NONE $state
            /usr/bin/scancel $SLURM_JOB_ID; echo $?
            for other in "sstat -j" sattach "salloc -d" "sbcast out copy -j"; do $other $SLURM_JOB_ID; echo $?; done
            SLURM_CONF=$SPILLWAY_SLURM_CONF /usr/bin/sinfo -h -p gpu -o %R
        """
        submit(self.ada, text, directives="--gpus=1")
        self.assertEqual(finish(self.ada), ["RUNNING"] * 4 + ["1"] * 5 + ["gpu"])
        self.assertEqual((self.ada.home / "errors").read_text().count("does not know this Spillway job"), 5)
