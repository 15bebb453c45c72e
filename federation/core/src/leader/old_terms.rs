//! After the site's terms were shortened: waits until the leases and loans that were issued under
//! the old terms have expired.

use federation_state::command::{Command, EndOldTerms};
use federation_state::state::State;
use specs::id::Revision;
use specs::unit::Instant;

/// Measures how long this leader has known of a change of terms.
#[derive(Debug, Clone, Default)]
pub(crate) struct OldTermsTimer {
    /// The revision of the change, and when this leader first saw it.
    started: Option<(Revision, Instant)>,
}

impl OldTermsTimer {
    /// Ends the old terms once this leader has known of the change for their whole length. No
    /// answer has carried them during that time.
    pub(crate) fn poll(&mut self, now: Instant, state: &State) -> Option<Command> {
        let changed = state.old_terms.as_ref()?.changed;
        let since = match self.started {
            Some((known, since)) if known == changed => since,
            Some(_) | None => self.started.insert((changed, now)).1,
        };
        // Only a term that was shortened has to be waited out.
        let old = state.longest_terms();
        let new = state.terms();
        let node = (old.node_lease > new.node_lease).then(|| old.release_node_after());
        let peer = (old.loan_term > new.loan_term).then(|| old.release_peer_after());
        let longest = node.max(peer).unwrap_or_default();
        (now.since(since) >= longest).then_some(Command::EndOldTerms(EndOldTerms { changed }))
    }
}
