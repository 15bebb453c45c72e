//! The part of a live run that executes on the target machine: it injects a fault and undoes it.
//!
//! ```text
//!   operator ── ssh ──▶ chaos hold ─┬─ 1. a record in /run with the data needed to undo the fault
//!                                   ├─ 2. two keepers: each undoes it on time, independently
//!                                   └─ 3. the fault
//! ```
//!
//! Rebooting the machine undoes everything: no state outlives `/run`.

mod faults;
mod permission;
mod record;

use std::process::{Command, ExitCode, Stdio};
use std::thread;
use std::time::Duration;

use anyhow::{Context, bail};
use chaos_scenario::history::RunTime;

use crate::report;
use crate::workload::heartbeat_job::now;
pub(crate) use faults::{HeldKind, HeldProgram, Way};
use record::Record;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Longer than any game day needs.
const LONGEST_MILLIS: RunTime = 3_600_000;
const KEEPERS: u32 = 2;

/// The status lines that `chaos hold` prints for the run that started it.
pub(crate) const MADE: &str = "made";
pub(crate) const OVER: &str = "over";
pub(crate) const HALTED: &str = "halted";

/// No value holds a space: a shell stands between.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct HoldArgs {
    #[arg(value_enum)]
    pub(crate) kind: HeldKind,
    /// Names the fault on this machine
    #[arg(long)]
    pub(crate) id: String,
    #[arg(long)]
    pub(crate) milliseconds: RunTime,
    /// The program that it is done to
    #[arg(long, value_enum, default_value = "controller")]
    pub(crate) program: HeldProgram,
    /// Hosts at the other end of a link
    #[arg(long, value_delimiter = ',')]
    pub(crate) far: Vec<String>,
    /// Percentage of packets that are lost
    #[arg(long, default_value_t = 100)]
    pub(crate) loss: u32,
    #[arg(long, value_enum, default_value = "both")]
    pub(crate) way: Way,
    /// Only say whether it could be done
    #[arg(long)]
    pub(crate) check: bool,
}

/// Injects a fault on this machine, and waits until it is undone.
pub(crate) fn hold(args: &HoldArgs) -> anyhow::Result<ExitCode> {
    let begun = now();
    permission::check()?;
    if args.milliseconds > LONGEST_MILLIS {
        bail!("a fault lasts for at most an hour");
    }
    let undo = faults::prepare(args)?;
    if args.check {
        report::line(MADE)?;
        return Ok(ExitCode::SUCCESS);
    }
    let until = now() + args.milliseconds;
    let record = Record { id: args.id.clone(), until, undo };
    record.write()?;
    for nth in 0..KEEPERS {
        if let Err(why) = start_keeper(&args.id, nth) {
            record::remove(&args.id);
            return Err(why);
        }
    }
    if let Err(why) = faults::make(args, &record.undo) {
        undo_now(&args.id)?;
        return Err(why);
    }
    report::line(MADE)?;
    // A halt may have been requested since this command began.
    if record::is_halted_since(begun) {
        undo_now(&args.id)?;
    }
    while record::exists(&args.id) {
        thread::sleep(POLL_INTERVAL);
    }
    // A fault is undone early only on request.
    report::line(if now() < until { HALTED } else { OVER })?;
    Ok(ExitCode::SUCCESS)
}

/// Starts a keeper: a process that outlives this one and its connection.
fn start_keeper(id: &str, nth: u32) -> anyhow::Result<()> {
    let program = std::env::current_exe().context("this program does not find itself")?;
    let mut keeper = if faults::has_systemd() {
        let mut unit = Command::new("systemd-run");
        unit.args(["--quiet", "--collect", &format!("--unit=spillway-chaos-{id}-{nth}")]);
        unit.arg(program);
        unit
    } else {
        Command::new(program)
    };
    keeper.args(["keep", id]).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    std::os::unix::process::CommandExt::process_group(&mut keeper, 0);
    let mut started = keeper.spawn().context("nobody would undo the fault")?;
    if faults::has_systemd() && !started.wait()?.success() {
        bail!("systemd does not start the process that would undo the fault");
    }
    Ok(())
}

/// Waits until a fault is over, and undoes it.
pub(crate) fn keep(id: &str) -> anyhow::Result<ExitCode> {
    while let Some(record) = Record::read(id)? {
        if now() < record.until {
            thread::sleep(POLL_INTERVAL);
        } else if let Err(why) = undo_now(id) {
            // The obstacle may be temporary, so retry.
            report::print_error(&why);
            thread::sleep(POLL_INTERVAL * 10);
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Undoes a fault. Idempotent.
fn undo_now(id: &str) -> anyhow::Result<()> {
    let _lock = record::lock()?;
    let Some(record) = Record::read(id)? else { return Ok(()) };
    faults::undo(&record.undo)?;
    record::remove(id);
    Ok(())
}

/// Undoes all faults of this machine at once.
pub(crate) fn halt() -> anyhow::Result<ExitCode> {
    let mut failed = false;
    record::mark_halt()?;
    let all = record::all()?;
    for id in &all {
        if let Err(why) = undo_now(id) {
            report::print_error(&why.context(format!("{id} is not undone")));
            failed = true;
        }
    }
    report::line(&format!("faults undone on this machine: {}", all.len()))?;
    Ok(if failed { ExitCode::from(report::BROKEN) } else { ExitCode::SUCCESS })
}
