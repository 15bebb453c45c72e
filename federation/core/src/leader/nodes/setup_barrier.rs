//! Starts the tasks of a gang when all its nodes have finished the setup step.
//!
//! Each report repeats its node's phase, so a new leader needs no record of it.

use federation_state::state::{Lease, State};
use specs::job::setup::SetupPhase;
use specs::wire::agent::{NodeOrders, NodeReport};

use super::tracked_node::TrackedNodes;

pub(super) fn release(
    state: &State,
    tracked: &TrackedNodes,
    report: &NodeReport,
    orders: &mut NodeOrders,
) {
    for waiting in report.activity.iter().filter(|it| it.setup == Some(SetupPhase::Waiting)) {
        let Some(order) = orders.leases.iter_mut().find(|it| it.lease == waiting.lease) else {
            continue;
        };
        order.is_set_up = state.leases.get(&order.lease).is_some_and(|it| is_set_up(tracked, it));
    }
}

/// A part that ends during its setup step stops the lease.
fn is_set_up(tracked: &TrackedNodes, lease: &Lease) -> bool {
    if lease.stop.is_some() {
        return false;
    }
    lease.parts.iter().filter(|part| part.outcome.is_none()).all(|part| {
        let mut reported = tracked.get(&part.node).into_iter().flat_map(|node| &node.activity);
        reported.any(|it| it.lease == lease.id && it.setup != Some(SetupPhase::Running))
    })
}
