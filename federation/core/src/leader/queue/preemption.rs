//! Proposes which jobs to preempt for waiting jobs, and claims their nodes until the GPUs are free.
//! The log decides whether a job is stopped.
//!
//! Claims are recomputed each time from the free GPUs and the stopping leases, so it does not
//! matter which leader proposed the stops.
//!
//! # Invariants
//! * Claims are not in the log. A lost or wrong claim costs only time or another preemption.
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

use super::displacement::{Displaceable, Group};
use super::held_nodes::{BackfillHold, PendingPreemption, RepairClaim};
use super::victims::{PreemptionGoal, VictimSearch, VictimSet};
use crate::leader::nodes::checkpoints::CheckpointTimes;
use crate::leader::placement::pending_jobs::{PendingJobs, Request};
use crate::leader::placement::sites::Sites;

const SEARCH_INTERVAL: Millis = Millis(1_000);
/// After this time, the reachable nodes have reported their checkpoints to a new leader.
pub(crate) const CHECKPOINTS_KNOWN_AFTER: Millis = Millis(2_000);
/// The maximum number of waiting jobs in one search.
const CANDIDATES_MAX: usize = 64;
/// How many sets of victims are tried if the rules forbid stopping a whole set together.
const TRIES_MAX: usize = 8;

/// The leader's record of the preemptions in progress.
#[derive(Debug, Clone, Default)]
pub(crate) struct PreemptionPlanner {
    /// In queue order.
    claims: Vec<PendingPreemption>,
    searched_at: Option<Instant>,
    preemptible: PreemptibleJobs,
}

specs::collections!(PreemptionPlanner: claims, preemptible);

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
                if let Some(job) = lease.spec.resume.and_then(|_| state.jobs.get(&lease.job)) {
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
    lease.spec.is_preemptible() && !lease.spec.is_cpu_only() && state.is_own(&lease.home)
}

/// The results of the last plan.
pub(crate) struct PlanResult<'a> {
    /// Jobs that wait for capacity, in queue order.
    pub waiting: &'a [JobId],
    /// The same for jobs without GPUs. Of equal ones, only the first.
    pub waiting_cpu_jobs: &'a [JobId],
    /// Waiting jobs that are about to start at a peer.
    pub spilling_soon: &'a [JobId],
    /// Waiting jobs for which guests are leaving.
    pub recalling: &'a [JobId],
    /// Waiting jobs that may spill, and for how long they have been allowed to.
    pub may_spill: &'a [(JobId, Millis)],
    pub sites: &'a Sites<'a>,
    pub assignments: &'a [Assignment],
    pub pending_jobs: &'a PendingJobs,
    pub repairs: &'a [RepairClaim],
    pub hold: Option<&'a BackfillHold>,
    pub checkpoints: &'a CheckpointTimes,
    /// When this leader was elected.
    pub since: Instant,
}

impl PreemptionPlanner {
    pub(crate) fn claims(&self) -> &[PendingPreemption] {
        &self.claims
    }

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

    /// Before a plan, drops the claims that are no longer needed or cannot succeed.
    pub(crate) fn review(&mut self, at: Timestamp, state: &State) {
        self.claims.retain(|claim| claim.is_valid(state, at));
    }

    /// After a plan, proposes preemptions for the jobs that wait.
    pub(crate) fn propose(
        &mut self,
        now: Instant,
        at: Timestamp,
        state: &State,
        plan: &PlanResult<'_>,
    ) -> Vec<PreemptJobs> {
        // A job that was placed, or that is over its quota, needs no claim.
        self.claims.retain(|claim| plan.waiting.contains(&claim.job));
        let is_early = self.searched_at.is_some_and(|last| now.since(last) < SEARCH_INTERVAL)
            || now.since(plan.since) < CHECKPOINTS_KNOWN_AFTER;
        if state.version < SINCE || is_early || plan.waiting.is_empty() {
            return Vec::new();
        }
        self.preemptible.follow(state);
        let resumable = &self.preemptible.resumable;
        if !resumable.is_empty() {
            self.searched_at = Some(now);
        }
        let displaceable = Displaceable::of(state, at, resumable, plan);
        let claimants = plan.repairs.iter().map(|claim| claim.spec.priority);
        let candidates = match claimants.chain(self.preemptible.lowest_priority()).min() {
            Some(lowest) => candidates(state, at, plan, lowest, &displaceable),
            None => Vec::new(),
        };
        // Without candidates, the freed GPUs return to all jobs. A job that still does not fit on
        // them has requirements that a claim does not check.
        self.claims.clear();
        if candidates.is_empty() {
            return Vec::new();
        }
        self.searched_at = Some(now);
        let mut round = PreemptionRound::new(state, at, plan, &displaceable);
        let mut commands = Vec::new();
        for request in candidates {
            let Some((class, victims)) = round.find_least_harmful(request, plan) else { continue };
            let attempts = round.claim(request, class, &victims);
            let job = request.job;
            self.claims.push(PendingPreemption {
                job: job.id,
                nodes: round.search.node_ids(&victims),
                class: class.clone(),
                gpus: request.pending.spec.gpus_per_node.0,
                victims: attempts.iter().map(|attempt| attempt.job).collect(),
            });
            if !attempts.is_empty() {
                commands.push(PreemptJobs {
                    job: job.id,
                    after: job.epoch,
                    times: job.room_made(),
                    class: class.clone(),
                    victims: attempts,
                    at,
                });
            }
        }
        commands
    }
}

/// The waiting jobs that might preempt a job of priority `lowest` or displace one, the most urgent
/// first.
fn candidates<'a>(
    state: &'a State,
    at: Timestamp,
    plan: &PlanResult<'a>,
    lowest: u32,
    displaceable: &Displaceable,
) -> Vec<Request<'a>> {
    let mut any_guarantee = None;
    let mut found = Vec::new();
    for id in plan.waiting {
        let (Some(job), Some(pending)) = (state.jobs.get(id), plan.pending_jobs.get(*id)) else {
            continue;
        };
        let spec = &*pending.spec;
        if plan.spilling_soon.contains(id)
            || plan.recalling.contains(id)
            || plan.repairs.iter().any(|claim| claim.job == *id && claim.peer.is_some())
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
    /// The job for which backfill holds nodes.
    holder: Option<JobId>,
    stops: StopsUnderWay,
    search: VictimSearch<'a>,
    repairs: &'a [RepairClaim],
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
        state: &'a State,
        at: Timestamp,
        plan: &PlanResult<'a>,
        displaceable: &'a Displaceable,
    ) -> Self {
        let held = plan.hold.map(|hold| hold.nodes.as_slice()).unwrap_or_default();
        let assigned = assigned_gpus(plan.assignments);
        let mut search = VictimSearch::of(state, at, plan.checkpoints, &assigned, held);
        search.discount(displaceable, at);
        for assignment in plan.assignments {
            let AssignmentPlace::Here(lease) = &assignment.place else { continue };
            let Some(pending) = plan.pending_jobs.get(assignment.job) else { continue };
            for part in &lease.parts {
                search.promise_network(&part.node, &pending.spec);
            }
        }
        let holder = plan.hold.map(|hold| hold.job);
        Self {
            state,
            at,
            holder,
            stops: StopsUnderWay::of(state),
            search,
            repairs: plan.repairs,
            displaceable,
        }
    }

    /// Like [`Self::find`], among the narrowest set of jobs that suffices.
    fn find_least_harmful(
        &self,
        request: Request<'_>,
        plan: &PlanResult<'_>,
    ) -> Option<(&'a GpuClass, VictimSet)> {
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
            && self.repairs.iter().any(|claim| claim.yields_to(&request.pending.spec))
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
        let claim = self.repairs.iter().find(|claim| claim.job == request.job.id);
        balance.favours_preemption(
            &request.pending.spec,
            claim.map_or(Millis(u64::MAX), |claim| claim.wait_max),
        )
    }

    /// The nodes that the repairs of other jobs keep from the job.
    fn claimed_nodes(&self, request: Request<'_>, among: Eligible) -> BTreeSet<&'a NodeId> {
        let at_home = self.repairs.iter().filter(|claim| claim.peer.is_none());
        let own = at_home.clone().find(|claim| claim.job == request.job.id);
        at_home
            .filter(|claim| {
                among != Eligible::PreemptibleOrClaimed || !claim.yields_to(&request.pending.spec)
            })
            .filter(|claim| {
                !claim.is_open_to(
                    self.state,
                    request.job,
                    &request.pending.spec,
                    &PlannedUse::default(),
                )
            })
            .flat_map(|claim| &claim.held)
            .filter(|node| own.is_none_or(|own| !own.held.contains(node)))
            .collect()
    }

    /// The cheapest victims for the job, and the class of their GPUs.
    fn find(&self, request: Request<'_>, among: Eligible) -> Option<(&'a GpuClass, VictimSet)> {
        let Request { job, pending } = request;
        let spec = &*pending.spec;
        let nodes = usize::try_from(spec.nodes).ok()?;
        let claimed = &self.claimed_nodes(request, among);
        let has_claim = self.repairs.iter().any(|claim| claim.job == job.id);
        let options = self.search.classes().filter_map(|class| {
            let case =
                PreemptionCase::new(self.state, job, spec, class, self.stops.clone(), self.at)?;
            let goal = PreemptionGoal {
                class,
                nodes,
                gpus: spec.gpus_per_node.0,
                spec,
                excluded: &pending.excluded,
                may_use_held: has_claim || self.holder == Some(job.id),
                claimed,
            };
            Some((class, self.find_allowed(&case, &goal, among)?))
        });
        let (class, victims) = options.min_by_key(|(_, victims)| self.search.cost(victims))?;
        let is_useful = !victims.members.is_empty()
            || among == Eligible::PreemptibleOrClaimed
            || self.is_being_cleared_for(job, &victims);
        is_useful.then_some((class, victims))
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
                        || can_shrink(lease, self.search.nodes_taken(&victims, **victim)));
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
