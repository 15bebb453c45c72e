//! Tries whether a job would get a place at its home if its turn came first. The planner's own rules
//! decide. If they refuse, they are left out and applied again one after the other: the first that refuses
//! is the one that binds.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;

use specs::id::{GpuClass, JobId};
use specs::job::JobSpec;
use specs::unit::{Millis, Timestamp};

use super::capacity::Capacity;
use super::capacity::proof_filter::UnprovenGpus;
use super::pending_jobs::{PendingJob, see};
use super::plan::{keep, place_at_home};
use crate::leader::queue::fair_share::FairShareInputs;
use crate::rules::quota::{PlannedUse, QuotaExceeded};
use crate::state::{Job, State};

/// Most time limits that are tried for a job.
const LIMITS_MAX: usize = 16;

/// The rule that keeps a job from a place here.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum HomeBlocker {
    /// Its account may hold nothing more that would do.
    Quota(QuotaExceeded),
    /// There is no room for it, whoever it belongs to.
    Room,
    /// There is room, but only on nodes that lack its working directory.
    Avoided,
    Proofs(UnprovenGpus),
    /// There is room, but only on classes of which its account may hold no more.
    Closed(Vec<GpuClass>),
    /// There is room, but on nodes that are reserved. With this time limit it would start.
    Reserved(Option<Millis>),
    /// There is room, but on nodes that are kept, or being cleared, for this job. Likewise.
    Ahead(JobId, Option<Millis>),
}

/// Which rules are applied beside that there is room.
#[derive(Debug, Clone, Copy, Default)]
struct TrialRules {
    avoided: bool,
    proofs: bool,
    quota: bool,
    reservations: bool,
    ahead: bool,
}

const ALL: TrialRules =
    TrialRules { avoided: true, proofs: true, quota: true, reservations: true, ahead: true };

struct Trial<'a> {
    state: &'a State,
    order: &'a FairShareInputs,
    job: &'a Job,
    /// The job as if it avoided no node.
    undaunted: Job,
    seen: PendingJob,
    /// The classes that quota closes to the job.
    closed: Vec<GpuClass>,
}

/// The rule that keeps the job from a place here, if one does.
///
/// # Errors
/// The rule that binds.
pub(crate) fn trial(
    state: &State,
    order: &FairShareInputs,
    capacity: &mut Capacity,
    job: &Job,
) -> Result<(), HomeBlocker> {
    let seen = see(order, job);
    let closed = PlannedUse::default()
        .closed_to(state, &seen.charge, &seen.spec)
        .map_err(HomeBlocker::Quota)?;
    let mut undaunted = job.clone();
    undaunted.tries = None;
    let trial = Trial { state, order, job, undaunted, seen, closed };
    if trial.fits(capacity, &trial.seen.spec, ALL) {
        return Ok(());
    }
    let mut rules = TrialRules::default();
    if !trial.fits(capacity, &trial.seen.spec, rules) {
        return Err(HomeBlocker::Room);
    }
    rules.avoided = true;
    if !trial.fits(capacity, &trial.seen.spec, rules) {
        return Err(HomeBlocker::Avoided);
    }
    rules.proofs = true;
    if !trial.fits(capacity, &trial.seen.spec, rules) {
        return Err(HomeBlocker::Proofs(capacity.unproven(&trial.seen.spec, order.at)));
    }
    rules.quota = true;
    if !trial.fits(capacity, &trial.seen.spec, rules) {
        return Err(HomeBlocker::Closed(trial.closed));
    }
    let limit = trial.limit(capacity);
    rules.reservations = true;
    if !trial.fits(capacity, &trial.seen.spec, rules) {
        return Err(HomeBlocker::Reserved(limit));
    }
    let ahead = trial.ahead().next().unwrap_or(job.id);
    Err(HomeBlocker::Ahead(ahead, limit))
}

impl Trial<'_> {
    /// True if a plan would place the job that had only this job to place and applied these rules.
    fn fits(&self, capacity: &mut Capacity, spec: &Arc<JobSpec>, rules: TrialRules) -> bool {
        let Self { state, order, .. } = self;
        let job = if rules.avoided { self.job } else { &self.undaunted };
        let mut seen = self.seen.clone();
        seen.spec = spec.clone();
        if !rules.proofs {
            Arc::make_mut(&mut seen.spec).needs.0.proof = None;
        }
        let mut view =
            if rules.reservations { capacity.plan_view(state) } else { capacity.whole_view() };
        if rules.ahead {
            self.ahead().for_each(|id| keep(state, order, &mut view, id));
        }
        let closed = if rules.quota { self.closed.clone() } else { Vec::new() };
        let tried = (seen.ask.clone(), closed);
        let asks = (job, &seen, &tried);
        place_at_home(state, order, &mut view, asks, &mut BTreeSet::new()).is_some()
    }

    /// Jobs for which nodes are kept or cleared, and which have their turn before this one.
    fn ahead(&self) -> impl Iterator<Item = JobId> + '_ {
        let claims = self.order.claims.iter().map(|claim| claim.job);
        let all = claims.chain(self.order.kept.as_ref().map(|kept| kept.job));
        all.take_while(|id| *id != self.job.id)
    }

    /// The longest time limit with which the job would start now: it has to be over before its nodes are
    /// needed. None if no limit helps.
    fn limit(&self, capacity: &mut Capacity) -> Option<Millis> {
        let Self { state, order, .. } = self;
        let kept = order.kept.as_ref().and_then(|kept| kept.starts_at);
        let starts = state.reservations.values().map(|it| it.start).chain(kept);
        let starts: BTreeSet<Timestamp> = starts.filter(|start| *start > order.at).collect();
        let spec = &self.seen.spec;
        let has = if spec.time_limit > Millis::ZERO { spec.time_limit.0 } else { u64::MAX };
        let limits = starts.into_iter().rev().filter_map(|start| {
            let room = start.0.checked_sub(order.at.0)?.checked_sub(spec.grace.0)?;
            // In whole seconds, as people write it.
            let limit = room / 1_000 * 1_000;
            (limit > 0 && limit < has).then_some(Millis(limit))
        });
        limits.take(LIMITS_MAX).find(|limit| {
            let shorter = JobSpec { time_limit: *limit, ..(**spec).clone() };
            self.fits(capacity, &Arc::new(shorter), ALL)
        })
    }
}
