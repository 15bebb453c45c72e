//! Why a peer was not reached when that was last tried. Kept after it is over, for the one who asks
//! later.

use std::sync::Mutex;

use specs::id::{ControllerId, SiteId};
use specs::unit::{Instant, Millis, Timestamp};
use specs::wire::client::LinkError;

use crate::locks::lock;

/// A fault that lasts is logged again after this long.
const LOG_GAP: Millis = Millis(300_000);

/// Where a fault was seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FaultStep {
    /// No connection could be made.
    Dial,
    /// No answer came over those that there are.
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

/// The last fault with one peer, and when it last answered: both directions worked then.
#[derive(Debug, Default)]
pub(crate) struct LinkFaults(Mutex<Option<SeenFault>>, Mutex<Option<Instant>>);

impl LinkFaults {
    pub(crate) fn fail(
        &self,
        peer: &SiteId,
        (now, at): (Instant, Timestamp),
        step: FaultStep,
        why: String,
    ) {
        let mut last = lock(&self.0);
        let known = last.as_ref().filter(|seen| !seen.is_over);
        // That no connection can be made explains why no answer comes.
        if step == FaultStep::Call && known.is_some_and(|seen| seen.step == FaultStep::Dial) {
            return;
        }
        let logged_at = known.filter(|seen| seen.step == step).map(|seen| seen.logged_at);
        let logged_at = logged_at.filter(|logged| now.since(*logged) < LOG_GAP);
        if logged_at.is_none() {
            match step {
                FaultStep::Dial => {
                    tracing::warn!(%peer, why, "no connection to a peer comes up from here")
                }
                FaultStep::Call => tracing::warn!(%peer, why, "a peer does not answer"),
            }
        }
        let logged_at = logged_at.unwrap_or(now);
        *last = Some(SeenFault { step, why, at, is_over: false, logged_at });
    }

    /// A step worked. An answer ends no fault of dialing: it may have come over a connection that the
    /// peer made.
    pub(crate) fn work(&self, peer: &SiteId, now: Instant, step: FaultStep) {
        if step == FaultStep::Call {
            *lock(&self.1) = Some(now);
        }
        let mut last = lock(&self.0);
        let open = last.as_mut().filter(|seen| !seen.is_over && seen.step == step);
        if let Some(seen) = open {
            seen.is_over = true;
            tracing::info!(%peer, "a peer is reached again");
        }
    }

    pub(crate) fn answered_at(&self) -> Option<Instant> {
        *lock(&self.1)
    }

    pub(crate) fn view(&self, controller: ControllerId) -> Option<LinkError> {
        let SeenFault { why, at, is_over, .. } = lock(&self.0).clone()?;
        Some(LinkError { inbound: false, why, at, is_over, controller })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_fault_is_kept_after_it_is_over() {
        let faults = LinkFaults::default();
        let peer = "giga".parse().unwrap();
        let at = |n| (Instant(n), Timestamp(n));
        let told = || faults.view(ControllerId(1)).map(|it| (it.why, it.at.0, it.is_over));
        assert_eq!(told(), None);
        faults.fail(&peer, at(1), FaultStep::Dial, "no answer in 3 s".into());
        faults.fail(&peer, at(2), FaultStep::Call, "it was not reached".into());
        assert_eq!(told(), Some(("no answer in 3 s".into(), 1, false)));
        faults.work(&peer, Instant(2), FaultStep::Call);
        assert_eq!(told(), Some(("no answer in 3 s".into(), 1, false)));
        faults.work(&peer, Instant(2), FaultStep::Dial);
        assert_eq!(told(), Some(("no answer in 3 s".into(), 1, true)));
        faults.fail(&peer, at(3), FaultStep::Call, "it is silent".into());
        assert_eq!(told(), Some(("it is silent".into(), 3, false)));
        assert_eq!(faults.answered_at(), Some(Instant(2)));
    }
}
