//! Slurm's commands as clients of a site. `federation` runs them for a user, and `gpu-agent` for a
//! batch script.
//!
//! # Invariants
//! * Stdout has only what Slurm's command would print there, because tools parse it.
//! * One run of `sbatch` has one request id, so it submits at most once.
//! * An option that is not supported is an error. So is an empty filter.

mod associations;
mod columns;
mod console;
mod invocation;
mod job_row;
mod node_row;
mod records;
mod sacct;
mod sbatch;
mod scancel;
mod scontrol;
mod selection;
mod sinfo;
mod site;
mod squeue;
mod syntax;
mod times;

pub use console::version;
use console::{CommandError, CommandResult};
pub use invocation::Invocation;
pub use site::Site;
use syntax::SlurmCommand;

pub const NAMES: [&str; 8] =
    ["sbatch", "squeue", "scancel", "sacct", "sinfo", "scontrol", "sacctmgr", "sshare"];

/// The options of `sbatch` are in [`crate::options`].
const COMMANDS: [&SlurmCommand; 7] = [
    &squeue::COMMAND,
    &scancel::COMMAND,
    &sacct::COMMAND,
    &sinfo::COMMAND,
    &scontrol::COMMAND,
    &associations::SACCTMGR,
    &associations::SSHARE,
];

/// Runs the command of that name, prints its output and its errors, and returns its exit code.
pub fn run(name: &str, invocation: &Invocation, site: &mut dyn Site) -> u8 {
    let result = match COMMANDS.iter().find(|command| command.name == name) {
        Some(command) => command.start(invocation, site),
        None if name == "sbatch" => sbatch::run(invocation, site, check),
        None => run_outside_job(name, invocation),
    };
    result.map_or_else(|error| error.report(name), |()| 0)
}

/// Checks a script's call of any command but `sbatch`. Words that the shell expands pass.
///
/// # Errors
/// What is not supported, for the script's author.
pub fn check(name: &str, arguments: &[String]) -> Result<(), String> {
    match COMMANDS.iter().find(|command| command.name == name) {
        Some(command) => command.check_call(arguments),
        None => Err(format!("`{name}` is not supported")),
    }
}

fn run_outside_job(name: &str, invocation: &Invocation) -> CommandResult<()> {
    if invocation.words()?.first().is_some_and(|word| word == "--version" || word == "-V") {
        return console::print_version();
    }
    Err(CommandError::Message(format!(
        "{name} works only inside a batch script; use `sbatch`, \
         `federation job run --follow -- COMMAND` or `federation job run --interactive`"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_line(line: &str) -> Result<(), String> {
        let words: Vec<String> = line.split(' ').map(String::from).collect();
        check(&words[0], &words[1..])
    }

    #[test]
    fn calls_are_checked_as_far_as_they_are_literal() {
        for line in [
            "squeue -h -j $SLURM_JOB_ID -o %L",
            "sacct --format=$FIELDS",
            "scontrol show hostnames=$SLURM_JOB_NODELIST",
            "scontrol $VERB 7",
            "scontrol update job $ID TimeLimit=$MORE",
        ] {
            assert_eq!(check_line(line), Ok(()), "{line}");
        }
        for line in
            ["squeue --steps", "sacct -o nothing", "scontrol suspend $ID", "scancel -s NO 7"]
        {
            assert!(check_line(line).is_err(), "{line}");
        }
    }
}
