//! Requests burn-ins for the jobs that lack nothing but proofs.

use alloc::vec::Vec;

use federation_state::apply::breaker;
use federation_state::command::{PartPlan, RequestBurnIns};
use federation_state::rules::quota::PlannedUse;
use federation_state::rules::{self, fits};
use federation_state::state::State;
use specs::gpu::ProofNeed;
use specs::id::GpuIndex;
use specs::job::JobSpec;
use specs::unit::{Millis, Timestamp};

use crate::leader::nodes::Nodes;
use crate::leader::placement::capacity::plan_view::{NodeFilter, PlanView};
use crate::leader::queue::claims::ClaimKind;
use crate::leader::queue::preemption::PlanResult;

/// Most jobs for which one round requests burn-ins.
const JOBS_MAX: usize = 4;
/// The usual upper bound for one burn-in. A node tests its GPUs one after the other, so the first
/// proof ages by this much for each GPU.
const BURN_IN_SPAN: u64 = 300_000;

/// Requests burn-ins of idle GPUs, for jobs that could start on them with the required proofs. The
/// outstanding requests never exceed the site's limit or one job's size, whichever is larger. The
/// chosen GPUs are allocated in `capacity`.
pub(super) fn plan(
    at: Timestamp,
    state: &State,
    result: &PlanResult<'_>,
    nodes: &Nodes,
    capacity: &mut PlanView<'_>,
) -> Vec<RequestBurnIns> {
    let mut requests = Vec::new();
    if state.version < rules::proofs::SINCE || !rules::health::asks_for_proofs(state) {
        return requests;
    }
    let waiting = result.waiting.iter().filter_map(|id| Some((*id, result.pending_jobs.get(*id)?)));
    let mut jobs: Vec<_> =
        waiting.filter(|(_, job)| job.spec.needs.proof.is_some()).take(JOBS_MAX).collect();
    jobs.sort_by_key(|(id, _)| result.claims.get(*id, ClaimKind::Backfill).is_none());
    let limit = breaker::limits(state).admissions.of(state.gpus);
    let mut chosen = 0u32;
    for (id, job) in jobs {
        let spec = &*job.spec;
        let Some(need) = spec.needs.proof.filter(|need| can_be_met(spec, need)) else { continue };
        let gpus = spec.gpus().0;
        let (outstanding, useful) = count_requests(state, spec, &need);
        let total = outstanding.saturating_add(chosen).saturating_add(gpus);
        if useful >= gpus || total > limit.max(gpus) || !fits::may_be_here(state, spec) {
            continue;
        }
        // Only where a plan would place the job: not on classes that its quota excludes, and not on
        // nodes that lack its directory.
        let closed = PlannedUse::default().closed_to(state, &job.charge, spec).unwrap_or_default();
        let filter = NodeFilter { closed: &closed, excluded: result.pending_jobs.excluded(id) };
        let claim = result.claims.get(id, ClaimKind::Backfill);
        let claimed = claim.map_or(&[][..], |claim| &claim.nodes);
        let parts = capacity.sharing(claimed, |view| view.take_unproven(spec, filter, at));
        for part in parts.unwrap_or_default() {
            let gpus = gpus_to_test(at, state, nodes, spec, &part);
            chosen = chosen.saturating_add(u32::try_from(gpus.len()).unwrap_or(u32::MAX));
            if !gpus.is_empty() {
                requests.push(RequestBurnIns { node: part.node, gpus, tier: need.tier });
            }
        }
    }
    requests
}

/// True if a node can test all the job's GPUs before the first proof is too old.
fn can_be_met(spec: &JobSpec, need: &ProofNeed) -> bool {
    let duration = Millis(BURN_IN_SPAN.saturating_mul(u64::from(spec.gpus_per_node.0)));
    need.age_max == Millis::ZERO || need.age_max >= duration
}

/// The number of outstanding requests, and of those whose proofs the job could use.
fn count_requests(state: &State, spec: &JobSpec, need: &ProofNeed) -> (u32, u32) {
    let mut all = 0;
    let mut useful = 0;
    for gpu in state.nodes.values().flat_map(|node| &node.gpus) {
        let Some(request) = &gpu.burn_in_request else { continue };
        all += 1;
        let is_sufficient = request.tier.rank() >= need.tier.rank();
        useful += u32::from(is_sufficient && fits::class_will_do(spec, &gpu.info.class));
    }
    (all, useful)
}

/// The GPUs of the part that lack the job's proof. For an exclusive job, those of the whole node.
fn gpus_to_test(
    at: Timestamp,
    state: &State,
    nodes: &Nodes,
    spec: &JobSpec,
    part: &PartPlan,
) -> Vec<GpuIndex> {
    let Some(node) = state.nodes.get(&part.node) else { return Vec::new() };
    let supports_permits = nodes.get(&part.node).is_some_and(|node| node.supports_permits);
    if !supports_permits || rules::health::are_taken_as_declared(state, node) {
        return Vec::new();
    }
    node.gpus
        .iter()
        .filter(|gpu| spec.needs.exclusive || part.gpus.contains(&gpu.info.index))
        .filter(|gpu| !gpu.is_leased() && !rules::proofs::will_do(&spec.needs, gpu, at))
        .map(|gpu| gpu.info.index)
        .collect()
}
