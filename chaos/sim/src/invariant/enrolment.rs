//! A multi-node enrolment token never replaces a live node, and enrols at most its maximum number
//! of nodes. Source: `specs/decisions/certificates.md`.

use federation_core::State;
use specs::codec::Blob;
use specs::id::{Incarnation, NodeId};

use super::BrokenProperties;

pub(crate) fn on_commit(before: &State, after: &State) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    for (id, token) in after.tokens.iter() {
        if token.nodes > token.nodes_max {
            let what = format!("one for {} enrolled {}", token.nodes_max, token.nodes);
            found.push(("tokens enrol as many as they may", what));
        }
        // The record of a token's use has no key of its own.
        let is_use = token.key == Blob::default() && token.used_by != Blob::default();
        if !is_use || before.tokens.get(id).is_some_and(|was| was.used_by == token.used_by) {
            continue;
        }
        let node = token.bound.parse::<NodeId>().ok().and_then(|node| before.nodes.get(&node));
        if let Some(node) =
            node.filter(|node| node.incarnation != Incarnation(0) && node.suspicion.is_none())
        {
            found.push(("a node that is there is not replaced", format!("{} was", node.id)));
        }
    }
    found
}
