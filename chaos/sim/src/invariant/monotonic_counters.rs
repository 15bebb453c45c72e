//! Monotonic counters never decrease: incarnations, epochs, id counters, and the peer revisions
//! that were recorded and applied. Source: the invariants documented at these fields in
//! `federation-state`.

use federation_core::State;

use super::BrokenProperties;

pub(crate) fn on_commit(before: &State, after: &State) -> BrokenProperties {
    let mut counters = vec![
        Counter::new("the revision", before.revision.0, after.revision.0),
        Counter::new("the last lease", before.last_lease.0, after.last_lease.0),
        Counter::new("the last grant", before.last_grant.0, after.last_grant.0),
        Counter::new("the archive", before.archived, after.archived),
    ];
    for peer in before.peers.values() {
        let Some(now) = after.peers.get(&peer.site).filter(|now| now.ca == peer.ca) else {
            continue;
        };
        counters.extend([
            Counter::new("what was taken in of a peer", peer.seen.0, now.seen.0),
            Counter::new("what was obeyed of a peer", peer.obeyed.0, now.obeyed.0),
            Counter::new("what a peer said of its addresses", peer.moved.0, now.moved.0),
        ]);
    }
    for node in before.nodes.values() {
        // A node that was removed is a new node when it enrols again.
        let Some(now) = after.nodes.get(&node.id) else { continue };
        counters.push(Counter::new("the boot of a node", node.incarnation.0, now.incarnation.0));
    }
    let decreased = counters.into_iter().filter(|it| it.after < it.before);
    decreased
        .map(|it| {
            ("what only grows", format!("{} went from {} to {}", it.name, it.before, it.after))
        })
        .collect()
}

struct Counter {
    name: &'static str,
    before: u64,
    after: u64,
}

impl Counter {
    fn new(name: &'static str, before: u64, after: u64) -> Self {
        Self { name, before, after }
    }
}
