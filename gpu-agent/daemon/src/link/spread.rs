//! The time over which a large site wants its agents to spread their reconnections and retries, and
//! the timing that follows from it. It is stored, because a whole hall may start at once.

use std::fs;
use std::path::Path;

use fabric_quic::backoff::Backoff;
use gpu_agent_machine::data_dir::atomic_file;
use specs::fault::Fault;
use specs::unit::{Millis, Timestamp};

/// The file in the agent's directory. It holds milliseconds.
const FILE: &str = "spread";
/// A longer spread in orders or in the file is cut to this.
const SPREAD_MAX: Millis = Millis(60_000);
/// Full jitter, so that many agents do not reconnect at once.
const RECONNECT: Backoff = Backoff { base: Millis(250), cap: Millis(5_000) };
/// The longest pause after the first failed report at a large site.
const RETRY_FIRST: Millis = Millis(4_000);
/// Heartbeats are sent at multiples of this on the wall clock. With 12,500 nodes, about 80 then
/// arrive together, which fits into the default buffer of a socket.
const HEARTBEAT_GRID: Millis = Millis(20);
/// The same for periodic reports, of which about 60 then share one confirmation of leadership.
const REPORT_GRID: Millis = Millis(100);

/// Zero at a small site.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Spread(Millis);

impl Spread {
    pub(crate) fn new(span: Millis) -> Self {
        Self(span.min(SPREAD_MAX))
    }

    /// A missing or damaged file means a small site.
    pub(crate) fn load(data_dir: &Path) -> Self {
        let text = fs::read_to_string(data_dir.join(FILE)).unwrap_or_default();
        Self::new(Millis(text.trim().parse().unwrap_or_default()))
    }

    pub(crate) fn store(self, data_dir: &Path) {
        let text = format!("{}\n", self.0.0);
        if let Err(error) = atomic_file::replace(&data_dir.join(FILE), text.as_bytes()) {
            tracing::warn!(
                %error,
                "cannot save the site's reconnection delay; after a restart, this agent may \
                 reconnect too early for a large site"
            );
        }
    }

    pub(crate) fn is_large_site(self) -> bool {
        self.0 > Millis::ZERO
    }

    /// The pause before a controller is dialed in the background. At a large site, a report dials
    /// the controller that it needs, and the others are dialed after all agents have reported.
    pub(crate) fn dial_delay(self, failures: u32, random: u64) -> Millis {
        if !self.is_large_site() {
            return RECONNECT.delay(failures, random);
        }
        let least = self.0;
        least.plus(Backoff { base: least.times(2), cap: least.times(4) }.delay(failures, random))
    }

    /// At a large site, the pause between the loss of the last connection and the next report.
    pub(crate) fn reconnect_delay(self, random: u64) -> Millis {
        Millis(random % (self.0.0 / 2 + 1))
    }

    /// At a large site, the pause after this many failed reports in a row. An overloaded leader
    /// names the pause in its fault.
    pub(crate) fn retry_delay(self, fault: &Fault, failures: u32, random: u64) -> Millis {
        if let Some(ordered) = fault.retry_after() {
            return ordered.min(self.0);
        }
        let cap = Millis(self.0.0 / 2);
        Backoff { base: RETRY_FIRST, cap }.delay(failures.saturating_sub(1), random)
    }
}

/// Shortens the delay of a heartbeat, so that it coincides with those of other nodes. Waking up costs
/// the leader more than a heartbeat does. Clocks that differ only lose this saving.
pub(super) fn align_heartbeat(wall: Timestamp, delay: Millis) -> Millis {
    align(wall, delay, HEARTBEAT_GRID)
}

/// The same for the interval after a report that was sent at `wall`.
pub(crate) fn align_report(wall: Timestamp, interval: Millis) -> Millis {
    align(wall, interval, REPORT_GRID)
}

fn align(wall: Timestamp, delay: Millis, grid: Millis) -> Millis {
    delay.minus(Millis(wall.0.saturating_add(delay.0) % grid.0))
}

#[cfg(test)]
mod tests {
    use specs::fault::FaultCode;

    use super::*;

    #[test]
    fn delays_grow_with_the_failures_and_follow_the_spread() {
        let spread = Spread::new(Millis(10_000));
        let fault = Fault::new(FaultCode::Timeout, "");
        let longest = [1, 2, 9].map(|failures| {
            (0..=20_000).map(|random| spread.retry_delay(&fault, failures, random).0).max().unwrap()
        });
        assert_eq!(longest, [4_000, 5_000, 5_000]);
        assert_eq!(spread.dial_delay(0, 0), Millis(10_000));
        assert_eq!(spread.dial_delay(0, 20_000), Millis(30_000));
        assert_eq!(Spread::default().dial_delay(0, 250), Millis(250));
    }

    #[test]
    fn leader_sets_the_pause_up_to_the_spread() {
        for (hint, pause) in [("retry-after-ms=700", 700), ("retry-after-ms=99999", 10_000)] {
            let fault = Fault::new(FaultCode::Busy, "").with_hint(hint);
            assert_eq!(Spread::new(Millis(10_000)).retry_delay(&fault, 9, 1), Millis(pause));
        }
    }

    #[test]
    fn stored_spread_is_loaded() {
        let directory = tempfile::tempdir().unwrap();
        assert!(!Spread::load(directory.path()).is_large_site());
        Spread::new(Millis(u64::MAX)).store(directory.path());
        assert_eq!(Spread::load(directory.path()), Spread(SPREAD_MAX));
    }

    #[test]
    fn heartbeats_of_different_nodes_coincide_and_are_never_late() {
        for wall in 1_000..1_020 {
            assert_eq!(wall + align_heartbeat(Timestamp(wall), Millis(3_000)).0, 4_000);
        }
        assert_eq!(align_heartbeat(Timestamp(1_010), Millis(5)), Millis::ZERO);
    }

    #[test]
    fn periodic_reports_coincide_and_keep_their_step() {
        for wall in 1_000..1_100 {
            assert_eq!(wall + align_report(Timestamp(wall), Millis(20_000)).0, 21_000);
        }
    }
}
