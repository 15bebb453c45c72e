//! When the operator's health check runs, and which attempts wait for it. See
//! `specs/decisions/node-health.md`.
//!
//! # Invariants
//! * An attempt that is ordered after a job's end waits for a check that began after that end.
//! * Later ends do not delay it further, so it waits for at most two checks.

use alloc::string::String;

use specs::id::LeaseId;
use specs::unit::{Instant, Millis};

/// The longest interval while the check fails.
const INTERVAL_WHILE_FAILING: Millis = Millis(30_000);
/// How long a failure keeps its text while only the numbers in it change.
const TEXT_SPAN: Millis = Millis(600_000);
/// Checks after short jobs take one part in this many of a node's time.
const TIME_PARTS: u64 = 10;
/// The period whose unused share of time is available at once.
const BURST_SPAN: Millis = Millis(60_000);

/// The jobs after which the check runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum AfterJobs {
    /// All, except for short and successful jobs while checks exceed their share of time.
    Auto,
    Always,
    #[default]
    Never,
}

/// Why a check runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckReason {
    Start,
    Job,
    Interval,
}

impl CheckReason {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Job => "job",
            Self::Interval => "interval",
        }
    }
}

/// The schedule and the last result. By default no check runs, and nothing waits.
#[derive(Debug, Clone, Default)]
pub struct HealthCheck {
    interval: Millis,
    after_jobs: AfterJobs,
    next: Option<CheckRun>,
    running: Option<CheckRun>,
    /// The highest lease in any orders.
    last_ordered: Option<LeaseId>,
    last_duration: Millis,
    /// Until then, checks after jobs have used their share of time.
    spent_until: Instant,
    failure: Option<String>,
    changed_at: Instant,
}

#[derive(Debug, Clone, Copy)]
struct CheckRun {
    /// When it is due, or has begun.
    at: Instant,
    reason: CheckReason,
    /// Later leases wait for its result.
    cleared_through: Option<LeaseId>,
}

impl HealthCheck {
    /// The first check is due at once, and all attempts wait for it.
    #[must_use]
    pub fn new(interval: Millis, after_jobs: AfterJobs) -> Self {
        let first = CheckRun {
            at: Instant::ZERO,
            reason: CheckReason::Start,
            cleared_through: Some(LeaseId(0)),
        };
        Self { interval, after_jobs, next: Some(first), ..Self::default() }
    }

    pub(crate) fn handle_order(&mut self, lease: LeaseId) {
        self.last_ordered = self.last_ordered.max(Some(lease));
    }

    /// An attempt has ended after its tasks ran for `ran`.
    pub fn handle_end(&mut self, now: Instant, ran: Millis, is_success: bool) {
        let is_short = ran < self.last_duration.times(TIME_PARTS);
        let is_deferred = match self.after_jobs {
            AfterJobs::Never => return,
            AfterJobs::Always => false,
            AfterJobs::Auto => is_success && is_short && now < self.spent_until,
        };
        let next = self.schedule(if is_deferred { self.spent_until } else { now });
        let reason = if next.reason == CheckReason::Start { next.reason } else { CheckReason::Job };
        let cleared = (!is_deferred).then_some(self.last_ordered.unwrap_or(LeaseId(0)));
        let cleared_through = next.cleared_through.or(cleared);
        self.next = Some(CheckRun { reason, cleared_through, ..next });
    }

    /// The next run, due by `at`.
    fn schedule(&self, at: Instant) -> CheckRun {
        let periodic = CheckRun { at, reason: CheckReason::Interval, cleared_through: None };
        self.next.map_or(periodic, |next| CheckRun { at: next.at.min(at), ..next })
    }

    /// Begins a check if one is due. The shell has to pass its result.
    pub fn poll_run(&mut self, now: Instant) -> Option<CheckReason> {
        let run = self.next.take_if(|next| self.running.is_none() && next.at <= now)?;
        self.running = Some(CheckRun { at: now, ..run });
        Some(run.reason)
    }

    /// When the next check is due.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.next.filter(|_| self.running.is_none()).map(|next| next.at)
    }

    /// Returns true if the failure has changed. One that differs only in numbers counts as the
    /// same for a while, because the site writes each change to its log.
    pub fn handle_result(&mut self, now: Instant, failure: Option<String>) -> bool {
        let Some(run) = self.running.take() else { return false };
        if failure.is_some() {
            self.next = Some(self.schedule(now.after(self.interval.min(INTERVAL_WHILE_FAILING))));
        } else {
            self.next = Some(self.schedule(now.after(self.interval)));
            self.charge(now, run);
        }
        let has_other_words =
            failure.as_deref().map(without_digits) != self.failure.as_deref().map(without_digits);
        let is_stale = failure != self.failure && now.since(self.changed_at) >= TEXT_SPAN;
        let has_changed = has_other_words || is_stale;
        if has_changed {
            self.changed_at = now;
            self.failure = failure;
        }
        has_changed
    }

    fn charge(&mut self, now: Instant, run: CheckRun) {
        self.last_duration = now.since(run.at);
        if run.reason != CheckReason::Job {
            return;
        }
        let earliest = Instant(now.0.saturating_sub(BURST_SPAN.0));
        let from = self.spent_until.clamp(earliest, now);
        self.spent_until = from.after(self.last_duration.times(TIME_PARTS));
        // A run that was deferred during this one must not follow it at once.
        if let Some(next) = self.next.as_mut().filter(|next| next.cleared_through.is_none()) {
            next.at = next.at.max(self.spent_until).min(now.after(self.interval));
        }
    }

    /// Later leases must not start.
    #[must_use]
    pub fn cleared_through(&self) -> Option<LeaseId> {
        if self.is_failing() {
            return Some(LeaseId(0));
        }
        self.running.iter().chain(&self.next).find_map(|run| run.cleared_through)
    }

    pub(crate) fn is_failing(&self) -> bool {
        self.failure.is_some()
    }

    /// Why the node is out of service.
    #[must_use]
    pub fn trouble(&self) -> Option<&str> {
        let is_first = self.running.or(self.next).is_some_and(|it| it.reason == CheckReason::Start);
        self.failure.as_deref().or(is_first.then_some("its first health check has not finished"))
    }
}

fn without_digits(text: &str) -> String {
    text.chars().filter(|it| !it.is_ascii_digit()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Millis = Millis(300_000);
    const SECOND: Millis = Millis(1_000);
    const NOW: Instant = Instant(100_000);

    /// A check that takes a second, and has just passed.
    fn passed(after_jobs: AfterJobs) -> HealthCheck {
        let mut check = HealthCheck::new(INTERVAL, after_jobs);
        assert_eq!(check.poll_run(Instant(NOW.0 - SECOND.0)), Some(CheckReason::Start));
        assert!(check.trouble().is_some());
        check.handle_result(NOW, None);
        assert_eq!(check.trouble(), None);
        check
    }

    /// The number of checks between 1,000 consecutive jobs.
    fn checks_between(after_jobs: AfterJobs, ran: Millis, is_success: bool) -> u32 {
        let mut check = passed(after_jobs);
        let mut now = NOW;
        let mut count = 0;
        for _ in 0..1_000 {
            now = now.after(ran);
            check.handle_end(now, ran, is_success);
            if check.poll_run(now).is_some() {
                now = now.after(SECOND);
                check.handle_result(now, None);
                count += 1;
            }
        }
        count
    }

    #[test]
    fn only_short_successful_jobs_skip_checks() {
        assert!((10..=20).contains(&checks_between(AfterJobs::Auto, Millis(100), true)));
        assert_eq!(checks_between(AfterJobs::Auto, Millis(100), false), 1_000);
        assert_eq!(checks_between(AfterJobs::Auto, Millis(10_000), true), 1_000);
        assert_eq!(checks_between(AfterJobs::Always, Millis(100), true), 1_000);
        assert_eq!(checks_between(AfterJobs::Never, Millis(100), false), 0);
    }

    #[test]
    fn lease_waits_only_for_the_check_after_earlier_ends() {
        let mut check = passed(AfterJobs::Always);
        check.handle_order(LeaseId(1));
        check.handle_end(NOW, SECOND, true);
        assert_eq!(check.poll_run(NOW), Some(CheckReason::Job));
        check.handle_order(LeaseId(2));
        check.handle_end(NOW, SECOND, true);
        assert_eq!(check.poll_run(NOW), None);
        assert_eq!(check.cleared_through(), Some(LeaseId(1)));
        check.handle_result(NOW, None);
        assert_eq!(check.cleared_through(), Some(LeaseId(2)));
        check.poll_run(NOW);
        check.handle_result(NOW, None);
        assert_eq!(check.cleared_through(), None);
    }

    #[test]
    fn failure_is_repeated_sooner_and_keeps_its_first_numbers() {
        let mut check = passed(AfterJobs::Auto);
        let mut now = NOW.after(INTERVAL);
        for why in ["97 % full", "100 % full"] {
            assert_eq!(check.poll_run(now), Some(CheckReason::Interval));
            check.handle_result(now, Some(why.into()));
            assert_eq!(check.trouble(), Some("97 % full"));
            now = now.after(INTERVAL_WHILE_FAILING);
        }
        check.poll_run(now);
        assert!(check.handle_result(now, None));
        assert_eq!(check.cleared_through(), None);
    }
}
