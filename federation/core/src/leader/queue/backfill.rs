//! Backfill: nodes are reserved for a job that others would pass over for ever; only jobs that end
//! in time start there.
//!
//! The first job in the order of turns that waits for room here gets nodes of its own: those that
//! are forecast to be free for it soonest. Until then only jobs start there that their time limit
//! ends before the forecast start (Lifka, *The ANL/IBM SP Scheduling System*, 1995). Nobody has to
//! say how long a job runs: without a limit the forecast is what jobs of the account usually ran,
//! and a job without one is never let onto nodes that are kept.
//!
//! A job whose start nobody can forecast is passed over until it has waited longer than the site's
//! patience. Then nodes are kept for it all the same, one job at a time, who waited longest first. Nodes
//! with a service or an interactive job of which no end is forecast are never reserved.
//!
//! # Invariants
//! * Outside the log: a lost or wrong reservation costs time, and nothing else.
//! * A job that starts on reserved nodes is over before the forecast start, as far as limits are
//!   kept.
//! * Nodes are walked only to choose, which begins at most once in [`CHOSEN_EVERY`], and no more than
//!   [`WALKED_MAX`] of them in one look: a choice at a large site takes several looks.

mod node_scan;

use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;

use specs::id::{JobId, NodeId};
use specs::unit::{Instant, Millis, Timestamp};

use super::held_nodes::{BackfillHold, PendingPreemption};
use crate::leader::placement::capacity::Capacity;
use crate::leader::placement::pending_jobs::{PendingJob, PendingJobs};
use crate::rules::quota::PlannedUse;
use crate::rules::{self, fits};
use crate::state::{Gpu, Job, State};
use node_scan::NodeWalk;

/// How long a job may be passed over, unless the site says otherwise.
pub(crate) const PATIENCE: Millis = Millis(600_000);
/// Nodes are not chosen more often: it costs as much as there are nodes.
const CHOSEN_EVERY: Millis = Millis(1_000);
/// Nodes that are looked at in one look of the leader: some milliseconds.
const WALKED_MAX: usize = 2_048;
/// Jobs for which nodes are sought at a time; the first for which there are some gets them.
const CANDIDATES_MAX: usize = 4;

/// True if the nodes may still come to have what the job asks for: proofs grow old, GPUs fail and
/// machines change.
fn may_start(kept: &BackfillHold, at: Timestamp, state: &State, barred: &BarredNodes<'_>) -> bool {
    let job = state.jobs.get(&kept.job);
    job.and_then(|job| NodeWalk::new(state, job, barred.of(job.id)))
        .is_some_and(|walk| walk.finds(state, at, &kept.nodes))
}

/// When the time limits of the jobs on the kept nodes free them at the latest; none if a job that has
/// to end first has no limit. Unlike [`BackfillHold::starts_at`], this is no estimate.
pub(crate) fn latest_start(state: &State, kept: &BackfillHold, at: Timestamp) -> Option<Timestamp> {
    let walk = NodeWalk::new(state, state.jobs.get(&kept.job)?, BTreeSet::new())?;
    walk.latest_start(state, at, &kept.nodes)
}

/// Nodes on which nothing can be kept for a job.
pub(crate) struct BarredNodes<'a> {
    pub jobs: &'a PendingJobs,
    /// Where others are stopped for a job: what they free is for that one.
    pub claims: &'a [PendingPreemption],
}

impl BarredNodes<'_> {
    fn of(&self, job: JobId) -> BTreeSet<NodeId> {
        let claimed = self.claims.iter().flat_map(|claim| &claim.nodes);
        self.jobs.left_out(job).iter().chain(claimed).cloned().collect()
    }
}

/// The leader's memory of what is kept.
#[derive(Debug, Clone)]
pub(crate) struct Backfill {
    pub(crate) patience: Millis,
    kept: Option<BackfillHold>,
    /// Jobs that wait for capacity here, as the last plan saw them: those that have waited too long,
    /// the longest first; then the next one, and those after it that ask for something else.
    overdue: Vec<JobId>,
    next: Vec<JobId>,
    /// Jobs that wait for capacity, in the order of their turns.
    waiting: Vec<JobId>,
    chosen_at: Option<Instant>,
    /// The choice that is being made.
    choice: Option<NodeChoice>,
}

impl Default for Backfill {
    fn default() -> Self {
        Self {
            patience: PATIENCE,
            kept: None,
            overdue: Vec::new(),
            next: Vec::new(),
            waiting: Vec::new(),
            chosen_at: None,
            choice: None,
        }
    }
}

impl Backfill {
    pub(crate) fn kept(&self) -> Option<&BackfillHold> {
        self.kept.as_ref()
    }

    /// How many have their turn before the job; none if it does not wait for room.
    pub(crate) fn before(&self, job: JobId) -> Option<usize> {
        self.waiting.iter().position(|id| *id == job)
    }

    /// Keeps nothing for who has room made for him.
    pub(crate) fn leave(&mut self, claims: &[PendingPreemption]) {
        let is_claimed = |id: &JobId| claims.iter().any(|claim| claim.job == *id);
        self.kept = self.kept.take().filter(|kept| !is_claimed(&kept.job));
        self.overdue.retain(|id| !is_claimed(id));
        self.next.retain(|id| !is_claimed(id));
    }

    /// Before a plan: what is kept, and for whom.
    pub(crate) fn review(
        &mut self,
        (now, at): (Instant, Timestamp),
        state: &State,
        barred: &BarredNodes<'_>,
    ) {
        self.drop_done(at, state);
        // Access to nodes that an operator reserved meanwhile is decided elsewhere.
        let is_reserved = |kept: &BackfillHold| {
            kept.nodes.iter().any(|id| rules::reservation::is_reserved(state, id))
        };
        self.kept = self.kept.take().filter(|kept| !is_reserved(kept));
        let stands = self.kept.as_ref().is_some_and(|kept| {
            kept.starts_at.is_none_or(|starts_at| at <= starts_at)
                && may_start(kept, at, state, barred)
                && (kept.is_overdue || (self.overdue.is_empty() && !self.is_outranked(state, kept)))
        });
        if stands {
            self.choice = None;
            return;
        }
        if self.choice.is_none() {
            self.choice = self.begin(now, at, state);
        }
        if let Some(choice) = &mut self.choice
            && let Some(chosen) = choice.go_on(state, barred, WALKED_MAX)
        {
            self.kept = chosen;
            self.choice = None;
        }
    }

    /// For whom nodes are to be sought; none if it is too early, or for nobody.
    fn begin(&mut self, now: Instant, at: Timestamp, state: &State) -> Option<NodeChoice> {
        if self.chosen_at.is_some_and(|chosen| now.since(chosen) < CHOSEN_EVERY) {
            return None;
        }
        // A job keeps its reserved nodes, unless another has waited too long.
        let held = self.kept.as_ref().filter(|kept| !self.is_outranked(state, kept));
        let held = held.map(|kept| (kept.job, kept.is_overdue));
        let overdue = self.overdue.iter().map(|job| (*job, true));
        let mut candidates: VecDeque<(JobId, bool)> =
            held.filter(|(_, overdue)| *overdue).into_iter().collect();
        candidates.extend(overdue);
        candidates.extend(held);
        candidates.extend(self.next.iter().map(|job| (*job, false)));
        if candidates.is_empty() {
            self.kept = None;
            return None;
        }
        self.chosen_at = Some(now);
        Some(NodeChoice { at, candidates, walk: None })
    }

    /// Another waits that goes before it whatever it is due.
    fn is_outranked(&self, state: &State, kept: &BackfillHold) -> bool {
        let priority = |id: &JobId| state.jobs.get(id).map(|job| job.queue_key().rank);
        let next = self.next.first().and_then(priority);
        !kept.is_overdue && next.is_some_and(|next| Some(next) < priority(&kept.job))
    }

    /// Forgets a reservation that is not needed any more.
    fn drop_done(&mut self, at: Timestamp, state: &State) {
        let Some(kept) = &self.kept else { return };
        let job = state.jobs.get(&kept.job);
        let waits = job.filter(|job| has_turns(job, at));
        let open = |job: &Job| PlannedUse::default().closed(state, job, &job.spec()).is_ok();
        if waits.is_some_and(open) {
            return;
        }
        self.kept = None;
    }

    /// After a plan: who waits for room here.
    pub(crate) fn see(
        &mut self,
        now: Instant,
        state: &State,
        capacity: &Capacity,
        waiting: Vec<JobId>,
        pending_jobs: &PendingJobs,
    ) {
        let kept = self.kept.as_ref().map(|kept| kept.job);
        let others = || {
            let others = waiting.iter().filter(|id| Some(**id) != kept);
            others.filter_map(|id| pending_jobs.get(*id).map(|seen| (*id, seen)))
        };
        let could_stand = |(_, PendingJob { spec, .. }): &(JobId, &PendingJob)| {
            fits::may_be_here(state, spec) && capacity.could_hold(spec)
        };
        let mut asks = BTreeSet::new();
        let first = others().filter(|(_, seen)| asks.insert(seen.ask.clone()));
        let able = first.filter(could_stand).take(CANDIDATES_MAX);
        self.next = able.map(|(id, _)| id).collect();
        let mut late: Vec<(JobId, &PendingJob)> =
            others().filter(|(_, seen)| now.since(seen.since) >= self.patience).collect();
        late.sort_unstable_by_key(|(id, seen)| (seen.since, *id));
        let late = late.into_iter().filter(could_stand).map(|(id, _)| id);
        self.overdue = late.take(CANDIDATES_MAX).collect();
        self.waiting = waiting;
    }
}

/// True if the job is queued and does not rest: without a turn nothing could be left to it.
fn has_turns(job: &Job, at: Timestamp) -> bool {
    job.is_queued() && job.rests(at) == Millis::ZERO
}

fn may_come_free(gpu: &Gpu) -> bool {
    gpu.grant.is_none() && gpu.is_fit()
}

/// A choice of nodes that may take several looks.
#[derive(Debug, Clone)]
struct NodeChoice {
    /// When it began; what ends is forecast from then.
    at: Timestamp,
    /// For whom nodes are sought, and whether each has waited too long. The first for whom there are
    /// some gets them.
    candidates: VecDeque<(JobId, bool)>,
    /// Through the nodes, for the first of them.
    walk: Option<NodeWalk>,
}

impl NodeChoice {
    /// Looks at no more than so many nodes. None until it is made.
    #[expect(clippy::option_option, reason = "it may be made, and for nobody")]
    fn go_on(
        &mut self,
        state: &State,
        barred: &BarredNodes<'_>,
        mut nodes: usize,
    ) -> Option<Option<BackfillHold>> {
        while let Some((id, is_overdue)) = self.candidates.front().copied() {
            // The last plan may be older than what was agreed since.
            let job = state.jobs.get(&id).filter(|job| has_turns(job, self.at));
            let walk = self.walk.take();
            let walk = walk.or_else(|| NodeWalk::new(state, job?, barred.of(id)));
            if let (Some(job), Some(mut walk)) = (job, walk) {
                if !walk.go_on(state, self.at, &mut nodes) {
                    self.walk = Some(walk);
                    return None;
                }
                if let Some(kept) = walk.kept(job.id, is_overdue) {
                    return Some(Some(kept));
                }
            }
            self.candidates.pop_front();
        }
        Some(None)
    }
}

#[cfg(test)]
mod tests;
