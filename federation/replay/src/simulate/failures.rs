//! When nodes fail, and what follows.
//!
//! ```text
//!   fails ─▶ is suspected ─▶ is fenced, or its lease expires ─▶ returns
//! ```
//!
//! No heartbeat is simulated, so the suspicion is injected. The leader decides all else.
//!
//! The goodput of a job that always finds a replacement node is about
//! `(1 - (fence + start-up + interval / 2) / time between failures) / (1 + save / interval)`.

use specs::site::Terms;
use specs::unit::Millis;

use crate::rng::Rng;
use crate::simulate::time::Time;

/// One failure a day on each node.
pub const FAILURE_RATE_MAX: f64 = 1_000.0;
/// The longest repair, delay of a fence, start-up, save and interval between saves.
pub const FAILURE_SPAN_MAX: Millis = Millis(365 * 86_400_000);
const THOUSAND_DAYS_SECONDS: f64 = 1_000.0 * 86_400.0;
/// Waiting jobs are abandoned once no job has run for this many repairs and node leases.
const IDLE_REPAIRS_MAX: u64 = 10;

/// Nodes fail independently, at a constant rate.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct NodeFailures {
    /// Per 1,000 node-days.
    pub rate: f64,
    /// From a failure to the node's return.
    pub repair: Millis,
    /// From a failure to the node's fence. Without one, its jobs wait for its lease to expire.
    pub fence: Option<Millis>,
}

/// The steps after a node's failure, in the order in which those of one instant are handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum OutageStep {
    Suspect,
    Release,
    Return,
}

impl NodeFailures {
    /// Draws the time until the next failure among that many nodes. None if there is none.
    pub(super) fn draw_interval(self, rng: &mut Rng, nodes: usize) -> Option<Time> {
        let interval = rng.exponential(THOUSAND_DAYS_SECONDS / (self.rate * nodes as f64))?;
        Time::try_from(interval.as_millis().max(1)).ok()
    }

    /// The time from a failure to the step, with the terms of a new site. None if the node returns
    /// before.
    pub(super) fn delay_of(self, step: OutageStep) -> Option<Time> {
        let terms = Terms::of_new_site();
        let suspicion = terms.suspect_node_after;
        let expiry = suspicion.plus(terms.release_node_after());
        let repair = self.repair.max(suspicion);
        let delay = match step {
            OutageStep::Suspect => suspicion,
            OutageStep::Release => self.fence.unwrap_or(expiry).clamp(suspicion, expiry),
            OutageStep::Return => repair,
        };
        (delay <= repair).then_some(delay.0)
    }

    pub(super) fn idle_limit(self) -> Time {
        self.repair.plus(Terms::of_new_site().node_lease).times(IDLE_REPAIRS_MAX).0
    }
}
