//! Counts per hall, rack or domain: how many nodes of each group have at least `g` GPUs free, and
//! which groups have exactly `n` such nodes.
//!
//! A change of a node only updates the counts of its group. The order of the changed groups is
//! updated lazily, by `settle`, so a gang that fills a rack moves that rack once.

use alloc::vec::Vec;

use super::bitset::{Bits, NodeSet, at, number};

/// The maximum number of nodes in a group. Further nodes belong to no group.
pub(crate) const GROUP_NODES_MAX: u16 = u16::MAX;

/// The groups of one level, for the nodes of one class.
#[derive(Debug, Clone, Default)]
pub(crate) struct TopologyGroups {
    /// One row per group: its nodes, counted by free GPUs. A change of a node usually writes only
    /// here.
    counts: Vec<u16>,
    /// One row per group: its nodes with at least that many free GPUs, as of the last `settle`.
    ordered: Vec<u16>,
    /// The length of a row: one more than the most GPUs of a node.
    width: u32,
    /// Groups whose place in `with` is not up to date.
    changed: Vec<u32>,
    is_changed: Vec<bool>,
    /// For each number of GPUs, the groups by how many of their nodes have at least that many free.
    with: Vec<Step>,
}

#[derive(Debug, Clone, Default)]
struct Step {
    /// For each number of nodes, the groups that have exactly that many.
    groups: Vec<NodeSet>,
    /// Invariant: contains exactly the positions of the non-empty sets in `groups`.
    numbers: Bits,
}

impl Step {
    fn shift(&mut self, group: u32, before: u32, nodes: u32) {
        if before > 0 && self.groups[at(before)].remove(group) {
            self.numbers.remove(before);
        }
        if nodes > 0 {
            if self.groups.len() <= at(nodes) {
                self.groups.resize_with(at(nodes) + 1, NodeSet::default);
            }
            self.groups[at(nodes)].insert(group);
            self.numbers.insert(nodes);
        }
    }
}

impl TopologyGroups {
    fn row(&self, group: u32) -> &[u16] {
        let from = at(group) * at(self.width);
        self.counts.get(from..from + at(self.width)).unwrap_or(&[])
    }

    fn groups(&self) -> u32 {
        number(self.is_changed.len())
    }

    /// Grows the tables to include `group` and nodes with `gpus` GPUs.
    #[cold]
    fn grow(&mut self, group: u32, gpus: u32) {
        if gpus >= self.width {
            let width = gpus + 1;
            self.counts = self.widened(&self.counts, width);
            self.ordered = self.widened(&self.ordered, width);
            self.width = width;
        }
        if group >= self.groups() {
            self.is_changed.resize(at(group) + 1, false);
            self.counts.resize(self.is_changed.len() * at(self.width), 0);
            self.ordered.resize(self.counts.len(), 0);
        }
    }

    fn widened(&self, rows: &[u16], width: u32) -> Vec<u16> {
        let mut wider = alloc::vec![0; self.is_changed.len() * at(width)];
        let from = rows.chunks_exact(at(self.width).max(1));
        for (row, to) in from.zip(wider.chunks_exact_mut(at(width))) {
            to[..row.len()].copy_from_slice(row);
        }
        wider
    }

    /// Records that the free GPUs of a node changed. `None` stands for a node that is not listed.
    #[inline]
    pub(super) fn shift(&mut self, group: u32, from: Option<u32>, to: Option<u32>) {
        let most = from.max(to).unwrap_or(0);
        if most >= self.width || group >= self.groups() {
            self.grow(group, most);
        }
        let row = at(group) * at(self.width);
        if let Some(from) = from {
            self.counts[row + at(from)] -= 1;
        }
        if let Some(to) = to {
            self.counts[row + at(to)] += 1;
        }
        if !core::mem::replace(&mut self.is_changed[at(group)], true) {
            self.changed.push(group);
        }
    }

    /// Updates the order of the groups that have changed.
    pub(super) fn settle(&mut self) {
        if self.with.len() < at(self.width) {
            self.with.resize_with(at(self.width), Step::default);
        }
        while let Some(group) = self.changed.pop() {
            self.is_changed[at(group)] = false;
            let row = at(group) * at(self.width);
            let mut nodes = 0;
            for gpus in (0..at(self.width)).rev() {
                nodes += self.counts[row + gpus];
                let before = core::mem::replace(&mut self.ordered[row + gpus], nodes);
                if before != nodes {
                    self.with[gpus].shift(group, before.into(), nodes.into());
                }
            }
        }
    }

    /// The groups in which at least `nodes` nodes have `gpus` GPUs free, the fewest nodes first. As
    /// of the last `settle`.
    pub(super) fn with_nodes(&self, gpus: u32, nodes: u32) -> impl Iterator<Item = u32> {
        let step = self.with.get(at(gpus));
        let first = step.and_then(|step| step.numbers.next(nodes));
        let numbers = core::iter::successors(first, move |last| step?.numbers.next(last + 1));
        numbers.filter_map(move |nodes| step?.groups.get(at(nodes))).flat_map(NodeSet::iter)
    }

    /// The group with the most nodes that have `gpus` GPUs free, and their number. As of the last
    /// `settle`.
    pub(super) fn largest(&self, gpus: u32) -> Option<(u32, u32)> {
        let step = self.with.get(at(gpus))?;
        let nodes = step.numbers.last()?;
        Some((step.groups.get(at(nodes))?.first()?, nodes))
    }

    /// For each group, the number of nodes that have `gpus` GPUs free. Linear in the groups, so it
    /// is used for explanations, not for decisions.
    pub(super) fn each(&self, gpus: u32) -> impl Iterator<Item = u32> {
        (0..self.groups()).map(move |group| {
            self.row(group).iter().skip(at(gpus)).map(|nodes| u32::from(*nodes)).sum()
        })
    }

    /// True if a gang of `nodes` nodes fits in colocated parts of `wanted` nodes. Linear in the
    /// groups.
    pub(super) fn has_room(&self, gpus: u32, nodes: u32, wanted: u32) -> bool {
        let parts: u32 = self.each(gpus).map(|nodes| nodes / wanted).sum();
        let whole = nodes / wanted;
        let rest = nodes % wanted;
        parts >= whole
            && (rest == 0 || parts > whole || self.each(gpus).any(|nodes| nodes % wanted >= rest))
    }

    /// The most free GPUs in any group. Linear in the groups.
    pub(super) fn most_gpus(&self) -> u32 {
        let free = (0..self.groups()).map(|group| {
            self.row(group).iter().zip(0..).map(|(nodes, gpus)| u32::from(*nodes) * gpus).sum()
        });
        free.max().unwrap_or(0)
    }

    /// True if both have the same counts, ignoring groups that have become empty.
    pub(super) fn is_equivalent(&self, other: &Self) -> bool {
        let mut one = self.clone();
        let mut other = other.clone();
        one.settle();
        other.settle();
        (0..one.width.max(other.width)).all(|gpus| {
            let of_one = one.each(gpus).enumerate().filter(|(_, nodes)| *nodes > 0);
            of_one.eq(other.each(gpus).enumerate().filter(|(_, nodes)| *nodes > 0))
                && one.with_nodes(gpus, 1).eq(other.with_nodes(gpus, 1))
                && one.largest(gpus) == other.largest(gpus)
        })
    }
}
