//! The end of an attempt, as it is passed to retries, usage and service.

use specs::id::{Epoch, JobId, NodeId};
use specs::unit::Timestamp;
use specs::wire::agent::Outcome;

use crate::rules::restart::requested_stop;
use crate::state::State;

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
}
