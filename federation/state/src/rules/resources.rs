//! The CPU and memory of granted GPUs. A granted GPU carries its share of the node's CPU and
//! memory. The shares of one home on a node form one pool for all of its guests there.
//!
//! ```text
//!   node:  CPU ÷ GPUs = share          home's pool = shares of its granted GPUs there
//!   ├── local jobs: their requests     ≥ the requests of its guests there
//!   └── pools of homes
//! ```
//!
//! # Invariants
//! * The requests of local jobs with GPUs plus the shares of granted GPUs do not exceed the node's
//!   capacity.
//! * The requests of a home's guests do not exceed its pool.

use specs::id::{NodeId, SiteId};
use specs::wire::peer::Slot;

use super::fits;
use crate::state::cpu_memory::CpuMemory;
use crate::state::index::BesideKey;
use crate::state::{BorrowedGrantKey, Gpu, Grant, Node, State};

/// The CPU and memory of a node that neither local jobs nor granted GPUs hold; zero while a job has
/// exclusive use of the node.
pub fn left(state: &State, node: &Node) -> CpuMemory {
    if node.alone.is_some() {
        return CpuMemory::default();
    }
    let requests = fits::requests(state, &node.id);
    CpuMemory::of_node(&node.facts).minus(requests.promised).minus(requests.cpu_jobs)
}

/// At the host: the share that one GPU of the node carries when it is granted.
pub fn share(node: &Node) -> CpuMemory {
    let all = CpuMemory::of_node(&node.facts);
    let gpus = node.gpus.len() as u64;
    CpuMemory {
        cpu_milli: all.cpu_milli.checked_div(gpus).unwrap_or(0),
        memory_mib: all.memory_mib.checked_div(gpus).unwrap_or(0),
    }
}

/// At the host: the total share of the node's granted GPUs that `which` selects.
pub fn carried(node: &Node, which: impl Fn(&Gpu) -> bool) -> CpuMemory {
    let carrying = node.gpus.iter().filter(|gpu| gpu.grant.is_some() && gpu.carries && which(gpu));
    share(node).times(carrying.count())
}

/// At the host: the home's pool on the node.
pub fn granted(state: &State, home: &SiteId, node: &NodeId) -> CpuMemory {
    let Some(node) = state.nodes.get(node) else { return CpuMemory::default() };
    carried(node, |gpu| {
        gpu.grant.and_then(|id| state.grants.get(&id)).is_some_and(|grant| grant.home == *home)
    })
}

/// At the host: the total request of the home's guests on the node.
pub fn used(state: &State, home: &SiteId, node: &NodeId) -> CpuMemory {
    let guests = state.leases_of(node).filter(|lease| lease.home == *home);
    guests.fold(CpuMemory::default(), |sum, lease| sum.plus(CpuMemory::asked(&lease.spec.needs)))
}

/// At the host: true if guests need the CPU or memory that the grant carries.
pub(crate) fn is_needed(state: &State, grant: &Grant) -> bool {
    grant.slots.iter().any(|slot| {
        let Some(node) = state.nodes.get(&slot.node) else { return false };
        let own = carried(node, |gpu| gpu.grant == Some(grant.id));
        let rest = granted(state, &grant.home, &slot.node).minus(own);
        !rest.covers(used(state, &grant.home, &slot.node))
    })
}

/// At the home: the CPU and memory that its open grants carry on the host's node.
pub(crate) fn held(state: &State, host: &SiteId, node: &NodeId) -> CpuMemory {
    let open = state.held_at(host).filter(|(_, held)| !held.recalled && !held.returned);
    sum(open.flat_map(|(_, held)| &held.slots).filter(|slot| slot.node == *node))
}

/// The sum over the slots.
fn sum<'a>(slots: impl Iterator<Item = &'a Slot>) -> CpuMemory {
    slots.fold(CpuMemory::default(), |sum, slot| sum.plus(CpuMemory::of_slot(slot)))
}

/// At the home: the total request of its loans on the host's node.
pub fn drawn(state: &State, host: &SiteId, node: &NodeId) -> CpuMemory {
    let key = BesideKey { host: host.clone(), node: node.clone() };
    state.beside.get(&key).copied().unwrap_or_default()
}

/// At the home: true if loans on the grant's nodes request more than the other grants there carry.
pub fn is_drawn(state: &State, key: &BorrowedGrantKey) -> bool {
    let Some(grant) = state.held.get(key) else { return false };
    grant.slots.iter().any(|slot| {
        let used = drawn(state, &key.host, &slot.node);
        let others = state.held_at(&key.host).filter(|(id, it)| *id != key.grant && !it.returned);
        let slots = others.flat_map(|(_, held)| &held.slots).filter(|it| it.node == slot.node);
        used != CpuMemory::default() && !sum(slots).covers(used)
    })
}
