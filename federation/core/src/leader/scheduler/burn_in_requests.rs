//! Burn-ins that the leader wishes for jobs that wait for nothing but proofs.

use alloc::vec::Vec;

use specs::gpu::ProofNeed;
use specs::id::{GpuClass, JobId, NodeId};
use specs::job::JobSpec;
use specs::unit::{Millis, Timestamp};

use crate::apply::breaker;
use crate::command::RequestBurnIns;
use crate::leader::nodes::Nodes;
use crate::leader::placement::capacity::plan_view::{NodeFilter, PlanView, Pool};
use crate::leader::queue::preemption::PlanResult;
use crate::rules::quota::PlannedUse;
use crate::rules::{self, fits};
use crate::state::{Gpu, State};

/// Jobs for which something is wished in one look.
const JOBS_MAX: usize = 4;
/// How long a burn-in takes, at most as a rule. The GPUs of a node are burnt in one after the other,
/// so the proof of the first is that much older when the last has its own.
const BURN_IN_SPAN: u64 = 300_000;

/// True if burn-ins of the GPUs of a node can be over before the first proof is too old.
fn can_be_met(spec: &JobSpec, need: &ProofNeed) -> bool {
    let takes = Millis(BURN_IN_SPAN.saturating_mul(u64::from(spec.gpus_per_node.0)));
    need.age_max == Millis::ZERO || need.age_max >= takes
}

/// GPUs that are to be burnt in: all, and those whose proofs the job could use.
fn wished(state: &State, spec: &JobSpec, need: &ProofNeed) -> (u32, u32) {
    let mut all = 0;
    let mut useful = 0;
    for gpu in state.nodes.values().flat_map(|node| &node.gpus) {
        let Some(wish) = &gpu.burn_in_request else { continue };
        all += 1;
        let will_do = wish.tier.rank() >= need.tier.rank();
        useful += u32::from(will_do && fits::class_will_do(spec, &gpu.info.class));
    }
    (all, useful)
}

/// Classes and nodes on which no place is sought for a waiting job.
fn barred<'a>(state: &State, result: &PlanResult<'a>, id: JobId) -> (Vec<GpuClass>, &'a [NodeId]) {
    let seen = result.pending_jobs.get(id);
    let closed = seen.map(|it| PlannedUse::default().closed_to(state, &it.charge, &it.spec));
    let closed = closed.and_then(Result::ok).unwrap_or_default();
    (closed, result.pending_jobs.left_out(id))
}

/// Requests burn-ins of idle GPUs, for jobs that could start there if their proofs were what is
/// demanded. Never of more than the site admits at once, or one job needs. The chosen GPUs are
/// taken from the capacity.
pub(crate) fn plan(
    at: Timestamp,
    state: &State,
    result: &PlanResult<'_>,
    nodes: &Nodes,
    capacity: &mut PlanView<'_>,
) -> Vec<RequestBurnIns> {
    let mut wishes = Vec::new();
    if state.version < rules::proofs::SINCE || !rules::health::asks_for_proofs(state) {
        return wishes;
    }
    let specs = result
        .waiting
        .iter()
        .filter_map(|id| Some((*id, result.pending_jobs.get(*id)?.spec.clone())));
    let specs: Vec<_> =
        specs.filter(|(_, spec)| spec.needs.proof.is_some()).take(JOBS_MAX).collect();
    // On the nodes that are kept for a job its own proofs are wanted first.
    let kept = result.kept.filter(|it| specs.iter().any(|(id, _)| *id == it.job));
    let (first, others): (Vec<_>, Vec<_>) =
        specs.into_iter().partition(|(id, _)| kept.is_some_and(|it| it.job == *id));
    if kept.is_some() {
        capacity.dissolve(&Pool::Backfill);
    }
    let most = breaker::limits(state).admissions.of(state.gpus);
    let mut chosen = 0u32;
    for (id, spec) in first.into_iter().chain(others) {
        if let Some(kept) = kept.filter(|it| it.job != id) {
            capacity.move_to(state, Pool::Withheld, &kept.nodes);
        }
        let Some(need) = spec.needs.proof.filter(|need| can_be_met(&spec, need)) else {
            continue;
        };
        let gpus = spec.gpus().0;
        let (all, useful) = wished(state, &spec, &need);
        let has_room = all.saturating_add(chosen).saturating_add(gpus) <= most.max(gpus);
        if useful >= gpus || !has_room || !fits::may_be_here(state, &spec) {
            continue;
        }
        // Only where a plan would place it: not on classes that are closed to it, nor where its
        // directory lacks.
        let (closed, left_out) = barred(state, result, id);
        let filter = NodeFilter { closed: &closed, excluded: left_out };
        for part in capacity.take_unproven(&spec, filter, at).unwrap_or_default() {
            let heeds = nodes.get(&part.node).is_some_and(|node| node.heeds_permits);
            let Some(node) = state.nodes.get(&part.node).filter(|_| heeds) else { continue };
            if rules::health::are_taken_as_declared(state, node) {
                continue;
            }
            // A job that has a node for itself has all that is there.
            let lacks = |gpu: &&Gpu| {
                (spec.needs.exclusive || part.gpus.contains(&gpu.info.index))
                    && !gpu.is_leased()
                    && !rules::proofs::will_do(&spec.needs, gpu, at)
            };
            let lacking = node.gpus.iter().filter(lacks).map(|gpu| gpu.info.index);
            let gpus: Vec<_> = lacking.collect();
            chosen = chosen.saturating_add(u32::try_from(gpus.len()).unwrap_or(u32::MAX));
            if !gpus.is_empty() {
                wishes.push(RequestBurnIns { node: part.node, gpus, tier: need.tier });
            }
        }
    }
    wishes
}
