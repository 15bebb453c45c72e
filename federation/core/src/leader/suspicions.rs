//! When this controller first saw each suspicion, on its monotonic clock. Followers keep these times
//! too, so that an election does not restart the wait for a dead node or peer.
//!
//! S1 holds on any controller: no leader renews a lease or a loan from a state with the suspicion,
//! and a controller sees the suspicion only after it was committed. Its time is therefore later than
//! the question of the last renewal. A suspicion that was lifted in between has another revision.

use alloc::collections::BTreeMap;

use federation_state::apply::restore::era;
use federation_state::state::table::Table;
use federation_state::state::{Node, State};
use specs::id::{Incarnation, NodeId, Revision, SiteId};
use specs::unit::{Instant, Millis};

use super::clock::LeaderClock;

#[derive(Debug, Clone, Default)]
pub(crate) struct SuspicionTimes {
    /// The nodes as of the last `follow`.
    seen: Table<NodeId, Node>,
    era: u64,
    followed_at: Instant,
    nodes: BTreeMap<NodeId, Suspicion>,
    peers: BTreeMap<SiteId, Suspicion>,
}

specs::collections!(SuspicionTimes: nodes, peers);

#[derive(Debug, Clone, Copy)]
pub(crate) struct Suspicion {
    pub revision: Revision,
    since: Instant,
}

impl SuspicionTimes {
    /// Linear in the peers, and in the nodes that have changed.
    pub(crate) fn follow(&mut self, now: Instant, state: &State) {
        // The lost part of a site's history may have lifted any suspicion.
        if self.era != era(state.revision.0) {
            *self = Self { era: era(state.revision.0), ..Self::default() };
        }
        self.followed_at = now;
        for id in state.nodes.changes(&mut self.seen).keys {
            let node = state.nodes.get(&id).filter(|node| node.incarnation != Incarnation(0));
            record(&mut self.nodes, id, node.and_then(|node| node.suspicion), now);
        }
        self.peers.retain(|id, _| state.peers.contains(id));
        for peer in state.peers.values() {
            record(&mut self.peers, peer.site.clone(), peer.suspicion, now);
        }
    }

    /// Leaves out the time since the last `follow`. A controller that was cut off does not know what
    /// the others have agreed on, and they may have lost that since.
    pub(crate) fn resume(&mut self, now: Instant) {
        let pause = now.since(self.followed_at);
        for suspicion in self.nodes.values_mut().chain(self.peers.values_mut()) {
            suspicion.since = suspicion.since.after(pause);
        }
        self.followed_at = now;
    }

    /// The suspected nodes, in the order of their names.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = (&NodeId, &Suspicion)> {
        self.nodes.iter()
    }

    pub(crate) fn of_peer(&self, peer: &SiteId) -> Option<&Suspicion> {
        self.peers.get(peer)
    }
}

impl Suspicion {
    /// A new leader first gives living agents the time to reach it, because their reports show a
    /// rollback. That time is deducted once, so that a series of short terms adds no more.
    pub(crate) fn age(&self, clock: LeaderClock, state: &State) -> Millis {
        let age = clock.now.since(self.since);
        let report_time = state.longest_terms().suspect_node_after;
        if clock.reign_age() >= report_time {
            return age;
        }
        age.minus(report_time).max(age.min(clock.reign_age()))
    }
}

fn record<K: Ord>(
    all: &mut BTreeMap<K, Suspicion>,
    id: K,
    current: Option<Revision>,
    now: Instant,
) {
    let known = all.remove(&id).filter(|known| Some(known.revision) == current);
    if let Some(revision) = current {
        all.insert(id, known.unwrap_or(Suspicion { revision, since: now }));
    }
}
