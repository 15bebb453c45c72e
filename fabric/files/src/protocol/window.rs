//! How many bytes one transfer has in flight.
//!
//! A block is larger than the window of its stream, so it takes two round trips. The window is what
//! was delivered in the last four. It grows while it limits the rate, and stays small on a slow
//! link. The memory limits of both ends cap it.

use std::collections::VecDeque;
use std::sync::Arc;

use fabric_quic::connection::PathFacts;
use fabric_quic::env::memory::{MemoryShare, ReservedMemory};
use fabric_quic::env::{Clock, Env};
use parking_lot::Mutex;
use specs::unit::{Instant, Millis};

use crate::block::BlockRef;

/// Each block has a stream of its own. This is half of a connection's streams.
pub(crate) const BLOCKS_IN_FLIGHT_MAX: usize = 512;
/// The initial window, and the fixed one towards a store of an earlier release.
const WINDOW_MIN: u64 = 24 << 20;
const ROUND_TRIPS: u64 = 4;
/// An allowance for reading, verifying and syncing a block.
const PROCESSING_MILLIS: u64 = 20;
/// A smaller block counts as this many bytes.
const COUNTED_MIN: u64 = 512 << 10;

pub(crate) struct Window {
    clock: Arc<dyn Clock>,
    memory: Arc<MemoryShare>,
    size: Mutex<WindowSize>,
}

struct WindowSize {
    span: Millis,
    /// The blocks that were delivered within `span` before the last one.
    recent: VecDeque<DeliveredBlock>,
    /// Invariant: the sum of `recent`.
    recent_bytes: u64,
    granted_bytes: u64,
}

struct DeliveredBlock {
    at: Instant,
    bytes: u64,
}

impl Window {
    pub(crate) fn new(env: &Env, path: PathFacts) -> Self {
        let size = WindowSize::new(Millis(path.round_trip_micros / 1_000));
        Self { clock: env.clock.clone(), memory: env.transfer_memory.share(), size: size.into() }
    }

    /// Waits until the block fits.
    pub(crate) async fn reserve(&self, block: BlockRef) -> ReservedMemory {
        let bytes = COUNTED_MIN.max(block.bytes.into());
        self.memory.reserve(bytes, || self.size.lock().bytes()).await
    }

    pub(crate) fn record_delivery(&self, block: BlockRef) {
        self.size.lock().record(self.clock.now(), block.bytes.into());
    }

    /// Adopts the limit that the receiving store has named.
    pub(crate) fn limit_to(&self, granted_bytes: Option<u64>) {
        self.size.lock().granted_bytes = granted_bytes.unwrap_or(WINDOW_MIN);
    }
}

impl WindowSize {
    fn new(round_trip: Millis) -> Self {
        let span = Millis(ROUND_TRIPS * round_trip.0 + PROCESSING_MILLIS);
        Self { span, recent: VecDeque::new(), recent_bytes: 0, granted_bytes: u64::MAX }
    }

    fn bytes(&self) -> u64 {
        self.recent_bytes.max(WINDOW_MIN).min(self.granted_bytes)
    }

    fn record(&mut self, now: Instant, bytes: u64) {
        let expired = self.recent.partition_point(|block| now.since(block.at) > self.span);
        self.recent_bytes -= self.recent.drain(..expired).map(|block| block.bytes).sum::<u64>();
        self.recent.push_back(DeliveredBlock { at: now, bytes });
        self.recent_bytes += bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCK: u64 = 4 << 20;
    const ROUND_TRIP: Millis = Millis(50);

    /// Sends for three seconds from `begin` on. Returns the Mbit of the last second.
    fn send(size: &mut WindowSize, begin: u64, link_mbit: u64) -> u64 {
        let mut arrivals = VecDeque::new();
        let mut busy_until_micros = 0;
        let mut delivered = 0;
        for now in begin..begin + 3_000 {
            while arrivals.front().is_some_and(|at| *at <= now) {
                arrivals.pop_front();
                size.record(Instant(now), BLOCK);
                delivered += u64::from(now >= begin + 2_000);
            }
            while (arrivals.len() as u64 + 1) * BLOCK <= size.bytes() {
                busy_until_micros = busy_until_micros.max(now * 1_000) + BLOCK * 8 / link_mbit;
                arrivals.push_back(busy_until_micros / 1_000 + 2 * ROUND_TRIP.0);
            }
        }
        delivered * BLOCK * 8 / 1_000_000
    }

    #[test]
    fn window_grows_to_fill_a_fast_link_and_shrinks_on_a_slow_one() {
        let mut size = WindowSize::new(ROUND_TRIP);
        assert!(send(&mut size, 0, 100_000) >= 99_000);
        send(&mut size, 3_000, 500);
        assert_eq!(size.bytes(), WINDOW_MIN);
    }

    #[test]
    fn window_stays_within_the_limit_of_the_receiver() {
        for granted_bytes in [BLOCK, 100 << 20] {
            let mut size = WindowSize { granted_bytes, ..WindowSize::new(ROUND_TRIP) };
            send(&mut size, 0, 100_000);
            assert_eq!(size.bytes(), granted_bytes);
        }
    }
}
