//! The end of an attempt, as it is passed to retries, usage and service.

use alloc::format;

use specs::id::{Epoch, JobId, NodeId};
use specs::unit::Timestamp;
use specs::wire::agent::{Cause, Ending, Outcome};

use crate::rules::restart::requested_stop;
use crate::state::State;

/// Outcomes store this text, so it must not change.
const BUDGET_SPENT: &str = "its budget was spent";

/// Which attempt ended, how and when.
pub(crate) struct AttemptEnd {
    pub(crate) job: JobId,
    pub(crate) epoch: Epoch,
    pub(crate) outcome: Outcome,
    /// The local node whose part decided the outcome; none for a loan.
    pub(crate) place: Option<NodeId>,
    pub(crate) started_at: Timestamp,
    pub(crate) ended_at: Timestamp,
}

impl AttemptEnd {
    /// The end that counts if the job was requeued or has cancelled itself; none if it is this one.
    pub(crate) fn as_requested_stop(&self, state: &State) -> Option<Self> {
        let job = state.jobs.get(&self.job)?;
        if !job.attempt(self.epoch)?.is_result_ignored() {
            return None;
        }
        let outcome = requested_stop(job, &self.outcome)?;
        Some(Self { outcome, place: self.place.clone(), ..*self })
    }

    /// The end that counts if a hard budget has caused it. An attempt that ended by itself retains
    /// its outcome.
    pub(crate) fn as_budget_stop(&self, state: &State) -> Option<Self> {
        let attempt = state.jobs.get(&self.job)?.attempt(self.epoch)?;
        let is_caused = match self.outcome.ending {
            Ending::Stopped => self.outcome.cause_number == 0,
            // The nodes of a gang are not stopped at the same instant, so the later ones may fail.
            Ending::Exited => attempt.nodes.len() > 1 && !self.outcome.is_success(),
            Ending::Fenced | Ending::Refused | Ending::Lost => false,
        };
        if !attempt.is_over_budget || !is_caused {
            return None;
        }
        let mut outcome = self.outcome.clone().by(Cause::Evicted);
        let separator = if outcome.detail.is_empty() { "" } else { "; " };
        outcome.detail = format!("{BUDGET_SPENT}{separator}{}", outcome.detail);
        Some(Self { outcome, place: self.place.clone(), ..*self })
    }
}
