//! What is said to grow only never shrinks: boots, epochs, counters of ids, and the revisions of
//! peers that were taken in and obeyed. Source: the invariants written at these fields in
//! `federation-core`.

use federation_core::State;

use super::BrokenProperties;

pub(crate) fn on_commit(before: &State, after: &State) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    let mut grows = |what: &str, before: u64, after: u64| {
        if after < before {
            found.push(("what only grows", format!("{what} went from {before} to {after}")));
        }
    };
    grows("the revision", before.revision.0, after.revision.0);
    grows("the last lease", before.last_lease.0, after.last_lease.0);
    grows("the last grant", before.last_grant.0, after.last_grant.0);
    grows("the archive", before.archived, after.archived);
    for peer in before.peers.values() {
        let Some(now) = after.peers.get(&peer.site) else { continue };
        grows("what was taken in of a peer", peer.seen.0, now.seen.0);
        grows("what was obeyed of a peer", peer.obeyed.0, now.obeyed.0);
        grows("what a peer said of its addresses", peer.moved.0, now.moved.0);
    }
    for node in before.nodes.values() {
        // One that was taken out of its site is another when it comes back.
        let Some(now) = after.nodes.get(&node.id) else { continue };
        grows("the boot of a node", node.incarnation.0, now.incarnation.0);
    }
    found
}
