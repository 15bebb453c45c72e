//! Launches a gang on no node while one of its nodes waits for the operator's health check.
//!
//! That node may still refuse the gang, and a gang without retries must not have started by then.

use federation_state::state::{Lease, State};
use specs::wire::agent::{AttemptPhase, NodeOrders};

use super::tracked_node::TrackedNodes;

pub(super) fn hold(state: &State, tracked: &TrackedNodes, orders: &mut NodeOrders) {
    for order in orders.leases.iter_mut().filter(|order| order.launch.is_some()) {
        if state.leases.get(&order.lease).is_some_and(|lease| awaits_check(tracked, lease)) {
            order.launch = None;
        }
    }
}

fn awaits_check(tracked: &TrackedNodes, lease: &Lease) -> bool {
    let starting = lease.parts.iter().filter(|part| part.phase == AttemptPhase::Starting);
    let mut cleared = starting.filter_map(|part| tracked.get(&part.node)?.cleared_through);
    cleared.any(|last| last < lease.id)
}
