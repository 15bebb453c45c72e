//! The election timeout, which operators can set, and the timeouts that follow from it.

use specs::unit::Millis;

/// Members with the default timeout follow a leader with this interval, so the setting can be
/// changed one member at a time.
const HEARTBEAT_MAX: Millis = Millis(400);

/// The shortest timeout of an election. Each member draws its own, up to twice this.
///
/// A longer one tolerates slower disks and longer pauses of the leader. The first commit after a
/// leader's death takes up to four times the timeout, plus two syncs. Safety does not depend on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ElectionTimeout(Millis);

#[derive(Debug, thiserror::Error)]
#[error(
    "the election timeout must be from {} to {} ms, not {} ms",
    ElectionTimeout::MIN,
    ElectionTimeout::MAX,
    .0
)]
pub struct ElectionTimeoutError(Millis);

impl ElectionTimeout {
    /// The scheduler's batches are sized for this timeout.
    const MIN: Millis = Millis(250);
    /// An append times out after this long, so a longer timeout would tolerate no slower disk.
    const MAX: Millis = Millis(5_000);

    /// # Errors
    /// The timeout is out of range.
    pub fn new(timeout: Millis) -> Result<Self, ElectionTimeoutError> {
        if !(Self::MIN..=Self::MAX).contains(&timeout) {
            return Err(ElectionTimeoutError(timeout));
        }
        Ok(Self(timeout))
    }

    #[must_use]
    pub fn shortest(self) -> Millis {
        self.0
    }

    /// Also how long a follower refuses other candidates after it has heard from its leader.
    #[must_use]
    pub fn longest(self) -> Millis {
        self.0.times(2)
    }

    /// The heartbeat interval. At least four heartbeats may be lost before a follower reacts. It
    /// grows with the timeout, because openraft discards an answer that takes longer.
    pub(crate) fn heartbeat(self) -> Millis {
        Millis(self.longest().0 / 5).min(HEARTBEAT_MAX)
    }
}

impl Default for ElectionTimeout {
    fn default() -> Self {
        Self(Self::MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_default_follower_keeps_a_leader_with_any_timeout() {
        let slowest = ElectionTimeout::new(ElectionTimeout::MAX).unwrap();
        assert!(slowest.heartbeat() < ElectionTimeout::default().longest());
        assert_eq!(ElectionTimeout::default().heartbeat(), Millis(100));
    }
}
