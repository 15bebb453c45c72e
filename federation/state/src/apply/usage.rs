//! Records an account's usage when an attempt ends.

use alloc::vec::Vec;

use specs::id::{AccountId, GpuClass};
use specs::job::JobClass;
use specs::unit::{Millis, Timestamp};
use specs::wire::agent::Ending;

use super::attempt_end::AttemptEnd;
use crate::state::State;
use crate::state::charge::Charge;
use crate::state::usage::{RecentUsage, STEP, STEPS_MAX, faded};

/// Maximum number of accounts whose usage is recorded; further ones are ignored.
pub(crate) const ACCOUNTS_MAX: usize = 65_536;

/// The time for which an attempt has held temporary nodes beyond its run time.
pub(crate) struct ExtraUsage<'a> {
    /// None for a job without GPUs.
    pub class: Option<&'a GpuClass>,
    /// Thousandths of GPUs, or else of CPUs.
    pub milli: u64,
    pub span: Millis,
}

/// The decayed length of a span that ended at `at`.
fn span_until(at: Timestamp, span: Millis) -> u64 {
    let mut left = span.0;
    let first = left.min(at.0 % STEP);
    let mut sum = first;
    let mut steps = 0;
    left -= first;
    while left > 0 && steps < STEPS_MAX {
        steps += 1;
        let part = left.min(STEP);
        sum = sum.saturating_add(faded(part, steps));
        left -= part;
    }
    sum
}

/// The run time of an attempt, capped at the job's age: its timestamps are from another machine's
/// clock.
pub(crate) fn ran(end: &AttemptEnd, submitted_at: Timestamp, at: Timestamp) -> Millis {
    if end.started_at == Timestamp(0) {
        return Millis::ZERO;
    }
    let reported = end.ended_at.0.saturating_sub(end.started_at.0);
    Millis(reported.min(at.0.saturating_sub(submitted_at.0)))
}

/// Records the usage of an ended attempt, and its run time if it exited by itself.
pub(crate) fn record(
    state: &mut State,
    charge: &Charge,
    class: JobClass,
    end: &AttemptEnd,
    submitted_at: Timestamp,
    at: Timestamp,
) {
    let ran = ran(end, submitted_at, at);
    if ran == Millis::ZERO {
        return;
    }
    let accounts: Vec<AccountId> = charge.account.line().collect();
    for account in accounts {
        let Some(mut recent) = recent_of(state, &account) else { continue };
        if let Some(gpus) = &charge.class {
            let usage = span_until(at, ran).saturating_mul(charge.milli(state.version)) / 1_000;
            recent.spend(gpus, usage, at.0 / STEP);
        }
        if charge.is_cpu_only() {
            // Their run times are no forecast for the account's jobs with GPUs.
            let usage = span_until(at, ran).saturating_mul(charge.held.cpu_milli) / 1_000;
            recent.spend_cpus(usage, at.0 / STEP);
        } else if end.outcome.ending == Ending::Exited {
            recent.learn(class, ran);
        }
        state.agreed.recent.insert(account, recent);
    }
}

pub(crate) fn record_extra(
    state: &mut State,
    account: &AccountId,
    extra: &ExtraUsage<'_>,
    at: Timestamp,
) {
    let usage = span_until(at, extra.span).saturating_mul(extra.milli) / 1_000;
    for account in account.line().filter(|_| usage > 0) {
        let Some(mut recent) = recent_of(state, &account) else { continue };
        match extra.class {
            Some(class) => recent.spend(class, usage, at.0 / STEP),
            None => recent.spend_cpus(usage, at.0 / STEP),
        }
        state.agreed.recent.insert(account, recent);
    }
}

/// None if there is no room for another account.
fn recent_of(state: &State, account: &AccountId) -> Option<RecentUsage> {
    let known = state.recent.get(account).cloned();
    known.or_else(|| (state.recent.len() < ACCOUNTS_MAX).then(RecentUsage::default))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400_000;

    fn class() -> GpuClass {
        GpuClass::new("b200").unwrap()
    }

    fn used(days: &[(u64, u64)]) -> RecentUsage {
        let mut recent = RecentUsage::default();
        for (day, hours) in days {
            let at = Timestamp(day * DAY);
            let span = Millis(hours * 3_600_000);
            recent.spend(&class(), span_until(at, span), at.0 / STEP);
        }
        recent
    }

    #[test]
    fn usage_halves_after_a_half_life() {
        let recent = used(&[(100, 24)]);
        let now = recent.lately_milli(&class(), Timestamp(100 * DAY));
        let later = recent.lately_milli(&class(), Timestamp(107 * DAY));
        assert!(now.abs_diff(later * 2) <= 2, "{now} then {later}");
        assert_eq!(recent.lately_milli(&class(), Timestamp(400 * DAY)), 0);
    }

    #[test]
    fn usage_does_not_depend_on_how_it_is_split() {
        let whole = used(&[(100, 24 * 8)]);
        let days: Vec<(u64, u64)> = (93..=100).map(|day| (day, 24)).collect();
        let pieces = used(&days);
        let [one, other] =
            [whole, pieces].map(|it| it.lately_milli(&class(), Timestamp(100 * DAY)));
        assert!(one.abs_diff(other) <= one / 50, "{one} and {other}");
    }

    #[test]
    fn a_permanently_held_gpu_counts_as_one() {
        let recent = used(&[(1_000, 24 * 365)]);
        let milli = recent.lately_milli(&class(), Timestamp(1_000 * DAY));
        assert!((990..=1_010).contains(&milli), "{milli}");
    }

    #[test]
    fn a_clock_set_back_changes_no_usage() {
        let mut recent = used(&[(100, 24)]);
        recent.spend(&class(), 0, 3);
        assert_eq!(recent, used(&[(100, 24)]));
    }

    #[test]
    fn a_forecast_tracks_its_error() {
        let mut recent = RecentUsage::default();
        for seconds in [100, 100, 160] {
            recent.learn(JobClass::Training, Millis(seconds * 1_000));
        }
        let runs = &recent.runs[0];
        assert_eq!((runs.count, runs.mean, runs.error), (3, Millis(120_000), Millis(30_000)));
    }
}
