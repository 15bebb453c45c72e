//! The record of a job's earlier tries, as far as its next one depends on it.

use alloc::vec::Vec;

use specs::id::{LeaseId, NodeId, SiteId};
use specs::unit::{Millis, Timestamp};
use specs::wire::agent::Cause;

use super::{Attempt, Job};

/// Longest pause between two tries.
pub(crate) const PAUSE_MAX: Millis = Millis(120_000);

specs::message! {
    /// A site that refused a job.
    pub struct RefusingSite {
        1 => site: SiteId,
        2 => times: u32,
        /// No loan goes there before this, by the clock of leaders.
        3 => until: Timestamp,
    }

    /// The results of a job's tries, as far as the next one depends on them.
    #[derive(Default)]
    pub struct RetryState {
        /// The job is not placed before this, by the clock of leaders.
        1 => not_before: Timestamp,
        /// Tries that ended soon, one after the other.
        2 => in_a_row: u32,
        /// Tries among them that ended by the fault of a node or a site and cost no retry.
        3 => spared: u32,
        /// Tries among those that found no working directory.
        4 => astray: u32,
        /// Nodes of this site that lack the working directory, the latest last.
        5 => avoided: Vec<NodeId>,
        /// Sites that refused it, the latest last.
        6 => refusers: Vec<RefusingSite>,
    }
}

/// A longer pause than there is comes of a clock that was wrong, and counts for nothing.
pub(crate) fn left(until: Timestamp, at: Timestamp) -> Millis {
    let left = Millis(until.0.saturating_sub(at.0));
    if left > PAUSE_MAX { Millis::ZERO } else { left }
}

impl Job {
    /// How long the job rests before its next try; zero if it may be placed.
    #[must_use]
    pub fn rests(&self, at: Timestamp) -> Millis {
        let until = self.tries.as_ref().map_or(Timestamp(0), |tries| tries.not_before);
        left(until, at)
    }

    /// How long no loan of the job goes to a site that refused it; zero if one may.
    pub(crate) fn avoids(&self, site: &SiteId, at: Timestamp) -> Millis {
        let mut refusers = self.tries.iter().flat_map(|tries| &tries.refusers);
        let until = refusers.find(|it| it.site == *site).map_or(Timestamp(0), |it| it.until);
        left(until, at)
    }

    /// Another site lacks its working directory; so its home may have it alone.
    pub(crate) fn is_homebound(&self) -> bool {
        let is_loan = |it: &&Attempt| it.lease == LeaseId(0);
        let outcomes = self.attempts.iter().filter(is_loan).filter_map(|it| it.outcome.as_ref());
        self.tries.is_some() && outcomes.into_iter().any(|it| it.cause() == Some(Cause::Directory))
    }

    /// Nodes here that lack its working directory.
    pub(crate) fn avoided(&self) -> &[NodeId] {
        self.tries.as_ref().map_or(&[], |tries| &tries.avoided)
    }
}
