//! Nodes that leave a site: what was promised of them ends with them, and they count for nothing.
//!
//! A node that comes back under its name is enrolled anew, and its first life has a higher number than
//! any that was known. It is still reserved for whom it was: machines are installed anew in such windows.

use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::{LeaseId, NodeId};
use specs::job::OnPartition;
use specs::version::ClusterVersion;

use super::effect::{Effect, Effects, sync_homes};
use super::{burn_in, eviction, lease, peering, rename_node};
use crate::command::{RemoveNode, Reply};
use crate::state::{Lease, Node, State, index};

/// True if a silent node says nothing about the way to it: it is drained or has left, and nothing is there any more.
pub(crate) fn is_retired(state: &State, id: &NodeId) -> bool {
    let is_away = |node: &Node| node.draining || eviction::leaves(node);
    state.nodes.get(id).is_some_and(is_away) && state.leases_of(id).next().is_none()
}

/// All or nothing: a node on which something runs stays, unless that is to be given up.
pub(crate) fn remove(state: &mut State, fx: &mut Effects, it: &RemoveNode) -> Reply {
    if state.version < ClusterVersion::ENDINGS {
        return Reply::NoOp("the site's version removes no nodes");
    }
    if !state.nodes.contains(&it.node) {
        return Reply::NoOp("there is no such node");
    }
    let leases = state.leases_of(&it.node).count();
    // Heard again meanwhile, it runs on.
    let suspicion = state.nodes.get(&it.node).and_then(|node| node.suspicion);
    if leases > 0 && (suspicion.is_none() || it.suspicion != suspicion) {
        let fault = in_use(&it.node, leases);
        let hint = "it was heard again: `federation node drain` it first, and wait";
        return Reply::Refused(if it.suspicion.is_some() { fault.with_hint(hint) } else { fault });
    }
    let detail = "its node was taken out of the site";
    lease::lose_parts(state, fx, &it.node, detail, it.at, |_, _| true);
    // Nobody will tell any more how it ended.
    let lapsed: Vec<LeaseId> = state.lapsed_of(&it.node).map(|lease| lease.id).collect();
    for lease in lapsed {
        lease::forget_lapsed(state, lease);
    }
    give_up_gpus(state, fx, &it.node);
    state.agreed.nodes.remove(&it.node);
    state.agreed.reboots.remove(&it.node);
    rename_node::forget_old_name(state, &it.node);
    fx.insert(Effect::Plan);
    Reply::Done
}

#[must_use]
pub fn in_use(node: &NodeId, leases: usize) -> Fault {
    let message = alloc::format!("{node} still has {leases} jobs");
    let hint = alloc::format!(
        "`federation node drain {node} --wait` first; if its machine is gone for good, add --force"
    );
    Fault::new(FaultCode::Conflict, message).with_hint(hint)
}

/// Why what a node has cannot be given up by time: some of its jobs run on for as long as their machine does.
#[must_use]
pub fn waits_there(state: &State, id: &NodeId) -> Option<Fault> {
    let runs = |lease: &&Lease| lease.part(id).is_some_and(|part| part.outcome.is_none());
    let waits = |lease: &&Lease| lease.spec.on_partition == OnPartition::Wait && runs(lease);
    let count = state.leases_of(id).filter(waits).count();
    let message = alloc::format!(
        "{id} has {count} jobs that run on until they end, as their spec.onPartition says"
    );
    let hint =
        alloc::format!("is its machine off? `federation node fence {id} --is-off`, then again");
    (count > 0).then(|| Fault::new(FaultCode::Conflict, message).with_hint(hint))
}

fn give_up_gpus(state: &mut State, fx: &mut Effects, id: &NodeId) {
    sync_homes(state, fx, id);
    let Some(node) = state.agreed.nodes.get_mut(id) else { return };
    let count = index::count_gpus(node);
    let gpus = core::mem::take(&mut node.gpus);
    let absent = core::mem::take(&mut node.absent);
    burn_in::leave(state, id, gpus, absent, &[]);
    state.gpus = state.gpus.saturating_sub(count);
    leave_grants(state, fx, id);
}

/// Removes a node from all grants. None of its GPUs may be marked as granted.
pub(super) fn leave_grants(state: &mut State, fx: &mut Effects, id: &NodeId) {
    peering::host::shrink_grants(state, fx, id);
    let granted = state.grants.values().filter(|grant| grant.slots.iter().any(|it| it.node == *id));
    let granted: Vec<_> = granted.map(|grant| grant.id).collect();
    for grant in granted {
        if let Some(grant) = state.agreed.grants.get_mut(&grant) {
            grant.slots.retain(|slot| slot.node != *id);
        }
    }
}

impl Node {
    /// The operator who drains it, since when and why; nothing of a node that is in use.
    #[must_use]
    pub fn drain_words(&self) -> alloc::string::String {
        match &self.drained {
            Some(note) if note.why.is_empty() => alloc::format!("drained by {}", note.by),
            Some(note) => alloc::format!("drained by {}: {}", note.by, note.why),
            None => alloc::string::String::new(),
        }
    }
}
