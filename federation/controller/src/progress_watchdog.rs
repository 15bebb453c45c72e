//! Detects a controller that makes no progress. A leader that only sends heartbeats stays the
//! leader and starts no job, which blocks the whole site.
//!
//! ```text
//!   leader's loop ─▶ rounds ◀─ watch (a task):   stalled ─▶ transfer leadership ─▶ abort
//!   watch         ─▶ checks ◀─ guard (a thread): stalled, so no task runs at all ─▶ abort
//! ```
//!
//! Both count their own checks instead of time, so that a suspended machine is not mistaken for a
//! hung controller.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use specs::unit::Millis;

use crate::shared::Shared;

const CHECK_INTERVAL: Millis = Millis(1_000);
/// In checks. A proposal that finds no majority delays a round by ten seconds.
const TRANSFER_AFTER: u64 = 20;
const ABORT_AFTER: u64 = 60;

/// Counters that grow while the controller makes progress.
#[derive(Debug, Default)]
pub(crate) struct ProgressCounters {
    rounds: AtomicU64,
    /// Consecutive checks in which the leader completed no round.
    stalled: AtomicU64,
}

impl ProgressCounters {
    /// Records one round of the leader's loop.
    pub(crate) fn beat(&self) {
        self.rounds.fetch_add(1, Ordering::Relaxed);
    }

    /// How long this leader has been stalled; zero below the limit for a transfer of leadership.
    pub(crate) fn stalled_for(&self) -> Millis {
        match self.stalled.load(Ordering::Relaxed) {
            stalled if stalled < TRANSFER_AFTER => Millis::ZERO,
            stalled => CHECK_INTERVAL.times(stalled),
        }
    }
}

/// Counts the consecutive checks in which a counter did not change.
#[derive(Debug, Default)]
struct StallCounter {
    last: Option<u64>,
    times: u64,
}

impl StallCounter {
    /// `None` means that no progress is expected.
    fn check(&mut self, count: Option<u64>) -> u64 {
        let is_same = count.is_some() && count == self.last;
        self.times = if is_same { self.times + 1 } else { 0 };
        self.last = count;
        self.times
    }
}

/// Starts the watch and its guard. The guard ends when the runtime drops the watch.
pub(crate) fn start(shared: &Arc<Shared>, end: fn(&str)) {
    let checks = Arc::new(AtomicU64::new(0));
    guard(Arc::downgrade(&checks), end);
    shared.env.spawn(watch(shared.clone(), checks, end));
}

/// Transfers leadership if this leader is stalled, and ends the process if that does not help.
async fn watch(shared: Arc<Shared>, checks: Arc<AtomicU64>, end: fn(&str)) {
    let mut stall = StallCounter::default();
    loop {
        shared.env.sleep(CHECK_INTERVAL).await;
        checks.fetch_add(1, Ordering::Relaxed);
        let leads = *shared.active_term.borrow() != 0;
        let rounds = shared.progress.rounds.load(Ordering::Relaxed);
        let stalled = stall.check(leads.then_some(rounds));
        shared.progress.stalled.store(stalled, Ordering::Relaxed);
        if stalled == TRANSFER_AFTER {
            tracing::error!("scheduler stalled; transferring leadership");
            shared.group.hand_over().await;
        }
        if stalled >= ABORT_AFTER {
            end("the leader's scheduler is stalled");
        }
    }
}

/// Ends the process if no task runs any more. A task could not detect that.
fn guard(checks: Weak<AtomicU64>, end: fn(&str)) {
    let thread = thread::Builder::new().name("guard".into());
    if let Err(error) = thread.spawn(move || guard_loop(&checks, end)) {
        tracing::warn!(
            %error,
            "cannot start the watchdog thread; this controller will not exit by itself if it hangs"
        );
    }
}

fn guard_loop(checks: &Weak<AtomicU64>, end: fn(&str)) {
    let mut stall = StallCounter::default();
    loop {
        thread::sleep(Duration::from_millis(CHECK_INTERVAL.0));
        let Some(checks) = checks.upgrade() else { return };
        if stall.check(Some(checks.load(Ordering::Relaxed))) >= ABORT_AFTER {
            end("the controller's tasks are stalled");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_leader_without_new_rounds_is_stalled() {
        let mut stall = StallCounter::default();
        let checks = [Some(4), Some(4), Some(4), Some(5), Some(5), None, None, Some(5), Some(5)];
        assert_eq!(checks.map(|count| stall.check(count)), [0, 1, 2, 0, 1, 0, 0, 0, 1]);
    }

    #[test]
    fn a_stall_is_reported_from_the_transfer_limit_on() {
        let progress = ProgressCounters::default();
        progress.stalled.store(TRANSFER_AFTER - 1, Ordering::Relaxed);
        assert_eq!(progress.stalled_for(), Millis::ZERO);
        progress.stalled.store(TRANSFER_AFTER, Ordering::Relaxed);
        assert_eq!(progress.stalled_for(), Millis(20_000));
    }
}
