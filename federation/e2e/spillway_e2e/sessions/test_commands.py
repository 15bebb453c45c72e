"""`job exec`, `job run --interactive` and `ssh`."""

import os
import shutil
import subprocess
from pathlib import Path

from spillway_e2e.sessions.lab import SessionTest, Terminal, command_line, count_processes

DESCRIBE = "id; pwd; cat /proc/self/cgroup; readlink /proc/self/ns/mnt; env | grep -v ^SPILLWAY_SESSION= | sort"
# A duration for `sleep` that no other process on the machine has.
LONG = f"1000.{os.getpid()}"


class Commands(SessionTest):
    def check_terminal(self, terminal: Terminal) -> None:
        terminal.await_shell()
        terminal.type("stty size\n")
        terminal.expect("30 100")
        # Before each prompt, bash reads the size and writes it back, which can undo a concurrent resize.
        terminal.type("echo waits$((1 + 1)); until stty size | grep ^41; do sleep 0.1; done\n")
        terminal.expect("waits2")
        terminal.resize(41, 123)
        terminal.expect("41.* 123")
        terminal.type("sh -c 'echo sleeps$((1 + 1)); exec sleep 1000'\n")
        terminal.expect("sleeps2")
        terminal.type("\x03")
        terminal.expect(r"\^C")
        terminal.type("exit 7\n")
        self.assertEqual(terminal.exit_code(), 7)

    def test_command_has_the_surroundings_of_its_task(self) -> None:
        script = f"{DESCRIBE}; echo END; sleep 1000"
        gang = self.start_guest(script, "--nodes=2", "--tasks-per-node=2", "--gpus-per-node=2")
        for job, task in [(self.start_job(script), "--task=0"), (gang, "--task=0"), (gang, "--task=3")]:
            self.check_terminal(self.terminal("exec", job, task))
            described = self.exec(job, f"{DESCRIBE}; echo END", task).stdout.decode()
            self.await_log(job, "(?m)^END$", task)
            self.assertEqual(described, self.home.run("job", "logs", job, task))
        self.assertIn(b"last task is 3", self.exec(gang, "true", "--task=4").stderr)

    def test_secret_is_typed_without_echo_and_a_paste_is_not_cut(self) -> None:
        for keys, answer in [("typed\n", "is stored"), ("typed\nand more", "one short line")]:
            terminal = self.on_terminal(command_line(self.home, "secret", "set", "TOKEN"))
            terminal.expect("value of TOKEN:")
            terminal.type(keys)
            self.assertNotIn("typed", terminal.expect(f"(?s).*{answer}")[0])
        job = self.start_job("sleep 1000", "--secret=TOKEN,file=key")
        self.assertEqual(self.exec(job, "cat $SPILLWAY_SECRETS_DIR/key").stdout, b"typed")

    def test_streams_pass_byte_for_byte(self) -> None:
        job = self.start_guest()
        data = os.urandom(9 << 20)
        done = self.exec(job, "tee /dev/stderr; exit 3", stdin=data)
        self.assertTrue(done.stdout == data and done.stderr == data, done.stderr[-200:])
        self.assertEqual(done.returncode, 3)
        self.assertEqual(self.exec(job, "head -c 1", stdin=data).stdout, data[:1])
        self.assertEqual(self.exec(job, "sleep 1000 & kill -9 $$").returncode, 137)
        self.assertEqual(self.home.call("job", "exec", job, "--", "no-such-program").returncode, 127)
        self.assertEqual(self.home.call("job", "exec", job, "--", "/etc").returncode, 126)
        self.assertEqual(self.home.call("job", "exec", "no-such-job").returncode, 125)
        self.assertEqual(self.home.run("job", "exec", job, stdin="echo $SPILLWAY_SITE"), "giga\n")

    def test_stalled_readers_block_no_other_session(self) -> None:
        job = self.start_guest()
        command = command_line(self.home, "job", "exec", job, "--", "yes", LONG)
        clients = [subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) for _ in range(16)]
        self.home.wait_until("all run", lambda: count_processes(LONG) == 32)
        self.assertEqual(len(self.exec(job, "head -c 8388608 /dev/zero").stdout), 8 << 20)
        for client in clients:
            with client:
                client.kill()
        self.home.wait_until("all are hung up", lambda: count_processes(LONG) == 0)

    def test_session_takes_no_sigterm_and_keeps_no_job(self) -> None:
        stubborn = "setsid sh -c 'trap : TERM HUP; echo on$((1 + 1)); while :; do sleep 1; done' &\n"
        cancelled = self.start_job("sleep 1000", "--grace=10m")
        finishing = self.start_job("until test -e done; do sleep 0.1; done")
        shells = [self.shell(cancelled), self.shell(finishing)]
        for shell in shells:
            shell.type(stubborn)
            shell.expect("on2")
        self.home.run("job", "cancel", cancelled)
        self.exec(finishing, "touch done")
        self.await_state(cancelled, "cancelled")
        self.await_state(finishing, "finished")
        shells[0].expect("was cancelled")
        self.assertEqual([shell.exit_code() for shell in shells], [125, 125])

    def test_endless_background_output_does_not_hold_a_session(self) -> None:
        self.assertLess(len(self.exec(self.start_job(), "yes &").stdout), 64 << 20)

    def test_interactive_job_runs_a_local_script(self) -> None:
        script = self.home.directory / "greet.sh"
        script.write_text('#!/bin/sh\nread name; echo "$1 $name"\n')
        self.assertEqual(self.home.run("job", "run", "-i", "--", str(script), "hello", stdin="ada\n"), "hello ada\n")

    def test_interactive_job_waits_and_ends_with_its_shell(self) -> None:
        filler = self.start_job("sleep 1000", "--gpus=8", "--no-spill")
        impatient = self.terminal("run", "--interactive", "--no-spill", "--name=impatient")
        patient = self.terminal("run", "--interactive", "--no-spill", "--name=patient")
        for terminal in [impatient, patient]:
            terminal.expect("berlin: ")
        impatient.type("\x03")
        self.assertEqual(impatient.exit_code(), 130)
        self.await_state("impatient", "cancelled")
        self.home.run("job", "cancel", filler)
        self.check_terminal(patient)
        self.await_state("patient", "finished")
        self.assertEqual(self.home.job("patient")["exit_code"], 7)
        gang = ["--interactive", "--name=gang", "--site=giga", "--nodes=2"]
        self.assertEqual(self.home.run("job", "run", *gang, "--", "printenv", "SPILLWAY_NNODES"), "2\n")
        self.await_state("gang", "finished")

    def test_interactive_job_outlives_a_broken_session_for_one_lease(self) -> None:
        entered = self.terminal("run", "--interactive", "--name=entered", "--no-spill")
        entered.await_shell()
        self.home.nodes[0].restart("agent")
        self.assertEqual(entered.exit_code(), 125)
        self.shell("entered").type("exit 4\n")
        self.await_state("entered", "finished")
        self.assertEqual(self.home.job("entered")["exit_code"], 4)
        self.home.run("site", "set", "--node-lease=20s")
        self.addCleanup(self.home.run, "site", "set", "--node-lease=5m")
        left = self.terminal("run", "--interactive", "--name=left", "--no-spill")
        left.await_shell()
        left.process.terminate()
        self.await_state("left", "timeout")

    def test_openssh_runs_commands_terminals_and_rsync(self) -> None:
        ssh = self.ssh()
        self.start_guest("sleep 1000", "--name=Train.sh", "--nodes=2")
        self.check_terminal(self.on_terminal([*ssh, "Train.sh.spillway"]))
        data = os.urandom(9 << 20)
        command = [*ssh, "task1@Train.sh.spillway", "cat; echo $RANK >&2; exit 3"]
        done = subprocess.run(command, input=data, capture_output=True, check=False)
        self.assertEqual((done.returncode, done.stderr, done.stdout == data), (3, b"1\n", True))
        if not shutil.which("rsync"):
            self.skipTest("needs rsync for its last part")
        file = self.home.directory / "data"
        file.write_bytes(data)
        for paths in [[str(file), "Train.sh.spillway:data"], ["Train.sh.spillway:data", f"{file}.back"]]:
            subprocess.run(["rsync", "-e", " ".join(ssh), *paths], check=True)
        self.assertTrue(Path(f"{file}.back").read_bytes() == data)
