//! Which jobs may be stopped for which. The planner and the recheck in the log both ask here.
//!
//! A job may have the GPUs of preemptible jobs of lower priority that run here. One whose account is
//! still below what it is guaranteed may also have those of equal priority whose accounts hold more
//! than that (what they have borrowed, decision 0017). Jobs of equal priority stop each other for
//! nothing else, so two never take turns.
//!
//! # Invariants
//! * A job is stopped for others [`PREEMPTIONS_MAX`] times, from then on only after it has run for
//!   [`SPARED_FOR`] each time, and never loses a retry by it.
//! * For a job of equal priority no account is taken below what it is guaranteed. An account is
//!   guaranteed no more than those above it.
//! * All that a command names is stopped, or nothing. If several are under way at once, the leader
//!   sees that they go together, and from [`ClusterVersion::SITES`] on so does the log.
//! * Nothing is free before an agent said that it has ended, or its lease ran out: this only asks for
//!   the stop.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use specs::id::{AccountId, GpuClass, JobId, LeaseId};
use specs::job::JobSpec;
use specs::unit::{GpuCount, Millis, Timestamp};
use specs::version::ClusterVersion;

use super::effect::{Effect, Effects};
use super::job;
use crate::command::{AttemptKey, PreemptJobs, Reply};
use crate::rules::quota::held;
use crate::rules::{self, fits};
use crate::state::charge::{Charge, UseKey};
use crate::state::{Job, JobPhase, Lease, Leased, PreemptedJobs, Preemption, State, StopReason};

/// The version that brings it.
pub(crate) const SINCE: ClusterVersion = ClusterVersion::PREEMPTION;
/// After so many times a job is spared for a time. Sites have few priorities, and usually no more than
/// three above one that is preemptible: a job may make way for each of them once.
pub const PREEMPTIONS_MAX: u32 = 3;
/// How long it then runs at least: before [`ClusterVersion::ENDINGS`] to its end.
pub const SPARED_FOR: Millis = Millis(3_600_000);
/// Most jobs that are stopped for one: as many as a gang has nodes, in practice.
pub(crate) const VICTIMS_MAX: usize = 1_024;
/// Most of them that the job remembers.
const REMEMBERED_MAX: usize = 16;

/// Stops that are decided and have not happened yet.
#[derive(Debug, Clone, Default)]
pub(crate) struct StopsUnderWay {
    /// To those for whom others are stopped.
    promised: BTreeMap<UseKey, GpuCount>,
    /// By those who are stopped.
    lost: BTreeMap<UseKey, GpuCount>,
}

fn add(sums: &mut BTreeMap<UseKey, GpuCount>, job: &Job, class: &GpuClass, gpus: GpuCount) {
    for account in job.account().line() {
        for class in [None, Some(class.clone())] {
            let sum = sums.entry(UseKey { account: account.clone(), class }).or_default();
            *sum = sum.plus(gpus);
        }
    }
}

/// The GPUs among `sums` that count for a limit with that key.
fn sum_under(state: &State, sums: &BTreeMap<UseKey, GpuCount>, key: &UseKey) -> GpuCount {
    let keys = key.covered(state.version);
    keys.iter().filter_map(|key| sums.get(key)).fold(GpuCount::ZERO, |sum, gpus| sum.plus(*gpus))
}

impl StopsUnderWay {
    /// Counts what whoever is being stopped still holds as lost.
    pub(crate) fn of(state: &State) -> Self {
        let mut pending = Self::default();
        let stopping = state.leases.values().filter(|lease| lease.stop.is_some());
        for lease in stopping.filter(|lease| state.is_own(&lease.home)) {
            let Some(job) = state.jobs.get(&lease.job) else { continue };
            if let JobPhase::Leased(Leased { class: Some(class), .. }) = &job.phase {
                add(&mut pending.lost, job, class, lease.spec.gpus());
            }
        }
        pending
    }

    pub(crate) fn promise(&mut self, job: &Job, spec: &JobSpec, class: &GpuClass) {
        add(&mut self.promised, job, class, spec.gpus());
    }

    pub(crate) fn lose(&mut self, job: &Job, lease: &Lease, class: &GpuClass) {
        add(&mut self.lost, job, class, lease.spec.gpus());
    }
}

/// A job that waits for GPUs of a class, and what it may take.
#[derive(Debug, Clone)]
pub(crate) struct PreemptionCase<'a> {
    state: &'a State,
    priority: u32,
    class: GpuClass,
    /// Its account and those above it, the largest first.
    line: Vec<AccountId>,
    /// The accounts among them that have a guarantee, and whether they are due the job's GPUs.
    due: Vec<(AccountId, bool)>,
    pending: StopsUnderWay,
    at: Timestamp,
}

impl<'a> PreemptionCase<'a> {
    /// None if the job would not run here on that class whoever made room.
    pub(crate) fn new(
        state: &'a State,
        job: &Job,
        spec: &JobSpec,
        class: &GpuClass,
        pending: StopsUnderWay,
        at: Timestamp,
    ) -> Option<Self> {
        let may_start = state.version >= SINCE
            && job.is_queued()
            && !job.cancel
            && state.recovering.is_none()
            && fits::may_be_here(state, spec)
            && fits::may_take(state, spec, class)
            && rules::quota::check(state, &Charge::new(job, spec, Some(class.clone()))).is_ok();
        if !may_start {
            return None;
        }
        let line = job.account().line().collect::<Vec<_>>();
        let class = class.clone();
        let due_of = |account: &AccountId| {
            let is_due = rules::quota::is_due(state, account, Some(&class), |limit| {
                let key = UseKey { account: account.clone(), class: limit.class.clone() };
                let promised = sum_under(state, &pending.promised, &key);
                held(state, &key).plus(promised).plus(spec.gpus()) <= limit.guaranteed
            });
            Some((account.clone(), is_due?))
        };
        let due = line.iter().filter_map(due_of).collect();
        Some(Self { state, priority: spec.priority, class, line, due, pending, at })
    }

    /// True if the lease may be stopped, besides those that are stopped already.
    pub(crate) fn may_stop(&self, lease: &Lease) -> bool {
        let Some(victim) = victim(self.state, lease, &self.class, self.at) else { return false };
        lease.spec.priority < self.priority
            || (lease.spec.priority == self.priority && self.is_borrowed(victim, lease))
    }

    /// True if all of it is more than its accounts are guaranteed, and is due to the job's.
    fn is_borrowed(&self, victim: &Job, lease: &Lease) -> bool {
        let line: Vec<AccountId> = victim.account().line().collect();
        let mut due = self.due.iter().filter(|(account, _)| !line.contains(account));
        // The largest of the accounts that the two do not share speaks for those below it.
        let is_due = if self.state.version < ClusterVersion::ENDINGS {
            due.any(|(_, is_due)| *is_due)
        } else {
            due.next().is_some_and(|(_, is_due)| *is_due)
        };
        let mut others = line.iter().filter(|account| !self.line.contains(account));
        is_due && !others.any(|account| self.would_lack(account, lease))
    }

    /// True if the account would be due GPUs once it has lost the lease.
    fn would_lack(&self, account: &AccountId, lease: &Lease) -> bool {
        let is_due = rules::quota::is_due(self.state, account, Some(&self.class), |limit| {
            let key = UseKey { account: account.clone(), class: limit.class.clone() };
            let lost = sum_under(self.state, &self.pending.lost, &key);
            held(self.state, &key) < limit.guaranteed.plus(lost).plus(lease.spec.gpus())
        });
        is_due.unwrap_or(false)
    }

    /// Counts the lease as stopped.
    pub(crate) fn stop(&mut self, lease: &Lease) {
        if let Some(job) = self.state.jobs.get(&lease.job) {
            self.pending.lose(job, lease, &self.class);
        }
    }
}

/// The job that runs under the lease, if it may be stopped at all.
fn victim<'a>(state: &'a State, lease: &Lease, class: &GpuClass, at: Timestamp) -> Option<&'a Job> {
    if lease.stop.is_some() || !state.is_own(&lease.home) || !lease.spec.is_preemptible() {
        return None;
    }
    let job = state.jobs.get(&lease.job).filter(|job| !is_spared(state, job, at))?;
    match &job.phase {
        JobPhase::Leased(it) if it.lease == lease.id && it.class.as_ref() == Some(class) => {
            Some(job)
        }
        JobPhase::Leased(_) | JobPhase::Queued(_) | JobPhase::Loaned(_) | JobPhase::Ended(_) => {
            None
        }
    }
}

/// True if the job was stopped so often that it is left alone for now.
fn is_spared(state: &State, job: &Job, at: Timestamp) -> bool {
    let started = job.attempt(job.epoch).map(|it| it.started_at).filter(|it| *it != Timestamp(0));
    let has_run = started.is_some_and(|started| at.0.saturating_sub(started.0) >= SPARED_FOR.0);
    job.preemptions >= PREEMPTIONS_MAX && !(has_run && state.version >= ClusterVersion::ENDINGS)
}

/// The lease of that very attempt.
fn lease_of<'a>(state: &'a State, key: &AttemptKey) -> Option<&'a Lease> {
    let job = state.jobs.get(&key.job).filter(|job| job.epoch == key.epoch)?;
    match &job.phase {
        JobPhase::Leased(it) => state.leases.get(&it.lease),
        JobPhase::Queued(_) | JobPhase::Loaned(_) | JobPhase::Ended(_) => None,
    }
}

/// The leases that are to be stopped.
///
/// # Errors
/// The first condition of the plan that no longer holds.
fn recheck(state: &State, it: &PreemptJobs) -> Result<Vec<LeaseId>, &'static str> {
    let job = state.jobs.get(&it.job).ok_or("there is no such job")?;
    if job.epoch != it.after || job.room_made() != it.times {
        return Err("the job has had its turn since");
    }
    let case = PreemptionCase::new(state, job, &job.spec(), &it.class, under_way(state), it.at);
    let mut case = case.ok_or("the job does not wait for that")?;
    let mut leases = BTreeSet::new();
    for key in &it.victims {
        let lease = lease_of(state, key).ok_or("a job that was to be stopped does not run")?;
        if !case.may_stop(lease) || !leases.insert(lease.id) {
            return Err("a job that was to be stopped may not be");
        }
        case.stop(lease);
    }
    if leases.is_empty() || leases.len() > VICTIMS_MAX {
        return Err("nobody is to be stopped, or too many");
    }
    Ok(leases.into_iter().collect())
}

/// Stops that the log counts as decided already, also by a leader that this one's planner did not
/// know of. Before, the log checked each command alone, and members that do so still must agree.
fn under_way(state: &State) -> StopsUnderWay {
    if state.version < ClusterVersion::SITES {
        StopsUnderWay::default()
    } else {
        StopsUnderWay::of(state)
    }
}

pub(crate) fn preempt(state: &mut State, fx: &mut Effects, it: &PreemptJobs) -> Reply {
    if state.version < SINCE {
        return Reply::NoOp("the site's version stops no job for another");
    }
    let leases = match recheck(state, it) {
        Ok(leases) => leases,
        Err(why) => {
            fx.insert(Effect::Plan);
            return Reply::NoOp(why);
        }
    };
    for key in &it.victims {
        let Some(job) = state.agreed.jobs.get_mut(&key.job) else { continue };
        job.preemptions += 1;
        if let Some(attempt) = job.attempt_mut(key.epoch) {
            attempt.preempted = Some(Box::new(Preemption { by: it.job, at: it.at }));
        }
    }
    for lease in leases {
        job::stop_lease(state, fx, lease, StopReason::Preempted);
    }
    if let Some(job) = state.agreed.jobs.get_mut(&it.job) {
        remember(job, &it.victims);
    }
    Reply::Done
}

fn remember(job: &mut Job, victims: &[AttemptKey]) {
    let none = || Box::new(PreemptedJobs { times: 0, jobs: Vec::new() });
    let room = job.made_room.get_or_insert_with(none);
    room.times = room.times.saturating_add(1);
    room.jobs.retain(|id| victims.iter().all(|key| key.job != *id));
    room.jobs.extend(victims.iter().map(|key| key.job));
    let over = room.jobs.len().saturating_sub(REMEMBERED_MAX);
    room.jobs.drain(..over);
}

/// Jobs stopped for it that have not ended yet.
pub(crate) fn still_there<'a>(state: &'a State, job: &'a Job) -> impl Iterator<Item = JobId> + 'a {
    let made = job.made_room.iter().flat_map(|room| room.jobs.iter().copied());
    made.filter(|id| {
        let other = state.jobs.get(id).filter(|other| match other.phase {
            JobPhase::Leased(_) => true,
            JobPhase::Queued(_) | JobPhase::Loaned(_) | JobPhase::Ended(_) => false,
        });
        let attempt = other.and_then(|other| other.attempt(other.epoch));
        let by = attempt.and_then(|attempt| attempt.preempted.as_ref()).map(|it| it.by);
        by == Some(job.id)
    })
}
