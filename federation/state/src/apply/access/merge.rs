//! Merges a revocation list that is newer than a restored state.
//!
//! A merge only takes rights away. A removed controller can still sign a list, and must gain
//! nothing by it.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use specs::codec::Message;
use specs::id::{KeyId, NodeId, Revision, UserId};
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::client::{KeyKind, UserRole};
use specs::wire::revocation::{LoweredUser, RevocationEntry, Revoked, RevokedKey};

use super::group_rights::intersection;
use super::users::ENDED;
use super::{machines, revocations, users};
use crate::apply::effect::Effects;
use crate::command::{MergeRevocations, Reply, RevokeNode};
use crate::state::State;
use crate::state::access::KeyHolder;

/// How far one merge raises the list's number, so that a forged list cannot use up all numbers.
const NUMBER_STEP_MAX: u64 = 1 << 32;

pub(crate) fn merge(state: &mut State, fx: &mut Effects, command: &MergeRevocations) -> Reply {
    if state.included_lists.contains(&command.digest) {
        return Reply::NoOp("the list is included");
    }
    let mut listed: BTreeSet<Vec<u8>> = state.revocations.values().map(Message::encode).collect();
    let new = command.entries.iter().filter(|entry| !names_member(state, entry));
    let new: Vec<RevocationEntry> = new.filter(|it| listed.insert(it.encode())).cloned().collect();
    let head = &mut state.agreed.access.0;
    let highest = head.list_number.saturating_add(NUMBER_STEP_MAX);
    head.list_number = command.number.clamp(head.list_number, highest);
    // Its entries are in another order, so its holder receives the whole list.
    state.agreed.included_lists.insert(command.digest, 0);
    revocations::append(state, fx, new.clone());
    for RevocationEntry { revision, subject, .. } in &new {
        match subject {
            Revoked::Key(_) | Revoked::Controller(_) => {}
            Revoked::User(user) => remove_user(state, fx, user, *revision),
            Revoked::Rights(lowered) => lower(state, fx, lowered, *revision),
            Revoked::Node(node) => remove_node(state, fx, node, command.at),
        }
    }
    crate::apply::files::folders::delete_recovered_of_purged(state);
    Reply::Done
}

/// True for an entry that would stop a current controller. Only the Raft group removes its members.
fn names_member(state: &State, entry: &RevocationEntry) -> bool {
    match &entry.subject {
        Revoked::Controller(id) => state.controllers.contains(id),
        Revoked::Key(revoked) => {
            let holder = state.keys.get(&revoked.key).map(|record| &record.holder);
            matches!(holder, Some(KeyHolder::Controller(id)) if state.controllers.contains(id))
        }
        Revoked::User(_) | Revoked::Rights(_) | Revoked::Node(_) => false,
    }
}

/// Removes a user that was added before `removed`. An administrator that a data directory has
/// created since then stays.
fn remove_user(state: &mut State, fx: &mut Effects, name: &UserId, removed: Revision) {
    if state.users.get(name).is_none_or(|user| user.created > removed) {
        return;
    }
    let holder = KeyHolder::User(name.clone());
    let old = state
        .keys_of(&holder)
        .filter(|(_, record)| record.kind != KeyKind::Directory || record.added < removed);
    let old: Vec<KeyId> = old.map(|(key, _)| key).collect();
    let subjects = old.into_iter().map(|key| Revoked::Key(RevokedKey { key })).collect();
    revocations::revoke(state, fx, subjects, None);
    if state.keys_of(&holder).next().is_none() {
        users::record_former_name(state, name);
        state.agreed.users.remove(name);
    } else if let Some(user) = state.agreed.users.get_mut(name) {
        user.rights.accepts_unknown_keys = false;
    }
}

/// Limits a user whose role was last set before `lowered_in`.
fn lower(state: &mut State, fx: &mut Effects, lowered: &LoweredUser, lowered_in: Revision) {
    let has_suspensions = state.version >= ClusterVersion::KEY_ROTATION;
    let user = state.agreed.users.get_mut(&lowered.user);
    let Some(user) = user.filter(|user| user.changed < lowered_in) else { return };
    let merged = intersection(&user.rights, &lowered.rights);
    if has_suspensions && user.follows_groups && merged.expires_at == Some(ENDED) {
        // A sign-in lifts a suspension, but not an expiry.
        let listed = lowered.rights.expires_at.filter(|end| *end != ENDED);
        user.rights.expires_at = user.rights.expires_at.into_iter().chain(listed).min();
        user.is_suspended = true;
        return;
    }
    let own = core::mem::replace(&mut user.rights, merged.clone());
    if merged.role != UserRole::Admin || merged.expires_at.is_some() {
        users::demote_directory_keys(state, &lowered.user, lowered_in);
    }
    // A token with a lower role must not have an account that one of the two sides denies it.
    for side in [&own, &lowered.rights] {
        let tokens = users::narrowed_tokens(state, &lowered.user, &merged, side);
        let subjects = tokens.into_iter().map(|key| Revoked::Key(RevokedKey { key })).collect();
        revocations::revoke(state, fx, subjects, None);
    }
}

/// Revokes a node whose key was not known at its removal, unless it has been enrolled again.
fn remove_node(state: &mut State, fx: &mut Effects, node: &NodeId, at: Timestamp) {
    let holder = KeyHolder::Node(node.clone());
    if state.keys_of(&holder).all(|(_, record)| record.kind != KeyKind::Issued) {
        machines::revoke_node(state, fx, &RevokeNode { node: node.clone(), at });
    }
}
