//! The site's own revocation list, and the lists of its peers.
//!
//! # Invariants
//! * Entries are only appended. A revoked key is never recorded again.
//! * The number grows with every change, and is above that of every merged list.

use alloc::vec::Vec;

use specs::codec::Message;
use specs::id::{CallId, KeyId};
use specs::wire::revocation::{RevocationEntry, RevocationUpdate, Revoked, RevokedKey};

use crate::apply::effect::{Effect, Effects};
use crate::command::{RecordPeerRevocations, Reply};
use crate::rules::endpoint_keys::is_revoked;
use crate::state::State;
use crate::state::access::KeyHolder;

/// A repeated request is recognised among this many of the newest entries.
const RECENT_ENTRIES: u64 = 4_096;

/// Appends entries at the current revision, and removes the records of the keys among them.
pub(crate) fn revoke(
    state: &mut State,
    fx: &mut Effects,
    subjects: Vec<Revoked>,
    call: Option<CallId>,
) {
    if subjects.is_empty() {
        return;
    }
    let revision = state.revision;
    let last = subjects.len() - 1;
    let entries = subjects.into_iter().enumerate().map(|(nth, subject)| RevocationEntry {
        revision,
        subject,
        call: call.filter(|_| nth == last),
    });
    append(state, fx, entries.collect());
}

/// Appends entries, and gives the list its next number and digest.
pub(super) fn append(state: &mut State, fx: &mut Effects, entries: Vec<RevocationEntry>) {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&state.access.list_digest.unwrap_or_default().to_be_bytes());
    hasher.update(&state.revision.0.to_be_bytes());
    for entry in entries {
        hasher.update(&entry.encode());
        if let Revoked::Key(RevokedKey { key }) = entry.subject {
            forget_key(state, key);
            state.revoked_keys.insert(key, ());
        }
        let position = state.revocations.len() as u64;
        state.agreed.revocations.insert(position, entry);
    }
    state.forget_endpoint_keys(is_revoked);
    let mut digest = [0; 16];
    hasher.finalize_xof().fill(&mut digest);
    let digest = u128::from_be_bytes(digest);
    let length = state.revocations.len() as u64;
    state.agreed.included_lists.insert(digest, length);
    let head = &mut state.agreed.access.0;
    head.list_number = head.list_number.saturating_add(1);
    head.list_digest = Some(digest);
    fx.insert(Effect::SyncTrust);
}

/// Removes the record of a key without revoking it.
pub(super) fn forget_key(state: &mut State, key: KeyId) {
    let Some(holder) = state.keys.get(&key).map(|record| record.holder.clone()) else { return };
    state.holder_keys.remove(&(holder, key));
    state.agreed.keys.remove(&key);
}

/// The subjects that revoke all keys of a name.
pub(super) fn all_keys(state: &State, holder: &KeyHolder) -> Vec<Revoked> {
    state.keys_of(holder).map(|(key, _)| Revoked::Key(RevokedKey { key })).collect()
}

/// True if an earlier delivery of this request has been applied.
pub(super) fn is_repeated(state: &State, call: Option<CallId>) -> bool {
    let from = (state.revocations.len() as u64).saturating_sub(RECENT_ENTRIES);
    call.is_some() && state.revocations.range(from..).any(|(_, entry)| entry.call == call)
}

pub(crate) fn record_of_peer(
    state: &mut State,
    fx: &mut Effects,
    command: &RecordPeerRevocations,
) -> Reply {
    if !state.peers.contains(&command.peer) {
        return Reply::NoOp("there is no such peer");
    }
    let mut held = state.peer_revocations.get(&command.peer).cloned().unwrap_or_default();
    if !held.accept(&command.update) {
        return Reply::NoOp("the update is not for the list that is stored");
    }
    state.agreed.peer_revocations.insert(command.peer.clone(), held);
    fx.insert(Effect::SyncTrust);
    fx.insert(Effect::SyncPeer(command.peer.clone()));
    Reply::Done
}

/// How the list of an agent or a peer relates to the site's list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListStatus {
    Current,
    /// The site's list includes it.
    Older,
    /// It may have entries that the site lacks, and has to be merged before it is replaced.
    Unknown,
}

/// Compares the list with that digest to the site's list.
#[must_use]
pub fn list_status(state: &State, held: Option<u128>) -> ListStatus {
    if held == state.access.list_digest {
        return ListStatus::Current;
    }
    if held.is_none_or(|digest| state.included_lists.contains(&digest)) {
        ListStatus::Older
    } else {
        ListStatus::Unknown
    }
}

/// The update for a holder whose list is [`ListStatus::Older`]; none for any other holder.
#[must_use]
pub fn list_update(state: &State, held: Option<u128>) -> Option<RevocationUpdate> {
    if list_status(state, held) != ListStatus::Older {
        return None;
    }
    let known = held.and_then(|digest| state.included_lists.get(&digest));
    let from = known.copied().unwrap_or_default();
    let entries = state.revocations.range(from..).map(|(_, entry)| entry.clone());
    Some(RevocationUpdate {
        site: state.own()?.clone(),
        number: state.access.list_number,
        digest: state.access.list_digest?,
        base: held,
        is_whole: from == 0,
        entries: entries.collect(),
    })
}
