//! Waiting until leases that were given by longer terms have run out.

use specs::unit::Instant;

use super::Leader;
use crate::command::{Command, EndOldTerms};
use crate::state::State;

impl Leader {
    /// Old terms have run out once this leader has known for that long that they changed: no answer has named them since.
    pub(super) fn poll_terms(&mut self, now: Instant, state: &State) -> Option<Command> {
        let changed = state.old_terms.as_ref()?.changed;
        let since = match self.old_terms {
            Some((known, since)) if known == changed => since,
            Some(_) | None => self.old_terms.insert((changed, now)).1,
        };
        // Whichever was not shortened is as it was.
        let old = state.longest_terms();
        let new = state.terms();
        let node = (old.node_lease > new.node_lease).then(|| old.release_node_after());
        let peer = (old.loan_term > new.loan_term).then(|| old.release_peer_after());
        let longest = node.max(peer).unwrap_or_default();
        (now.since(since) >= longest).then_some(Command::EndOldTerms(EndOldTerms { changed }))
    }
}
