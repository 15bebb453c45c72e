//! Placement at the home site: which pools of nodes a job may use, and in which order.

use alloc::vec::Vec;

use federation_state::command::PartPlan;
use federation_state::rules::node_quota::{NodeQuota, largest_node};
use federation_state::rules::quota::{QuotaExceeded, counts_reservations};
use federation_state::rules::{self, cpu_jobs, fits, setup};
use federation_state::state::charge::Charge;
use federation_state::state::{Job, State};
use specs::id::{GpuClass, JobId, NodeId, ReservationName};
use specs::job::JobSpec;
use specs::unit::{Millis, Timestamp};
use specs::wire::agent::Cause;

use super::Planner;
use crate::leader::placement::capacity::Capacity;
use crate::leader::placement::capacity::plan_view::{AskKey, NodeFilter, PlanView, Pool};
use crate::leader::placement::pending_jobs::Request;
use crate::leader::queue::claims::Claims;

/// How long a job whose pull has failed waits for another node or for a grant, beyond the time
/// after which it may spill.
const PULL_FAILURE_AVOIDED: Millis = Millis(10_000);
/// How long a job waits for another node after its setup step has failed.
const SETUP_FAILURE_AVOIDED: Millis = Millis(600_000);

/// Selects reserved pools. In all cases, every reservation of a pool must admit the job.
#[derive(Debug, Clone, Copy)]
enum ReservedPools<'a> {
    /// Pools of the named reservation.
    Named(&'a ReservationName),
    /// Pools with a reservation that has begun.
    Active,
    Any,
}

impl Planner<'_, '_> {
    /// Allocates GPUs at the home site. The pools are tried in this order:
    ///
    /// 1. Nodes that backfill claims for another job, if this job ends before they are needed.
    /// 2. Nodes in an active reservation of the job's account.
    /// 3. The shared pool.
    /// 4. Reserved nodes that are not needed yet.
    ///
    /// A job that names a reservation uses only that reservation, once it has begun. Reserved GPUs
    /// for which the account pays precede all pools.
    pub(super) fn place_in_pools(
        &mut self,
        request: Request<'_>,
        key: &AskKey,
    ) -> Option<(GpuClass, Vec<PartPlan>)> {
        let spec = &*request.pending.spec;
        if !fits::may_be_here(self.state, spec) {
            return None;
        }
        if let Some(place) = self.take_unused(request, key) {
            return Some(place);
        }
        let key = &self.key_outside(request, key).ok()?;
        let quota = self.node_quota(request, &request.pending.charge);
        if quota.exceeded.is_some() {
            return None;
        }
        if let Some(name) = &spec.reservation {
            self.state.reservations.get(name).filter(|named| named.is_on(self.inputs.at))?;
            let excluded = &quota.excluded_with(spec, &spec.excluded_nodes);
            return self.take_reserved(request, key, excluded, ReservedPools::Named(name));
        }
        let excluded =
            excluded_nodes(self.state, self.capacity, request, &key.closed, self.inputs.at);
        let excluded = &quota.excluded_with(spec, &excluded);
        let with_held = self.with_held_nodes(request, excluded);
        self.take_backfill(request, key, excluded)
            .or_else(|| self.take_reserved(request, key, excluded, ReservedPools::Active))
            .or_else(|| self.take_shared(spec, key, &with_held))
            .or_else(|| self.take_reserved(request, key, excluded, ReservedPools::Any))
    }

    /// Allocates reserved GPUs that already count in the quota of the job's account.
    fn take_unused(
        &mut self,
        request: Request<'_>,
        key: &AskKey,
    ) -> Option<(GpuClass, Vec<PartPlan>)> {
        let pending = request.pending;
        if pending.spec.reservation.is_some()
            || !counts_reservations(self.state, &pending.charge.account)
        {
            return None;
        }
        let charge = Charge { is_reserved: true, ..pending.charge.clone() };
        let quota = self.node_quota(request, &charge);
        let avoided =
            excluded_nodes(self.state, self.capacity, request, &key.closed, self.inputs.at);
        let excluded = quota.excluded_with(&pending.spec, &avoided);
        self.take_reserved(request, key, &excluded, ReservedPools::Active)
    }

    /// The key for places outside reservations, where their unused GPUs count in the quota.
    pub(super) fn key_outside(
        &self,
        request: Request<'_>,
        inside: &AskKey,
    ) -> Result<AskKey, QuotaExceeded> {
        let pending = request.pending;
        let mut key = inside.clone();
        if counts_reservations(self.state, &pending.charge.account) {
            let mut closed =
                self.quota_taken.closed_to(self.state, &pending.charge, &pending.spec)?;
            closed.retain(|class| !inside.closed.contains(class));
            key.closed.append(&mut closed);
        }
        Ok(key)
    }

    pub(super) fn node_quota(&mut self, request: Request<'_>, charge: &Charge) -> NodeQuota {
        let spec = &*request.pending.spec;
        if !spec.needs.exclusive || self.state.quotas.is_empty() {
            return NodeQuota::default();
        }
        let largest = *self.largest_node.get_or_insert_with(|| largest_node(self.state));
        NodeQuota::new(self.state, &self.quota_taken, request.job, spec, charge, largest)
    }

    fn take_backfill(
        &mut self,
        request: Request<'_>,
        key: &AskKey,
        excluded: &[NodeId],
    ) -> Option<(GpuClass, Vec<PartPlan>)> {
        let spec = &*request.pending.spec;
        if spec.time_limit == Millis::ZERO {
            return None;
        }
        let mut excluded = excluded.to_vec();
        if spec.is_cpu_only() {
            // Jobs with GPUs fill these pools first, even with nodes that are cleared for a job without.
            let earlier = self.inputs.claims.before(request.job);
            let clearing = earlier.filter(|claim| claim.is_cpu_only && claim.is_clearing());
            excluded.extend(clearing.flat_map(|claim| &claim.nodes).cloned());
        }
        let ends_at = self.inputs.at.0.saturating_add(spec.time_limit.plus(spec.grace).0);
        self.capacity.take_from_pools(
            spec,
            key,
            &excluded,
            |pool| matches!(pool, Pool::Backfill(needed_at) if ends_at <= needed_at.0),
        )
    }

    fn take_reserved(
        &mut self,
        request: Request<'_>,
        key: &AskKey,
        excluded: &[NodeId],
        pools: ReservedPools<'_>,
    ) -> Option<(GpuClass, Vec<PartPlan>)> {
        let state = self.state;
        if state.reserved.is_empty() {
            return None;
        }
        let spec = &*request.pending.spec;
        let account = request.job.account();
        let at = self.inputs.at;
        self.capacity.take_from_pools(spec, key, excluded, |pool| {
            let Pool::Reserved(names) = pool else { return false };
            let mut reservations = names.iter().filter_map(|name| state.reservations.get(name));
            let is_selected = match pools {
                ReservedPools::Named(name) => names.contains(name),
                ReservedPools::Active => reservations.clone().any(|it| it.is_on(at)),
                ReservedPools::Any => true,
            };
            is_selected && reservations.all(|it| !it.bars(&account, spec, at))
        })
    }

    fn take_shared(
        &mut self,
        spec: &JobSpec,
        key: &AskKey,
        excluded: &[NodeId],
    ) -> Option<(GpuClass, Vec<PartPlan>)> {
        if self.full.contains(key) {
            return None;
        }
        let filter = NodeFilter { closed: &key.closed, excluded };
        let place = self.capacity.take(spec, filter, self.inputs.at);
        if place.is_none() && !self.capacity.is_limited() && !self.capacity.is_any_shared(excluded)
        {
            self.full.insert(key.clone());
        }
        place
    }
}

/// Removes the whole nodes that a waiting job claims from the shared pool.
pub(crate) fn hold_nodes(state: &State, claims: &Claims, capacity: &mut PlanView<'_>, job: JobId) {
    let Some(claim) = claims.of_job(job).find(|claim| claim.has_whole_nodes()) else { return };
    let pool = claim.ends_at.map_or(Pool::Withheld, Pool::Backfill);
    let mut nodes = claim.nodes.clone();
    if claim.is_cpu_only != capacity.is_for_cpu_jobs() {
        let Some(spec) = state.jobs.get(&job).filter(|_| !claim.is_cpu_only).map(Job::spec) else {
            return;
        };
        // Jobs without GPUs may use the nodes on which they cannot delay the owner.
        nodes.retain(|id| state.nodes.get(id).is_some_and(|it| cpu_jobs::can_delay(it, &spec)));
    }
    let mut allocated = capacity.allocated_nodes();
    for repair in claims.repairs_at_home().filter(|_| claim.is_backfill()) {
        match repair.preemptor {
            _ if capacity.is_for_cpu_jobs() => {}
            // The plan has yet to visit a preempted job.
            Some(_) => nodes.retain(|id| !repair.held.contains(id)),
            None => allocated.extend(&repair.held),
        }
    }
    // The index of a new pool would not have these allocations.
    let in_use: Vec<NodeId> = nodes.iter().filter(|id| allocated.contains(id)).cloned().collect();
    capacity.move_to(state, Pool::Withheld, &in_use);
    capacity.move_to(state, pool, &nodes);
}

/// The nodes that the job excludes, and those that it avoids for the time being.
pub(super) fn excluded_nodes(
    state: &State,
    capacity: &mut PlanView<'_>,
    request: Request<'_>,
    closed: &[GpuClass],
    at: Timestamp,
) -> Vec<NodeId> {
    let spec = &*request.pending.spec;
    if setup::avoids_home(state, request.job, spec, at) {
        return state.nodes.keys().cloned().collect();
    }
    [spec.excluded_nodes.as_slice(), avoided_nodes(state, capacity, request, closed, at)].concat()
}

/// The nodes that have refused the job, provided that other nodes could ever hold it. After a failed
/// pull or setup step, other nodes are preferred only for a while.
fn avoided_nodes<'a>(
    state: &State,
    capacity: &mut PlanView<'_>,
    request: Request<'a>,
    closed: &[GpuClass],
    at: Timestamp,
) -> &'a [NodeId] {
    let avoided = request.job.avoided();
    if avoided.is_empty() {
        return &[];
    }
    let spec = &*request.pending.spec;
    let job = request.job;
    let cause = job.last_cause_at_home();
    if cause == Some(Cause::Setup) && job.since_backoff(at) > SETUP_FAILURE_AVOIDED {
        return &[];
    }
    if job.is_pull_failure(cause) {
        if job.since_backoff(at) > state.terms().spill_after.plus(PULL_FAILURE_AVOIDED) {
            return &[];
        }
        if fits::may_leave(state, spec) && !state.peers.is_empty() {
            return avoided;
        }
    }
    let never =
        if closed.is_empty() { Vec::new() } else { rules::quota::never(state, request.job, spec) };
    let excluded = [spec.excluded_nodes.as_slice(), avoided].concat();
    let smallest = spec.with_nodes(spec.min_nodes());
    if capacity.could_hold_elsewhere(&excluded, &smallest, &never) { avoided } else { &[] }
}

/// True if the home site could ever run the job. `closed` are the classes that quota excludes now.
pub(crate) fn could_run_at_home(
    state: &State,
    capacity: &Capacity,
    job: &Job,
    spec: &JobSpec,
    closed: &[GpuClass],
) -> bool {
    let never = if closed.is_empty() { Vec::new() } else { rules::quota::never(state, job, spec) };
    (fits::may_be_here(state, spec) && capacity.could_hold_except(spec, &never))
        || !rules::engines::suitable(state, spec).is_empty()
}
