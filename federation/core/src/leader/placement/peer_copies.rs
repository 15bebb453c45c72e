//! The uploads of this site that the stores of peers have listed lately. They only inform
//! estimates: a loan needs a confirmed transfer.

use alloc::collections::BTreeMap;

use federation_state::rules::files::cached_copies::is_reusable;
use federation_state::state::State;
use specs::id::SiteId;
use specs::job::files::{Digest, FolderId};
use specs::unit::{Instant, Millis};

/// A folder counts for this long after a store has listed it.
const LISTED_FOR: Millis = Millis(30_000);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PeerCopies {
    listed_at: BTreeMap<SiteId, BTreeMap<FolderId, Instant>>,
    swept_at: Instant,
}

specs::collections!(PeerCopies: listed_at);

impl PeerCopies {
    pub(crate) fn add(&mut self, now: Instant, state: &State, peer: &SiteId, ids: &[FolderId]) {
        let uploads = ids.iter().filter(|id| id.job.is_none() && is_reusable(state, id));
        self.listed_at.entry(peer.clone()).or_default().extend(uploads.map(|id| (id.clone(), now)));
    }

    pub(crate) fn is_sweep_due(&self, now: Instant) -> bool {
        now.since(self.swept_at) >= Millis(LISTED_FOR.0 / 4)
    }

    pub(crate) fn sweep(&mut self, now: Instant) {
        self.swept_at = now;
        self.listed_at.retain(|_, folders| {
            folders.retain(|_, at| now.since(*at) < LISTED_FOR);
            !folders.is_empty()
        });
    }

    pub(crate) fn contains(&self, peer: &SiteId, id: &FolderId) -> bool {
        self.listed_at.get(peer).is_some_and(|folders| folders.contains_key(id))
    }

    /// True if the peer lacks the upload, but has another of its account. They may share blocks.
    pub(crate) fn may_have_part(&self, peer: &SiteId, id: &FolderId) -> bool {
        let first = FolderId { digest: Digest::default(), ..id.clone() };
        let next = self.listed_at.get(peer).and_then(|folders| folders.range(first..).next());
        next.is_some_and(|(other, _)| other.account == id.account) && !self.contains(peer, id)
    }
}
