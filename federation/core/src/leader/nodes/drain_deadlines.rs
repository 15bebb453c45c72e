//! Nodes that have to be left: at a time that an operator set, or since their agents end.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use specs::id::NodeId;
use specs::unit::Timestamp;

use crate::apply::eviction;
use crate::command::EvictJobs;
use crate::state::table::Table;
use crate::state::{Node, State};

/// The deadlines of drains; zero for nodes whose agents end. They follow from the nodes: a look costs as much as was written since the
/// last one.
#[derive(Debug, Clone, Default)]
pub(crate) struct DrainDeadlines {
    seen: Table<NodeId, Node>,
    drains: BTreeMap<NodeId, Timestamp>,
}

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

    /// Which nodes jobs have to leave now.
    pub(crate) fn over(&mut self, at: Timestamp, state: &State) -> Vec<EvictJobs> {
        self.follow(state);
        let drained = self.drains.iter().filter(|(_, until)| **until <= at).map(|(node, _)| node);
        let begun = state.reservations.values().filter(|it| it.evicts && it.is_on(at));
        let nodes = drained.chain(begun.flat_map(|it| &it.nodes));
        let due = nodes.filter(|node| eviction::is_due(state, node, at));
        due.map(|node| EvictJobs { node: node.clone(), at }).collect()
    }
}
