//! The end of an attempt, as it is passed to retries, usage and service.

use specs::id::{Epoch, JobId, NodeId};
use specs::unit::Timestamp;
use specs::wire::agent::Outcome;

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
