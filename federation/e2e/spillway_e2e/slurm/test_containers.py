"""Steps in containers on ordinary nodes, and steps that an engine hands to Slurm."""

import signal
from pathlib import Path

from spillway_e2e.slurm.cluster import UIDS, User, wait_for_file
from spillway_e2e.slurm.container_lab import HERE, IMAGE, TRAINER, StepTest, container_site, pids


class OrdinaryNodes(StepTest):
    def setUp(self) -> None:
        super().setUp()
        self.user = User(container_site(), "ada")

    def test_layout_streams_and_exit_codes_are_those_of_any_step(self) -> None:
        self.check_tasks(IMAGE)

    def test_the_variables_of_the_image_win_unless_they_are_named(self) -> None:
        self.check_variables(IMAGE)

    def test_directives_run_the_whole_script_in_the_image(self) -> None:
        self.check_whole_script(IMAGE)

    def test_cancelled_tasks_have_time_to_save(self) -> None:
        self.check_stop(f"{IMAGE} {HERE}")

    def test_each_task_gets_a_signal_once(self) -> None:
        self.check_signal(f"{IMAGE} {HERE}")

    def test_tasks_can_use_the_commands_of_their_job_except_srun(self) -> None:
        output = self.output(f"srun {IMAGE} sh -c 'squeue -h -j $SLURM_JOB_ID -o %T; srun true'")
        self.assert_lines(output, "RUNNING")
        self.assertIn("cannot start from inside a container", output)

    def test_tasks_share_memory_and_only_named_containers_keep_files(self) -> None:
        output = self.output(f"""
            srun {IMAGE} sh -c 'cd /dev/shm; touch $SLURM_LOCALID /left; until [ -e 0 -a -e 1 ]; do sleep 1; done'
            srun {IMAGE} --container-name=c sh -c 'ls /left; echo kept >/file; setsid sleep 86399 >&- 2>&- &'
            srun --container-name=c {HERE} sh -c 'echo $(cat /file) $(ls job.*)'
            srun --container-name=c --container-entrypoint point
            srun --container-name=c ls /w/job.sbatch
            echo $(pgrep -c sleep) daemons
        """)
        missing = [f"ls: {path}: No such file or directory" for path in ["/left", "/w/job.sbatch"]]
        self.assert_lines(output, *missing, "kept job.sbatch", "entry point", "0 daemons")

    def test_tasks_have_the_user_the_network_and_the_limits_of_the_job(self) -> None:
        script = f"""
            umask 27
            readlink /proc/self/ns/net
            srun {IMAGE} {HERE} sh -c 'id -u; touch made; readlink /proc/self/ns/net; grep Seccomp: /proc/$$/status'
            srun {IMAGE} --no-container-remap-root id -u
            srun {IMAGE} dd if=/dev/zero of=/dev/null bs=400M count=1
        """
        job = self.submit(script, "--retries=0", directives="#SBATCH --gpus=1 --mem=200M")
        self.user.wait(job)
        lines = self.user.logs(job).splitlines()
        self.assertEqual(lines[1:5], ["0", lines[0], "Seccomp:\t2", str(UIDS["ada"])])
        made = (self.user.home / "made").stat()
        self.assertEqual([made.st_uid, made.st_mode & 0o777], [UIDS["ada"], 0o640])
        self.assertIn("its limit is 200 MiB", self.user.run("job", "show", job))

    def test_steps_that_break_a_rule_fail_with_advice(self) -> None:
        advice = {
            f"{IMAGE} --container-mounts=/etc:/x": "not in an allowed folder",
            f"{IMAGE} --container-mounts=/usr/share:/x": "add `:ro`",
            f"{IMAGE} --container-mounts=./link:/x": "leads out of the allowed folder",
            f"{IMAGE} --container-mounts=$SPILLWAY_ATTEMPT_DIR/link:/x": "leads out of the work folder",
            f"{IMAGE} --container-mounts=.:/proc": "nothing can be mounted",
            "--container-image=./a.sqsh": "needs a Slurm engine with Pyxis",
            "--container-name=none": "add --container-image",
        }
        steps = "\n".join(f"srun {options} echo has run" for options in advice)
        output = self.output(f"ln -s /etc link; cp -P link $SPILLWAY_ATTEMPT_DIR\n{steps}")
        self.assertNotIn("has run", output)
        for text in advice.values():
            self.assertIn(text, output)

    def test_another_account_does_not_get_a_private_image(self) -> None:
        self.assertIn("has run", self.output(f"srun {IMAGE} echo has run"))
        self.user = User(container_site(), "bob")
        output = self.output(f"srun {IMAGE} echo has run")
        self.assertNotIn("has run", output)
        self.assertIn("federation registry login", output)

    def test_a_node_without_isolation_causes_a_warning_and_then_advice(self) -> None:
        site = self.found("--run-as=agent")
        site.add_node("plain", gpus=0)
        ada = User(site, "ada")
        (ada.home / "job.sbatch").write_text(f"#!/bin/sh\n#SBATCH -n1\nsrun {IMAGE} true\n")
        done = ada.call("job", "run", "--follow", "job.sbatch")
        self.assertIn("fails on nodes such as plain", done.stderr)
        self.assertIn("job run --image", done.stdout)

    def test_a_step_starts_without_the_agents_and_leaves_no_files(self) -> None:
        job = self.submit(f"""
            touch waiting; until [ -e go ]; do sleep 0.2; done
            srun {IMAGE} {HERE} --container-name=c sh -c 'echo >>started; sleep 86399'
        """)
        wait_for_file(self.user, self.user.home / "waiting")
        for agent in container_site().nodes:
            agent.stop()
        (self.user.home / "go").touch()
        wait_for_file(self.user, self.user.home / "started", "\n", 4)
        for agent in container_site().nodes:
            agent.start()
        folders = [Path(f"/proc/{it.process.pid}/root{it.directory}") for it in container_site().nodes]

        def layers() -> list[Path]:
            return [path for folder in folders for path in folder.glob("attempts/*/private/container-*")]

        self.user.wait_until("the layers are visible", lambda: len(layers()) == 2)
        self.user.run("job", "cancel", job)
        self.user.wait_until("the layers are deleted", lambda: not layers())
        self.wait_until_trainers_are_gone()

    def test_a_job_can_be_cancelled_while_its_registry_hangs(self) -> None:
        [registry] = [daemon for daemon in container_site().daemons if daemon.name == "registry"]
        registry.process.send_signal(signal.SIGSTOP)
        self.addCleanup(registry.process.send_signal, signal.SIGCONT)
        job = self.submit(f"srun {IMAGE} true")
        self.user.wait_until("the pull runs", lambda: bool(pids("-f", "podman.* pull ")))
        self.user.run("job", "cancel", job)
        self.user.wait_until("it ends", lambda: self.user.job(job)["finished_ms"], seconds=15)
        self.assertEqual(pids("-f", "podman.* pull "), [])


class Engine(StepTest):
    def test_layout_streams_and_exit_codes_are_those_of_any_step(self) -> None:
        self.use_engine()
        self.check_tasks("--mpi=pmi2")

    def test_cancelled_tasks_have_time_to_save(self) -> None:
        self.use_engine()
        self.check_stop("--mpi=pmi2")

    def test_each_task_gets_a_signal_once(self) -> None:
        self.use_engine()
        self.check_signal("--mpi=pmi2")

    def test_tasks_have_time_to_save_when_slurm_preempts_the_job(self) -> None:
        site = self.found()
        self.add_engine(site, partition="spare")
        self.user = User(site, "ada")
        (self.user.home / "trainer").write_text(TRAINER.replace("sleep 2", "sleep 5"))
        self.submit("srun --mpi=pmi2 sh trainer")
        wait_for_file(self.user, self.user.home / "started", "\n", 4)
        self.cluster.fill()
        self.assertEqual((self.user.home / "signals").read_text(), "saved\n" * 4)

    def test_tasks_end_with_their_lease(self) -> None:
        self.check_fencing("--mpi=pmi2")

    def test_tasks_of_slurm_can_use_the_commands_of_their_job(self) -> None:
        self.use_engine()
        output = self.output("srun --mpi=pmi2 sh -c 'echo $PMI_SIZE $(squeue -h -j $SLURM_JOB_ID -o %T)'")
        self.assertEqual(output, "4 RUNNING\n" * 4)

    def test_a_cluster_without_pyxis_refuses_an_image_with_advice(self) -> None:
        self.use_engine()
        self.assertIn("has no Pyxis", self.output(f"srun {IMAGE} true"))
