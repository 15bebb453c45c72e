//! Finds the running jobs that a job of their account may displace, and the waiting jobs for which
//! that is worth a search. The rules that `apply` checks are in [`federation_state::rules::yielding`].

use alloc::collections::{BTreeMap, BTreeSet};

use federation_state::rules::yielding::{attained, may_yield, queued_level};
use federation_state::state::State;
use federation_state::state::yielding::level;
use specs::id::{AccountId, LeaseId};
use specs::unit::{Millis, Timestamp};

use super::preemption::PlanResult;
use crate::leader::placement::pending_jobs::Request;

/// A job that has been free to spill for this long is assumed to get no grant.
const GRANT_OVERDUE: Millis = Millis(10_000);

/// A priority and an account. A job displaces only jobs of its own group.
pub(super) type Group = (u32, AccountId);

/// The leases whose jobs may yield at one instant to a job that waits.
#[derive(Debug, Default)]
pub(crate) struct Displaceable {
    levels: BTreeMap<LeaseId, u32>,
    /// The highest of those levels in each group.
    highest: BTreeMap<Group, u32>,
}

impl Displaceable {
    /// Linear in the waiting jobs and in `resumable`, the leases of jobs with `spec.resume`.
    pub(super) fn of(
        state: &State,
        at: Timestamp,
        resumable: &BTreeMap<LeaseId, Group>,
        plan: &PlanResult<'_>,
    ) -> Self {
        let mut found = Self::default();
        if resumable.is_empty() {
            return found;
        }
        let waiting = waiting_groups(state, plan);
        for (id, group) in resumable.iter().filter(|(_, group)| waiting.contains(group)) {
            let Some(lease) = state.leases.get(id) else { continue };
            let Some(job) = state.jobs.get(&lease.job) else { continue };
            let has_saved = job.yields() > 0 || plan.checkpoints.of(lease).is_some();
            if lease.stop.is_some() || !has_saved || !may_yield(state, job, &lease.spec, at) {
                continue;
            }
            let level = level(attained(job, &lease.spec, at));
            found.levels.insert(lease.id, level);
            let highest = found.highest.entry(group.clone()).or_default();
            *highest = level.max(*highest);
        }
        found
    }

    /// None if the lease's job may not yield.
    pub(super) fn level_of(&self, lease: LeaseId) -> Option<u32> {
        self.levels.get(&lease).copied()
    }

    /// True if some job would yield to the waiting job, and no peer would run it instead.
    pub(super) fn may_help(
        &self,
        request: Request<'_>,
        plan: &PlanResult<'_>,
        at: Timestamp,
    ) -> bool {
        if self.highest.is_empty() {
            return false;
        }
        let highest = self.highest.get(&group_of(request));
        highest.is_some_and(|highest| *highest > queued_level(request.job, at))
            && !will_spill(request, plan)
    }
}

/// The groups with a job that waits for this site.
fn waiting_groups(state: &State, plan: &PlanResult<'_>) -> BTreeSet<Group> {
    let mut groups = BTreeSet::new();
    for id in plan.waiting {
        let Some(job) = state.jobs.get(id) else { continue };
        let Some(pending) = plan.pending_jobs.get(*id) else { continue };
        let request = Request { job, pending };
        let group = group_of(request);
        if !groups.contains(&group) && !will_spill(request, plan) {
            groups.insert(group);
        }
    }
    groups
}

fn group_of(request: Request<'_>) -> Group {
    (request.pending.spec.priority, request.pending.charge.account.clone())
}

fn will_spill(request: Request<'_>, plan: &PlanResult<'_>) -> bool {
    let Request { job, pending } = request;
    let scores = plan.sites.scores(job, pending);
    let mut may_spill = plan.may_spill.iter();
    scores.candidates.iter().any(|candidate| candidate.has_room)
        && !job.is_homebound()
        && !may_spill.any(|it| it.job == job.id && it.expired_for >= GRANT_OVERDUE)
}
