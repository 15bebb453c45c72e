//! Backfill holds nodes for a job that smaller jobs would otherwise starve.
//!
//! The first job in the queue that waits for capacity here holds the nodes that are forecast to be
//! free soonest. Until then, only jobs whose time limit ends before the forecast start run on them
//! (Lifka, *The ANL/IBM SP Scheduling System*, 1995). Time limits are optional. Without one, the
//! forecast uses the account's usual run time, and the job itself never starts on held nodes.
//!
//! A job without a forecast start is skipped until it has waited longer than the site's patience.
//! Then it holds nodes anyway: one job at a time, the longest wait first. Nodes with a service or
//! an interactive job that has no forecast end are never held.
//!
//! Jobs without GPUs have a second [`Backfill`], whose hold applies only among them.
//!
//! # Invariants
//! * Holds are not in the log. A lost or wrong hold costs only time.
//! * A job that starts on held nodes ends before the forecast start, if it obeys its time limit.
//! * Nodes are scanned only to choose a hold, which begins at most once per [`CHOICE_INTERVAL`].
//!   One poll scans at most [`SCANNED_MAX`] nodes, so a choice at a large site takes several polls.

pub(crate) mod node_scan;

use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::task::Poll;

use federation_state::rules::quota::PlannedUse;
use federation_state::rules::{self, fits};
use federation_state::state::State;
use specs::id::{JobId, NodeId};
use specs::unit::{Instant, Millis, Timestamp};

use super::held_nodes::{BackfillHold, PendingPreemption};
use crate::leader::placement::capacity::Capacity;
use crate::leader::placement::pending_jobs::{PendingJob, PendingJobs};
use crate::leader::placement::plan::is_due;
use node_scan::NodeScan;

/// The default for how long a job may be skipped.
pub(crate) const PATIENCE: Millis = Millis(600_000);
/// The minimum time between two choices, each of which is linear in the nodes.
const CHOICE_INTERVAL: Millis = Millis(1_000);
/// The maximum number of nodes that one poll of the leader scans. That takes a few milliseconds.
const SCANNED_MAX: usize = 2_048;
/// The maximum number of candidates of each kind. The first for which nodes are found holds them.
const CANDIDATES_MAX: usize = 4;

/// The time by which time limits free the held nodes; none if a job that has to end first has no
/// limit. Unlike [`BackfillHold::starts_at`], this is not an estimate.
pub(crate) fn latest_start(state: &State, hold: &BackfillHold, at: Timestamp) -> Option<Timestamp> {
    let scan = NodeScan::new(state, state.jobs.get(&hold.job)?, BTreeSet::new())?;
    scan.latest_start(state, at, &hold.nodes)
}

/// The nodes that a job cannot hold.
pub(crate) struct BarredNodes<'a> {
    pub jobs: &'a PendingJobs,
    /// GPUs that a preemption frees belong to the job that claimed them.
    pub claims: &'a [PendingPreemption],
    /// Nodes with GPUs for jobs that return from peers.
    pub set_aside: &'a [NodeId],
}

impl BarredNodes<'_> {
    fn of(&self, job: JobId) -> BTreeSet<NodeId> {
        let claimed = self.claims.iter().flat_map(|claim| &claim.nodes);
        self.jobs.excluded(job).iter().chain(claimed).chain(self.set_aside).cloned().collect()
    }
}

/// The leader's current hold, and the candidates for the next one.
#[derive(Debug, Clone)]
pub(crate) struct Backfill {
    pub(crate) patience: Millis,
    hold: Option<BackfillHold>,
    /// Candidates from the last plan that have waited longer than `patience`, the longest first.
    overdue: Vec<JobId>,
    /// Candidates from the last plan in queue order, one per distinct request.
    next: Vec<JobId>,
    /// All jobs that wait for capacity, in queue order.
    waiting: Vec<JobId>,
    chosen_at: Option<Instant>,
    /// The choice in progress.
    choice: Option<NodeChoice>,
}

impl Default for Backfill {
    fn default() -> Self {
        Self {
            patience: PATIENCE,
            hold: None,
            overdue: Vec::new(),
            next: Vec::new(),
            waiting: Vec::new(),
            chosen_at: None,
            choice: None,
        }
    }
}

impl Backfill {
    pub(crate) fn hold(&self) -> Option<&BackfillHold> {
        self.hold.as_ref()
    }

    /// The job's position among the jobs that wait for capacity; none if it is not one of them.
    pub(crate) fn position(&self, job: JobId) -> Option<usize> {
        self.waiting.iter().position(|id| *id == job)
    }

    /// Drops the jobs that have a claim. They need no hold.
    pub(crate) fn drop_claimed(&mut self, claimants: impl Iterator<Item = JobId>) {
        for job in claimants {
            self.hold.take_if(|hold| hold.job == job);
            self.overdue.retain(|id| *id != job);
            self.next.retain(|id| *id != job);
        }
    }

    /// Before a plan, confirms the current hold or continues to choose another.
    pub(crate) fn review(
        &mut self,
        now: Instant,
        at: Timestamp,
        state: &State,
        barred: &BarredNodes<'_>,
    ) {
        self.hold.take_if(|hold| !is_needed(hold, at, state));
        // The rules of reservations decide about nodes that an operator has reserved meanwhile.
        self.hold
            .take_if(|hold| hold.nodes.iter().any(|id| rules::reservation::is_reserved(state, id)));
        let is_valid = self.hold.as_ref().is_some_and(|hold| {
            hold.starts_at.is_none_or(|starts_at| at <= starts_at)
                && may_start(hold, at, state, barred)
                && (hold.is_overdue || (self.overdue.is_empty() && !self.is_outranked(state, hold)))
        });
        if is_valid {
            self.choice = None;
            return;
        }
        if self.choice.is_none() {
            self.choice = self.begin_choice(now, at, state);
        }
        if let Some(choice) = &mut self.choice
            && let Poll::Ready(chosen) = choice.resume(state, barred, SCANNED_MAX)
        {
            self.hold = chosen;
            self.choice = None;
        }
    }

    /// None if the last choice was too recent, or if there is no candidate.
    fn begin_choice(&mut self, now: Instant, at: Timestamp, state: &State) -> Option<NodeChoice> {
        if self.chosen_at.is_some_and(|chosen| now.since(chosen) < CHOICE_INTERVAL) {
            return None;
        }
        // The current holder comes first, unless another job is overdue and the holder is not.
        let holder = self.hold.as_ref().filter(|hold| !self.is_outranked(state, hold));
        let holder = holder.map(|hold| Candidate { job: hold.job, is_overdue: hold.is_overdue });
        let mut candidates = VecDeque::new();
        candidates.extend(holder.filter(|holder| holder.is_overdue));
        candidates.extend(self.overdue.iter().map(|&job| Candidate { job, is_overdue: true }));
        candidates.extend(holder);
        candidates.extend(self.next.iter().map(|&job| Candidate { job, is_overdue: false }));
        if candidates.is_empty() {
            self.hold = None;
            return None;
        }
        self.chosen_at = Some(now);
        Some(NodeChoice { at, candidates, scan: None })
    }

    /// True if a job of higher priority waits, and the holder is not overdue.
    fn is_outranked(&self, state: &State, hold: &BackfillHold) -> bool {
        let next = self.next.first().and_then(|id| state.jobs.get(id));
        let (Some(next), Some(holder)) = (next, state.jobs.get(&hold.job)) else { return false };
        !hold.is_overdue && next.queue_key().rank < holder.queue_key().rank
    }

    /// After a plan, records the jobs that wait for capacity and picks the candidates.
    pub(crate) fn record_waiting(
        &mut self,
        now: Instant,
        state: &State,
        capacity: &Capacity,
        waiting: Vec<JobId>,
        pending_jobs: &PendingJobs,
    ) {
        let holder = self.hold.as_ref().map(|hold| hold.job);
        let others = waiting.iter().filter(|id| Some(**id) != holder);
        let others = others.filter_map(|id| Some((*id, pending_jobs.get(*id)?)));
        let mut asks = BTreeSet::new();
        let distinct = others.clone().filter(|(_, pending)| asks.insert(&pending.ask));
        self.next = first_candidates(state, capacity, distinct);
        let mut overdue: Vec<(JobId, &PendingJob)> = others
            .filter(|(id, it)| now.since(it.queued_since(state, *id)) >= self.patience)
            .collect();
        overdue.sort_unstable_by_key(|(id, pending)| (pending.queued_since(state, *id), *id));
        self.overdue = first_candidates(state, capacity, overdue.into_iter());
        self.waiting = waiting;
        // The forecast of a job without GPUs fails whenever a job with GPUs takes a network.
        if let Some(hold) = self.hold.as_mut().filter(|_| rules::host_network::applies(state))
            && let Some(pending) = pending_jobs.get(hold.job)
            && pending.spec.is_cpu_only()
            && pending.spec.uses_host_network()
        {
            hold.is_overdue |= now.since(pending.queued_since(state, hold.job)) >= self.patience;
        }
    }
}

/// The first few of the jobs that this site could ever run.
fn first_candidates<'a>(
    state: &State,
    capacity: &Capacity,
    jobs: impl Iterator<Item = (JobId, &'a PendingJob)>,
) -> Vec<JobId> {
    jobs.filter(|(_, job)| fits::may_be_here(state, &job.spec) && capacity.could_hold(&job.spec))
        .map(|(id, _)| id)
        .take(CANDIDATES_MAX)
        .collect()
}

/// True if the holder still waits for capacity, rather than for its quota, its files or its next
/// attempt. A plan holds nodes only for jobs that it visits.
fn is_needed(hold: &BackfillHold, at: Timestamp, state: &State) -> bool {
    state.jobs.get(&hold.job).is_some_and(|job| {
        is_due(state, job, at) && PlannedUse::default().closed(state, job, &job.spec()).is_ok()
    })
}

/// True if the held nodes can still meet the job's request: proofs expire, GPUs fail and machines
/// change.
fn may_start(hold: &BackfillHold, at: Timestamp, state: &State, barred: &BarredNodes<'_>) -> bool {
    let Some(job) = state.jobs.get(&hold.job) else { return false };
    NodeScan::new(state, job, barred.of(job.id))
        .is_some_and(|scan| scan.fits_on(state, at, &hold.nodes))
}

/// A job that might hold nodes.
#[derive(Debug, Clone, Copy)]
struct Candidate {
    job: JobId,
    is_overdue: bool,
}

/// A choice of nodes, which may take several polls.
#[derive(Debug, Clone)]
struct NodeChoice {
    /// When the choice began. All forecasts are made for this time.
    at: Timestamp,
    /// The first candidate for which nodes are found holds them.
    candidates: VecDeque<Candidate>,
    /// The unfinished scan for the first candidate.
    scan: Option<NodeScan>,
}

impl NodeChoice {
    /// Scans at most `budget` nodes. The result is none if no candidate can hold nodes.
    fn resume(
        &mut self,
        state: &State,
        barred: &BarredNodes<'_>,
        mut budget: usize,
    ) -> Poll<Option<BackfillHold>> {
        while let Some(Candidate { job: id, is_overdue }) = self.candidates.front().copied() {
            // The state may have changed since the last plan.
            let job = state.jobs.get(&id).filter(|job| is_due(state, job, self.at));
            let scan = self.scan.take().or_else(|| NodeScan::new(state, job?, barred.of(id)));
            if let (Some(job), Some(mut scan)) = (job, scan) {
                if !scan.resume(state, self.at, &mut budget) {
                    self.scan = Some(scan);
                    return Poll::Pending;
                }
                if let Some(hold) = scan.into_hold(job.id, is_overdue) {
                    return Poll::Ready(Some(hold));
                }
            }
            self.candidates.pop_front();
        }
        Poll::Ready(None)
    }
}

#[cfg(test)]
mod tests;
