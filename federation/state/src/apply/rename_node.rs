//! Renames of nodes.
//!
//! The record moves to the new name at once, with its GPUs' health, its drain and its reservations.
//! The site then refuses the agent's reports, and the agent asks for a certificate with the new
//! name.
//!
//! # Invariants
//! * A renamed node has no lease, and takes none until its agent has registered under the new name.
//! * Until then no other node can get the old name.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use specs::codec::Blob;
use specs::fault::{Fault, FaultCode};
use specs::id::{Incarnation, NodeId, ReservationName};
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::agent::NodeTrouble;

use super::access::machines;
use super::effect::{Effect, Effects, sync_homes};
use super::files::waits;
use super::remove_node;
use crate::command::{RenameNode, Reply};
use crate::rules::reservation::of_node;
use crate::state::{State, Token, TokenKind};

pub(crate) fn rename(state: &mut State, fx: &mut Effects, command: &RenameNode) -> Reply {
    if state.version < ClusterVersion::WORKFLOWS {
        return Reply::NoOp("the site's version renames no nodes");
    }
    if state.nodes.get(&command.node).is_some_and(|node| !node.is_permanent()) {
        let message = "an engine or a temporary node cannot be renamed";
        return Reply::Refused(Fault::new(FaultCode::Conflict, message));
    }
    if let Err(fault) =
        check_idle(state, &command.node).and_then(|()| check_free(state, &command.name))
    {
        return Reply::Refused(fault);
    }
    release_gpus(state, fx, &command.node);
    move_reservations(state, command);
    let Some(mut node) = state.nodes.get(&command.node).cloned() else {
        return Reply::NoOp("there is no such node");
    };
    node.id = command.name.clone();
    node.before = command.before.max(node.incarnation);
    // No agent reports this cause, so its first report replaces the trouble.
    node.trouble = Some(Box::new(NodeTrouble {
        cause_number: 0,
        why: format!(
            "renamed from {}; its agent has not reported under the new name",
            command.node
        ),
        restarts: false,
        leaves: false,
    }));
    node.history.0.trouble_since = command.at;
    node.history.0.renamed_in = state.revision;
    state.agreed.nodes.remove(&command.node);
    state.agreed.nodes.insert(command.name.clone(), node);
    state.agreed.renames.insert(command.node.clone(), command.name.clone());
    machines::handle_node_renamed(state, &command.node, &command.name);
    state.agreed.tokens.insert(command.enrolment, enrolment_record(command));
    fx.insert(Effect::SyncNode(command.node.clone()));
    fx.insert(Effect::Plan);
    Reply::Done
}

fn conflict(message: String, hint: impl Into<String>) -> Result<(), Fault> {
    Err(Fault::new(FaultCode::Conflict, message).with_hint(hint))
}

fn check_idle(state: &State, id: &NodeId) -> Result<(), Fault> {
    let Some(node) = state.nodes.get(id) else {
        let fault = Fault::new(FaultCode::NotFound, format!("there is no node {id}"));
        return Err(fault.with_hint("see `federation node ls`"));
    };
    machines::check_not_revoked(state, id)?;
    if state.recovering.is_some() {
        let message = "the site recovers from a restore, and does not know yet what runs".into();
        return conflict(message, "`federation site ls` shows when the recovery ends");
    }
    if node.incarnation == Incarnation(0) {
        let message = format!("the agent of {id} has never reported");
        return conflict(message, "start it first, or remove the node and enrol the other name");
    }
    if state.renames.values().any(|name| name == id) {
        let message = format!("the last rename of {id} is not complete");
        return conflict(message, "start or upgrade its agent");
    }
    if state.reboots.contains(id) {
        let hint = format!("wait for it, or cancel it: `federation node resume {id}`");
        return conflict(format!("{id} has a pending reboot"), hint);
    }
    let jobs = state.leases_of(id).count();
    if jobs > 0 {
        let hint = format!("run `federation node drain {id} --wait` first");
        return conflict(format!("{id} still has {jobs} jobs"), hint);
    }
    if state.lapsed_of(id).next().is_some() {
        let message = format!("{id} has not reported how its last jobs ended");
        return conflict(message, "start its agent first");
    }
    waits::check_delivered(state, id)
}

fn check_free(state: &State, name: &NodeId) -> Result<(), Fault> {
    if state.nodes.contains(name) {
        return conflict(format!("a node named {name} exists"), "rename or remove that node first");
    }
    if let Some((reservation, _)) = of_node(state, name).next() {
        let message = format!("the reservation {reservation} includes a removed node named {name}");
        return conflict(message, "delete the reservation first");
    }
    check_released(state, name)
}

/// Refuses a name that the agent of a renamed node still uses, or whose removal is pending.
pub(super) fn check_released(state: &State, name: &NodeId) -> Result<(), Fault> {
    machines::check_not_revoked(state, name)?;
    let Some(new) = state.renames.get(name) else { return Ok(()) };
    let message = format!("{name} was renamed to {new}, and its agent still uses the old name");
    conflict(message, format!("start or upgrade that agent, or run `federation node rm {new}`"))
}

/// Ends the grants and burn-in permits of the node's GPUs: both refer to the old name.
fn release_gpus(state: &mut State, fx: &mut Effects, id: &NodeId) {
    sync_homes(state, fx, id);
    let Some(node) = state.agreed.nodes.get_mut(id) else { return };
    for gpu in &mut node.gpus {
        gpu.grant = None;
        gpu.carries = false;
        gpu.permit = None;
        state.permits.remove(&(id.clone(), gpu.info.index));
    }
    remove_node::leave_grants(state, fx, id);
}

fn move_reservations(state: &mut State, command: &RenameNode) {
    let names: Vec<ReservationName> =
        of_node(state, &command.node).map(|(name, _)| name.clone()).collect();
    for name in names {
        let Some(reservation) = state.agreed.reservations.get_mut(&name) else { continue };
        reservation.nodes.retain(|node| *node != command.node);
        reservation.nodes.push(command.name.clone());
        reservation.nodes.sort();
        state.reserved.remove(&(command.node.clone(), name.clone()));
        state.reserved.insert((command.name.clone(), name), ());
    }
}

/// A used token for the new name. A later enrolment under that name then starts at a higher
/// incarnation than this machine has.
fn enrolment_record(command: &RenameNode) -> Token {
    Token {
        kind: TokenKind::Enrol,
        key: Blob::default(),
        bound: command.name.as_str().into(),
        expires_at: Timestamp(0),
        used_by: Blob(command.node.as_str().into()),
        nodes_max: 0,
        nodes: 0,
        sponsor: None,
    }
}

/// Releases the old name of a node that has registered under its new one, or was removed.
pub(super) fn forget_old_name(state: &mut State, node: &NodeId) {
    let old = state.renames.iter().find(|(_, new)| *new == node).map(|(old, _)| old.clone());
    if let Some(old) = old {
        state.agreed.renames.remove(&old);
    }
}
