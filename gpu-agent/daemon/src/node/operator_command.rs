//! Runs an operator's shell command with a time limit, and leaves none of its processes behind.
//!
//! ```text
//!   agent ──pipe──▶ gpu-agent run-shell ──▶ sh -c COMMAND ──▶ children and daemons
//! ```
//!
//! The process in the middle adopts orphans, and kills its descendants when the shell exits or the
//! pipe closes. A process group is not enough: LBNL NHC leaves its group, and the agent may die.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{self, Stdio};
use std::thread;
use std::time::Duration;

use fabric_quic::env::Env;
use gpu_agent_machine::{THIS_PROGRAM, process_table};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, getpid, set_child_subreaper, wait};
use specs::unit::Millis;
use tokio::io::AsyncReadExt;
use tokio::process::{Child, Command};

/// How much is kept of the output's beginning, and of its end.
const KEPT_BYTES: usize = 32 << 10;
const KILL_INTERVAL: Duration = Duration::from_secs(1);
/// The exit code of a shell that cannot execute a program.
const CANNOT_EXECUTE: u8 = 126;

/// A started command. Dropping it kills its processes.
pub(crate) struct OperatorCommand {
    supervisor: Child,
}

#[derive(Debug)]
pub(crate) struct CommandResult {
    /// None at the time limit; 128 + the signal if a signal ended the command.
    pub(crate) exit_code: Option<i32>,
    /// Standard output and error together. Long output loses its middle.
    pub(crate) output: String,
}

impl OperatorCommand {
    /// Starts `line` as the agent's user, with the agent's environment and `variables`.
    pub(crate) fn start(line: &str, variables: &[(&str, String)]) -> io::Result<Self> {
        let mut command = Command::new(THIS_PROGRAM);
        command.args(["run-shell", "--", line]).current_dir("/").process_group(0);
        command.env_remove("SPILLWAY_ENROL_TOKEN").env_remove("NOTIFY_SOCKET");
        command.envs(variables.iter().cloned());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        Ok(Self { supervisor: command.spawn()? })
    }

    /// Waits for the end, or kills the command at `limit`. Returns even if a process cannot be
    /// killed.
    pub(crate) async fn finish(&mut self, env: &Env, limit: Millis) -> CommandResult {
        let _pipe = self.supervisor.stdin.take();
        let mut output = Vec::new();
        let exit_code = env.timeout(limit, self.read_until_exit(&mut output)).await.ok();
        CommandResult { exit_code, output: String::from_utf8_lossy(&output).into_owned() }
    }

    /// Kills the remaining processes, and waits for them. One in a hung system call may never end.
    pub(crate) async fn kill(mut self) {
        // Waiting closes the pipe. An error means that the supervisor was reaped already.
        let _ = self.supervisor.wait().await;
    }

    async fn read_until_exit(&mut self, output: &mut Vec<u8>) -> i32 {
        let mut buffer = vec![0; KEPT_BYTES];
        while let Some(stdout) = &mut self.supervisor.stdout
            && let Ok(count @ 1..) = stdout.read(&mut buffer).await
        {
            output.extend_from_slice(&buffer[..count]);
            if output.len() > 2 * KEPT_BYTES {
                output.drain(KEPT_BYTES..output.len() - KEPT_BYTES);
            }
        }
        let status = self.supervisor.wait().await.ok();
        status.and_then(|status| status.code()).unwrap_or(128 + Signal::KILL.as_raw())
    }
}

/// The main function of `gpu-agent run-shell`. Returns the command's exit code.
#[must_use]
pub fn supervise_command(line: &str) -> u8 {
    let exit_code = run_shell(line).unwrap_or(CANNOT_EXECUTE);
    while !matches!(wait(WaitOptions::NOHANG), Err(Errno::CHILD)) {
        kill_descendants();
        // The loop's condition handles errors.
        let _ = wait(WaitOptions::empty());
    }
    exit_code
}

fn run_shell(line: &str) -> io::Result<u8> {
    set_child_subreaper(Some(getpid()))?;
    let mut command = process::Command::new("/bin/sh");
    command.args(["-c", line]).stdin(Stdio::null()).stderr(io::stdout()).process_group(0);
    let shell = Pid::from_child(&command.spawn()?);
    thread::Builder::new().name("pipe".into()).spawn(kill_when_pipe_closes)?;
    loop {
        if let Some((pid, status)) = wait(WaitOptions::empty())?
            && pid == shell
        {
            let code = status.exit_status().or(status.terminating_signal().map(|it| 128 + it));
            return Ok(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX));
        }
    }
}

fn kill_when_pipe_closes() {
    // An error counts as a closed pipe.
    let _ = io::copy(&mut io::stdin(), &mut io::sink());
    loop {
        kill_descendants();
        thread::sleep(KILL_INTERVAL);
    }
}

fn kill_descendants() {
    for process in process_table::own_descendants(&process_table::processes()) {
        process_table::signal(&process, Signal::KILL);
    }
}
