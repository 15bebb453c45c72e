//! The ground truth about rollbacks and recoveries.

use std::collections::BTreeSet;

use specs::id::Revision;
use specs::unit::Instant;

/// The real history of the main site's controller.
#[derive(Debug, Default)]
pub(crate) struct RollbackTruth {
    /// It was rolled back, and no recovery has begun since.
    pub(crate) is_rolled_back: bool,
    /// When the running controller received a proof of that.
    pub(crate) proven_at: Option<Instant>,
    /// It was rolled back, and no later recovery has ended.
    pub(crate) is_uncertain: bool,
    pub(crate) recovery_began_at: Instant,
    /// The revisions of the orders that thieves have given.
    pub(crate) forged: BTreeSet<Revision>,
}

impl RollbackTruth {
    pub(crate) fn begin_rollback(&mut self) {
        self.is_rolled_back = true;
        self.is_uncertain = true;
    }

    pub(crate) fn begin_recovery(&mut self, now: Instant) {
        self.is_rolled_back = false;
        self.proven_at = None;
        self.recovery_began_at = now;
    }

    pub(crate) fn handle_restart(&mut self) {
        self.proven_at = None;
    }

    pub(crate) fn may_run_two_copies(&self) -> bool {
        self.is_uncertain
    }
}
