//! Decides when a closed request is deleted with its nodes.

use specs::unit::Millis;
use specs::wire::engine::AllocationPhase;

use super::TrackedRequest;
use crate::leader::clock::LeaderClock;
use crate::leader::nodes::Nodes;
use crate::state::{NodeRequest, State};

/// How long released nodes may take to deliver their files, also across a cut.
const DELIVERY_SPAN: Millis = Millis(24 * 3_600_000);
/// The same if the cluster does not list their allocation as running.
const ENDED_DELIVERY_SPAN: Millis = Millis(3_600_000);
/// Otherwise, a silent node that may still have a result is removed after this many node leases.
const LEASES_UNTIL_ABANDONED: u64 = 3;

/// The inputs of the decision.
pub(super) struct ClosedReview<'a> {
    pub clock: LeaderClock,
    pub state: &'a State,
    pub nodes: &'a Nodes,
}

impl ClosedReview<'_> {
    /// True if nothing more can come from the nodes of a closed request.
    pub(super) fn is_over(&self, request: &NodeRequest, tracked: &mut TrackedRequest) -> bool {
        let state = self.state;
        if state.lease_on(request).is_some() {
            return false;
        }
        let phase = tracked.allocation.as_ref().map(|allocation| allocation.phase);
        let is_running = phase == Some(AllocationPhase::Running);
        let now = self.clock.now;
        let released_for = now.since(*tracked.released_since.get_or_insert(now));
        if released_for >= if is_running { DELIVERY_SPAN } else { ENDED_DELIVERY_SPAN } {
            return true;
        }
        let abandoned_after = state.terms().node_lease.times(LEASES_UNTIL_ABANDONED);
        // A new leader has no report of a node that has left.
        let job_has_files = may_produce_files(state, request);
        state.nodes_of(request).all(|node| {
            let may_have_files = tracked.has_files.get(&node.id).map_or(job_has_files, |has| *has);
            let patience = match phase {
                Some(AllocationPhase::Running) if may_have_files => DELIVERY_SPAN,
                Some(AllocationPhase::Ended) if !may_have_files => Millis::ZERO,
                Some(_) | None => abandoned_after,
            };
            let silence = now.since(self.nodes.silent_since(&node.id, self.clock.reign));
            let is_gone = node.suspicion.is_some() && silence >= patience;
            node.source.is_none() || is_gone || tracked.left.contains(&node.id)
        })
    }
}

/// False only for a job of this site that is known to have no files.
fn may_produce_files(state: &State, request: &NodeRequest) -> bool {
    let attempt = &request.spec.attempt;
    let job = state.jobs.get(&attempt.job).filter(|_| state.is_own(&attempt.home));
    job.is_none_or(|job| job.spec().files.is_some())
}
