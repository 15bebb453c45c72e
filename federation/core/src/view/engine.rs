//! The views of engines.

use alloc::vec::Vec;

use specs::id::JobId;
use specs::unit::Timestamp;
use specs::wire::engine::EngineView;

use crate::state::{Node, State};

/// None unless the node is an engine.
pub(super) fn engine_view(state: &State, node: &Node, at: Timestamp) -> Option<EngineView> {
    let engine = state.engines.get(&node.id)?;
    Some(EngineView {
        description: engine.description.clone(),
        nodes_requested: state.requests_at(&node.id).map(|it| it.spec.shape.nodes).sum(),
        gpus_requested: specs::unit::GpuCount::ZERO,
        advice: Vec::new(),
        excluded: engine.excluded_at(at).cloned().collect(),
    })
}

/// The jobs that run on a node, or on the temporary nodes of an engine.
pub(super) fn running_jobs(state: &State, node: &Node) -> Vec<JobId> {
    if !node.is_engine {
        return state.leases_of(&node.id).map(|lease| lease.job).collect();
    }
    let leases = state.requests_at(&node.id).filter_map(|request| state.lease_on(request));
    leases.map(|lease| lease.job).collect()
}
