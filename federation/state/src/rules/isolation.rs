//! What follows for jobs from the isolation of their nodes.

use specs::id::{NodeId, SiteId};
use specs::isolation::{NodeIsolation, RunAs};
use specs::site::GuestPolicy;
use specs::version::ClusterVersion;
use specs::wire::engine::RequestOwner;

use super::engines::KnownEngine;
use crate::state::{Node, RequestSpec, State};

/// True if no new guest may start on the node while its agent reports this. On a temporary node, the
/// cluster isolates the guest, and [`admits_guest`] has decided.
pub fn bars_guests(state: &State, node: &Node, reported: Option<&NodeIsolation>) -> bool {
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

/// True if the engine may get a request for this guest, beside its requests and the `planned` ones.
/// One Unix user does not isolate accounts from each other, so it serves one account at a time.
pub fn admits_guest(
    state: &State,
    engine: KnownEngine<'_>,
    home: &SiteId,
    owner: Option<&RequestOwner>,
    planned: &[RequestSpec],
) -> bool {
    let is_required = state.isolation().guests == GuestPolicy::Isolated
        && state.version >= ClusterVersion::SHARED_ENGINES;
    if !is_required || !engine.description.shares_guest_user() {
        return true;
    }
    let specs = state.node_requests.values().map(|request| &request.spec).chain(planned);
    let mut guests =
        specs.filter(|spec| spec.engine == engine.node.id && !state.is_own(&spec.attempt.home));
    guests
        .all(|spec| spec.attempt.home == *home && account(spec.owner.as_deref()) == account(owner))
}

/// The guests of a home that names no accounts count as one account.
fn account(owner: Option<&RequestOwner>) -> &str {
    owner.map_or("", |owner| &owner.account)
}

/// True if each of the nodes gives a job the work folder that all isolated attempts have.
pub fn has_fixed_work_folder(state: &State, nodes: &[NodeId], has_image: bool) -> bool {
    nodes.iter().all(|id| {
        let node = state.nodes.get(id).filter(|node| !node.is_temporary());
        let node = node.and_then(|node| node.isolation.as_deref());
        node.is_some_and(|node| {
            let is_isolated = node.effective_run_as(&state.isolation().run_as) != RunAs::Agent;
            node.has_fixed_work_folder && (is_isolated || has_image)
        })
    })
}
