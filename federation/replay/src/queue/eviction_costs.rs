//! An index of the cost of freeing GPUs on each node, for policies that evict.
//!
//! The jobs on a node are evicted in the order of their standing, the highest first, until enough
//! GPUs are free. So a number of GPUs has one cost on each node, and a waiting job may have them if
//! its claim is below the lowest standing of the victims. A segment tree over the nodes finds the
//! cheapest node for a claim without visiting all nodes.

use std::collections::{BTreeMap, BTreeSet};

/// The cost of freeing GPUs on one node. Lower is better.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct EvictionCost {
    /// GPUs of the evicted gangs, on all of their nodes.
    pub(super) evicted_gpus: u32,
    /// GPUs that remain free on the node.
    pub(super) spare_gpus: u32,
}

/// A running job that may be evicted from a node.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Victim {
    pub(super) id: u32,
    /// Only a lower claim evicts the job.
    pub(super) standing: u64,
    pub(super) tie_break: u64,
    /// Its GPUs on this node.
    pub(super) node_gpus: u32,
    /// The GPUs of the whole gang.
    pub(super) gpus: u32,
}

/// The highest standing and the lowest cost among the nodes of a subtree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Slot {
    standing: u64,
    cost: EvictionCost,
}

/// No claim is below a standing of zero.
const UNAVAILABLE: Slot =
    Slot { standing: 0, cost: EvictionCost { evicted_gpus: u32::MAX, spare_gpus: u32::MAX } };

/// The costs for one number of GPUs. The root is slot 1; slot `n` has children `2n` and `2n + 1`.
#[derive(Debug)]
struct SegmentTree {
    leaves: usize,
    slots: Vec<Slot>,
}

impl SegmentTree {
    fn new(nodes: usize, slot: Slot) -> Self {
        let leaves = nodes.next_power_of_two();
        let mut slots = vec![UNAVAILABLE; 2 * leaves];
        slots[leaves..leaves + nodes].fill(slot);
        let mut tree = Self { leaves, slots };
        for at in (1..leaves).rev() {
            tree.slots[at] = tree.merge_children(at);
        }
        tree
    }

    fn merge_children(&self, at: usize) -> Slot {
        let left = self.slots[2 * at];
        let right = self.slots[2 * at + 1];
        Slot { standing: left.standing.max(right.standing), cost: left.cost.min(right.cost) }
    }

    fn set(&mut self, node: usize, slot: Slot) {
        let mut at = self.leaves + node;
        self.slots[at] = slot;
        while at > 1 {
            at /= 2;
            let merged = self.merge_children(at);
            if self.slots[at] == merged {
                break;
            }
            self.slots[at] = merged;
        }
    }

    /// Counts the nodes in the subtree `at` that are available to the claim, up to `limit`.
    fn count(&self, at: usize, claim: u64, limit: u32) -> u32 {
        if limit == 0 || self.slots[at].standing <= claim {
            return 0;
        }
        if at >= self.leaves {
            return 1;
        }
        let left = self.count(2 * at, claim, limit);
        left + self.count(2 * at + 1, claim, limit - left)
    }

    /// Replaces `best` by the first of the cheapest nodes in the subtree `at`, if that is cheaper.
    fn cheapest(
        &self,
        at: usize,
        claim: u64,
        excluded: &BTreeSet<u32>,
        best: &mut Option<(EvictionCost, u32)>,
    ) {
        let slot = self.slots[at];
        if slot.standing <= claim || best.is_some_and(|(cost, _)| slot.cost >= cost) {
            return;
        }
        if at < self.leaves {
            self.cheapest(2 * at, claim, excluded, best);
            self.cheapest(2 * at + 1, claim, excluded, best);
            return;
        }
        let node = u32::try_from(at - self.leaves).unwrap_or(u32::MAX);
        if !excluded.contains(&node) {
            *best = Some((slot.cost, node));
        }
    }
}

/// The costs on all nodes, for each number of GPUs that a gang requests on one node.
#[derive(Debug)]
pub(super) struct EvictionCosts {
    per_node: u32,
    trees: BTreeMap<u32, SegmentTree>,
}

impl EvictionCosts {
    /// The costs on empty nodes, for gangs of the given sizes.
    pub(super) fn new(nodes: u32, per_node: u32, gangs: impl Iterator<Item = u32>) -> Self {
        let mut trees = BTreeMap::new();
        for want in gangs.flat_map(|gpus| [gpus.min(per_node), gpus % per_node]) {
            if want > 0 {
                let cost = EvictionCost { evicted_gpus: 0, spare_gpus: per_node - want };
                let slot = Slot { standing: u64::MAX, cost };
                trees.entry(want).or_insert_with(|| SegmentTree::new(nodes as usize, slot));
            }
        }
        Self { per_node, trees }
    }

    /// Updates a node from its free GPUs and its victims in the order of eviction.
    pub(super) fn set(
        &mut self,
        node: u32,
        mut free: u32,
        mut victims: impl Iterator<Item = Victim>,
    ) {
        let mut standing = u64::MAX;
        let mut evicted_gpus = 0u32;
        for (&want, tree) in &mut self.trees {
            while free < want
                && let Some(victim) = victims.next()
            {
                free += victim.node_gpus;
                evicted_gpus = evicted_gpus.saturating_add(victim.gpus);
                standing = standing.min(victim.standing);
            }
            let slot = match free.checked_sub(want) {
                Some(spare_gpus) => {
                    Slot { standing, cost: EvictionCost { evicted_gpus, spare_gpus } }
                }
                None => UNAVAILABLE,
            };
            tree.set(node as usize, slot);
        }
    }

    /// True if a gang with this claim can be placed.
    pub(super) fn fits(&self, gpus: u32, claim: u64) -> bool {
        let whole = gpus / self.per_node;
        let rest = gpus % self.per_node;
        self.has_nodes(whole, self.per_node, claim)
            && (rest == 0 || self.has_nodes(whole + 1, rest, claim))
    }

    /// True if `want` GPUs are available to the claim on at least `nodes` nodes.
    fn has_nodes(&self, nodes: u32, want: u32, claim: u64) -> bool {
        nodes == 0 || self.trees.get(&want).is_some_and(|tree| tree.count(1, claim, nodes) == nodes)
    }

    /// The node on which `want` GPUs cost least, apart from the `excluded` nodes.
    pub(super) fn cheapest(
        &self,
        want: u32,
        claim: u64,
        excluded: &BTreeSet<u32>,
    ) -> Option<(EvictionCost, u32)> {
        let mut best = None;
        self.trees.get(&want)?.cheapest(1, claim, excluded, &mut best);
        best
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes of 8 GPUs with jobs of the given standing and GPUs, in the order of eviction.
    fn costs(nodes: &[&[(u64, u32)]]) -> EvictionCosts {
        let count = u32::try_from(nodes.len()).unwrap();
        let mut costs = EvictionCosts::new(count, 8, [3, 8, 20].into_iter());
        for (node, jobs) in (0..).zip(nodes) {
            let free = 8 - jobs.iter().map(|(_, gpus)| gpus).sum::<u32>();
            let victims = jobs.iter().map(|&(standing, gpus)| Victim {
                standing,
                node_gpus: gpus,
                gpus,
                ..Victim::default()
            });
            costs.set(node, free, victims);
        }
        costs
    }

    fn cost(evicted_gpus: u32, spare_gpus: u32) -> EvictionCost {
        EvictionCost { evicted_gpus, spare_gpus }
    }

    #[test]
    fn the_first_node_with_the_lowest_cost_for_the_claim_is_chosen() {
        let costs = costs(&[&[(9, 8)], &[(7, 4), (2, 4)], &[(5, 3), (1, 5)], &[(5, 3), (1, 5)]]);
        let none = BTreeSet::new();
        assert_eq!(costs.cheapest(3, 0, &none), Some((cost(3, 0), 2)));
        assert_eq!(costs.cheapest(3, 5, &none), Some((cost(4, 1), 1)));
        assert_eq!(costs.cheapest(3, 7, &none), Some((cost(8, 5), 0)));
        assert_eq!(costs.cheapest(3, 9, &none), None);
        assert_eq!(costs.cheapest(3, 0, &[2].into()), Some((cost(3, 0), 3)));
        assert_eq!(costs.cheapest(8, 1, &none), Some((cost(8, 0), 0)));
    }

    #[test]
    fn a_gang_needs_whole_nodes_and_one_more_for_the_rest() {
        let costs = costs(&[&[(9, 8)], &[(7, 4), (3, 4)], &[(5, 4), (0, 4)]]);
        assert!(costs.fits(20, 2) && !costs.fits(20, 3) && costs.fits(8, 3) && !costs.fits(8, 9));
        assert!(costs.fits(3, 8) && !costs.fits(3, 9));
    }
}
