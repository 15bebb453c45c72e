//! Watches that a controller's work goes on. A leader that only sends heartbeats keeps its office and
//! starts no job, so that nobody else does either.
//!
//! ```text
//!   the leader's loop ─▶ rounds ◀─ watch (a task): no round for long ─▶ another leads ─▶ the process ends
//!   watch ─▶ looks ◀─ guard (a thread): no look for long: no task runs at all ─▶ the process ends
//! ```
//!
//! Both count their own looks and not the time, so that a machine that was suspended is not taken for a
//! controller that hangs.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use specs::unit::Millis;

use crate::shared::Shared;

const LOOK_EVERY: Millis = Millis(1_000);
/// Proposals that find no majority hold up a round for ten seconds.
const YIELD_AFTER: u64 = 20;
const END_AFTER: u64 = 60;

/// A count that moves as long as the work goes on.
#[derive(Debug, Default)]
pub(crate) struct Pulse {
    rounds: AtomicU64,
    looks: AtomicU64,
    /// Looks in a row that saw no round of a leader.
    still: AtomicU64,
}

impl Pulse {
    /// The leader's loop has gone round.
    pub(crate) fn beat(&self) {
        self.rounds.fetch_add(1, Ordering::Relaxed);
    }

    /// For how long this leader has done nothing; zero if all is well.
    pub(crate) fn still_for(&self) -> Millis {
        match self.still.load(Ordering::Relaxed) {
            still if still < YIELD_AFTER => Millis::ZERO,
            still => LOOK_EVERY.times(still),
        }
    }
}

/// How often in a row a count was seen that had not changed.
#[derive(Debug, Default)]
struct Still {
    last: Option<u64>,
    times: u64,
}

impl Still {
    /// None is a count that need not change.
    fn look(&mut self, count: Option<u64>) -> u64 {
        let is_same = count.is_some() && count == self.last;
        self.times = if is_same { self.times + 1 } else { 0 };
        self.last = count;
        self.times
    }
}

/// Has another controller lead if this one leads and does nothing, and ends the process if that does not
/// help.
pub(crate) async fn watch(shared: Arc<Shared>, end: fn(&str)) {
    let mut seen = Still::default();
    loop {
        shared.env.sleep(LOOK_EVERY).await;
        shared.pulse.looks.fetch_add(1, Ordering::Relaxed);
        let leads = *shared.office.borrow() != 0;
        let rounds = shared.pulse.rounds.load(Ordering::Relaxed);
        let still = seen.look(leads.then_some(rounds));
        shared.pulse.still.store(still, Ordering::Relaxed);
        if still == YIELD_AFTER {
            tracing::error!("this leader plans nothing any more; another shall lead");
            shared.group.hand_over().await;
        }
        if still >= END_AFTER {
            end("the leader's work stands still");
        }
    }
}

/// Ends the process if its tasks do not run any more: then none of them can.
pub(crate) fn guard(shared: &Arc<Shared>, end: fn(&str)) {
    let shared: Weak<Shared> = Arc::downgrade(shared);
    let look = move || {
        let mut seen = Still::default();
        loop {
            thread::sleep(Duration::from_millis(LOOK_EVERY.0));
            let Some(shared) = shared.upgrade() else { return };
            if seen.look(Some(shared.pulse.looks.load(Ordering::Relaxed))) >= END_AFTER {
                end("the controller's tasks stand still");
            }
        }
    };
    if let Err(error) = thread::Builder::new().name("guard".into()).spawn(look) {
        tracing::warn!(%error, "nobody looks whether this controller hangs");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_leader_whose_rounds_do_not_grow_stands_still() {
        let mut seen = Still::default();
        let looks = [Some(4), Some(4), Some(4), Some(5), Some(5), None, None, Some(5), Some(5)];
        assert_eq!(looks.map(|count| seen.look(count)), [0, 1, 2, 0, 1, 0, 0, 0, 1]);
    }

    #[test]
    fn what_is_told_begins_when_another_shall_lead() {
        let pulse = Pulse::default();
        pulse.still.store(YIELD_AFTER - 1, Ordering::Relaxed);
        assert_eq!(pulse.still_for(), Millis::ZERO);
        pulse.still.store(YIELD_AFTER, Ordering::Relaxed);
        assert_eq!(pulse.still_for(), Millis(20_000));
    }
}
