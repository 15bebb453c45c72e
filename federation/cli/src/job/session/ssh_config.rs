//! `federation job ssh-config`.

use std::{env, path};

use clap::Args;
use federation_slurm::script::quoted;
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::output;
use specs::id::{JobId, JobName};

/// The end of the host names that stand for jobs.
pub(super) const HOST_SUFFIX: &str = ".spillway";

#[derive(Debug, Args)]
pub(crate) struct SshConfigArgs {
    /// Only for this job name, number or id; `NUMBER_3` is an element of an array; editors list such entries [default: all jobs]
    #[arg(value_name = "JOB", value_parser = parse_host)]
    job: Option<String>,
}

/// The text becomes a part of a host name, which has no brackets.
fn parse_host(text: &str) -> Result<String, &'static str> {
    if JobName::new(text).is_err() && text.parse::<JobId>().is_err() {
        return Err("write a job's name, number or id, or `NUMBER_3` for an element of an array");
    }
    Ok(text.to_owned())
}

/// The entry has absolute paths, because editors start `ssh` with another environment. The host key
/// proves nothing: the server is a local process, which has authenticated the site.
pub(crate) fn run(app: &App, args: &SshConfigArgs) -> Outcome<()> {
    let program = env::current_exe()
        .map_err(|error| Failure::internal(format!("cannot find this program: {error}")))?;
    let global = app.global();
    let mut words = vec![program.display().to_string()];
    if let Ok(config) = app.config_path() {
        words.push(format!("--config={}", path::absolute(config)?.display()));
    }
    words.extend(global.context.iter().map(|context| format!("--context={context}")));
    words.extend(global.server.iter().map(|server| format!("--server={server}")));
    let command = words.iter().map(|word| quoted(word)).collect::<Vec<_>>().join(" ");
    let lines = [
        &format!("Host {}{HOST_SUFFIX}", args.job.as_deref().unwrap_or("*")),
        &format!("ProxyCommand {} job ssh-proxy -- '%n'", command.replace('%', "%%")),
        "StrictHostKeyChecking no",
        "UserKnownHostsFile /dev/null",
        "LogLevel ERROR",
    ];
    output::line(&lines.join("\n    "), "\n")
}
