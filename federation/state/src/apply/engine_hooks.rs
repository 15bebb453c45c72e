//! What the commands of nodes, leases and restores change for engines and temporary nodes.

use alloc::borrow::ToOwned;
use alloc::vec::Vec;

use specs::id::{NodeId, NodeRequestId};
use specs::job::JobFeature;
use specs::version::ClusterVersion;
use specs::wire::agent::{Cause, Ending, NodeFacts, Outcome};
use specs::wire::engine::{
    ALLOCATION_ATTRIBUTE, ATTEMPT_ATTRIBUTE, MACHINE_ATTRIBUTE, attempt_attribute,
};

use crate::state::{Lease, State};

/// The facts of a temporary node. Its agent runs as a tenant, so only the names of its machine and
/// its allocation are taken from its report.
pub(super) fn facts(state: &State, node: &NodeId, reported: &NodeFacts) -> Option<NodeFacts> {
    let spec = &state.request_of(state.nodes.get(node)?)?.spec;
    let engine = state.nodes.get(&spec.engine);
    let mut attributes = engine.map(|engine| engine.facts.attributes.clone()).unwrap_or_default();
    attributes.retain(|name, _| JobFeature::of_attribute(name).is_none());
    let attempt = attempt_attribute(spec.attempt.job, spec.attempt.epoch);
    attributes.insert(ATTEMPT_ATTRIBUTE.to_owned(), attempt);
    if let Some(machine) = reported.attributes.get(MACHINE_ATTRIBUTE) {
        attributes.insert(MACHINE_ATTRIBUTE.to_owned(), machine.clone());
    }
    if let Some(id) = reported.attributes.get(ALLOCATION_ATTRIBUTE)
        && state.version >= ClusterVersion::SHARED_ENGINES
    {
        attributes.insert(ALLOCATION_ATTRIBUTE.to_owned(), id.clone());
    }
    // A guest gets the shares of its GPUs, which must add up to its request.
    let gpus = spec.shape.gpus_per_node.0.max(1);
    Some(NodeFacts {
        cpu_milli: spec.shape.cpu_milli.div_ceil(gpus).saturating_mul(gpus),
        memory_mib: spec.shape.memory_mib.div_ceil(gpus).saturating_mul(gpus),
        attributes,
        ..NodeFacts::default()
    })
}

/// Closes the request of a temporary node that gets a lease.
pub(super) fn handle_lease(state: &mut State, node: &NodeId) {
    let Some(id) = state.nodes.get(node).and_then(|node| node.request) else { return };
    if let Some(request) = state.agreed.node_requests.get_mut(&id) {
        request.is_closed = true;
    }
}

/// A cluster ends all nodes of a gang when it has ended one. The reason for that one counts.
pub(super) fn name_cause(state: &State, lease: &Lease, outcome: &mut Outcome) {
    if !matches!(outcome.cause(), Some(Cause::Evicted | Cause::Node))
        || state.version < ClusterVersion::SHARED_ENGINES
        || state.request_under(lease).is_none()
    {
        return;
    }
    let mut all = lease.parts.iter().filter_map(|part| part.outcome.as_ref());
    let exceeded = all.clone().find(|it| it.cause().is_some_and(Cause::is_exceeded_limit));
    let lost = all.clone().find(|it| it.ending == Ending::Lost && it.cause() == Some(Cause::Node));
    let ended_by_cluster = lost.or_else(|| all.find(|it| it.ending == Ending::Lost));
    let is_evicted = outcome.cause() == Some(Cause::Evicted);
    if let Some(first) = exceeded.or(ended_by_cluster.filter(|_| is_evicted)) {
        outcome.clone_from(first);
    }
}

/// An operator who returns an engine to service has repaired its machines.
pub(super) fn handle_resume(state: &mut State, node: &NodeId) {
    if let Some(engine) = state.agreed.engines.get_mut(node) {
        engine.excluded.clear();
    }
}

/// Closes all requests of a restored state: their attempts may have run since the backup.
pub(super) fn handle_restore(state: &mut State, first_id: u64) {
    if state.version < ClusterVersion::ENGINES {
        return;
    }
    let agreed = &mut state.agreed;
    agreed.last_node_request = NodeRequestId(first_id.max(agreed.last_node_request.0));
    for id in agreed.node_requests.keys().copied().collect::<Vec<_>>() {
        if let Some(request) = agreed.node_requests.get_mut(&id) {
            request.is_closed = true;
        }
    }
}
