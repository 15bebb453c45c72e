//! The leader's memory of which revocation list each agent and peer holds, and which hash of the
//! next key they and the stores have.

use std::collections::BTreeMap;

use federation_core::State;
use parking_lot::Mutex;
use specs::id::{NodeId, SiteId, StoreId};
use specs::unit::{Instant, Millis};
use specs::wire::revocation::{ReportTrailer, SignedUpdate};

/// One list is requested at most this often, however many holders have it.
const REQUEST_GAP: Millis = Millis(500);
/// Most entries of the caches below.
const CACHED_MAX: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ListHolder {
    Node(NodeId),
    Peer(SiteId),
    Store(StoreId),
}

#[derive(Default)]
pub(crate) struct ListHolders {
    reported: Mutex<BTreeMap<ListHolder, ReportTrailer>>,
    /// When each unknown list was last requested.
    requested: Mutex<BTreeMap<u128, Instant>>,
    /// Signed updates, by the digests before and after.
    signed: Mutex<BTreeMap<[Option<u128>; 2], SignedUpdate>>,
}

specs::collections!(ListHolders: reported.lock());

impl ListHolders {
    pub(crate) fn note(&self, holder: ListHolder, trailer: ReportTrailer) {
        self.reported.lock().insert(holder, trailer);
    }

    pub(crate) fn forget_departed(&self, state: &State) {
        self.reported.lock().retain(|holder, _| match holder {
            ListHolder::Node(node) => state.nodes.contains(node),
            ListHolder::Peer(peer) => state.peers.contains(peer),
            ListHolder::Store(store) => state.stores.contains(store),
        });
    }

    pub(crate) fn forget_signatures(&self) {
        self.signed.lock().clear();
    }

    /// The trailer of the holder's last report to this controller.
    pub(crate) fn reported(&self, holder: &ListHolder) -> Option<ReportTrailer> {
        self.reported.lock().get(holder).cloned()
    }

    /// True if the list is to be requested now.
    pub(crate) fn should_request(&self, digest: u128, now: Instant) -> bool {
        let mut requested = self.requested.lock();
        requested.retain(|_, at| now.since(*at) < REQUEST_GAP);
        if requested.contains_key(&digest) || requested.len() >= CACHED_MAX {
            return false;
        }
        requested.insert(digest, now);
        true
    }

    /// The update from one list to another. `sign` is called once for all holders of the first.
    pub(crate) fn update(
        &self,
        from: Option<u128>,
        to: Option<u128>,
        sign: impl FnOnce() -> Option<SignedUpdate>,
    ) -> Option<SignedUpdate> {
        let mut signed = self.signed.lock();
        if let Some(update) = signed.get(&[from, to]) {
            return Some(update.clone());
        }
        signed.retain(|[_, target], _| *target == to);
        let update = sign()?;
        if signed.len() < CACHED_MAX {
            signed.insert([from, to], update.clone());
        }
        Some(update)
    }
}
