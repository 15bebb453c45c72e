//! Which attempts a user may restart, and how they end.

use alloc::format;

use specs::fault::{Fault, FaultCode};
use specs::id::Epoch;
use specs::wire::agent::{Cause, Ending, Outcome};

use crate::state::{Job, JobPhase, State};

/// Checks that this attempt of the job can be restarted.
///
/// # Errors
/// The attempt is not the current one, has ended, or is being stopped.
pub fn check_restart(state: &State, job: &Job, epoch: Epoch) -> Result<(), Fault> {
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
    if stop.is_some() {
        return Err(Fault::new(FaultCode::Conflict, format!("{id} is already being stopped")));
    }
    Ok(())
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
    outcome.detail = format!("a user requested a restart{separator}{}", outcome.detail);
}
