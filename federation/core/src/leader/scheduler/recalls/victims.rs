//! Orders the sets of guests whose recall may make room on a node, by the work that is lost.

use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;

use federation_state::rules::fits;
use federation_state::state::{Lease, Node, State};
use specs::id::NodeId;
use specs::job::JobSpec;

/// A guest that may be recalled.
#[derive(Debug, Clone, Copy)]
pub(super) struct RecallCandidate<'a> {
    pub lease: &'a Lease,
    pub lost_work: u64,
}

/// Guests of one node.
#[derive(Debug, Clone, Default)]
pub(super) struct GuestSet<'a> {
    pub guests: Vec<RecallCandidate<'a>>,
    lost_work: u64,
}

impl<'a> GuestSet<'a> {
    fn with(mut self, guest: RecallCandidate<'a>) -> Self {
        self.lost_work = self.lost_work.saturating_add(guest.lost_work);
        self.guests.push(guest);
        self
    }
}

/// The cheapest first. Each node has up to two sets: the cheapest that frees enough GPUs, and all
/// its guests, for a job that needs more than GPUs.
pub(super) fn sets<'a>(
    view: &State,
    spec: &JobSpec,
    guests: &[RecallCandidate<'a>],
) -> Vec<GuestSet<'a>> {
    let mut by_node: BTreeMap<&NodeId, GuestSet<'a>> = BTreeMap::new();
    for guest in guests {
        // A shrinking guest also keeps the GPUs of the parts that have ended.
        let is_shrinking = guest.lease.stop.is_some();
        for part in guest.lease.parts.iter().filter(|part| is_shrinking || part.outcome.is_none()) {
            let set = by_node.entry(&part.node).or_default();
            *set = core::mem::take(set).with(*guest);
        }
    }
    let mut sets = Vec::new();
    for (id, all) in by_node {
        let Some(node) = view.nodes.get(id).filter(|node| node.is_usable()) else { continue };
        sets.extend(cheapest(view, spec, node, &all.guests));
        sets.push(all);
    }
    sets.sort_by_key(|set| (set.lost_work, set.guests.len()));
    sets
}

/// Solves the knapsack problem for the GPUs that the node lacks.
fn cheapest<'a>(
    view: &State,
    spec: &JobSpec,
    node: &Node,
    guests: &[RecallCandidate<'a>],
) -> Option<GuestSet<'a>> {
    let free = node.free().filter(|gpu| fits::may_take(view, spec, &gpu.info.class)).count();
    let wanted = usize::try_from(spec.gpus_per_node.0).ok()?;
    // With enough GPUs, the node lacks CPU or memory, which any guest may have.
    let missing = wanted.saturating_sub(free).max(1);
    let mut best: Vec<Option<GuestSet<'a>>> = vec![None; missing + 1];
    best[0] = Some(GuestSet::default());
    for guest in guests {
        let used = node.gpus.iter().filter(|gpu| gpu.lease == Some(guest.lease.id));
        let gpus = used.filter(|gpu| fits::may_take(view, spec, &gpu.info.class)).count();
        for freed in (1..=missing).rev().filter(|_| gpus > 0) {
            let Some(rest) = &best[freed.saturating_sub(gpus)] else { continue };
            let lost_work = rest.lost_work.saturating_add(guest.lost_work);
            if best[freed].as_ref().is_none_or(|known| lost_work < known.lost_work) {
                best[freed] = Some(rest.clone().with(*guest));
            }
        }
    }
    best.pop()?
}
