//! Congestion control for stores. Cubic alone fills the queue of the slowest link, and every control
//! message between two sites would then wait in that queue. This limits the window so that the queue
//! stays near [`QUEUE_DELAY`], with the window update of FAST TCP (Wei et al., 2006).

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn::congestion::{Controller, ControllerFactory};
use quinn_proto::RttEstimator;

const QUEUE_DELAY: Duration = Duration::from_millis(25);
/// The limit never falls below this, so that other traffic in the queue cannot stop a transfer.
const LIMIT_MIN: u64 = 256 << 10;

pub(super) struct LowDelayConfig {
    pub(super) inner: Arc<dyn ControllerFactory + Send + Sync>,
}

impl ControllerFactory for LowDelayConfig {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        Box::new(LowDelay { inner: self.inner.clone().build(now, current_mtu), limit: LIMIT_MIN })
    }
}

struct LowDelay {
    inner: Box<dyn Controller>,
    limit: u64,
}

/// The limit after `acked` bytes. In one round trip it moves half-way to the window that would
/// cause the intended delay.
fn next_limit(limit: u64, acked: u64, least: Duration, current: Duration) -> u64 {
    if current < least + QUEUE_DELAY / 2 {
        return limit.saturating_add(acked);
    }
    let scaled = u128::from(acked) * (least + QUEUE_DELAY).as_micros() / current.as_micros();
    let scaled = u64::try_from(scaled).unwrap_or(u64::MAX);
    limit.saturating_add(scaled / 2).saturating_sub(acked / 2)
}

impl Controller for LowDelay {
    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet_number: u64) {
        self.inner.on_sent(now, bytes, last_packet_number);
    }

    fn on_ack(
        &mut self,
        now: Instant,
        sent: Instant,
        bytes: u64,
        is_idle: bool,
        rtt: &RttEstimator,
    ) {
        self.inner.on_ack(now, sent, bytes, is_idle, rtt);
        let next = next_limit(self.limit, bytes, rtt.min(), rtt.get());
        if !is_idle || next < self.limit {
            self.limit = next.min(self.inner.window()).max(LIMIT_MIN);
        }
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, is_idle: bool, largest: Option<u64>) {
        self.inner.on_end_acks(now, in_flight, is_idle, largest);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, persists: bool, lost: u64) {
        self.inner.on_congestion_event(now, sent, persists, lost);
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.inner.on_mtu_update(new_mtu);
    }

    fn window(&self) -> u64 {
        self.inner.window().min(self.limit)
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self { inner: self.inner.clone_box(), limit: self.limit })
    }

    fn initial_window(&self) -> u64 {
        self.inner.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queue_settles_at_the_intended_delay() {
        let bytes_per_milli = 62_500;
        let least = Duration::from_millis(50);
        for mut limit in [LIMIT_MIN, 64 << 20] {
            for _ in 0..40 {
                let current = least.max(Duration::from_millis(limit / bytes_per_milli));
                limit = next_limit(limit, limit, least, current);
            }
            assert!((73..=77).contains(&(limit / bytes_per_milli)), "{limit}");
        }
    }

    #[test]
    fn limit_doubles_in_each_round_trip_without_a_queue() {
        let least = Duration::from_millis(50);
        assert_eq!(next_limit(LIMIT_MIN, LIMIT_MIN, least, least), 2 * LIMIT_MIN);
        assert_eq!(next_limit(u64::MAX, 1, Duration::ZERO, Duration::ZERO), u64::MAX);
    }

    #[test]
    fn limit_at_most_halves_in_one_round_trip() {
        let limit = next_limit(8 << 20, 8 << 20, Duration::from_millis(1), Duration::from_secs(60));
        assert!((4 << 20..5 << 20).contains(&limit), "{limit}");
    }
}
