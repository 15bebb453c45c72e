//! What room on each node would cost, for rules that evict.
//!
//! On a node, jobs are evicted in the order of their standing, the highest first, until there is
//! room. So the room for a number of GPUs has one price on each node, and a waiting job may have it
//! if its claim is below the lowest standing among those who would go. A tree over the nodes finds
//! the cheapest for a claim without a look at all of them.

use std::collections::{BTreeMap, BTreeSet};

/// GPUs of the gangs that are evicted, and GPUs that are left over on the node.
pub(super) type EvictionPrice = (u32, u32);

/// A running job on a node, which may be evicted.
#[derive(Debug, Clone, Copy)]
pub(super) struct Seat {
    /// Only a claim below it evicts the job.
    pub(super) standing: u64,
    /// GPUs on this node, and of the whole gang.
    pub(super) here: u32,
    pub(super) gang: u32,
}

/// A node, or all nodes below a place in the tree: the highest standing, the lowest price.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Slot {
    standing: u64,
    price: EvictionPrice,
}

/// No claim is below a standing of zero.
const NONE: Slot = Slot { standing: 0, price: (u32::MAX, u32::MAX) };

/// Prices of room for one number of GPUs. The root is slot 1, and slot `n` has `2n` and `2n + 1`
/// below it.
#[derive(Debug)]
struct Tree {
    leaves: usize,
    slots: Vec<Slot>,
}

impl Tree {
    fn new(nodes: usize, slot: Slot) -> Self {
        let leaves = nodes.next_power_of_two();
        let mut slots = vec![NONE; 2 * leaves];
        slots[leaves..leaves + nodes].fill(slot);
        let mut tree = Self { leaves, slots };
        for at in (1..leaves).rev() {
            tree.slots[at] = tree.both(at);
        }
        tree
    }

    fn both(&self, at: usize) -> Slot {
        let left = self.slots[2 * at];
        let right = self.slots[2 * at + 1];
        Slot { standing: left.standing.max(right.standing), price: left.price.min(right.price) }
    }

    fn set(&mut self, node: usize, slot: Slot) {
        let mut at = self.leaves + node;
        self.slots[at] = slot;
        while at > 1 {
            at /= 2;
            let both = self.both(at);
            if self.slots[at] == both {
                break;
            }
            self.slots[at] = both;
        }
    }

    /// How many nodes have room for the claim, counted up to `most`.
    fn count(&self, at: usize, claim: u64, most: u32) -> u32 {
        if most == 0 || self.slots[at].standing <= claim {
            return 0;
        }
        if at >= self.leaves {
            return 1;
        }
        let left = self.count(2 * at, claim, most);
        left + self.count(2 * at + 1, claim, most - left)
    }

    /// Puts into `best` the cheapest node, and of several the first, if it is cheaper.
    fn cheapest(
        &self,
        at: usize,
        claim: u64,
        apart: &BTreeSet<u32>,
        best: &mut Option<(EvictionPrice, u32)>,
    ) {
        let slot = self.slots[at];
        if slot.standing <= claim || best.is_some_and(|(price, _)| slot.price >= price) {
            return;
        }
        if at < self.leaves {
            self.cheapest(2 * at, claim, apart, best);
            self.cheapest(2 * at + 1, claim, apart, best);
            return;
        }
        let node = u32::try_from(at - self.leaves).unwrap_or(u32::MAX);
        if !apart.contains(&node) {
            *best = Some((slot.price, node));
        }
    }
}

/// Prices on all nodes, for each number of GPUs that a gang asks of one.
#[derive(Debug)]
pub(super) struct Room {
    per_node: u32,
    trees: BTreeMap<u32, Tree>,
}

impl Room {
    /// Empty nodes, for gangs of those sizes.
    pub(super) fn new(nodes: u32, per_node: u32, gangs: impl Iterator<Item = u32>) -> Self {
        let mut wants = BTreeSet::new();
        for gpus in gangs {
            wants.insert(gpus.min(per_node));
            wants.insert(gpus % per_node);
        }
        wants.remove(&0);
        let tree = |want: u32| {
            let slot = Slot { standing: u64::MAX, price: (0, per_node - want) };
            (want, Tree::new(nodes as usize, slot))
        };
        Self { per_node, trees: wants.into_iter().map(tree).collect() }
    }

    /// The node has that many GPUs free, and these jobs, in the order in which they would go.
    pub(super) fn set(&mut self, node: u32, mut free: u32, mut seats: impl Iterator<Item = Seat>) {
        let mut standing = u64::MAX;
        let mut cost = 0u32;
        for (&want, tree) in &mut self.trees {
            let mut slot = NONE;
            loop {
                if free >= want {
                    slot = Slot { standing, price: (cost, free - want) };
                    break;
                }
                let Some(seat) = seats.next() else { break };
                free += seat.here;
                cost = cost.saturating_add(seat.gang);
                standing = standing.min(seat.standing);
            }
            tree.set(node as usize, slot);
        }
    }

    /// True if a gang with that claim would find a place.
    pub(super) fn has(&self, gpus: u32, claim: u64) -> bool {
        let whole = gpus / self.per_node;
        let rest = gpus % self.per_node;
        let count = |want: u32, most: u32| {
            most == 0 || self.trees.get(&want).is_some_and(|it| it.count(1, claim, most) == most)
        };
        let with_rest = if rest == 0 { 0 } else { whole + 1 };
        count(self.per_node, whole) && count(rest, with_rest)
    }

    /// The node on which room for that many GPUs costs least, but for those `apart`.
    pub(super) fn cheapest(
        &self,
        want: u32,
        claim: u64,
        apart: &BTreeSet<u32>,
    ) -> Option<(EvictionPrice, u32)> {
        let mut best = None;
        self.trees.get(&want)?.cheapest(1, claim, apart, &mut best);
        best
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Jobs that go in this order, each with its standing, on nodes of 8 GPUs.
    fn room(nodes: &[&[(u64, u32)]]) -> Room {
        let mut room = Room::new(u32::try_from(nodes.len()).unwrap(), 8, [3, 8, 20].into_iter());
        for (node, jobs) in (0..).zip(nodes) {
            let free = 8 - jobs.iter().map(|(_, gpus)| gpus).sum::<u32>();
            let seats = jobs.iter().map(|&(standing, here)| Seat { standing, here, gang: here });
            room.set(node, free, seats);
        }
        room
    }

    #[test]
    fn the_cheapest_node_is_the_first_with_the_lowest_price_for_the_claim() {
        let room = room(&[&[(9, 8)], &[(7, 4), (2, 4)], &[(5, 3), (1, 5)], &[(5, 3), (1, 5)]]);
        let cheapest = |want, claim| room.cheapest(want, claim, &BTreeSet::new());
        assert_eq!(cheapest(3, 0), Some(((3, 0), 2)));
        assert_eq!(cheapest(3, 5), Some(((4, 1), 1)));
        assert_eq!(cheapest(3, 7), Some(((8, 5), 0)));
        assert_eq!(cheapest(3, 9), None);
        assert_eq!(room.cheapest(3, 0, &[2].into()), Some(((3, 0), 3)));
        assert_eq!(cheapest(8, 1), Some(((8, 0), 0)));
    }

    #[test]
    fn a_gang_needs_whole_nodes_and_one_more_for_the_rest() {
        let room = room(&[&[(9, 8)], &[(7, 4), (3, 4)], &[(5, 4), (0, 4)]]);
        assert!(room.has(20, 2) && !room.has(20, 3) && room.has(8, 3) && !room.has(8, 9));
        assert!(room.has(3, 8) && !room.has(3, 9));
    }
}
