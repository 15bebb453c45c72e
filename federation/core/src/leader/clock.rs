//! The time of one call to the leader.

use specs::unit::{Instant, Millis, Timestamp};

/// The clock readings that the parts of the leader work with.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LeaderClock {
    /// Monotonic time.
    pub now: Instant,
    /// Wall-clock time.
    pub at: Timestamp,
    /// When this leader's reign began. No timeout counts from an earlier time.
    pub reign: Instant,
}

impl LeaderClock {
    /// How long this leader has been leading.
    pub(crate) fn reign_age(self) -> Millis {
        self.now.since(self.reign)
    }
}
