//! Runs Slurm's commands with a clean environment and a timeout.

use std::process::Stdio;

use fabric_quic::env::Env;
use gpu_agent_attempts::isolation::user::JobUser;
use specs::unit::Millis;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

/// Longer than the retries of Slurm's own commands.
const TIMEOUT: Millis = Millis(90_000);
/// The variables of the engine that its commands get. `sbatch` passes them on to the temporary
/// agents, where tenants can read them.
const PASSED_VARIABLES: &[&str] = &[
    "LANG",
    "LD_LIBRARY_PATH",
    "PATH",
    "RUST_LOG",
    "SLURM_CONF",
    "SLURM_CONF_SERVER",
    "SPILLWAY_EMULATOR",
    "TZ",
];
/// The variables that describe the engine's user. A command of another user does not get them.
const OWN_VARIABLES: [&str; 4] = ["HOME", "KRB5CCNAME", "LOGNAME", "USER"];
/// Parts of the messages that mean that slurmctld gave no answer.
const NO_ANSWER: &[&str] = &[
    "Socket timed out",
    "Unable to contact slurm controller",
    "Zero Bytes were transmitted or received",
    "Communication connection failure",
    "Message receive failure",
    "Message send failure",
    "Connection re",
    "standby mode",
];

#[derive(Debug, thiserror::Error)]
pub(super) enum CommandError {
    #[error("{0}")]
    NotRun(String),
    #[error("{0}")]
    Failed(String),
    /// The command may have taken effect.
    #[error("{0}")]
    NoAnswer(String),
}

/// Sends all commands to one cluster, so that the engine finds what it has submitted.
pub(super) struct SlurmClient {
    pub env: Env,
    /// None for the cluster of this machine.
    pub cluster: Option<String>,
}

impl SlurmClient {
    pub(super) fn command(
        &self,
        program: &'static str,
        arguments: impl IntoIterator<Item: AsRef<str>>,
    ) -> SlurmCommand {
        let mut command = SlurmCommand::new(program, arguments);
        command.arguments.splice(..0, self.cluster.as_ref().map(|it| format!("--clusters={it}")));
        command
    }

    /// Returns the standard output, without the heading that names the cluster.
    pub(super) async fn run(
        &self,
        program: &'static str,
        arguments: impl IntoIterator<Item: AsRef<str>>,
    ) -> Result<String, CommandError> {
        let text = self.command(program, arguments).run(&self.env).await?;
        match text.split_once('\n') {
            Some((first, rest)) if first.starts_with("CLUSTER: ") => Ok(rest.to_owned()),
            Some(_) | None => Ok(text),
        }
    }
}

pub(super) struct SlurmCommand {
    program: &'static str,
    pub arguments: Vec<String>,
    pub input: String,
    /// None for the engine's own user.
    pub user: Option<JobUser>,
}

impl SlurmCommand {
    pub(super) fn new(
        program: &'static str,
        arguments: impl IntoIterator<Item: AsRef<str>>,
    ) -> Self {
        let arguments = arguments.into_iter().map(|it| it.as_ref().to_owned()).collect();
        Self { program, arguments, input: String::new(), user: None }
    }

    /// Returns the standard output.
    pub(super) async fn run(self, env: &Env) -> Result<String, CommandError> {
        let program = self.program;
        let spawned = self.command().spawn();
        let mut child = spawned
            .map_err(|error| CommandError::NotRun(format!("cannot run {program}: {error}")))?;
        let stdin = child.stdin.take();
        let finished = async {
            if let Some(mut stdin) = stdin {
                // A command that exits early reports the reason itself.
                let _ = stdin.write_all(self.input.as_bytes()).await;
            }
            child.wait_with_output().await
        };
        let Ok(Ok(output)) = env.timeout(TIMEOUT, Box::pin(finished)).await else {
            let seconds = TIMEOUT.0 / 1_000;
            return Err(CommandError::NoAnswer(format!("{program} did not finish in {seconds} s")));
        };
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        let why = message(program, &String::from_utf8_lossy(&output.stderr));
        let is_unanswered =
            output.status.code().is_none() || NO_ANSWER.iter().any(|it| why.contains(it));
        Err(if is_unanswered { CommandError::NoAnswer(why) } else { CommandError::Failed(why) })
    }

    fn command(&self) -> Command {
        let mut command = Command::new(self.program);
        command.args(&self.arguments).env_clear().current_dir("/").kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        for name in PASSED_VARIABLES {
            command.envs(std::env::var_os(name).map(|value| (name, value)));
        }
        let Some(user) = &self.user else {
            for name in OWN_VARIABLES {
                command.envs(std::env::var_os(name).map(|value| (name, value)));
            }
            return command;
        };
        // The standard library also drops root's supplementary groups.
        command.uid(user.uid.as_raw()).gid(user.gid.as_raw());
        command.env("USER", &user.name).env("LOGNAME", &user.name);
        command.envs(user.home.as_ref().map(|home| ("HOME", home)));
        command
    }
}

/// A command's errors in one line.
fn message(program: &str, stderr: &str) -> String {
    let prefix = format!("{program}: ");
    let lines =
        stderr.lines().map(|line| line.trim_start_matches(&prefix).trim_start_matches("error: "));
    let lines: Vec<&str> = lines.filter(|line| !line.is_empty()).collect();
    format!("{program} failed: {}", lines.join("; "))
}
