//! `scancel`.

use specs::job::script_number::NUMBER_BLOCK;
use specs::job::user_signal::{SIGNAL_NUMBER_MAX, UserSignal};
use specs::wire::client::Empty;
use specs::wire::script_jobs::{ScriptAction, ScriptState};

use super::console::{self, CommandError, CommandResult};
use super::invocation::Invocation;
use super::selection::{self, RefusedJob, Selection};
use super::site::{self, Site};
use super::syntax::SlurmCommand;
use crate::getopt::Parsed;

pub(super) const COMMAND: SlurmCommand = SlurmCommand {
    name: "scancel",
    operands: "[JOB_ID[_INDEX]]...",
    switches: &["batch b", "ctld", "full f", "hurry H", "me", "quiet Q"],
    valued: &[
        "account A",
        "name jobname n",
        "nodelist w",
        "partition p",
        "qos q",
        "reservation R",
        "signal s",
        "state t",
        "user u",
    ],
    variables: &["account", "name", "partition", "qos", "state", "user"],
    check: |parsed| action(parsed).and(selection::states(parsed)).map(drop),
    run,
};

const FILTERS: [&str; 9] =
    ["account", "me", "name", "nodelist", "partition", "qos", "reservation", "state", "user"];
/// The signals of Linux, from number 1 on.
const SIGNALS: &str = "HUP INT QUIT ILL TRAP ABRT BUS FPE KILL USR1 SEGV USR2 PIPE ALRM TERM \
    STKFLT CHLD CONT STOP TSTP TTIN TTOU URG XCPU XFSZ VTALRM PROF WINCH IO PWR SYS";
const SIGKILL: u32 = 9;

fn run(parsed: &Parsed, invocation: &Invocation, site: &mut dyn Site) -> CommandResult<()> {
    let action = action(parsed)?;
    let numbers = selection::numbers(&parsed.operands, invocation)?;
    let has_filter = FILTERS.iter().any(|name| parsed.has(name));
    if numbers.is_empty() && !has_filter {
        return Err(CommandError::Message("No job identification provided".into()));
    }
    if numbers.is_empty() {
        check_cluster(parsed, site)?;
    }
    if let Some(job) = numbers.iter().find(|it| it.number <= NUMBER_BLOCK && !parsed.has("quiet")) {
        console::note(&format!("scancel: warning: {job} is no Spillway job; use Slurm's scancel"));
    }
    let mut selection = Selection::of_options(numbers, parsed, invocation)?;
    // A user may cancel all jobs of an account, but expects `scancel --name` to spare colleagues.
    selection.default_to_own();
    let mut listing = selection.list(invocation, site)?;
    let missing = if has_filter || parsed.has("quiet") {
        Vec::new()
    } else {
        listing.missing(&selection.query.numbers)
    };
    let is_signal = matches!(action, ScriptAction::Signal(_));
    if is_signal && listing.rows.iter().any(|row| row.job.state == ScriptState::Running) {
        listing.rows.retain(|row| row.job.state == ScriptState::Running);
    }
    if parsed.has("verbose") {
        let verb = if is_signal { "Signalling" } else { "Terminating" };
        listing
            .rows
            .iter()
            .for_each(|row| console::note(&format!("scancel: {verb} job {}", row.id())));
    }
    let mut refused = selection::change(site, &listing.rows, listing.revision, &action)?;
    // As in Slurm, cancelling a job that has ended or is unknown succeeds.
    if is_signal {
        refused.extend(missing);
    } else if parsed.has("verbose") {
        error(&missing).report(COMMAND.name);
    }
    if refused.is_empty() { Ok(()) } else { Err(error(&refused)) }
}

/// Filters that are meant for another cluster must not cancel this site's jobs.
fn check_cluster(parsed: &Parsed, site: &mut dyn Site) -> CommandResult<()> {
    let Some(cluster) = parsed.value("clusters").filter(|name| *name != "all") else {
        return Ok(());
    };
    let own = site::identify(site)?.site;
    if cluster == own.as_str() {
        return Ok(());
    }
    Err(format!("No cluster '{cluster}' is known; the only cluster is the site {own}").into())
}

fn action(parsed: &Parsed) -> Result<ScriptAction, String> {
    if let Some(step) = parsed.operands.iter().find(|it| it.contains('.') && !it.contains("$(")) {
        return Err(format!(
            "`{step}` names a step; signal its `srun`, or use --batch for the script"
        ));
    }
    let number = parsed.value("signal").map_or(Ok(SIGKILL), signal_number)?;
    if number == SIGKILL {
        return Ok(ScriptAction::Cancel(Empty {}));
    }
    let to_script = parsed.has("batch") || parsed.has("full");
    let to_steps = !parsed.has("batch") || parsed.has("full");
    Ok(ScriptAction::Signal(UserSignal { number, to_script, to_steps }))
}

fn signal_number(text: &str) -> Result<u32, String> {
    let name = text.to_uppercase();
    let name = name.strip_prefix("SIG").unwrap_or(&name);
    let mut signals = (1..=SIGNAL_NUMBER_MAX).zip(SIGNALS.split(' '));
    let found = signals.find(|(number, known)| *known == name || text.parse() == Ok(*number));
    found.map(|(number, _)| number).ok_or_else(|| format!("Unknown job signal: {text}"))
}

fn error(jobs: &[RefusedJob]) -> CommandError {
    let lines =
        jobs.iter().map(|it| format!("Kill job error on job id {}: {}\n", it.id, it.reason));
    CommandError::Message(lines.collect())
}
