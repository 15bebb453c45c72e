//! The keys of nodes and controllers, as these are replaced, renamed and removed.

use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::{ControllerId, KeyId, NodeId};
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::revocation::{Revoked, RevokedKey};

use super::{keys, revocations};
use crate::apply::effect::{Effect, Effects, sync_homes};
use crate::command::{Reply, RetireNodeKeys, RevokeController, RevokeNode};
use crate::state::access::{KeyHolder, KeyRecord};
use crate::state::table::Table;
use crate::state::{DrainNote, State};

/// The keys of the node that are older than `key`. There are none during a recovery, because a
/// removed machine may have been recorded after its successor.
#[must_use]
pub fn older_node_keys(state: &State, node: &NodeId, key: KeyId) -> Vec<KeyId> {
    if state.recovering.is_some() {
        return Vec::new();
    }
    let holder = KeyHolder::Node(node.clone());
    let Some(current) = state.keys.get(&key).filter(|record| record.holder == holder) else {
        return Vec::new();
    };
    let older = state.keys_of(&holder).filter(|(_, record)| record.added < current.added);
    older.map(|(key, _)| key).collect()
}

pub(crate) fn retire_node_keys(
    state: &mut State,
    fx: &mut Effects,
    command: &RetireNodeKeys,
) -> Reply {
    let older = older_node_keys(state, &command.node, command.key);
    if older.is_empty() {
        return Reply::NoOp("the node has no older key");
    }
    let subjects = older.into_iter().map(|key| Revoked::Key(RevokedKey { key })).collect();
    revocations::revoke(state, fx, subjects, None);
    Reply::Done
}

pub(crate) fn revoke_node(state: &mut State, fx: &mut Effects, command: &RevokeNode) -> Reply {
    let id = &command.node;
    if state.revoked_nodes.contains(id) {
        return Reply::NoOp("the node is revoked");
    }
    let Some(node) = state.agreed.nodes.get_mut(id) else {
        return Reply::NoOp("there is no such node");
    };
    node.draining = true;
    node.drained = Some(Box::new(DrainNote {
        by: "node rm".into(),
        why: "its key is revoked; it is removed when its leases have expired".into(),
        at: command.at,
        evicts_at: Timestamp(0),
    }));
    state.agreed.reboots.remove(id);
    revoke_node_keys(state, fx, id);
    state.agreed.revoked_nodes.insert(id.clone(), command.at);
    sync_homes(state, fx, id);
    fx.insert(Effect::Plan);
    Reply::Done
}

fn revoke_node_keys(state: &mut State, fx: &mut Effects, id: &NodeId) {
    let mut subjects = revocations::all_keys(state, &KeyHolder::Node(id.clone()));
    if subjects.is_empty() {
        subjects.push(Revoked::Node(id.clone()));
    }
    revocations::revoke(state, fx, subjects, None);
}

/// Revokes the keys of a node that has been removed.
pub(crate) fn handle_node_removed(state: &mut State, fx: &mut Effects, id: &NodeId) {
    if state.version >= ClusterVersion::USERS && !state.agreed.revoked_nodes.remove(id) {
        revoke_node_keys(state, fx, id);
    }
}

/// Deletes the keys of a temporary node. Its name is never used again, so they stay useless. The
/// revocation list never shrinks, and must not grow with each job.
pub(crate) fn handle_temporary_node_removed(state: &mut State, id: &NodeId) {
    state.agreed.revoked_nodes.remove(id);
    let holder = KeyHolder::Node(id.clone());
    let keys: Vec<KeyId> = state.keys_of(&holder).map(|(key, _)| key).collect();
    for key in keys {
        revocations::forget_key(state, key);
    }
}

/// Refuses to enrol, rename or resume a node whose removal is pending.
pub(crate) fn check_not_revoked(state: &State, id: &NodeId) -> Result<(), Fault> {
    if !state.revoked_nodes.contains(id) {
        return Ok(());
    }
    let message = format!("{id} is being removed, and its leases have not expired yet");
    let hint = format!("wait, or if its machine is off: `federation node fence {id} --is-off`");
    Err(Fault::new(FaultCode::Conflict, message).with_hint(hint))
}

/// Moves the keys of a renamed node to its new name.
pub(crate) fn handle_node_renamed(state: &mut State, old: &NodeId, new: &NodeId) {
    let records = state.keys_of(&KeyHolder::Node(old.clone())).map(|(key, it)| (key, it.clone()));
    for (key, record) in records.collect::<Vec<_>>() {
        revocations::forget_key(state, key);
        keys::insert(state, key, KeyRecord { holder: KeyHolder::Node(new.clone()), ..record });
    }
}

/// Marks a removed controller for revocation.
pub(crate) fn handle_controller_removed(state: &mut State, id: ControllerId) {
    if state.version >= ClusterVersion::USERS {
        state.agreed.access.0.leaving_controllers.push(id);
    }
}

pub(crate) fn revoke_controller(
    state: &mut State,
    fx: &mut Effects,
    command: &RevokeController,
) -> Reply {
    let id = command.id;
    if !state.access.leaving_controllers.contains(&id) {
        return Reply::NoOp("the controller is not leaving");
    }
    state.agreed.access.0.leaving_controllers.retain(|leaving| *leaving != id);
    let mut subjects = revocations::all_keys(state, &KeyHolder::Controller(id));
    subjects.push(Revoked::Controller(id));
    revocations::revoke(state, fx, subjects, None);
    Reply::Done
}

/// Prepares a restored state whose only controller is new, and announces its key.
pub(crate) fn handle_restore(state: &mut State) {
    if state.version < ClusterVersion::USERS {
        return;
    }
    keys::forget_login_tokens(state);
    super::sso::handle_restore(state);
    // A sign-out and the end of a share are in no revocation list.
    state.agreed.shares = Table::default();
    state.forget_endpoint_keys(|_, _, key| key.is_pass);
    let last_controller = state.last_controller;
    let head = &mut state.agreed.access.0;
    head.last_unrecorded_controller = last_controller;
    head.recovery_keeps_admins = false;
}
