//! Decides how long the SIGTERM of an exposed job waits for its open requests
//! (`specs/decisions/endpoints.md`).

use specs::unit::{Instant, Millis};

/// The wait before one attempt's SIGTERM. It takes at most half of the time until the kill, and
/// happens at most once.
#[derive(Debug, Clone, Copy)]
pub struct Drain {
    phase: DrainPhase,
    lease: Option<KnownLease>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DrainPhase {
    Serving,
    Draining { since: Instant, until: Instant },
    Drained,
}

#[derive(Debug, Clone, Copy)]
struct KnownLease {
    renewed_at: Instant,
    deadline: Instant,
}

impl Drain {
    /// An attempt that is not exposed never waits.
    #[must_use]
    pub fn new(is_exposed: bool) -> Self {
        let phase = if is_exposed { DrainPhase::Serving } else { DrainPhase::Drained };
        Self { phase, lease: None }
    }

    /// A further stop can only shorten the wait.
    pub fn handle_stop(&mut self, now: Instant, kill_at: Instant) {
        let limit = halfway(now, kill_at);
        match &mut self.phase {
            DrainPhase::Serving => self.phase = DrainPhase::Draining { since: now, until: limit },
            DrainPhase::Draining { until, .. } => *until = limit.min(*until),
            DrainPhase::Drained => {}
        }
    }

    /// The tasks are also killed at the lease's deadline, which moves with each renewal.
    pub fn handle_lease(&mut self, now: Instant, deadline: Option<Instant>) {
        if self.lease.map(|lease| lease.deadline) != deadline {
            self.lease = deadline.map(|deadline| KnownLease { renewed_at: now, deadline });
        }
    }

    /// Ends the wait if no gateway has an open request, or if its time is over.
    pub fn handle_requests(&mut self, now: Instant, are_open: bool) {
        let DrainPhase::Draining { since, until } = self.phase else { return };
        let lease_limit = self.lease.map(|it| halfway(since.max(it.renewed_at), it.deadline));
        if !are_open || until <= now || lease_limit.is_some_and(|limit| limit <= now) {
            self.skip();
        }
    }

    /// Waiting is useless, because the server has exited or has its signal already.
    pub fn skip(&mut self) {
        self.phase = DrainPhase::Drained;
    }

    /// True while gateways may send further requests.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        self.phase == DrainPhase::Serving
    }

    /// True while SIGTERM is held back.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        matches!(self.phase, DrainPhase::Draining { .. })
    }
}

fn halfway(from: Instant, to: Instant) -> Instant {
    from.after(Millis(to.since(from).0 / 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The end of a wait from 100 on, with a kill at 300 and a request that stays open.
    fn end_of_wait(event: impl Fn(&mut Drain, Instant)) -> Option<u64> {
        let mut drain = Drain::new(true);
        event(&mut drain, Instant(0));
        drain.handle_stop(Instant(100), Instant(300));
        (100..300).find(|now| {
            event(&mut drain, Instant(*now));
            drain.handle_requests(Instant(*now), true);
            !drain.is_waiting()
        })
    }

    #[test]
    fn a_further_stop_can_only_shorten_the_wait() {
        for (kill_at, expected) in [(300, 200), (900, 200), (160, 140), (120, 120)] {
            let end = end_of_wait(|drain, now| {
                if now >= Instant(120) {
                    drain.handle_stop(now, Instant(kill_at));
                }
            });
            assert_eq!(end, Some(expected));
        }
    }

    #[test]
    fn a_lease_shortens_the_wait_only_if_it_is_not_renewed() {
        let renewed =
            end_of_wait(|drain, now| drain.handle_lease(now, Some(now.after(Millis(40)))));
        assert_eq!(renewed, Some(200));
        let expiring = end_of_wait(|drain, now| drain.handle_lease(now, Some(Instant(140))));
        assert_eq!(expiring, Some(120));
    }

    #[test]
    fn the_wait_ends_for_good_with_the_last_request() {
        let mut drain = Drain::new(true);
        drain.handle_requests(Instant(0), false);
        assert!(drain.is_serving());
        drain.handle_stop(Instant(0), Instant(100));
        drain.handle_requests(Instant(0), false);
        drain.handle_stop(Instant(1), Instant(100));
        drain.handle_requests(Instant(1), true);
        assert!(!drain.is_waiting() && !drain.is_serving());
    }
}
