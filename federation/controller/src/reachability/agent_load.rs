//! Detects that the threads for agents are overloaded. The silence of a node then says little about
//! the node. Refused agents are told to return at the rate at which reports are accepted.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use specs::id::NodeId;
use specs::unit::{Instant, Millis};

/// A report is refused if its task has waited this long for a turn. Its agent would give up before
/// the answer, which takes several turns.
const TURN_WAIT_MAX: Millis = Millis(400);
/// The leader counts as overloaded for this long after a turn that took too long.
const OVERLOAD_SPAN: Millis = Millis(5_000);
/// Refused agents return at least at this rate per second.
const RETRY_RATE_MIN: u64 = 250;
/// No agent waits longer than the longest report interval.
const RETRY_DELAY_MAX: Millis = Millis(20_000);
/// The nodes that were woken last are not refused, so that jobs start during an overload.
const WOKEN_NODES_MAX: usize = 128;

#[derive(Default)]
struct RetrySchedule {
    /// The second of the clock that `accepted` counts.
    second: u64,
    accepted: u64,
    /// The reports that were accepted in the second before.
    rate: u64,
    /// The last turn that was given out, in microseconds of the clock.
    last_turn: u64,
}

#[derive(Default)]
pub(crate) struct AgentLoad {
    retries: Mutex<RetrySchedule>,
    woken: Mutex<VecDeque<NodeId>>,
    overloaded_until: AtomicU64,
    /// When the packets of quiet agents are to be polled next. Zero before the first poll.
    poll_due: AtomicU64,
}

impl AgentLoad {
    /// Records that the node is told to fetch new orders.
    pub(crate) fn record_wakeup(&self, node: NodeId) {
        let mut woken = self.woken.lock();
        woken.push_front(node);
        woken.truncate(WOKEN_NODES_MAX);
    }

    /// Accepts a report whose task has waited that long.
    ///
    /// # Errors
    /// The pause after which the agent is to report again.
    pub(crate) fn admit(&self, now: Instant, node: &NodeId, waited: Millis) -> Result<(), Millis> {
        let mut retries = self.retries.lock();
        if retries.second != now.0 / 1_000 {
            retries.second = now.0 / 1_000;
            retries.rate = std::mem::take(&mut retries.accepted);
        }
        if !self.record_turn(now, waited) || self.woken.lock().contains(node) {
            retries.accepted += 1;
            return Ok(());
        }
        let turn = retries.last_turn + 1_000_000 / retries.rate.max(RETRY_RATE_MIN);
        let earliest = now.after(waited).0 * 1_000;
        retries.last_turn = turn.max(earliest).min(now.after(RETRY_DELAY_MAX).0 * 1_000);
        Err(Instant(retries.last_turn / 1_000).since(now))
    }

    /// Records how long a task has waited for its turn. Returns true if that is too long.
    fn record_turn(&self, now: Instant, waited: Millis) -> bool {
        if waited < TURN_WAIT_MAX {
            return false;
        }
        self.overloaded_until.fetch_max(now.after(OVERLOAD_SPAN).0, Ordering::Relaxed);
        true
    }

    /// No poll was due between two terms.
    pub(crate) fn begin_term(&self) {
        self.poll_due.store(0, Ordering::Relaxed);
    }

    /// Records that the packets of quiet agents have been polled, and when that is due again.
    pub(crate) fn record_poll(&self, now: Instant, next: Instant) {
        self.record_turn(now, self.poll_delay(now));
        self.poll_due.store(next.0, Ordering::Relaxed);
    }

    /// It is also true while the threads are so busy that they record nothing.
    pub(crate) fn is_overloaded(&self, now: Instant) -> bool {
        now.0 < self.overloaded_until.load(Ordering::Relaxed)
            || self.poll_delay(now) >= TURN_WAIT_MAX
    }

    fn poll_delay(&self, now: Instant) -> Millis {
        match self.poll_due.load(Ordering::Relaxed) {
            0 => Millis::ZERO,
            due => now.since(Instant(due)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: usize) -> NodeId {
        format!("n{number}").parse().unwrap()
    }

    #[test]
    fn overloaded_leader_accepts_the_nodes_that_it_woke_last() {
        let load = AgentLoad::default();
        (0..=WOKEN_NODES_MAX).for_each(|number| load.record_wakeup(node(number)));
        assert_eq!(load.admit(Instant(1_000), &node(1), TURN_WAIT_MAX), Ok(()));
        assert!(load.is_overloaded(Instant(1_000)));
        assert_eq!(load.admit(Instant(1_000), &node(0), TURN_WAIT_MAX), Err(TURN_WAIT_MAX));
    }

    #[test]
    fn overload_lasts_for_a_while_after_a_slow_turn() {
        let load = AgentLoad::default();
        assert!(!load.record_turn(Instant(1_000), Millis(399)));
        assert!(!load.is_overloaded(Instant(1_000)));
        assert!(load.record_turn(Instant(2_000), Millis(400)));
        assert!(load.is_overloaded(Instant(6_999)));
        assert!(!load.is_overloaded(Instant(7_000)));
    }

    #[test]
    fn refused_agents_return_at_the_accepted_rate() {
        let load = AgentLoad::default();
        for millis in 0..500 {
            load.admit(Instant(millis), &node(0), Millis::ZERO).unwrap();
        }
        let pauses: Vec<u64> = (0..12_500)
            .map(|_| load.admit(Instant(1_000), &node(0), TURN_WAIT_MAX).unwrap_err().0)
            .collect();
        assert_eq!([pauses[0], pauses[500], pauses[12_499]], [400, 1_400, 20_000]);
    }

    #[test]
    fn time_between_two_terms_is_no_overload() {
        let load = AgentLoad::default();
        load.record_poll(Instant(1_000), Instant(1_500));
        load.begin_term();
        load.record_poll(Instant(60_000), Instant(60_500));
        assert!(!load.is_overloaded(Instant(60_001)));
    }

    #[test]
    fn late_poll_is_an_overload_before_and_after_it_happens() {
        let load = AgentLoad::default();
        load.record_poll(Instant(1_000), Instant(1_500));
        assert!(!load.is_overloaded(Instant(1_899)));
        assert!(load.is_overloaded(Instant(1_900)));
        load.record_poll(Instant(2_000), Instant(2_500));
        assert!(load.is_overloaded(Instant(2_001)));
    }
}
