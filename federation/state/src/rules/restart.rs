//! Which attempts a user may restart, and how they end.

use alloc::format;

use specs::fault::{Fault, FaultCode};
use specs::id::Epoch;
use specs::wire::agent::{Cause, Ending, Outcome};

use crate::state::{Job, JobPhase, State, StopReason};

/// Outcomes store this text, so it must not change.
pub(crate) const REQUESTED: &str = "a user requested a restart";

/// Checks that this attempt of the job can be restarted.
///
/// # Errors
/// The attempt is not the current one, has ended, or is being stopped.
pub fn check_restart(state: &State, job: &Job, epoch: Epoch) -> Result<(), Fault> {
    if current_stop(state, job, epoch)?.is_some() {
        return Err(already_stopping(job));
    }
    Ok(())
}

/// Checks that this attempt can be requeued. It may be stopping, because scripts requeue themselves
/// in their trap for SIGTERM.
pub(crate) fn check_requeue(state: &State, job: &Job, epoch: Epoch) -> Result<(), Fault> {
    current_stop(state, job, epoch)?;
    if job.cancel || job.kept.is_some() {
        return Err(already_stopping(job));
    }
    if job.spec().retries == 0 {
        return Err(Fault::new(FaultCode::Conflict, format!("{} must not run twice", job.id))
            .with_hint("submit it without `--no-requeue` and `--retries 0`"));
    }
    Ok(())
}

fn already_stopping(job: &Job) -> Fault {
    Fault::new(FaultCode::Conflict, format!("{} is already being stopped", job.id))
}

/// Why that attempt is being stopped, if it is. Fails unless it is the job's running attempt.
fn current_stop(state: &State, job: &Job, epoch: Epoch) -> Result<Option<StopReason>, Fault> {
    let id = job.id;
    let stop = match &job.phase {
        JobPhase::Leased(leased) => state.leases.get(&leased.lease).and_then(|lease| lease.stop),
        JobPhase::Loaned(loan) => loan.stop,
        JobPhase::Queued(_) => {
            return Err(Fault::new(FaultCode::Conflict, format!("{id} is queued"))
                .with_hint(format!("see `federation job why {id}`")));
        }
        JobPhase::Ended(_) => {
            return Err(Fault::new(FaultCode::Conflict, format!("{id} has ended"))
                .with_hint("`federation job rerun --resume` continues from its last checkpoint"));
        }
    };
    if epoch != job.epoch {
        let message = format!("the current attempt of {id} is {}, not {epoch}", job.epoch);
        return Err(Fault::new(FaultCode::Conflict, message));
    }
    Ok(stop)
}

/// The outcome of an attempt whose result is ignored. None if a loss has ended it.
pub(crate) fn requested_stop(job: &Job, outcome: &Outcome) -> Option<Outcome> {
    if !matches!(outcome.ending, Ending::Exited | Ending::Stopped) {
        return None;
    }
    let stopped = Outcome {
        ending: Ending::Stopped,
        exit_code: 0,
        signal: 0,
        failed_rank: None,
        ..outcome.clone()
    };
    if job.cancel {
        return Some(Outcome { cause_number: 0, detail: "it was cancelled".into(), ..stopped });
    }
    if matches!(outcome.cause(), Some(Cause::Node | Cause::Gpu | Cause::Evicted | Cause::Stalled)) {
        return Some(stopped);
    }
    Some(Outcome { detail: "it was requeued".into(), ..stopped }.by(Cause::Restarted))
}

/// Records the restart as the cause of the end of an attempt on that many nodes. An attempt that
/// ended by itself retains its outcome.
pub(crate) fn name_cause(nodes: usize, outcome: &mut Outcome) {
    let is_caused = match outcome.ending {
        Ending::Stopped => outcome.cause_number == 0,
        // The nodes of a gang are not stopped at the same instant, so the later ones may fail.
        Ending::Exited if nodes > 1 => !outcome.is_success(),
        Ending::Exited => outcome.cause() == Some(Cause::Gpu),
        Ending::Fenced | Ending::Refused | Ending::Lost => false,
    };
    if !is_caused || outcome.cause() == Some(Cause::Restarted) {
        return;
    }
    let separator = if outcome.detail.is_empty() { "" } else { "; " };
    outcome.cause_number = Cause::Restarted.number();
    outcome.detail = format!("{REQUESTED}{separator}{}", outcome.detail);
}
