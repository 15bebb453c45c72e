//! The GPUs that an exclusive job keeps from others: all working GPUs of its nodes. See
//! `specs/decisions/usage.md`.
//!
//! # Invariants
//! * The number is fixed when the attempt is placed.
//! * A guest is charged exactly its request, so its home can check the bill.

use alloc::vec;
use alloc::vec::Vec;

use specs::id::NodeId;
use specs::job::JobSpec;
use specs::unit::GpuCount;
use specs::version::ClusterVersion;

use super::engines::{self, KnownEngine};
use super::metering::attempts::gpu_milli;
use super::{engine_limits, fits, lend, reservation};
use crate::command::PartPlan;
use crate::state::charge::{charged_gpus, to_milli};
use crate::state::{Job, JobPhase, Lease, Node, RequestSpec, State};

/// True if the job may be charged for more GPUs than it requests.
pub(crate) fn applies_to(state: &State, spec: &JobSpec) -> bool {
    spec.needs.exclusive && !spec.is_cpu_only() && state.version >= ClusterVersion::BILLING
}

/// The GPUs that the job would hold on these nodes. Zero unless they exceed its request for them.
pub fn of_nodes<'a>(
    state: &State,
    spec: &JobSpec,
    nodes: impl IntoIterator<Item = &'a NodeId>,
) -> GpuCount {
    if !applies_to(state, spec) {
        return GpuCount::ZERO;
    }
    let sizes: Vec<GpuCount> =
        nodes.into_iter().filter_map(|id| Some(of_node(state, state.nodes.get(id)?))).collect();
    if sizes.iter().all(|size| to_milli(*size) <= milli_per_node(spec)) {
        return GpuCount::ZERO;
    }
    sizes.into_iter().fold(GpuCount::ZERO, GpuCount::plus)
}

/// Like [`of_nodes`].
pub fn of_parts(state: &State, spec: &JobSpec, parts: &[PartPlan]) -> GpuCount {
    of_nodes(state, spec, parts.iter().map(|part| &part.node))
}

/// The GPUs that an exclusive job holds on the node.
pub(crate) fn of_node(state: &State, node: &Node) -> GpuCount {
    // A temporary node reports only the GPUs that its job has requested.
    if let Some(request) = state.request_of(node) {
        return GpuCount(of_request(state, &request.spec).0 / request.spec.shape.nodes.max(1));
    }
    lend::count(node.gpus.iter().filter(|gpu| !gpu.has_failed() && gpu.withheld.is_none()).count())
}

/// The GPUs for which the attempt on these temporary nodes is charged.
pub fn of_request(state: &State, request: &RequestSpec) -> GpuCount {
    if state.version < ClusterVersion::BILLING {
        return request.shape.gpus();
    }
    engine_limits::gpus(state, request)
}

/// Like [`of_request`], before the request exists.
pub fn on_engine(state: &State, spec: &JobSpec, engine: KnownEngine<'_>) -> GpuCount {
    let takes_all = applies_to(state, spec) && !spec.is_exclusive_for_memory();
    let per_node = if takes_all { engine.description.gpus_per_node } else { spec.gpus_per_node };
    per_node.times(spec.max_nodes())
}

/// The GPUs that a job would hold on these nodes beyond those of its lease. It may be zero if the
/// nodes have no more than it requests.
pub fn of_growth<'a>(
    state: &State,
    job: &Job,
    nodes: impl IntoIterator<Item = &'a NodeId>,
) -> GpuCount {
    let spec = job.spec();
    of_nodes(state, &spec, nodes).minus(charged_gpus(job, &spec))
}

/// For each part of a new lease, the thousandths of a GPU that it holds beyond its request.
pub(crate) fn unused_milli(state: &State, lease: &Lease) -> Vec<u64> {
    if recorded(state, lease) == GpuCount::ZERO {
        return vec![0; lease.parts.len()];
    }
    let held = lease.parts.iter().map(|part| of_nodes(state, &lease.spec, [&part.node]));
    held.map(|gpus| to_milli(gpus).saturating_sub(milli_per_node(&lease.spec))).collect()
}

/// The most thousandths of a GPU that one attempt may hold: at the job's full size, on the largest
/// nodes that suit it.
pub fn most_gpu_milli(state: &State, spec: &JobSpec) -> u64 {
    let requested = milli_per_node(spec) * u64::from(spec.max_nodes());
    if !applies_to(state, spec) {
        return requested;
    }
    let mut sizes: Vec<GpuCount> =
        suitable_nodes(state, spec).map(|node| of_node(state, node)).collect();
    sizes.sort_unstable();
    let largest = sizes.into_iter().rev().take(spec.max_nodes() as usize);
    let on_nodes = largest.fold(GpuCount::ZERO, GpuCount::plus);
    let on_engines =
        engines::suitable(state, spec).into_iter().map(|engine| on_engine(state, spec, engine));
    requested.max(to_milli(on_engines.fold(on_nodes, Ord::max)))
}

/// The permanent nodes that could run a part of an exclusive job when they are idle and in service.
pub(crate) fn suitable_nodes<'a>(
    state: &'a State,
    spec: &'a JobSpec,
) -> impl Iterator<Item = &'a Node> {
    let may_be_here = fits::may_be_here(state, spec);
    let named = spec.reservation.as_ref().and_then(|name| state.reservations.get(name));
    state.nodes.values().filter(move |node| {
        may_be_here
            && node.is_permanent()
            && reservation::could_hold_part(node, spec)
            && named.is_none_or(|named| named.nodes.binary_search(&node.id).is_ok())
    })
}

fn recorded(state: &State, lease: &Lease) -> GpuCount {
    if let Some(JobPhase::Leased(leased)) = state.jobs.get(&lease.job).map(|job| &job.phase)
        && leased.lease == lease.id
    {
        return leased.held_gpus;
    }
    GpuCount::ZERO
}

fn milli_per_node(spec: &JobSpec) -> u64 {
    gpu_milli(spec) / u64::from(spec.nodes.max(1))
}
