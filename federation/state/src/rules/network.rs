//! Which nodes and leases have separate networks.

use alloc::vec::Vec;

use specs::isolation::RunAs;
use specs::isolation::destination::AddressRange;
use specs::isolation::network::{LeaseNetwork, NodeNetwork};

use crate::command::PartPlan;
use crate::state::{Node, State};

/// True if the node keeps new attempts apart, at least by a filter.
pub fn separates(state: &State, node: &Node) -> bool {
    let policy = state.isolation();
    policy.network.is_separate
        && node.is_permanent()
        && node
            .isolation
            .as_ref()
            .is_some_and(|it| it.effective_run_as(&policy.run_as) != RunAs::Agent)
        && of_node(node).is_some_and(|network| network.obstacle.is_empty() || network.can_filter)
}

pub fn of_node(node: &Node) -> Option<&NodeNetwork> {
    node.isolation.as_ref()?.network.as_ref()
}

/// None unless all nodes separate networks, because the filter of a gang needs both ends.
pub(crate) fn of_lease(state: &State, parts: &[PartPlan]) -> Option<LeaseNetwork> {
    let mut addresses = Vec::new();
    for part in parts {
        let node = state.nodes.get(&part.node).filter(|node| separates(state, node))?;
        if parts.len() > 1 {
            addresses.extend(&of_node(node)?.addresses);
        }
    }
    Some(LeaseNetwork { gang_addresses: AddressRange::fold(addresses) })
}
