//! CPU and memory beside GPUs that change hands. A GPU that is granted carries its part of its node's;
//! what the GPUs of one home carry on a node is one pool for all of its guests there.
//!
//! ```text
//!   node:  CPU ÷ GPUs = share          home's pool = shares of its granted GPUs there
//!   ├── own jobs: what they ask        ≥ what its guests there ask
//!   └── pools of homes
//! ```
//!
//! # Invariants
//! * Own jobs' requests and the shares of granted GPUs are together no more than a node has.
//! * The requests of a home's guests are no more than its pool.

use specs::id::{NodeId, SiteId};
use specs::wire::peer::Slot;

use super::fits;
use crate::state::cpu_memory::CpuMemory;
use crate::state::index::BesideKey;
use crate::state::{BorrowedGrantKey, Gpu, Grant, Node, State};

/// CPU and memory that are left on a node beside own jobs and granted GPUs; nothing of a node that a job
/// has for itself.
pub(crate) fn left(state: &State, node: &Node) -> CpuMemory {
    if node.alone.is_some() {
        return CpuMemory::default();
    }
    CpuMemory::of_node(&node.facts).minus(fits::promised(state, &node.id))
}

/// At the host: what one GPU of the node carries when it is granted.
pub(crate) fn share(node: &Node) -> CpuMemory {
    let all = CpuMemory::of_node(&node.facts);
    let part = |all: u64| all.checked_div(node.gpus.len() as u64).unwrap_or(0);
    CpuMemory { cpu_milli: part(all.cpu_milli), memory_mib: part(all.memory_mib) }
}

/// At the host: what those of the node's GPUs carry that are granted and that `which` picks.
pub(crate) fn carried(node: &Node, which: impl Fn(&Gpu) -> bool) -> CpuMemory {
    let carrying = node.gpus.iter().filter(|gpu| gpu.grant.is_some() && gpu.carries && which(gpu));
    share(node).times(carrying.count())
}

/// At the host: what the home's grants carry on the node.
pub(crate) fn granted(state: &State, home: &SiteId, node: &NodeId) -> CpuMemory {
    let is_of_home = |gpu: &Gpu| {
        gpu.grant.and_then(|id| state.grants.get(&id)).is_some_and(|grant| grant.home == *home)
    };
    state.nodes.get(node).map(|node| carried(node, is_of_home)).unwrap_or_default()
}

/// At the host: what the home's guests on the node ask for.
pub(crate) fn used(state: &State, home: &SiteId, node: &NodeId) -> CpuMemory {
    let guests = state.leases_of(node).filter(|lease| lease.home == *home);
    guests.fold(CpuMemory::default(), |sum, lease| sum.plus(CpuMemory::asked(&lease.spec.needs)))
}

/// At the host: whether guests use what the grant carries.
pub(crate) fn is_needed(state: &State, grant: &Grant) -> bool {
    grant.slots.iter().any(|slot| {
        let Some(node) = state.nodes.get(&slot.node) else { return false };
        let own = carried(node, |gpu| gpu.grant == Some(grant.id));
        let rest = granted(state, &grant.home, &slot.node).minus(own);
        !rest.covers(used(state, &grant.home, &slot.node))
    })
}

/// At the home: what may be drawn on at the host carries so much on the node.
pub(crate) fn held(state: &State, host: &SiteId, node: &NodeId) -> CpuMemory {
    let open = state.held_at(host).filter(|(_, held)| !held.recalled && !held.returned);
    sum(open.flat_map(|(_, held)| &held.slots).filter(|slot| slot.node == *node))
}

/// The sum over the slots.
fn sum<'a>(slots: impl Iterator<Item = &'a Slot>) -> CpuMemory {
    slots.fold(CpuMemory::default(), |sum, slot| sum.plus(CpuMemory::told(slot)))
}

/// At the home: what its loans on the host's node ask for.
pub(crate) fn drawn(state: &State, host: &SiteId, node: &NodeId) -> CpuMemory {
    let key = BesideKey { host: host.clone(), node: node.clone() };
    state.beside.get(&key).copied().unwrap_or_default()
}

/// At the home: whether loans on the nodes of a grant ask for more than the others that are held there
/// carry.
pub(crate) fn is_drawn(state: &State, key: &BorrowedGrantKey) -> bool {
    let Some(grant) = state.held.get(key) else { return false };
    let is_short = |slot: &Slot| {
        let used = drawn(state, &key.host, &slot.node);
        let others = state.held_at(&key.host).filter(|(id, it)| *id != key.grant && !it.returned);
        let slots = others.flat_map(|(_, held)| &held.slots).filter(|it| it.node == slot.node);
        used != CpuMemory::default() && !sum(slots).covers(used)
    };
    grant.slots.iter().any(is_short)
}
