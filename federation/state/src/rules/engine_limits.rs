//! The limits of engines, and how much of them a request takes.

use alloc::collections::BTreeMap;

use specs::id::NodeId;
use specs::unit::GpuCount;
use specs::version::ClusterVersion;

use super::engines;
use crate::state::{RequestSpec, State};

/// One of the two limits of an engine.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct EngineLimit {
    pub engine: NodeId,
    pub unit: LimitUnit,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LimitUnit {
    Gpus,
    /// For jobs without GPUs, and for all jobs below [`ClusterVersion::SHARED_ENGINES`].
    Nodes,
}

impl LimitUnit {
    pub fn of(state: &State, gpus_per_node: GpuCount) -> Self {
        if state.version < ClusterVersion::SHARED_ENGINES || gpus_per_node == GpuCount::ZERO {
            return Self::Nodes;
        }
        Self::Gpus
    }
}

impl EngineLimit {
    /// The limit that the request counts against.
    pub fn of(state: &State, spec: &RequestSpec) -> Self {
        Self { engine: spec.engine.clone(), unit: LimitUnit::of(state, spec.shape.gpus_per_node) }
    }

    pub fn total(&self, state: &State) -> u32 {
        let Some(engine) = engines::find(state, &self.engine) else { return 0 };
        match self.unit {
            LimitUnit::Gpus => engine.description.gpus().0,
            LimitUnit::Nodes => engine.description.nodes_max,
        }
    }

    pub fn used(&self, state: &State) -> u32 {
        let specs =
            state.requests_at(&self.engine).filter(|it| !it.has_ended).map(|request| &request.spec);
        specs.filter(|spec| Self::of(state, spec) == *self).map(|spec| size(state, spec)).sum()
    }
}

/// The GPUs that a request keeps from other jobs.
pub fn gpus(state: &State, spec: &RequestSpec) -> GpuCount {
    let takes_all = spec.shape.is_exclusive && spec.class.is_some();
    let engine = engines::find(state, &spec.engine).filter(|_| takes_all);
    engine.map_or(spec.shape.gpus(), |it| it.description.gpus_per_node.times(spec.shape.nodes))
}

/// How much of its limit a request takes.
pub fn size(state: &State, spec: &RequestSpec) -> u32 {
    match LimitUnit::of(state, spec.shape.gpus_per_node) {
        LimitUnit::Gpus => gpus(state, spec).0,
        LimitUnit::Nodes => spec.shape.nodes,
    }
}

/// What is left of each limit.
pub fn remaining(state: &State) -> BTreeMap<EngineLimit, u32> {
    let mut remaining = BTreeMap::new();
    for engine in state.engines.keys() {
        for unit in [LimitUnit::Gpus, LimitUnit::Nodes] {
            let limit = EngineLimit { engine: engine.clone(), unit };
            let left = limit.total(state).saturating_sub(limit.used(state));
            remaining.insert(limit, left);
        }
    }
    remaining
}
