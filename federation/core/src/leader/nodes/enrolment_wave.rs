//! Detects that many agents start or prove their GPUs at once. They then wait for the network, the
//! leader and their retries in ways that the leader cannot measure, so their silence says little.

use alloc::collections::VecDeque;

use specs::id::NodeId;
use specs::unit::{Instant, Millis};

/// This many agents that start within [`WAVE_SPAN`] are a wave.
const STARTS_MIN: usize = 32;
/// A wave also lasts this long after its last sign: the longest pause between two reports.
const WAVE_SPAN: Millis = Millis(20_000);

#[derive(Debug, Clone, Default)]
pub(super) struct EnrolmentWave {
    /// The last [`STARTS_MIN`] starts. A node has at most one, so a crash loop is no wave.
    starts: VecDeque<(NodeId, Instant)>,
    until: Instant,
}

impl EnrolmentWave {
    pub(super) fn handle_start(&mut self, now: Instant, node: &NodeId) {
        self.starts.retain(|(started, _)| started != node);
        self.starts.push_front((node.clone(), now));
        self.starts.truncate(STARTS_MIN);
        if self.starts.get(STARTS_MIN - 1).is_some_and(|(_, first)| now.since(*first) < WAVE_SPAN) {
            self.until = now.after(WAVE_SPAN);
        }
    }

    /// The burn-ins of the new nodes prolong a wave. Periodic ones begin none.
    pub(super) fn handle_many_burn_ins(&mut self, now: Instant) {
        if self.is_active(now) {
            self.until = now.after(WAVE_SPAN);
        }
    }

    pub(super) fn is_active(&self, now: Instant) -> bool {
        now < self.until
    }
}
