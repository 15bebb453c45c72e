//! Proposes which jobs to preempt for waiting jobs, and claims their nodes until the GPUs are free.
//! The log decides whether a job is stopped.
//!
//! Claims are recomputed each time from the free GPUs and the stopping leases, so it does not
//! matter which leader proposed the stops.
//!
//! # Invariants
//! * GPUs that are being freed for one job do not count for any job later in the queue.
//! * Nodes and leases are walked at most once per [`SEARCH_INTERVAL`], and only if a waiting job
//!   outranks a running one, may be owed a guarantee, or may displace a job of its account.
//! * A job displaces others only if preemption alone does not make room for it.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use federation_state::apply::preemption::{
    PreemptionCase, SINCE, StopsUnderWay, VICTIMS_MAX, still_there,
};
use federation_state::command::{Assignment, AssignmentPlace, AttemptKey, PreemptJobs};
use federation_state::rules::elastic::gpus_kept;
use federation_state::rules::fits;
use federation_state::rules::quota::PlannedUse;
use federation_state::rules::repair::{PreemptionBalance, preempts_equal_priority};
use federation_state::state::table::Table;
use federation_state::state::{Job, Lease, State, StopReason};
use specs::id::{GpuClass, JobId, LeaseId, NodeId};
use specs::job::NodeRequirements;
use specs::unit::{GpuCount, Instant, Millis, Timestamp};

use super::claims::{Claim, ClaimKind, ClaimReason, Claims};
use super::displacement::{Displaceable, Group};
use super::fair_share::FairShareInputs;
use super::victims::{PreemptionGoal, VictimSearch, VictimSet};
use crate::leader::nodes::checkpoints::CheckpointTimes;
use crate::leader::placement::pending_jobs::{PendingJobs, Request};
use crate::leader::placement::plan::spill_timer::SpillingJob;
use crate::leader::placement::sites::Sites;
use crate::leader::placement::start_check::StartCheck;

const SEARCH_INTERVAL: Millis = Millis(1_000);
/// After this time, the reachable nodes have reported their checkpoints to a new leader.
pub(crate) const CHECKPOINTS_KNOWN_AFTER: Millis = Millis(2_000);
/// The maximum number of waiting jobs in one search.
const CANDIDATES_MAX: usize = 64;
/// How many sets of victims are tried if the rules forbid stopping a whole set together.
const TRIES_MAX: usize = 8;

/// The state that one search leaves for the next.
#[derive(Debug, Clone, Default)]
pub(crate) struct PreemptionPlanner {
    searched_at: Option<Instant>,
    preemptible: PreemptibleJobs,
}

specs::collections!(PreemptionPlanner: preemptible);

/// Counts this site's own preemptible jobs that run here, by priority. Derived from the leases, in
/// time linear in the changes.
#[derive(Debug, Clone, Default)]
struct PreemptibleJobs {
    /// The leases as of the last `follow`.
    seen: Table<LeaseId, Lease>,
    /// Invariant: no entry is zero.
    counts: BTreeMap<u32, usize>,
    /// The leases of those with `spec.resume`.
    resumable: BTreeMap<LeaseId, Group>,
}

specs::collections!(PreemptibleJobs: resumable);

impl PreemptibleJobs {
    fn follow(&mut self, state: &State) {
        let changes = state.leases.changes(&mut self.seen);
        for id in changes.keys {
            self.resumable.remove(&id);
            if let Some(lease) = changes.before.get(&id).filter(|it| is_preemptible(state, it)) {
                let count = self.counts.entry(lease.spec.priority).or_default();
                *count = count.saturating_sub(1);
                if *count == 0 {
                    self.counts.remove(&lease.spec.priority);
                }
            }
            if let Some(lease) = state.leases.get(&id).filter(|it| is_preemptible(state, it)) {
                *self.counts.entry(lease.spec.priority).or_default() += 1;
                let may_yield = lease.spec.resume.is_some() && !lease.spec.is_cpu_only();
                if let Some(job) = state.jobs.get(&lease.job).filter(|_| may_yield) {
                    self.resumable.insert(id, (lease.spec.priority, job.account()));
                }
            }
        }
    }

    fn lowest_priority(&self) -> Option<u32> {
        self.counts.keys().next().copied()
    }
}

fn is_preemptible(state: &State, lease: &Lease) -> bool {
    let spec = &lease.spec;
    let can_block = !spec.is_cpu_only() || spec.uses_host_network();
    spec.is_preemptible() && can_block && state.is_own(&lease.home)
}

/// The results of the last plan.
pub(crate) struct PlanResult<'a> {
    /// Jobs that wait for capacity, in queue order.
    pub waiting: &'a [JobId],
    /// The same for jobs without GPUs. Of equal ones, only the first.
    pub waiting_cpu_jobs: &'a [JobId],
    /// Waiting jobs that are about to start at a peer.
    pub spilling_soon: &'a [JobId],
    /// Waiting jobs that may spill, and for how long they have been allowed to.
    pub may_spill: &'a [SpillingJob],
    pub sites: &'a Sites<'a>,
    pub assignments: &'a [Assignment],
    pub pending_jobs: &'a PendingJobs,
    /// The claims that the plan has respected.
    pub claims: &'a Claims,
    pub checkpoints: &'a CheckpointTimes,
    /// When this leader was elected.
    pub since: Instant,
}

impl PlanResult<'_> {
    pub(crate) fn is_waiting(&self, job: JobId) -> bool {
        self.waiting.contains(&job) || self.waiting_cpu_jobs.contains(&job)
    }
}

impl PreemptionPlanner {
    /// Lists entries that contradict the state. Linear in the leases.
    pub(crate) fn violations(&mut self, state: &State) -> Vec<String> {
        self.preemptible.follow(state);
        let mut rebuilt = PreemptibleJobs::default();
        rebuilt.follow(state);
        let actual = (&self.preemptible.counts, &self.preemptible.resumable);
        let expected = (&rebuilt.counts, &rebuilt.resumable);
        if actual == expected {
            return Vec::new();
        }
        alloc::vec![alloc::format!(
            "by priority there are taken to be {actual:?}, and are {expected:?}"
        )]
    }

    /// After a plan, proposes preemptions for the jobs that wait, and replaces their claims.
    pub(crate) fn propose(
        &mut self,
        state: &State,
        inputs: &FairShareInputs,
        plan: &PlanResult<'_>,
        claims: &mut Claims,
    ) -> Vec<PreemptJobs> {
        let FairShareInputs { now, at, .. } = *inputs;
        let is_early = self.searched_at.is_some_and(|last| now.since(last) < SEARCH_INTERVAL)
            || now.since(plan.since) < CHECKPOINTS_KNOWN_AFTER;
        let is_any_waiting = !plan.waiting.is_empty() || !plan.waiting_cpu_jobs.is_empty();
        if state.version < SINCE || is_early || !is_any_waiting {
            return Vec::new();
        }
        self.preemptible.follow(state);
        let resumable = &self.preemptible.resumable;
        if !resumable.is_empty() && !plan.waiting.is_empty() {
            self.searched_at = Some(now);
        }
        let displaceable = Displaceable::of(state, at, resumable, plan);
        let claimants = claims.repairs().map(|claim| claim.spec.priority);
        let candidates = match claimants.chain(self.preemptible.lowest_priority()).min() {
            Some(lowest) => candidates(state, at, plan, claims, lowest, &displaceable),
            None => Vec::new(),
        };
        // Without candidates, the freed GPUs return to all jobs. A job that still does not fit on
        // them has requirements that a claim does not check.
        claims.replace(ClaimKind::Preemption, []);
        if candidates.is_empty() {
            return Vec::new();
        }
        self.searched_at = Some(now);
        let has_cpu_jobs = candidates.iter().any(|request| request.pending.spec.is_cpu_only());
        let check = inputs.start_check(state);
        let mut round = PreemptionRound::new(check, plan, &displaceable, has_cpu_jobs);
        let mut commands = Vec::new();
        for request in candidates {
            let Some((class, victims)) = round.find_least_harmful(request, plan) else { continue };
            let attempts = round.claim(request, &class, &victims);
            let job = request.job;
            let stopped = attempts.iter().map(|attempt| attempt.job).collect();
            let reason = ClaimReason::Preemption { class: class.clone(), victims: stopped };
            claims.push(Claim::new(job, round.search.node_ids(&victims), reason));
            if !attempts.is_empty() {
                let times = job.room_made();
                let after = job.epoch;
                commands.push(PreemptJobs {
                    job: job.id,
                    after,
                    times,
                    class,
                    victims: attempts,
                    at,
                });
            }
        }
        commands
    }
}

/// False if a node of a preemption neither has nor will soon have the GPUs that the job needs.
pub(crate) fn will_have_room(state: &State, claim: &Claim, job: &Job) -> bool {
    let ClaimReason::Preemption { class, victims } = &claim.reason else { return true };
    claim.nodes.iter().all(|id| {
        let Some(node) = state.nodes.get(id) else { return false };
        let fit = node.gpus.iter().filter(|it| it.info.class == *class && it.is_fit());
        let gpus = fit.filter(|gpu| gpu.grant.is_none()).filter(|gpu| {
            match node.alone.or(gpu.lease).and_then(|id| state.leases.get(&id)) {
                Some(lease) => lease.stop.is_some() || victims.contains(&lease.job),
                None => gpu.is_free(),
            }
        });
        node.is_usable() && gpus.count() >= job.spec.gpus_per_node() as usize
    })
}

/// The waiting jobs that might preempt a job of priority `lowest` or displace one, the most urgent
/// first.
fn candidates<'a>(
    state: &'a State,
    at: Timestamp,
    plan: &PlanResult<'a>,
    claims: &Claims,
    lowest: u32,
    displaceable: &Displaceable,
) -> Vec<Request<'a>> {
    let mut any_guarantee = None;
    let mut found = Vec::new();
    for id in plan.waiting.iter().chain(plan.waiting_cpu_jobs) {
        let (Some(job), Some(pending)) = (state.jobs.get(id), plan.pending_jobs.get(*id)) else {
            continue;
        };
        let spec = &*pending.spec;
        if plan.spilling_soon.contains(id)
            || claims.of_job(*id).any(|it| it.kind() == ClaimKind::Recall || it.peer().is_some())
            || (spec.is_cpu_only() && !(spec.uses_host_network() && spec.priority > lowest))
            || !supports_preemption(&spec.needs, state.repairs.contains(id))
        {
            continue;
        }
        let may_preempt = spec.priority > lowest
            || (spec.priority == lowest
                && *any_guarantee.get_or_insert_with(|| has_guarantees(state)));
        let request = Request { job, pending };
        // A job keeps its claim while the jobs that it displaced are stopping.
        let is_candidate = may_preempt
            || preempts_equal_priority(state, job)
            || displaceable.may_help(request, plan, at)
            || still_there(state, job).next().is_some();
        if is_candidate && fits::may_be_here(state, spec) {
            found.push(request);
        }
    }
    found.sort_by_key(|request| request.job.queue_key().rank);
    found.truncate(CANDIDATES_MAX);
    found
}

fn has_guarantees(state: &State) -> bool {
    let mut limits = state.quotas.values().flat_map(|quota| &quota.limits);
    limits.any(|limit| limit.guaranteed > GpuCount::ZERO)
}

/// True if the search can predict which nodes will fit after a preemption. It never frees GPU
/// fractions, does not search for several colocated groups, and cannot know which proofs will still
/// be valid. It clears exclusive nodes only for a repair.
pub(crate) fn supports_preemption(needs: &NodeRequirements, is_repair: bool) -> bool {
    let together = needs.together.as_ref().filter(|it| it.required);
    let is_of_whole_gpus = needs.gpu_milli == 0 && (!needs.exclusive || is_repair);
    is_of_whole_gpus && needs.proof.is_none() && together.is_none_or(|it| it.group_nodes == 0)
}

/// One pass over the candidates. Each choice accounts for all earlier ones.
struct PreemptionRound<'a> {
    state: &'a State,
    at: Timestamp,
    check: StartCheck<'a>,
    stops: StopsUnderWay,
    search: VictimSearch<'a>,
    claims: &'a Claims,
    displaceable: &'a Displaceable,
}

/// The running jobs among which a search chooses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Eligible {
    /// The preemptible jobs that continue on fewer nodes.
    Shrinkable,
    Preemptible,
    PreemptibleOrDisplaceable,
    /// Also the jobs of equal priority, for a repair.
    PreemptibleOrEqual,
    /// Also the nodes that jobs of lower priority have claimed.
    PreemptibleOrClaimed,
}

impl<'a> PreemptionRound<'a> {
    fn new(
        check: StartCheck<'a>,
        plan: &PlanResult<'a>,
        displaceable: &'a Displaceable,
        has_cpu_jobs: bool,
    ) -> Self {
        let StartCheck { state, at, .. } = check;
        let assigned = assigned_gpus(plan.assignments);
        let mut search = VictimSearch::of(state, at, plan.checkpoints, &assigned, has_cpu_jobs);
        search.discount(displaceable, at);
        for assignment in plan.assignments {
            let AssignmentPlace::Here(lease) = &assignment.place else { continue };
            let Some(pending) = plan.pending_jobs.get(assignment.job) else { continue };
            for part in &lease.parts {
                search.promise_network(&part.node, &pending.spec);
            }
        }
        let stops = StopsUnderWay::of(state);
        Self { state, at, check, stops, search, claims: plan.claims, displaceable }
    }

    /// Like [`Self::find`], among the narrowest set of jobs that suffices.
    fn find_least_harmful(
        &self,
        request: Request<'_>,
        plan: &PlanResult<'_>,
    ) -> Option<(GpuClass, VictimSet)> {
        if self.search.victims().iter().any(|victim| can_shrink(victim.lease, 1))
            && let Some(found) = self.find(request, Eligible::Shrinkable)
        {
            return Some(found);
        }
        let mut found = self.find(request, Eligible::Preemptible);
        if found.is_none() && self.displaceable.may_help(request, plan, self.at) {
            found = self.find(request, Eligible::PreemptibleOrDisplaceable);
        }
        if found.is_none() && preempts_equal_priority(self.state, request.job) {
            found = self
                .find(request, Eligible::PreemptibleOrEqual)
                .filter(|(_, victims)| self.beats_waiting(request, victims));
        }
        if found.is_none()
            && self.claims.repairs().any(|claim| claim.yields_to(&request.pending.spec))
        {
            found = self.find(request, Eligible::PreemptibleOrClaimed);
        }
        found
    }

    fn beats_waiting(&self, request: Request<'_>, victims: &VictimSet) -> bool {
        let mut balance = PreemptionBalance::default();
        for victim in victims.members.iter().map(|index| &self.search.victims()[*index]) {
            let ran = self.at.since(victim.lease.started_at().unwrap_or(self.at));
            balance.add_victim(&victim.lease.spec, ran, victim.lost_work());
        }
        let claim = self.claims.repair_of(request.job.id);
        balance.favours_preemption(
            &request.pending.spec,
            claim.map_or(Millis(u64::MAX), |claim| claim.wait_max),
        )
    }

    /// The nodes that repairs, and the backfill claims of at least its priority, keep from the job.
    fn claimed_nodes(&self, request: Request<'_>, among: Eligible) -> BTreeSet<&'a NodeId> {
        let Request { job, pending } = request;
        let spec = &*pending.spec;
        let repairs = self.claims.repairs_at_home().filter(|claim| {
            (among != Eligible::PreemptibleOrClaimed || !claim.yields_to(spec))
                && !claim.is_open_to(self.state, job, spec, &PlannedUse::default())
        });
        let mut nodes: BTreeSet<&NodeId> = repairs.flat_map(|claim| &claim.held).collect();
        if let Some(own) = self.claims.repair_of(job.id) {
            nodes.retain(|node| !own.held.contains(node));
            return nodes;
        }
        let backfill = self.claims.of_kind(ClaimKind::Backfill).filter(|claim| {
            claim.job != job.id
                && claim.priority >= spec.priority
                && (spec.is_cpu_only() || !claim.is_cpu_only)
        });
        nodes.extend(backfill.flat_map(|claim| &claim.nodes));
        nodes
    }

    /// The cheapest victims for the job, and the class of their GPUs.
    fn find(&self, request: Request<'_>, among: Eligible) -> Option<(GpuClass, VictimSet)> {
        let Request { job, pending } = request;
        let spec = &*pending.spec;
        let nodes = usize::try_from(spec.nodes).ok()?;
        let claimed = &self.claimed_nodes(request, among);
        let options = self.search.classes_for(spec).filter_map(|class| {
            let case =
                PreemptionCase::new(self.state, job, spec, class, self.stops.clone(), self.at)?;
            let goal = PreemptionGoal {
                class,
                nodes,
                gpus: spec.gpus_per_node.0,
                spec,
                excluded: &pending.excluded,
                claimed,
            };
            Some((class, self.find_allowed(&case, &goal, among)?))
        });
        let (class, victims) = options.min_by_key(|(_, victims)| self.search.cost(victims))?;
        let is_useful = !victims.members.is_empty()
            || among == Eligible::PreemptibleOrClaimed
            || self.is_being_cleared_for(job, &victims);
        is_useful.then(|| (class.clone(), victims))
    }

    /// The cheapest victims that the rules allow to be stopped together.
    fn find_allowed(
        &self,
        case: &PreemptionCase<'_>,
        goal: &PreemptionGoal<'_>,
        among: Eligible,
    ) -> Option<VictimSet> {
        let all = self.search.victims();
        let mut eligible: Vec<bool> =
            all.iter().map(|victim| self.may_stop(case, victim.lease, among)).collect();
        for _ in 0..TRIES_MAX {
            let victims = self.search.find(goal, &eligible)?;
            let mut case = case.clone();
            let refused = victims.members.iter().find(|victim| {
                let lease = all[**victim].lease;
                let may_stop = self.may_stop(&case, lease, among)
                    && (among != Eligible::Shrinkable
                        || can_shrink(lease, self.search.nodes_taken(&victims, **victim)))
                    && self.can_continue(&case, lease, among);
                case.stop(lease);
                !may_stop
            });
            match refused {
                Some(refused) => eligible[*refused] = false,
                None if victims.members.len() > VICTIMS_MAX => return None,
                None => return Some(victims),
            }
        }
        None
    }

    fn may_stop(&self, case: &PreemptionCase<'_>, lease: &Lease, among: Eligible) -> bool {
        if among == Eligible::Shrinkable && !can_shrink(lease, 1) {
            return false;
        }
        case.may_stop(lease)
            || (among == Eligible::PreemptibleOrEqual && case.may_stop_for_repair(lease))
            || (among == Eligible::PreemptibleOrDisplaceable
                && self.displaceable.level_of(lease.id).is_some()
                && case.may_displace(lease))
    }

    /// False for a job that would yield its GPUs, and could not start again.
    fn can_continue(&self, case: &PreemptionCase<'_>, lease: &Lease, among: Eligible) -> bool {
        among != Eligible::PreemptibleOrDisplaceable
            || case.may_stop(lease)
            || self.state.jobs.get(&lease.job).is_some_and(|job| self.check.allows_stop(job))
    }

    /// True if a lease on the set's nodes was already preempted for the job or for a less urgent
    /// one.
    fn is_being_cleared_for(&self, job: &Job, victims: &VictimSet) -> bool {
        self.search
            .stopping(victims)
            .filter_map(|lease| preemptor(self.state, lease))
            .any(|by| by.id == job.id || job.queue_key().rank < by.queue_key().rank)
    }

    /// Records the choice for later candidates, and returns the attempts to stop.
    fn claim(
        &mut self,
        request: Request<'_>,
        class: &GpuClass,
        victims: &VictimSet,
    ) -> Vec<AttemptKey> {
        let spec = &*request.pending.spec;
        self.stops.promise(request.job, spec, class);
        let mut attempts = Vec::new();
        for victim in &victims.members {
            let lease = self.search.victims()[*victim].lease;
            if let Some(job) = self.state.jobs.get(&lease.job) {
                self.stops.lose(job, lease, class);
            }
            attempts.push(AttemptKey { job: lease.job, epoch: lease.epoch });
        }
        self.search.claim(victims, spec);
        attempts
    }
}

fn can_shrink(lease: &Lease, lost_nodes: u32) -> bool {
    gpus_kept(&lease.spec, lost_nodes) > GpuCount::ZERO
}

/// The job for which a lease is being preempted.
fn preemptor(state: &State, lease: LeaseId) -> Option<&Job> {
    let lease = state.leases.get(&lease).filter(|it| it.stop == Some(StopReason::Preempted))?;
    let victim = state.jobs.get(&lease.job)?;
    state.jobs.get(&victim.attempt(victim.epoch)?.preempted.as_ref()?.by)
}

/// The number of GPUs that a plan allocates on each node.
fn assigned_gpus(assignments: &[Assignment]) -> BTreeMap<NodeId, u32> {
    let mut assigned = BTreeMap::new();
    for assignment in assignments {
        let AssignmentPlace::Here(plan) = &assignment.place else { continue };
        for part in &plan.parts {
            let gpus = u32::try_from(part.gpus.len()).unwrap_or(u32::MAX);
            *assigned.entry(part.node.clone()).or_default() += gpus;
        }
    }
    assigned
}
