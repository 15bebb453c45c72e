"""The setup step: what runs where and in which order, and how it ends."""

import json
import subprocess
import time
from typing import Any

from spillway_e2e.data.lab import DataTest, daemon
from spillway_e2e.harness import Site, job_file

WAITS = "touch waits; until [ -e go ]; do sleep 0.1; done; rm waits"
VENV = "/usr/bin/python3 -m venv --without-pip"


class SetupTest(DataTest):
    def start(self, run: dict[str, Any], *flags: str, **spec: Any) -> str:
        [job] = self.home.submit(job_file("setup", {"run": run, **spec}), *flags)
        self.addCleanup(self.home.call, "job", "cancel", job)
        return job

    def logs(self, job: str) -> str:
        done = self.home.call("job", "logs", "--task=all", job)
        return done.stdout + done.stderr

    def why(self, job: str) -> str:
        return self.home.call("job", "why", job).stderr

    def await_log(self, job: str, text: str) -> None:
        self.home.wait_until(f"{job} prints {text}", lambda: text in self.logs(job))

    def ended(self, job: str) -> Any:
        self.home.call("job", "wait", job)
        return self.home.job(job)

    def release(self, site: Site) -> None:
        """Ends `WAITS`."""
        pattern = "*/attempts/*/work/waits"
        site.wait_until("the step waits", lambda: any(site.directory.glob(pattern)))
        next(site.directory.glob(pattern)).with_name("go").touch()


class PlainNode(SetupTest):
    host_nodes = 0
    is_isolated = False

    def test_the_step_runs_once_and_creates_the_program_of_all_tasks(self) -> None:
        self.home.run("secret", "set", "TOKEN", stdin="hidden")
        setup = f"echo installs; sleep 1; {VENV} .venv; echo $A $TOKEN >>seen"
        command = [".venv/bin/python", "-c", "print(open('seen').read().split())"]
        job = self.start({"setup": setup, "command": command}, "--tasks-per-node=3", "--env=A=a", "--secret=TOKEN")
        self.output_of(job)
        output = self.logs(job)
        self.assertEqual([output.count("installs"), output.count("['a', 'hidden']")], [1, 3], output)
        [seen] = self.home.directory.glob("b1/attempts/*/work/seen")
        self.home.wait_until("the environment is deleted", lambda: not (seen.parents[1] / "private").exists())
        self.assertFalse(seen.with_name(".venv").exists())

    def test_a_failed_step_ends_the_job_with_its_code_and_spares_the_node(self) -> None:
        for _ in range(4):
            job = self.submit("echo trains", "--setup=echo no such package >&2\n(exit 7)\necho continues")
            self.assertEqual(self.home.call("job", "wait", job).returncode, 7)
        shown = self.home.job(job)
        self.assertEqual([shown["cause"], shown["epoch"]], ["setup", 1])
        self.assertNotRegex(self.logs(job), "trains|continues")
        self.assertRegex(self.why(job), "(?s)setup step failed.*no such package")
        missing = self.ended(self.start({"setup": ["absent"], "command": "true"}))
        self.assertEqual([missing["cause"], missing["exit_code"]], ["setup", 127])
        self.assertEqual(self.home.node_states(), {"b1": "ready"})

    def test_a_retry_of_the_step_repeats_no_failed_task(self) -> None:
        run = {"setup": "test $SPILLWAY_EPOCH = 2", "command": "exit 3"}
        shown = self.ended(self.start(run, retry={"on": ["setup"]}))
        self.assertEqual([shown["cause"], shown["epoch"], shown["exit_code"]], ["exit", 2, 3])

    def test_a_step_that_succeeds_on_sigterm_starts_no_task(self) -> None:
        setup = "--setup=trap 'exit 0' TERM; echo installs; sleep 600 & wait"
        cancelled = self.submit("echo trains", setup)
        limited = self.submit("echo trains", setup, "--time=2s")
        self.await_log(cancelled, "installs")
        self.home.run("job", "cancel", cancelled)
        self.assertEqual([self.ended(cancelled)["state"], self.ended(limited)["cause"]], ["cancelled", "time-limit"])
        self.assertNotIn("trains", self.logs(cancelled) + self.logs(limited))
        self.assertIn("its setup step had not ended", self.why(limited))

    def test_output_of_the_step_is_not_the_first_progress(self) -> None:
        spec = {"progress": {"within": "2s", "startWithin": "10s"}, "retry": {"max": 0}}
        slow = self.start({"setup": "for n in 1 2 3; do sleep 5; echo; done", "command": "sleep 6"}, **spec)
        hung = self.start({"setup": "sleep 600", "command": "true"}, **spec)
        self.output_of(slow)
        self.assertEqual(self.ended(hung)["cause"], "stalled")

    def test_an_interactive_command_waits_for_the_step(self) -> None:
        run = ["job", "run", "--interactive"]
        self.assertEqual(self.home.run(*run, "--setup=sleep 3; echo made >file", "--", "cat", "file"), "made\n")
        failed = self.home.call(*run, "--setup=sleep 3; false", "--", "true")
        self.assertIn("the setup step failed", failed.stderr)

    def test_a_rerun_element_keeps_its_index_in_the_step(self) -> None:
        jobs = self.submit("cat index", "--array=0-1", "--setup=echo $SPILLWAY_ARRAY_INDEX >index").split()
        self.output_of(jobs[1])
        self.assertEqual(self.output_of(self.home.run("job", "rerun", jobs[1], "-o", "name").strip()), "1\n")

    def test_a_checked_job_reads_back_and_an_empty_step_is_refused(self) -> None:
        for setup in ["first\nsecond", "#!/bin/bash\nsecond"]:
            file = self.home.run("job", "check", "-o", "yaml", f"--setup={setup}", "--", "true")
            self.assertIn("second", file)
            self.assertEqual(self.home.run("job", "check", "-o", "yaml", "-", stdin=file), file)
        self.assertRegex(self.home.call("job", "check", "--setup=", "--", "true").stderr, "--setup.*is empty")

    def test_an_environment_travels_only_if_it_is_named(self) -> None:
        project = self.new_folder(1, 1)
        (project / "0/pyvenv.cfg").touch()
        checked = self.home.call("job", "check", f"--upload={project}", "--", "true")
        self.assertIn("`0` is a virtual environment", checked.stderr)
        (project / "code").touch()
        subprocess.run("git init --quiet && git add .", shell=True, cwd=project, check=True)
        self.assertEqual(self.run_job("ls", f"--upload={project}"), "code\n")
        script = 'echo >out/model; echo >ckpt/state; sleep 1; touch "$SPILLWAY_CHECKPOINT_FILE"'
        job = self.submit(script, f"--setup={VENV} out/py ckpt/py named", "--outputs=out,named", "--checkpoint=ckpt")
        self.output_of(job)
        for path, expected in [("out", "model"), ("ckpt", "state"), ("named", "pyvenv.cfg")]:
            copy = self.new_folder()
            self.home.run("job", "cp", f"{job}:{path}", str(copy))
            self.assertEqual([len(list(copy.rglob(name))) for name in (expected, "py")], [1, 0], path)
        self.assertIn("`out/py` is a virtual environment", json.dumps(self.home.job(job)))


class IsolatedNode(PlainNode):
    is_isolated = True


class Guests(SetupTest):
    def test_a_gang_waits_for_its_slowest_node_across_restarts(self) -> None:
        job = self.submit("echo trains", "--nodes=2", f"--setup=echo installs; [ $NODE_RANK = 0 ] || {{ {WAITS}; }}")
        self.await_log(job, "waiting for the other nodes")
        self.await_state(job, "running")
        for node in self.host.nodes:
            node.restart("the agent runs")
        daemon(self.host, "c1").stop()
        daemon(self.host, "c1").start()
        time.sleep(8)
        self.await_log(job, "installs")
        self.assertNotIn("trains", self.logs(job))
        self.release(self.host)
        self.output_of(job)
        output = self.logs(job)
        self.assertEqual([output.count("installs"), output.count("trains"), self.home.job(job)["epoch"]], [2, 2, 1])

    def test_a_batch_script_finds_the_files_on_all_nodes(self) -> None:
        script = self.new_folder() / "job.sh"
        script.write_text("#!/bin/sh\n#SBATCH --nodes=2 --gpus-per-node=1\nsrun cat /tmp/made\n")
        setup = "--setup=[ $SPILLWAY_NODE = g1 ] || sleep 3; echo made at $SPILLWAY_NODE >/tmp/made"
        job = self.host.run("job", "run", "-o", "name", f"--upload={script.parent}", setup, str(script)).strip()
        self.host.run("job", "wait", job)
        self.assertEqual(self.host.run("job", "logs", job).count("made at g"), 2)

    def test_a_failure_on_a_reserved_node_ends_the_job(self) -> None:
        setup = "--setup=sleep 2; [ $NODE_RANK = 0 ] || { echo no such package >&2; exit 5; }"
        job = self.submit("echo trains", "--nodes=2", "--starts-on=first", setup)
        shown = self.ended(job)
        self.assertEqual([shown["cause"], shown["exit_code"]], ["setup", 5])
        self.assertNotIn("trains", self.logs(job))
        self.assertIn("no such package", self.logs(job))
        self.assertIn("no such package", self.why(job))

    def test_a_recall_during_the_step_moves_the_job(self) -> None:
        busy = self.submit("sleep 600", "--gpus=8", "--no-spill")
        self.await_state(busy, "running")
        setup = "--setup=echo installs; [ $SPILLWAY_SITE = berlin ] || sleep 600"
        job = self.submit("echo trains", setup, "--retries=1")
        self.await_log(job, "installs")
        self.host.run("site", "lend", "set", "all", "--gpus=0")
        self.addCleanup(self.host.run, "site", "lend", "set", "all", "--gpus=64")
        self.home.run("job", "cancel", busy)
        self.assertEqual(self.output_of(job).count("trains"), 1)
