//! When the agent of a temporary node exits.

use gpu_agent_engines::allocation::{Allocation, EXPIRY_MARGIN};
use specs::unit::{Instant, Millis};

/// An agent with nothing to run or to deliver exits after this long without orders.
const ORPHAN_SPAN: Millis = Millis(900_000);
/// How long a released agent tries to deliver output that a home does not accept.
const OUTPUT_SPAN: Millis = Millis(300_000);
/// How long a leaving agent tries to deliver files that would be lost with it.
const LAST_DELIVERY_SPAN: Millis = Millis(300_000);
/// The time in which an agent removes its directory.
const REMOVAL_SPAN: Millis = Millis(3_000);

/// Decides when a temporary agent exits.
#[derive(Debug)]
pub(crate) struct TemporaryNode {
    pub(crate) allocation: Allocation,
    orders_at: Instant,
    released_at: Option<Instant>,
}

/// What an agent still has to do.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Backlog {
    /// An attempt runs, its end is not reported, or its files are not delivered.
    pub has_work: bool,
    pub has_output: bool,
}

impl TemporaryNode {
    pub(crate) fn new(allocation: Allocation, now: Instant) -> Self {
        Self { allocation, orders_at: now, released_at: None }
    }

    pub(crate) fn handle_orders(&mut self, now: Instant, is_released: bool) {
        self.orders_at = now;
        if is_released {
            self.released_at.get_or_insert(now);
        }
    }

    /// True while a leaving agent repeats failed uploads, because nobody else would.
    pub(crate) fn retries_uploads(&self, leaving_for: Millis) -> bool {
        self.allocation.shared_stem.is_none() && leaving_for < LAST_DELIVERY_SPAN
    }

    /// When a leaving agent has to exit, to remove its scratch directory before SIGKILL. That time
    /// is known only at the expiry.
    pub(crate) fn exits_at(&self, leaving_since: Instant) -> Option<Instant> {
        let Allocation { expires_at, kill_wait, shared_stem, .. } = &self.allocation;
        let has_expired = expires_at.is_some_and(|at| at <= leaving_since.after(EXPIRY_MARGIN));
        let wait = kill_wait.filter(|_| has_expired && shared_stem.is_none())?;
        Some(leaving_since.after(wait.minus(REMOVAL_SPAN)))
    }

    /// True if the agent has no reason to stay.
    pub(crate) fn is_done(&self, now: Instant, backlog: Backlog) -> bool {
        let is_released =
            self.released_at.is_some_and(|at| !backlog.has_output || now.since(at) >= OUTPUT_SPAN);
        !backlog.has_work && (is_released || now.since(self.orders_at) >= ORPHAN_SPAN)
    }
}

#[cfg(test)]
mod tests {
    use gpu_agent_engines::EntryPoints;

    use super::*;

    #[test]
    fn an_agent_stays_while_it_has_work_or_output() {
        let idle = Backlog { has_work: false, has_output: false };
        let allocation = Allocation {
            devices: Vec::new(),
            class: None,
            burn_in: None,
            expires_at: None,
            is_pod: false,
            entry_points: EntryPoints::default(),
            kill_wait: None,
            shared_stem: None,
        };
        let mut node = TemporaryNode::new(allocation, Instant(0));
        assert!(!node.is_done(Instant(1_000), idle));
        assert!(node.is_done(Instant(0).after(ORPHAN_SPAN), idle));
        node.handle_orders(Instant(0), true);
        assert!(node.is_done(Instant(0), idle));
        assert!(!node.is_done(Instant(0), Backlog { has_output: true, ..idle }));
        assert!(!node.is_done(Instant(u64::MAX), Backlog { has_work: true, ..idle }));
    }
}
