//! Keeps gangs away from some nodes, as far as others are free.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::CapacityIndex;
use super::bitset::at;
use super::types::{Ask, NodeIndex, Placement};

impl CapacityIndex {
    pub(crate) fn set_avoided(&mut self, node: NodeIndex, is_avoided: bool) {
        if is_avoided {
            self.avoided.insert(node);
        } else {
            self.avoided.remove(&node);
        }
    }

    /// Like [`Self::place`], with few avoided nodes in a gang. It succeeds whenever that does, on
    /// the same class, and keeps a preferred colocation.
    pub(crate) fn place_avoiding(&mut self, ask: &Ask) -> Option<Placement> {
        let first = self.place(ask)?;
        if ask.nodes == 1 || !first.parts.iter().any(|part| self.avoided.contains(&part.node)) {
            return Some(first);
        }
        self.free(&first);
        let classes = first.parts.iter().take(1).filter_map(|part| self.class(part.node)).collect();
        let ask = &Ask { classes, ..ask.clone() };
        let groups = self.preferred_groups(ask, &first);
        let mut avoided: Vec<NodeIndex> = self.avoided.iter().copied().collect();
        avoided.retain(|node| self.is_usable(*node));
        // A bisection finds how many can be omitted. It starts with all, which usually succeeds.
        let mut possible = 0;
        let mut impossible = avoided.len() + 1;
        let mut count = avoided.len();
        while count > possible {
            let placement = self.place_without(ask, &avoided[..count]);
            placement.iter().for_each(|it| self.free(it));
            if placement.is_some_and(|it| self.preferred_groups(ask, &it) <= groups) {
                possible = count;
            } else {
                impossible = count;
            }
            count = usize::midpoint(possible, impossible);
        }
        self.place_without(ask, &avoided[..possible])
    }

    fn place_without(&mut self, ask: &Ask, nodes: &[NodeIndex]) -> Option<Placement> {
        nodes.iter().for_each(|node| self.set_usable(*node, false));
        let placement = self.place(ask);
        nodes.iter().for_each(|node| self.set_usable(*node, true));
        placement
    }

    /// The number of halls, racks or domains that a gang spans, if it prefers few. Otherwise zero.
    fn preferred_groups(&self, ask: &Ask, placement: &Placement) -> usize {
        let Some(together) = ask.together.filter(|it| !it.required) else { return 0 };
        let records = placement.parts.iter().map(|part| &self.records[at(part.node.0)]);
        let groups = records.map(|it| self.places[at(it.status.place())][together.level.place()]);
        groups.collect::<BTreeSet<_>>().len()
    }
}
