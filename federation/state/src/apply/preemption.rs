//! Which jobs may preempt which. Both the planner and the recheck in `apply` use this.
//!
//! A job may preempt local preemptible jobs of lower priority. If its account is below its
//! guarantee, it may also preempt jobs of equal priority whose accounts hold more than their
//! guarantee (borrowed GPUs). Within its own account and priority, it may displace jobs with
//! `spec.resume` that have had more service ([`rules::yielding`]). A displacement does not count as
//! one of the victim's preemptions, so it protects no job from a higher priority.
//!
//! A job without GPUs is preempted only by a job of higher priority that needs its node's network.
//!
//! A gang that is being repaired may also preempt jobs of equal priority ([`rules::repair`]). If it
//! ran at a peer, its victims are this site's other loans there.
//!
//! # Invariants
//! * After [`PREEMPTIONS_MAX`] preemptions, a job is preempted only once its attempt has run for
//!   [`SPARED_FOR`]. A preemption never costs a retry.
//! * A job of equal priority never takes an account below its guarantee. An account is guaranteed
//!   no more than its parents.
//! * A command stops all of its victims, or none. The leader checks that concurrent preemptions are
//!   compatible; from [`ClusterVersion::SITES`] on, so does `apply`.
//! * A preemption only requests the stop. A GPU is free once its agent has reported the end, or its
//!   lease has expired.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use specs::id::{AccountId, GpuClass, JobId, SiteId};
use specs::job::JobSpec;
use specs::unit::{GpuCount, Millis, Timestamp};
use specs::usage::scale;
use specs::version::ClusterVersion;

use super::effect::{Effect, Effects};
use super::job;
use crate::apply::repair::placed_class;
use crate::command::{AttemptKey, PreemptJobs, Reply};
use crate::rules::host_network::NetworkUser;
use crate::rules::quota::held;
use crate::rules::{self, fits};
use crate::state::charge::{Charge, UseKey, charged_gpus};
use crate::state::yielding::{YieldReason, level};
use crate::state::{Job, JobPhase, Lease, Leased, PreemptedJobs, Preemption, State, StopReason};

/// The site version that introduces this feature.
pub const SINCE: ClusterVersion = ClusterVersion::PREEMPTION;
/// After this many preemptions a job is protected for a time. Sites have few priorities, usually at
/// most three above a preemptible one, so a job may yield to each of them once.
pub const PREEMPTIONS_MAX: u32 = 3;
/// The minimum run time of a protected job. Below [`ClusterVersion::ENDINGS`] it runs to its end.
pub const SPARED_FOR: Millis = Millis(3_600_000);
/// Maximum number of victims of one preemption: in practice, the size of the largest gang.
pub const VICTIMS_MAX: usize = 1_024;
/// Maximum number of victims in a job's record.
const REMEMBERED_MAX: usize = 16;

/// Stops that are decided but not complete.
#[derive(Debug, Clone, Default)]
pub struct StopsUnderWay {
    /// GPUs promised to the preempting jobs.
    promised: BTreeMap<UseKey, GpuCount>,
    /// GPUs that the victims lose.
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
    /// Counts the GPUs of all stopping local jobs as lost.
    pub fn of(state: &State) -> Self {
        let mut pending = Self::default();
        let stopping = state.leases.values().filter(|lease| lease.stop.is_some());
        for lease in stopping.filter(|lease| state.is_own(&lease.home)) {
            let Some(job) = state.jobs.get(&lease.job) else { continue };
            if let JobPhase::Leased(Leased { class: Some(class), .. }) = &job.phase {
                add(&mut pending.lost, job, class, charged_gpus(job, &lease.spec));
            }
        }
        pending
    }

    pub fn promise(&mut self, job: &Job, spec: &JobSpec, class: &GpuClass) {
        add(&mut self.promised, job, class, spec.gpus());
    }

    pub fn lose(&mut self, job: &Job, lease: &Lease, class: &GpuClass) {
        add(&mut self.lost, job, class, charged_gpus(job, &lease.spec));
    }
}

/// A queued job that needs GPUs of a class, and the rules for selecting its victims.
#[derive(Debug, Clone)]
pub struct PreemptionCase<'a> {
    state: &'a State,
    priority: u32,
    nodes: u32,
    /// The job may displace jobs above this level of service.
    level: u32,
    class: GpuClass,
    network: Option<NetworkUser>,
    /// Its account and the parent accounts, the topmost first.
    line: Vec<AccountId>,
    /// The accounts in `line` that have a guarantee, and whether each is entitled to the job's
    /// GPUs.
    due: Vec<(AccountId, bool)>,
    /// The site of the job's last attempt, if it may preempt equal priorities there.
    repair_site: Option<SiteId>,
    pending: StopsUnderWay,
    at: Timestamp,
}

impl<'a> PreemptionCase<'a> {
    /// None if the job could not run here on that class even after a preemption.
    pub fn new(
        state: &'a State,
        job: &Job,
        spec: &JobSpec,
        class: &GpuClass,
        pending: StopsUnderWay,
        at: Timestamp,
    ) -> Option<Self> {
        if !fits::may_be_here(state, spec) {
            return None;
        }
        Self::at_any_site(state, job, spec, class, pending, at)
    }

    /// The case of a gang that is being repaired at a peer.
    pub fn at_peer(state: &'a State, job: &Job, class: &GpuClass, at: Timestamp) -> Option<Self> {
        state.repairs.get(&job.id)?;
        let mut pending = StopsUnderWay::of(state);
        let loans = state.loans_to(&job.attempts.last()?.host);
        for (other, _) in loans.filter(|(_, loan)| loan.stop.is_some()) {
            add(&mut pending.lost, other, placed_class(other)?, other.spec().gpus());
        }
        Self::at_any_site(state, job, &job.spec(), class, pending, at)
    }

    fn at_any_site(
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
            && fits::may_take(state, spec, class)
            && rules::quota::check(state, &Charge::new(job, spec, Some(class.clone()))).is_ok();
        if !may_start {
            return None;
        }
        let line = job.account().line().collect::<Vec<_>>();
        let class = class.clone();
        let due = line.iter().filter_map(|account| {
            let is_due = rules::quota::is_due(state, account, Some(&class), |limit| {
                let key = UseKey { account: account.clone(), class: limit.class.clone() };
                let promised = sum_under(state, &pending.promised, &key);
                held(state, &key).plus(promised).plus(spec.gpus()) <= limit.guaranteed
            });
            Some((account.clone(), is_due?))
        });
        let due = due.collect();
        let level = rules::yielding::queued_level(job, at);
        let repaired =
            job.attempts.last().filter(|_| rules::repair::preempts_equal_priority(state, job));
        let repair_site = repaired.map(|attempt| attempt.host.clone());
        Some(Self {
            state,
            priority: spec.priority,
            nodes: spec.nodes,
            level,
            class,
            network: NetworkUser::of(&job.placement_spec()),
            line,
            due,
            repair_site,
            pending,
            at,
        })
    }

    /// True if the lease may be preempted, in addition to the victims so far.
    pub fn may_stop(&self, lease: &Lease) -> bool {
        if lease.spec.is_cpu_only() {
            return self.state.version >= ClusterVersion::V35
                && lease.spec.priority < self.priority
                && self.is_barred_by(lease)
                && victim(self.state, lease, None, self.at).is_some();
        }
        let Some(victim) = self.victim(lease) else { return false };
        lease.spec.priority < self.priority
            || (lease.spec.priority == self.priority && self.is_borrowed(victim, lease))
    }

    /// True if the job cannot use the network of a node beside the lease.
    fn is_barred_by(&self, lease: &Lease) -> bool {
        let user = NetworkUser::of_lease(self.state, lease);
        self.network.as_ref().zip(user).is_some_and(|(own, other)| !other.shares_with(own))
    }

    fn victim(&self, lease: &Lease) -> Option<&'a Job> {
        victim(self.state, lease, Some(&self.class), self.at)
    }

    /// True if the lease may be preempted because this job is being repaired here.
    pub fn may_stop_for_repair(&self, lease: &Lease) -> bool {
        let Some(victim) = self.victim(lease) else { return false };
        self.yields_to_repair(victim, &lease.spec, &lease.home)
    }

    /// Like [`Self::may_stop`], for a job on loan.
    pub fn may_stop_loan(&self, victim: &Job) -> bool {
        let JobPhase::Loaned(loan) = &victim.phase else { return false };
        let spec = victim.spec();
        loan.stop.is_none()
            && spec.is_preemptible()
            && placed_class(victim) == Some(&self.class)
            && !is_spared(self.state, victim, self.at)
            && (spec.priority < self.priority || self.yields_to_repair(victim, &spec, &loan.peer))
    }

    /// Counts the loan as stopped. Returns false if it may not be.
    pub fn stop_loan(&mut self, victim: &Job) -> bool {
        let may_stop = self.may_stop_loan(victim);
        add(&mut self.pending.lost, victim, &self.class, victim.spec().gpus());
        may_stop
    }

    fn yields_to_repair(&self, victim: &Job, spec: &JobSpec, site: &SiteId) -> bool {
        let account = victim.account();
        let mut others = account.line().filter(|account| !self.line.contains(account));
        spec.priority == self.priority
            && self.repair_site.as_ref() == Some(site)
            && !others.any(|account| self.would_lack(&account, victim, spec))
    }

    /// True if the lease's job yields to this job, because it has had more service.
    pub fn may_displace(&self, lease: &Lease) -> bool {
        let Some(victim) = self.victim(lease) else { return false };
        lease.spec.priority == self.priority
            && rules::yielding::may_yield(self.state, victim, &lease.spec, self.at)
            && level(rules::yielding::attained(victim, &lease.spec, self.at)) > self.level
            && self.line.last() == Some(&victim.account())
    }

    /// True if the victim's whole loss exceeds the guarantees of its accounts, and the job's
    /// account is entitled to it.
    fn is_borrowed(&self, victim: &Job, lease: &Lease) -> bool {
        let line: Vec<AccountId> = victim.account().line().collect();
        let mut due = self.due.iter().filter(|(account, _)| !line.contains(account));
        // The topmost account that the two jobs do not share decides for its subaccounts.
        let is_due = if self.state.version < ClusterVersion::ENDINGS {
            due.any(|(_, is_due)| *is_due)
        } else {
            due.next().is_some_and(|(_, is_due)| *is_due)
        };
        let mut others = line.iter().filter(|account| !self.line.contains(account));
        is_due && !others.any(|account| self.would_lack(account, victim, &lease.spec))
    }

    /// True if the account would be below its guarantee without the GPUs that the victim loses.
    fn would_lack(&self, account: &AccountId, victim: &Job, spec: &JobSpec) -> bool {
        let requested = spec.gpus().minus(rules::elastic::gpus_kept(spec, self.nodes));
        let share =
            scale(charged_gpus(victim, spec).0.into(), requested.0.into(), spec.gpus().0.into());
        let taken = GpuCount(u32::try_from(share).unwrap_or(u32::MAX));
        let is_due = rules::quota::is_due(self.state, account, Some(&self.class), |limit| {
            let key = UseKey { account: account.clone(), class: limit.class.clone() };
            let lost = sum_under(self.state, &self.pending.lost, &key);
            held(self.state, &key) < limit.guaranteed.plus(lost).plus(taken)
        });
        is_due.unwrap_or(false)
    }

    /// Counts the lease as stopped.
    pub fn stop(&mut self, lease: &Lease) {
        if let Some(job) = self.state.jobs.get(&lease.job) {
            self.pending.lose(job, lease, &self.class);
        }
    }
}

/// The job that runs under the lease, if it may be stopped at all.
fn victim<'a>(
    state: &'a State,
    lease: &Lease,
    class: Option<&GpuClass>,
    at: Timestamp,
) -> Option<&'a Job> {
    if lease.stop.is_some() || !state.is_own(&lease.home) || !lease.spec.is_preemptible() {
        return None;
    }
    let job = state.jobs.get(&lease.job).filter(|job| !is_spared(state, job, at))?;
    match &job.phase {
        JobPhase::Leased(it) if it.lease == lease.id && it.class.as_ref() == class => Some(job),
        JobPhase::Leased(_) | JobPhase::Queued(_) | JobPhase::Loaned(_) | JobPhase::Ended(_) => {
            None
        }
    }
}

/// True if a job of this site with that priority could preempt the lease.
pub fn yields_to_priority(state: &State, lease: &Lease, priority: u32, at: Timestamp) -> bool {
    lease.spec.priority < priority
        && state
            .jobs
            .get(&lease.job)
            .is_some_and(|job| victim(state, lease, placed_class(job), at).is_some())
}

/// True if the job was preempted so often that it is currently protected.
fn is_spared(state: &State, job: &Job, at: Timestamp) -> bool {
    let started = job.attempt(job.epoch).map(|it| it.started_at).filter(|it| *it != Timestamp(0));
    let has_run = started.is_some_and(|started| at.0.saturating_sub(started.0) >= SPARED_FOR.0);
    job.preemptions >= PREEMPTIONS_MAX && !(has_run && state.version >= ClusterVersion::ENDINGS)
}

/// The lease of exactly that attempt.
fn lease_of<'a>(state: &'a State, key: &AttemptKey) -> Option<&'a Lease> {
    let job = state.jobs.get(&key.job).filter(|job| job.epoch == key.epoch)?;
    match &job.phase {
        JobPhase::Leased(it) => state.leases.get(&it.lease),
        JobPhase::Queued(_) | JobPhase::Loaned(_) | JobPhase::Ended(_) => None,
    }
}

/// The victims that are displaced rather than preempted.
///
/// # Errors
/// The first condition of the plan that no longer holds.
fn recheck(state: &State, command: &PreemptJobs) -> Result<BTreeSet<JobId>, &'static str> {
    let job = preemptor(state, command)?;
    let case =
        PreemptionCase::new(state, job, &job.spec(), &command.class, under_way(state), command.at);
    let mut case = case.ok_or("the job does not wait for that")?;
    let mut leases = BTreeSet::new();
    let mut displaced = BTreeSet::new();
    for key in &command.victims {
        let lease = lease_of(state, key).ok_or("a job that was to be stopped does not run")?;
        let is_displaced = case.may_displace(lease);
        displaced.extend(is_displaced.then_some(key.job));
        let is_allowed = case.may_stop(lease) || is_displaced || case.may_stop_for_repair(lease);
        if !is_allowed || !leases.insert(lease.id) {
            return Err("a job that was to be stopped may not be");
        }
        case.stop(lease);
    }
    if leases.is_empty() || leases.len() > VICTIMS_MAX {
        return Err("nobody is to be stopped, or too many");
    }
    Ok(displaced)
}

fn recheck_loans(state: &State, command: &PreemptJobs) -> Result<(), &'static str> {
    let job = preemptor(state, command)?;
    let case = PreemptionCase::at_peer(state, job, &command.class, command.at);
    let mut case = case.ok_or("the job is not being repaired")?;
    for key in &command.victims {
        let victim = state.jobs.get(&key.job).filter(|victim| victim.epoch == key.epoch);
        if !victim.is_some_and(|victim| case.stop_loan(victim)) {
            return Err("a job that was to be stopped may not be");
        }
    }
    Ok(())
}

fn preemptor<'a>(state: &'a State, command: &PreemptJobs) -> Result<&'a Job, &'static str> {
    let job = state.jobs.get(&command.job).ok_or("there is no such job")?;
    if job.epoch != command.after || job.room_made() != command.times {
        return Err("the job has had its turn since");
    }
    Ok(job)
}

/// The stops that `apply` counts as decided, including those of an earlier leader that the planner
/// did not know of. Below [`ClusterVersion::SITES`] each command is checked alone, as members of
/// that version do.
fn under_way(state: &State) -> StopsUnderWay {
    if state.version < ClusterVersion::SITES {
        StopsUnderWay::default()
    } else {
        StopsUnderWay::of(state)
    }
}

pub(crate) fn preempt(state: &mut State, fx: &mut Effects, command: &PreemptJobs) -> Reply {
    if state.version < SINCE {
        return Reply::NoOp("the site's version stops no job for another");
    }
    match recheck(state, command) {
        Ok(displaced) => stop_victims(state, fx, command, &displaced),
        Err(why) => {
            fx.insert(Effect::Plan);
            Reply::NoOp(why)
        }
    }
}

pub(crate) fn preempt_loans(state: &mut State, fx: &mut Effects, command: &PreemptJobs) -> Reply {
    match recheck_loans(state, command) {
        Ok(()) => stop_victims(state, fx, command, &BTreeSet::new()),
        Err(why) => Reply::NoOp(why),
    }
}

fn stop_victims(
    state: &mut State,
    fx: &mut Effects,
    command: &PreemptJobs,
    displaced: &BTreeSet<JobId>,
) -> Reply {
    for key in &command.victims {
        let Some(job) = state.agreed.jobs.get_mut(&key.job) else { continue };
        let is_displaced = displaced.contains(&key.job);
        job.preemptions += u32::from(!is_displaced);
        if let Some(attempt) = job.attempt_mut(key.epoch) {
            attempt.yielded = is_displaced.then_some(YieldReason::Displaced);
            attempt.preempted = Some(Box::new(Preemption { by: command.job, at: command.at }));
        }
        job::stop_current(state, fx, key.job, StopReason::Preempted);
    }
    if let Some(job) = state.agreed.jobs.get_mut(&command.job) {
        remember(job, &command.victims);
    }
    Reply::Done
}

fn remember(job: &mut Job, victims: &[AttemptKey]) {
    let record =
        job.victims.get_or_insert_with(|| Box::new(PreemptedJobs { times: 0, jobs: Vec::new() }));
    record.times = record.times.saturating_add(1);
    record.jobs.retain(|id| victims.iter().all(|key| key.job != *id));
    record.jobs.extend(victims.iter().map(|key| key.job));
    let excess = record.jobs.len().saturating_sub(REMEMBERED_MAX);
    record.jobs.drain(..excess);
}

/// The job's victims that have not stopped yet.
pub fn still_there<'a>(state: &'a State, job: &'a Job) -> impl Iterator<Item = JobId> + 'a {
    let victims = job.victims.iter().flat_map(|record| record.jobs.iter().copied());
    victims.filter(|id| {
        let other = state.jobs.get(id).filter(|other| match other.phase {
            JobPhase::Leased(_) | JobPhase::Loaned(_) => true,
            JobPhase::Queued(_) | JobPhase::Ended(_) => false,
        });
        let attempt = other.and_then(|other| other.attempt(other.epoch));
        let by = attempt.and_then(|attempt| attempt.preempted.as_ref()).map(|it| it.by);
        by == Some(job.id)
    })
}
