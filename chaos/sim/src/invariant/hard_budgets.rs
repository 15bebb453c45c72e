//! The jobs of an account stop within seconds after its hard budget is spent, or within a loan term
//! more during a fault. They lose no retry, and wait until it is raised. `l1_recovery` and
//! `files::checkpoints` check that they continue from their checkpoints. Source:
//! `specs/decisions/usage.md`.

use federation_core::{Job, State};
use specs::id::AccountId;
use specs::unit::Millis;
use specs::wire::agent::Ending;

use super::BrokenProperties;
use crate::workload::accounts;
use crate::world::World;
use crate::world::billing::Overdraft;
use crate::world::coverage::Mark;
use crate::world::oracle::{RunTime, with_margin};

const BOUNDED: &str = "budgets: a spent hard budget stops its jobs";
const WAITS: &str = "budgets: no job starts under a spent hard budget";
const OWN: &str = "budgets: only the account's jobs are stopped";
const FREE: &str = "budgets: a stop costs no retry";
/// The time for a review, the reports that carry a stop, the longest grace period and a kill.
const STOP_TIME: Millis = Millis(8_000);

impl World {
    pub(crate) fn check_overdraft(&mut self, site: usize) {
        let account = accounts::with_budget();
        let state = self.sites[site].log.latest();
        let Some(limit) = state.budgets.get(&account).and_then(|it| it.gpu_micros) else { return };
        let mut executing = self.oracle.executing.keys().filter_map(|id| state.jobs.get(id));
        let job = executing.find(|job| is_within(job, &account)).map(|job| job.id);
        let Some(job) = job.filter(|_| surely_spent(self, site, &account) > limit) else {
            self.oracle.billing.overdrafts.remove(&site);
            return;
        };
        let first = Overdraft { since: self.now, is_disturbed: !self.knobs.is_calm() };
        let overdraft = self.oracle.billing.overdrafts.entry(site).or_insert(first);
        overdraft.is_disturbed |=
            !self.network.cuts.is_empty() || self.sites.iter().any(|it| it.log.leader.is_none());
        let delay = if overdraft.is_disturbed { self.knobs.terms.loan_term } else { Millis::ZERO };
        if self.now.since(overdraft.since) > STOP_TIME.plus(delay) {
            let detail = format!("{job} executes beyond {limit}: {overdraft:?}");
            self.violate(BOUNDED, detail);
        }
    }
}

pub(super) fn on_commit(world: &mut World, before: &State, after: &State) -> BrokenProperties {
    let account = accounts::with_budget();
    let is_spent = after.budgets.get(&account).is_some_and(|it| it.stopped_at.is_some());
    let mut found = BrokenProperties::new();
    for job in before.jobs.values().filter(|job| !job.has_ended()) {
        let Some(next) = after.jobs.get(&job.id) else { continue };
        let was_stopped = job.attempts.last().is_some_and(|it| it.is_over_budget);
        if next.epoch > job.epoch {
            world.coverage.add(Mark::BudgetContinuations, was_stopped.into());
            if is_spent && is_within(job, &account) {
                found.push((WAITS, job.id.to_string()));
            }
        }
        let Some(attempt) = next.attempts.last().filter(|it| it.is_over_budget) else { continue };
        if !was_stopped {
            let is_here = after.is_own(&attempt.host);
            world.mark(if is_here { Mark::BudgetStopsAtHome } else { Mark::BudgetStopsAtPeers });
            world
                .coverage
                .add(Mark::BudgetStopsDuringCuts, u64::from(!world.network.cuts.is_empty()));
            found.extend((!is_within(job, &account)).then(|| (OWN, job.id.to_string())));
        }
        let has_obeyed =
            attempt.outcome.as_ref().is_some_and(|it| it.ending == Ending::Stopped && !it.is_own());
        if has_obeyed && !job.is_queued() && is_penalized(job, next) {
            found.push((FREE, format!("{} is {:?} after {attempt:?}", job.id, next.phase)));
        }
    }
    found
}

/// A job that must not run twice may end.
fn is_penalized(job: &Job, next: &Job) -> bool {
    let spec = job.spec();
    let continues =
        (spec.retries > 0 || spec.is_preemptible()) && !next.cancel && job.kept.is_none();
    continues && (next.losses > job.losses || next.has_ended())
}

fn is_within(job: &Job, account: &AccountId) -> bool {
    accounts::of(&job.spec()).is_within(account)
}

/// The account's GPU time of which its home has to know, by the slowest clock.
fn surely_spent(world: &World, site: usize, account: &AccountId) -> u64 {
    let mut spent = 0;
    for ((at, _), time) in world.oracle.run_times.iter().flatten() {
        let is_charged = time.known.home == world.sites[site].name
            && time.account.as_ref().is_some_and(|it| it.is_within(account));
        if is_charged && (time.ran.is_none() || time.is_reported) {
            let unheard = if at.site == site { Millis::ZERO } else { unheard(world, site, time) };
            spent += world.measured_time(*at, time).minus(unheard).0 * time.gpu_milli;
        }
    }
    for ((at, owner), unused) in &world.oracle.billing.unused {
        if *at == site && owner.is_within(account) {
            spent += unused.gpu_micros.saturating_sub(unused.uncertain_micros);
        }
    }
    spent / 100 * 98
}

/// An ended guest may have run for a loan term of which its home learns only from its record.
fn unheard(world: &World, home: usize, time: &RunTime) -> Millis {
    let mut loans = world.sites[home].log.latest().unbilled.keys();
    let is_unbilled = loans.any(|key| key.job == time.known.job && key.epoch == time.known.epoch);
    if time.ran.is_some() && is_unbilled {
        with_margin(world.knobs.terms.loan_term)
    } else {
        Millis::ZERO
    }
}
