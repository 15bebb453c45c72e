//! The removal of nodes. Their leases and grants end, and they no longer count as capacity.
//!
//! A node that returns under the same name is enrolled again, with a higher incarnation than any
//! before. It stays in its reservations, because machines are reinstalled during such windows.

use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::{LeaseId, NodeId};
use specs::job::OnPartition;
use specs::released::reason;
use specs::unit::Timestamp;
use specs::version::ClusterVersion;

use super::access::machines;
use super::effect::{Effect, Effects, sync_homes};
use super::files::waits;
use super::{burn_in, eviction, lease, peering, rename_node};
use crate::command::{RemoveNode, Reply};
use crate::state::{Node, State, index};

/// True if the node's silence says nothing about the network: it is drained or has left, and has no
/// leases. A cluster ends its temporary nodes at any time.
pub fn is_retired(state: &State, id: &NodeId) -> bool {
    if state.nodes.get(id).is_some_and(Node::is_temporary) {
        return true;
    }
    let is_away = state.nodes.get(id).is_some_and(|node| node.draining || eviction::leaves(node));
    is_away && state.leases_of(id).next().is_none()
}

/// All or nothing: a node with leases stays, unless the command names its current suspicion.
pub(crate) fn remove(state: &mut State, fx: &mut Effects, command: &RemoveNode) -> Reply {
    if state.version < ClusterVersion::ENDINGS {
        return Reply::NoOp("the site's version removes no nodes");
    }
    if !state.nodes.contains(&command.node) {
        return Reply::NoOp("there is no such node");
    }
    let leases = state.leases_of(&command.node).count();
    // If the node has reported since, its attempts are still running.
    let suspicion = state.nodes.get(&command.node).and_then(|node| node.suspicion);
    if leases > 0 && (suspicion.is_none() || command.suspicion != suspicion) {
        let fault = in_use(&command.node, leases);
        let hint = "it was heard again: `federation node drain` it first, and wait";
        return Reply::Refused(if command.suspicion.is_some() {
            fault.with_hint(hint)
        } else {
            fault
        });
    }
    let requests = state.requests_at(&command.node).count();
    if requests > 0 && !state.revoked_nodes.contains(&command.node) {
        let engine = &command.node;
        let fault = Fault::new(
            FaultCode::Conflict,
            alloc::format!("{engine} still has {requests} requests"),
        );
        return Reply::Refused(fault.with_hint(alloc::format!(
            "`federation node drain {engine}` first, and wait until its jobs have ended"
        )));
    }
    // A forced removal revokes the node first.
    if !state.revoked_nodes.contains(&command.node)
        && let Err(fault) = waits::check_delivered(state, &command.node)
    {
        return Reply::Refused(fault);
    }
    remove_unchecked(state, fx, &command.node, command.at);
    Reply::Done
}

/// Removes a node. The caller has checked that no attempt can be running there.
pub(super) fn remove_unchecked(state: &mut State, fx: &mut Effects, id: &NodeId, at: Timestamp) {
    let detail = reason::NODE_REMOVED;
    lease::lose_parts(state, fx, id, detail, at, |_, _| true);
    // The ends of its lapsed leases can no longer be reported.
    let lapsed: Vec<LeaseId> = state.lapsed_of(id).map(|lease| lease.id).collect();
    for lease in lapsed {
        lease::forget_lapsed(state, lease);
    }
    give_up_gpus(state, fx, id);
    let node = state.agreed.nodes.take(id);
    state.agreed.engines.remove(id);
    state.agreed.reboots.remove(id);
    rename_node::forget_old_name(state, id);
    if node.is_some_and(|node| node.is_temporary()) {
        machines::handle_temporary_node_removed(state, id);
    } else {
        machines::handle_node_removed(state, fx, id);
    }
    fx.insert(Effect::Plan);
}

#[must_use]
pub fn in_use(node: &NodeId, leases: usize) -> Fault {
    let message = alloc::format!("{node} still has {leases} jobs");
    let hint = alloc::format!(
        "`federation node drain {node} --wait` first; if its machine is gone for good, add --force"
    );
    Fault::new(FaultCode::Conflict, message).with_hint(hint)
}

/// Refuses to reclaim a node after a timeout if some of its jobs run for as long as the machine
/// does.
#[must_use]
pub fn waits_there(state: &State, id: &NodeId) -> Option<Fault> {
    let waiting = state.leases_of(id).filter(|lease| lease.spec.on_partition == OnPartition::Wait);
    let count =
        waiting.filter(|lease| lease.part(id).is_some_and(|part| part.outcome.is_none())).count();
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
    burn_in::end_incarnation(state, id, gpus, absent, &[]);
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
    /// The operator who drained it, and why; empty for a node in service.
    #[must_use]
    pub fn describe_drain(&self) -> alloc::string::String {
        match &self.drained {
            Some(note) if note.why.is_empty() => alloc::format!("drained by {}", note.by),
            Some(note) => alloc::format!("drained by {}: {}", note.by, note.why),
            None => alloc::string::String::new(),
        }
    }
}
