//! What follows for jobs from the isolation of their nodes.

use specs::id::NodeId;
use specs::isolation::{NodeIsolation, RunAs};
use specs::site::GuestPolicy;

use crate::state::{Node, State};

/// True if no new guest may start on the node while its agent reports this. On a temporary node, the
/// cluster isolates the guest.
pub(crate) fn bars_guests(state: &State, node: &Node, reported: Option<&NodeIsolation>) -> bool {
    let policy = state.isolation();
    match policy.guests {
        GuestPolicy::Any => false,
        GuestPolicy::Isolated if !node.is_permanent() => false,
        GuestPolicy::Isolated => !reported.is_some_and(|node| {
            let lacks_network =
                policy.network.is_separate && node.network_obstacle(&policy.run_as).is_some();
            node.isolates(&policy.run_as) && !lacks_network
        }),
    }
}

/// True if each of the nodes gives a job the work folder that all isolated attempts have.
pub(crate) fn has_fixed_work_folder(state: &State, nodes: &[NodeId], has_image: bool) -> bool {
    nodes.iter().all(|id| {
        let node = state.nodes.get(id).filter(|node| !node.is_temporary());
        let node = node.and_then(|node| node.isolation.as_deref());
        node.is_some_and(|node| {
            let is_isolated = node.effective_run_as(&state.isolation().run_as) != RunAs::Agent;
            node.has_fixed_work_folder && (is_isolated || has_image)
        })
    })
}
