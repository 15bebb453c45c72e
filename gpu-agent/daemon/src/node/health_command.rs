//! Runs the operator's health check, and words its failure.

use std::sync::Arc;

use fabric_quic::env::Env;
use gpu_agent_core::health_check::{AfterJobs, HealthCheck};
use specs::unit::Millis;
use specs::wire::agent::{HEALTH_CHECK_PREFIX, TROUBLE_BYTES_MAX};
use tokio::sync::{Mutex, mpsc};

use crate::node::operator_command::{CommandResult, OperatorCommand};

/// The words with which LBNL NHC and Nagios plugins mark their verdict, the most severe first.
const VERDICT_WORDS: [&str; 4] = ["ERROR", "CRITICAL", "UNKNOWN", "WARNING"];

/// The operator's health check.
#[derive(Debug, Clone)]
pub struct HealthCheckOptions {
    /// A shell command.
    pub command: String,
    pub interval: Millis,
    pub time_limit: Millis,
    pub after_jobs: AfterJobs,
}

pub(crate) struct HealthCommand {
    options: Option<HealthCheckOptions>,
    /// Locked while a check has processes, so that a hung file system does not collect them.
    turn: Arc<Mutex<()>>,
    result_sender: mpsc::Sender<Result<(), String>>,
    results: mpsc::Receiver<Result<(), String>>,
}

impl HealthCommand {
    pub(crate) fn new(options: Option<HealthCheckOptions>) -> Self {
        let (result_sender, results) = mpsc::channel(1);
        Self { options, turn: Arc::default(), result_sender, results }
    }

    pub(crate) fn schedule(&self) -> HealthCheck {
        let options = self.options.as_ref();
        options.map(|it| HealthCheck::new(it.interval, it.after_jobs)).unwrap_or_default()
    }

    pub(crate) fn start(&self, env: &Env, variables: Vec<(&'static str, String)>) {
        let Some(options) = self.options.clone() else { return };
        let turn = self.turn.clone();
        let results = self.result_sender.clone();
        let own_env = env.clone();
        env.spawn(async move {
            let result = run(&own_env, &options, turn, &variables).await;
            // The receiver is gone once the agent has exited.
            let _ = results.send(result).await;
        });
    }

    /// Waits for the result of the running check.
    pub(crate) async fn next_result(&mut self) -> Option<Result<(), String>> {
        self.results.recv().await
    }
}

async fn run(
    env: &Env,
    options: &HealthCheckOptions,
    turn: Arc<Mutex<()>>,
    variables: &[(&'static str, String)],
) -> Result<(), String> {
    let Ok(guard) = env.timeout(options.time_limit, turn.lock_owned()).await else {
        return Err(format!("{HEALTH_CHECK_PREFIX} has left a process that cannot be killed"));
    };
    let mut command = OperatorCommand::start(&options.command, variables)
        .map_err(|error| format!("{HEALTH_CHECK_PREFIX} cannot start: {error}"))?;
    let result = command.finish(env, options.time_limit).await;
    env.spawn(async move {
        command.kill().await;
        drop(guard);
    });
    judge(&result, options.time_limit)
}

fn judge(result: &CommandResult, limit: Millis) -> Result<(), String> {
    let mut why = match result.exit_code {
        Some(0) => return Ok(()),
        Some(code) => format!("{HEALTH_CHECK_PREFIX} failed with exit code {code}"),
        None => format!("{HEALTH_CHECK_PREFIX} did not end within {} s", limit.0 / 1_000),
    };
    if let Some(message) = message(&result.output) {
        why = format!("{why}: {message}");
    }
    why.truncate(why.floor_char_boundary(TROUBLE_BYTES_MAX));
    Err(why)
}

/// The first line with the most severe verdict, or else the last line.
fn message(output: &str) -> Option<String> {
    let lines: Vec<String> = output.lines().map(plain).filter(|line| !line.is_empty()).collect();
    let verdict = VERDICT_WORDS.iter().find_map(|word| lines.iter().find(|it| it.contains(word)));
    verdict.or(lines.last()).cloned()
}

/// A line without colours, control characters and the performance data of a Nagios plugin.
fn plain(line: &str) -> String {
    let status = line.split_once('|').filter(|(_, data)| data.contains('='));
    let mut parts = status.map_or(line, |(status, _)| status).split("\x1b[");
    let mut text = parts.next().unwrap_or_default().to_owned();
    text.extend(parts.filter_map(|part| Some(part.split_once(char::is_alphabetic)?.1)));
    let words = text.split(|it: char| it.is_whitespace() || it.is_control() || it == '\u{fffd}');
    words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_is_the_verdict_or_the_last_line() {
        for (output, expected) in [
            (
                "WARNING: old\nERROR:  nhc:  no /home\nERROR: 1 failed\n",
                Some("ERROR: nhc: no /home"),
            ),
            ("DISK CRITICAL - full| /=9B;1;2\nmore\n", Some("DISK CRITICAL - full")),
            ("testing\n\x1b[1;31mfan\x1b[0m\0stopped\r\n\n", Some("fan stopped")),
            ("\0\u{fffd}\n", None),
        ] {
            assert_eq!(message(output).as_deref(), expected);
        }
    }

    #[test]
    fn long_message_is_cut_between_characters() {
        let result = CommandResult { exit_code: Some(1), output: "€".repeat(500) };
        assert!(judge(&result, Millis::ZERO).unwrap_err().len() <= TROUBLE_BYTES_MAX);
    }
}
