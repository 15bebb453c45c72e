//! Proposes which jobs to call back from peers. Only jobs that resume at any site are considered.
//!
//! A job returns if it fits on GPUs that the plan left free. The widest job is first, because room
//! for a wide job is rare. Plans then set GPUs aside for it until it has stopped at the peer, and
//! its checkpoint is at home.
//!
//! With a work rate, a job that does not fit is deferred once its service has earned it a wait at
//! home ([`crate::leader::placement::spill`]). It then fills the home's next idle period.
//!
//! # Invariants
//! * The GPUs that are set aside are not in the log. A new leader derives the returning jobs from
//!   the state.
//! * Loans are walked at most once per [`SEARCH_INTERVAL`], and only those of such jobs.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::Reverse;

use federation_state::command::{AttemptKey, CallBackJobs};
use federation_state::rules::host_network::NetworkUser;
use federation_state::rules::metering::budgets::spent_budget;
use federation_state::rules::node_quota::NodeQuota;
use federation_state::rules::quota::{PlannedUse, never};
use federation_state::rules::yielding::{SINCE, attained, may_call_back, may_defer};
use federation_state::state::table::Index;
use federation_state::state::yielding::YieldReason;
use federation_state::state::{FileWaitKind, Job, JobPhase, State};
use specs::id::{Epoch, JobId, NodeId, SiteId};
use specs::job::JobSpec;
use specs::job::packed::PackedSpec;
use specs::unit::{Instant, Millis, Timestamp};

use crate::leader::placement::capacity::plan_view::{NodeFilter, PlanView};
use crate::leader::placement::sites::weights;
use crate::leader::placement::spill::work_patience;
use crate::leader::queue::fair_share::FairShareInputs;
use crate::leader::queue::held_nodes::PendingPreemption;

const SEARCH_INTERVAL: Millis = Millis(1_000);
/// A proposal that is not in the log after this time is considered lost.
const COMMIT_TIMEOUT: Millis = Millis(5_000);
/// The maximum number of jobs that return at a time, and also of deferrals in one command.
const JOBS_MAX: usize = 64;

#[derive(Debug, Clone, Default)]
pub(super) struct CallBackPlanner {
    /// The loans as of the last search.
    seen: Index<(SiteId, JobId), ()>,
    /// The specs of the jobs among them that resume at any site.
    movable: BTreeMap<(SiteId, JobId), MovableJob>,
    returning: BTreeMap<JobId, Return>,
    /// The nodes on which the last round set GPUs aside for them.
    pub(super) set_aside: Vec<NodeId>,
    searched_at: Option<Instant>,
}

specs::collections!(CallBackPlanner: movable, returning);

#[derive(Debug, Clone)]
struct MovableJob {
    packed: PackedSpec,
    spec: Arc<JobSpec>,
}

/// The return of one attempt.
#[derive(Debug, Clone, Copy)]
struct Return {
    epoch: Epoch,
    since: Instant,
}

/// A job that may be called back now.
struct RemoteJob<'a> {
    job: &'a Job,
    spec: Arc<JobSpec>,
}

impl CallBackPlanner {
    /// Before a leader's first plan, finds the jobs that earlier leaders called back.
    pub(super) fn review(&mut self, now: Instant, at: Timestamp, state: &State) {
        if self.searched_at.is_none() && state.version >= SINCE {
            self.follow(state);
            self.review_loans(now, at, state);
        }
    }

    /// The jobs that are stopping at a reachable peer in order to return, or have just stopped.
    pub(super) fn returning(&self, state: &State) -> Vec<JobId> {
        let current = self.returning.iter().filter(|(id, it)| {
            state.jobs.get(*id).is_some_and(|job| job.epoch == it.epoch && can_return(state, job))
        });
        current.map(|(id, _)| *id).collect()
    }

    /// After a plan, proposes call-backs. The GPUs of returning jobs are allocated in `capacity`.
    pub(super) fn propose(
        &mut self,
        state: &State,
        inputs: &FairShareInputs,
        claims: &[PendingPreemption],
        capacity: &mut PlanView<'_>,
    ) -> Option<CallBackJobs> {
        let FairShareInputs { now, at, .. } = *inputs;
        let is_early = self.searched_at.is_some_and(|last| now.since(last) < SEARCH_INTERVAL);
        if state.version < SINCE || is_early {
            return None;
        }
        self.searched_at = Some(now);
        self.follow(state);
        let mut candidates = self.review_loans(now, at, state);
        // These jobs could not start again.
        candidates.retain(|it| spent_budget(state, &it.job.account()).is_none());
        if candidates.is_empty() {
            return None;
        }
        let claimed: Vec<NodeId> = claims.iter().flat_map(|claim| &claim.nodes).cloned().collect();
        let mut command = CallBackJobs { returning: Vec::new(), deferred: Vec::new(), at };
        // Shapes of gangs that did not fit. Each is tried once.
        let mut full = BTreeSet::new();
        for RemoteJob { job, spec } in candidates {
            let key = AttemptKey { job: job.id, epoch: job.epoch };
            let shape =
                (spec.nodes, spec.gpus_per_node, spec.gpu_classes.clone(), NetworkUser::of(&spec));
            if self.returning.len() < JOBS_MAX
                && !full.contains(&shape)
                && let Ok(closed) = PlannedUse::default().closed(state, job, &spec)
            {
                let mut excluded = NodeQuota::of(state, job, &spec).too_large;
                excluded.extend_from_slice(&claimed);
                let filter = NodeFilter { closed: &closed, excluded: &excluded };
                if let Some((_, parts)) = capacity.take(&spec, filter, at) {
                    self.set_aside.extend(parts.into_iter().map(|part| part.node));
                    self.returning.insert(job.id, Return { epoch: job.epoch, since: now });
                    command.returning.push(key);
                    continue;
                }
                if closed.is_empty() && spec.needs.fit_a_loan() {
                    full.insert(shape);
                }
            }
            if command.deferred.len() < JOBS_MAX && should_defer(state, job, &spec, capacity, at) {
                command.deferred.push(key);
            }
        }
        capacity.clear_proof_filter();
        (!command.returning.is_empty() || !command.deferred.is_empty()).then_some(command)
    }

    /// Applies the changes of the loans since the last call.
    fn follow(&mut self, state: &State) {
        for key in state.peer_loans.changes(&mut self.seen).keys {
            self.movable.remove(&key);
            let job = state.jobs.get(&key.1).filter(|_| state.peer_loans.contains(&key));
            if let Some(job) = job
                && job.spec.resume().is_some_and(|resume| resume.at_any_site)
            {
                self.movable.insert(key, MovableJob::of(job));
            }
        }
    }

    /// Replaces the returning jobs by those that are still at peers, or whose checkpoints are.
    /// Returns the jobs that may be called back, the widest first.
    fn review_loans<'a>(
        &mut self,
        now: Instant,
        at: Timestamp,
        state: &'a State,
    ) -> Vec<RemoteJob<'a>> {
        let before = core::mem::take(&mut self.returning);
        let waits = state.file_waits.iter().filter(|(_, it)| it.kind == FileWaitKind::Checkpoint);
        for job in waits.filter_map(|(id, _)| state.jobs.get(id)) {
            if job.last_yield() == Some(YieldReason::Returning) {
                self.returning.insert(job.id, Return { epoch: job.epoch, since: now });
            }
        }
        let mut candidates = Vec::new();
        for ((_, id), movable) in &mut self.movable {
            let Some(job) = state.jobs.get(id) else { continue };
            // The job's time limit may have changed.
            if !movable.packed.is_same(&job.spec) {
                *movable = MovableJob::of(job);
            }
            let proposed = before.get(id).filter(|it| it.epoch == job.epoch);
            let since = proposed.map_or(now, |it| it.since);
            let is_pending = proposed.is_some() && now.since(since) < COMMIT_TIMEOUT;
            if is_pending || job.last_yield() == Some(YieldReason::Returning) {
                self.returning.insert(job.id, Return { epoch: job.epoch, since });
            } else if may_call_back(state, job, &movable.spec, at) {
                candidates.push(RemoteJob { job, spec: movable.spec.clone() });
            }
        }
        candidates.sort_by_key(|it| (Reverse(it.spec.gpus()), it.job.order));
        candidates
    }
}

impl MovableJob {
    fn of(job: &Job) -> Self {
        Self { packed: job.spec.clone(), spec: job.placement_spec() }
    }
}

/// False if the job has ended or is cancelled, or if its host is silent.
fn can_return(state: &State, job: &Job) -> bool {
    match &job.phase {
        JobPhase::Queued(_) => {
            let host = job.attempts.last().map(|attempt| &attempt.host);
            let can_start = !state.is_blocked(job) || host.is_some_and(|it| is_heard(state, it));
            job.last_yield() == Some(YieldReason::Returning)
                && can_start
                && !state.secret_waits.contains(&job.id)
                && !job.is_held()
        }
        JobPhase::Loaned(loan) => !job.cancel && is_heard(state, &loan.peer),
        JobPhase::Leased(_) | JobPhase::Ended(_) => false,
    }
}

fn is_heard(state: &State, peer: &SiteId) -> bool {
    state.peers.get(peer).is_some_and(|it| it.suspicion.is_none())
}

/// True if the job would wait at home for longer than a new job does, and for at least its minimum
/// run time. After a shorter wait it would only have paid for a restart.
fn should_defer(
    state: &State,
    job: &Job,
    spec: &JobSpec,
    capacity: &PlanView<'_>,
    at: Timestamp,
) -> bool {
    if !may_defer(state, job, spec, at) {
        return false;
    }
    let patience = work_patience(&weights(state), attained(job, spec, at));
    patience > state.terms().spill_after
        && spec.resume.is_some_and(|resume| patience >= resume.min_run)
        && capacity.could_hold_except(spec, &never(state, job, spec))
        && !NodeQuota::of(state, job, spec).exceeded.is_some_and(|limit| limit.is_permanent())
}
