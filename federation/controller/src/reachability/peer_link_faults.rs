//! The last failure to reach a peer. It is retained after recovery, for later diagnosis.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use specs::id::{ControllerId, SiteId};
use specs::unit::{Instant, Millis, Timestamp};
use specs::wire::client::LinkError;

/// A persistent fault is logged at this interval.
const LOG_GAP: Millis = Millis(300_000);

/// Where a fault was seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FaultStep {
    /// No connection could be made.
    Dial,
    /// No existing connection delivered an answer.
    Call,
}

#[derive(Debug, Clone)]
struct SeenFault {
    step: FaultStep,
    why: String,
    at: Timestamp,
    is_over: bool,
    logged_at: Instant,
}

/// The last fault with one peer, and the time of its last answer, when both directions worked.
#[derive(Debug, Default)]
pub(crate) struct LinkFaults {
    last: Mutex<Option<SeenFault>>,
    answered_at: Mutex<Option<Instant>>,
    /// The peer has refused this site's certificate at the last dial.
    is_refused: AtomicBool,
}

impl LinkFaults {
    pub(crate) fn fail(
        &self,
        peer: &SiteId,
        now: Instant,
        at: Timestamp,
        step: FaultStep,
        why: String,
    ) {
        let mut last = self.last.lock();
        let known = last.as_ref().filter(|seen| !seen.is_over);
        // A failed dial already explains the missing answer.
        if step == FaultStep::Call && known.is_some_and(|seen| seen.step == FaultStep::Dial) {
            return;
        }
        let logged_at = known.filter(|seen| seen.step == step).map(|seen| seen.logged_at);
        let logged_at = logged_at.filter(|logged| now.since(*logged) < LOG_GAP);
        if logged_at.is_none() {
            match step {
                FaultStep::Dial => {
                    tracing::warn!(
                        %peer, why,
                        "cannot connect to a peer; no jobs move between the sites unless the peer \
                         connects to this one"
                    )
                }
                FaultStep::Call => tracing::warn!(
                    %peer, why,
                    "a peer does not answer requests; loans between the sites expire unless a \
                     retry succeeds"
                ),
            }
        }
        let logged_at = logged_at.unwrap_or(now);
        *last = Some(SeenFault { step, why, at, is_over: false, logged_at });
    }

    /// Records a successful step. An answer does not clear a dial fault: it may have arrived over a
    /// connection that the peer dialed.
    pub(crate) fn recover(&self, peer: &SiteId, now: Instant, step: FaultStep) {
        if step == FaultStep::Call {
            *self.answered_at.lock() = Some(now);
        }
        let mut last = self.last.lock();
        let open = last.as_mut().filter(|seen| !seen.is_over && seen.step == step);
        if let Some(seen) = open {
            seen.is_over = true;
            tracing::info!(%peer, "a peer is reached again");
        }
    }

    pub(crate) fn set_refused(&self, is_refused: bool) {
        self.is_refused.store(is_refused, Ordering::Relaxed);
    }

    pub(crate) fn answered_at(&self) -> Option<Instant> {
        *self.answered_at.lock()
    }

    pub(crate) fn view(&self, controller: ControllerId) -> Option<LinkError> {
        let SeenFault { why, at, is_over, .. } = self.last.lock().clone()?;
        let is_refusal = !is_over && self.is_refused.load(Ordering::Relaxed);
        Some(LinkError { inbound: false, why, at, is_over, controller, is_refusal })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_fault_is_kept_after_it_is_over() {
        let faults = LinkFaults::default();
        let peer = "giga".parse().unwrap();
        let reported = || faults.view(ControllerId(1)).map(|it| (it.why, it.at.0, it.is_over));
        assert_eq!(reported(), None);
        faults.fail(&peer, Instant(1), Timestamp(1), FaultStep::Dial, "no answer in 3 s".into());
        faults.fail(&peer, Instant(2), Timestamp(2), FaultStep::Call, "it was not reached".into());
        assert_eq!(reported(), Some(("no answer in 3 s".into(), 1, false)));
        faults.recover(&peer, Instant(2), FaultStep::Call);
        assert_eq!(reported(), Some(("no answer in 3 s".into(), 1, false)));
        faults.recover(&peer, Instant(2), FaultStep::Dial);
        assert_eq!(reported(), Some(("no answer in 3 s".into(), 1, true)));
        faults.fail(&peer, Instant(3), Timestamp(3), FaultStep::Call, "it is silent".into());
        assert_eq!(reported(), Some(("it is silent".into(), 3, false)));
        assert_eq!(faults.answered_at(), Some(Instant(2)));
    }
}
