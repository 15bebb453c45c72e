//! Finds the nodes whose jobs must be evicted: at the deadline of a drain, at the start of a
//! reservation, or because their agents are stopping.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use federation_state::apply::eviction;
use federation_state::command::EvictJobs;
use federation_state::state::table::Table;
use federation_state::state::{Node, State};
use specs::id::NodeId;
use specs::unit::Timestamp;

/// The deadline of each drain, or zero for a node whose agent is stopping. The cost of an update is
/// proportional to the nodes that changed.
#[derive(Debug, Clone, Default)]
pub(super) struct DrainDeadlines {
    seen: Table<NodeId, Node>,
    drains: BTreeMap<NodeId, Timestamp>,
}

specs::collections!(DrainDeadlines: drains);

impl DrainDeadlines {
    fn follow(&mut self, state: &State) {
        let changes = state.nodes.changes(&mut self.seen);
        for id in changes.keys {
            let Some(node) = state.nodes.get(&id) else {
                self.drains.remove(&id);
                continue;
            };
            let note = node.drained.as_ref().filter(|_| node.draining);
            let at = note.map(|note| note.evicts_at).filter(|at| *at != Timestamp(0));
            match if eviction::leaves(node) { Some(Timestamp(0)) } else { at } {
                Some(at) => self.drains.insert(id, at),
                None => self.drains.remove(&id),
            };
        }
    }

    /// The nodes from which jobs must be evicted now.
    pub(super) fn poll(&mut self, at: Timestamp, state: &State) -> Vec<EvictJobs> {
        self.follow(state);
        let drained = self.drains.iter().filter(|(_, until)| **until <= at).map(|(node, _)| node);
        let begun = state.reservations.values().filter(|it| it.evicts && it.is_on(at));
        let nodes = drained.chain(begun.flat_map(|it| &it.nodes));
        let due = nodes.filter(|node| eviction::is_due(state, node, at));
        due.map(|node| EvictJobs { node: node.clone(), at }).collect()
    }
}
