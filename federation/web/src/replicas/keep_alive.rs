//! Decides which idle connections carry another request.
//!
//! A server closes idle connections without notice. A request that crosses such a close counts as
//! sent, and cannot be repeated. So a connection is reused only at an age that others have survived.

use specs::unit::Millis;

/// Most servers close an idle connection after 5 s.
pub(super) const IDLE_MAX: Millis = Millis(4_000);
/// Covers a round trip.
const MARGIN: Millis = Millis(500);
/// The idle time that every server is assumed to allow.
const IDLE_ASSUMED: Millis = Millis(1_000);

#[derive(Clone, Copy)]
pub(super) struct Idleness {
    pub(super) age: Millis,
    /// Its last response was an event stream. Some servers close at once after that.
    pub(super) follows_events: bool,
}

/// The observed behaviour of one server.
#[derive(Default)]
pub(super) struct KeepAlive {
    longest_idle: Millis,
    survives_events: bool,
}

impl KeepAlive {
    pub(super) fn observe_open(&mut self, idle: Idleness) {
        self.longest_idle = self.longest_idle.max(idle.age);
        self.survives_events |= idle.follows_events && idle.age >= IDLE_ASSUMED;
    }

    /// The server may be closing the connection. If it stays open, later ones are reused.
    pub(super) fn is_on_trial(&self, idle: Idleness) -> bool {
        idle.follows_events && !self.survives_events
    }

    pub(super) fn allows(&self, idle: Idleness) -> bool {
        let survived = self.longest_idle.clamp(IDLE_ASSUMED, IDLE_MAX);
        idle.age.0 + MARGIN.0 <= survived.0 && !self.is_on_trial(idle)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn idle(age_millis: u64, follows_events: bool) -> Idleness {
        Idleness { age: Millis(age_millis), follows_events }
    }

    #[test]
    fn a_connection_is_not_reused_near_the_timeout_of_its_server() {
        let mut server = KeepAlive::default();
        assert!(server.allows(idle(400, false)) && !server.allows(idle(1_400, false)));
        server.observe_open(idle(1_999, false));
        assert!(server.allows(idle(1_400, false)) && !server.allows(idle(1_999, false)));
        server.observe_open(idle(60_000, false));
        assert!(!server.allows(idle(4_900, false)));
    }

    #[test]
    fn connections_of_event_streams_are_reused_once_one_has_stayed_open() {
        let mut server = KeepAlive::default();
        server.observe_open(idle(3_000, false));
        server.observe_open(idle(5, true));
        assert!(!server.allows(idle(5, true)));
        server.observe_open(idle(1_000, true));
        assert!(server.allows(idle(5, true)));
    }
}
