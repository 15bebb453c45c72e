//! Placement at the home site: which pools of nodes a job may use, and in which order.

use alloc::vec::Vec;

use federation_state::command::PartPlan;
use federation_state::rules::node_quota::{NodeQuota, largest_node};
use federation_state::rules::quota::{QuotaExceeded, counts_reservations};
use federation_state::rules::{self, cpu_jobs, fits};
use federation_state::state::charge::Charge;
use federation_state::state::{Job, State};
use specs::id::{GpuClass, JobId, NodeId, ReservationName};
use specs::job::JobSpec;
use specs::unit::{Millis, Timestamp};

use super::Planner;
use crate::leader::placement::capacity::Capacity;
use crate::leader::placement::capacity::plan_view::{AskKey, NodeFilter, PlanView, Pool};
use crate::leader::placement::pending_jobs::Request;
use crate::leader::queue::fair_share::FairShareInputs;

/// How long a job whose pull has failed waits for another node or for a grant, beyond the time
/// after which it may spill.
const PULL_FAILURE_AVOIDED: Millis = Millis(10_000);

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
    /// 1. Nodes held for another job, if this job ends before they are needed.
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
            return self.take_reserved(request, key, &quota.too_large, ReservedPools::Named(name));
        }
        let excluded =
            excluded_nodes(self.state, self.capacity, request, &key.closed, self.inputs.at);
        let excluded = &quota.excluded_with(excluded);
        let with_held = self.with_held_nodes(request, excluded);
        self.take_backfill(spec, key, excluded)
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
        self.take_reserved(request, key, &quota.excluded_with(avoided), ReservedPools::Active)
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
        spec: &JobSpec,
        key: &AskKey,
        excluded: &[NodeId],
    ) -> Option<(GpuClass, Vec<PartPlan>)> {
        let FairShareInputs { hold, cpu_hold, at, .. } = self.inputs;
        let is_in_time = hold.as_ref().is_some_and(|hold| hold.leaves_in_time(spec, *at));
        let is_in_time_for_cpus = spec.is_cpu_only()
            && cpu_hold.as_ref().is_some_and(|hold| hold.leaves_in_time(spec, *at));
        if !is_in_time && !is_in_time_for_cpus {
            return None;
        }
        self.capacity.take_from_pools(spec, key, excluded, |pool| match pool {
            Pool::Backfill => is_in_time,
            Pool::CpuBackfill => is_in_time_for_cpus,
            Pool::Reserved(_) | Pool::Withheld | Pool::BarsGuests => false,
        })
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

/// Removes the nodes that are held for a waiting job from the shared pool. Such a job comes first
/// in the queue, so the plan has allocated nothing on them yet.
pub(crate) fn hold_nodes(
    state: &State,
    inputs: &FairShareInputs,
    capacity: &mut PlanView<'_>,
    job: JobId,
) {
    let (pool, nodes) = if let Some(claim) = inputs.claims.iter().find(|claim| claim.job == job) {
        (Pool::Withheld, &claim.nodes)
    } else if let Some(hold) = inputs.hold.as_ref().filter(|hold| hold.job == job) {
        (Pool::Backfill, &hold.nodes)
    } else if let Some(hold) = inputs.cpu_hold.as_ref().filter(|hold| hold.job == job) {
        (Pool::CpuBackfill, &hold.nodes)
    } else {
        return;
    };
    let is_shared_with_short_jobs = !capacity.is_for_cpu_jobs() && pool == Pool::Backfill;
    let mut nodes = nodes.clone();
    // The index of a new pool would not have the allocations of claims.
    for repair in inputs.repairs_at_home().filter(|_| is_shared_with_short_jobs) {
        // The plan has yet to visit a preempted job.
        if repair.preemptor.is_some() {
            nodes.retain(|id| !repair.held.contains(id));
            continue;
        }
        let claimed: Vec<NodeId> =
            nodes.iter().filter(|id| repair.held.contains(id)).cloned().collect();
        capacity.move_to(state, Pool::Withheld, &claimed);
    }
    if !capacity.is_for_cpu_jobs() || pool == Pool::CpuBackfill {
        return capacity.move_to(state, pool, &nodes);
    }
    // Jobs without GPUs may use the nodes on which they cannot delay the holder.
    let Some(spec) = state.jobs.get(&job).map(Job::spec) else { return };
    nodes.retain(|id| state.nodes.get(id).is_some_and(|node| cpu_jobs::can_delay(node, &spec)));
    capacity.move_to(state, pool, &nodes);
}

/// The nodes that have refused the job, provided that other nodes could ever hold it. After a failed
/// pull, other nodes and peers are preferred only for a while.
pub(super) fn excluded_nodes<'a>(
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
    if job.is_pull_failure(job.last_cause_at_home()) {
        if job.since_backoff(at) > state.terms().spill_after.plus(PULL_FAILURE_AVOIDED) {
            return &[];
        }
        if fits::may_leave(state, spec) && !state.peers.is_empty() {
            return avoided;
        }
    }
    let never =
        if closed.is_empty() { Vec::new() } else { rules::quota::never(state, request.job, spec) };
    if capacity.could_hold_elsewhere(avoided, spec, &never) { avoided } else { &[] }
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
