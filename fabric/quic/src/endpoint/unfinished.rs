//! Incoming handshakes that their dialers have abandoned. They indicate a path that works only
//! towards this endpoint, unless the endpoint itself was slow to respond.

use std::collections::BTreeMap;
use std::net::IpAddr;

use specs::unit::{Instant, Millis};

use crate::settings::HANDSHAKE_SPAN;

/// A closed direction is logged again after this long.
const LOG_GAP: Millis = Millis(300_000);
const ADDRESSES_MAX: usize = 1_024;
/// A delay explains the handshakes that were in progress or in a buffer, and their retries.
const DELAY_EFFECT: Millis = Millis(3 * HANDSHAKE_SPAN.0);

#[derive(Default)]
pub(crate) struct UnfinishedHandshakes {
    last_by_address: BTreeMap<IpAddr, Instant>,
    delayed_at: Option<Instant>,
}

impl UnfinishedHandshakes {
    /// Records that this endpoint is behind with its handshakes.
    pub(crate) fn handle_own_delay(&mut self, now: Instant) {
        self.delayed_at = Some(now);
    }

    pub(crate) fn handle_abandoned(&mut self, now: Instant, from: IpAddr) {
        if self.delayed_at.is_some_and(|at| now.since(at) < DELAY_EFFECT) {
            return;
        }
        if self.last_by_address.len() >= ADDRESSES_MAX {
            self.last_by_address.clear();
        }
        let from = from.to_canonical();
        let last = self.last_by_address.insert(from, now);
        if last.is_none_or(|last| now.since(last) >= LOG_GAP) {
            tracing::warn!(
                %from,
                "cannot complete a handshake: packets from this address arrive, but the replies do \
                 not reach it, so it cannot connect; allow outgoing UDP from this process's \
                 listening port"
            );
        }
    }

    pub(crate) fn last_from(&self, ip: IpAddr) -> Option<Instant> {
        self.last_by_address.get(&ip.to_canonical()).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_endpoint_does_not_blame_the_path() {
        let dialer = IpAddr::from([10, 0, 0, 1]);
        let mut unfinished = UnfinishedHandshakes::default();
        unfinished.handle_own_delay(Instant(1_000));
        unfinished.handle_abandoned(Instant(4_000), dialer);
        assert_eq!(unfinished.last_from(dialer), None);
        unfinished.handle_abandoned(Instant(10_000), dialer);
        assert_eq!(unfinished.last_from(dialer), Some(Instant(10_000)));
    }
}
