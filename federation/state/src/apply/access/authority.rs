//! Records the hash of the site's next key, and the rotations.

use alloc::sync::Arc;
use alloc::vec::Vec;

use specs::codec::Blob;
use specs::fault::{Fault, FaultCode};
use specs::wire::client::KeyKind;
use specs::wire::revocation::{Revoked, RevokedKey};
use specs::wire::rotation::KeyChain;

use super::keys::forget_login_tokens;
use super::revocations;
use crate::apply::effect::{Effect, Effects};
use crate::apply::engine;
use crate::command::{PrepareAuthority, Reply, RotateAuthority};
use crate::rules::api_tokens::with_descendants;
use crate::rules::authority::check_rotation;
use crate::state::access::KeyHolder;
use crate::state::authority::FormerKey;
use crate::state::{State, TokenKind};

pub(crate) fn prepare(state: &mut State, fx: &mut Effects, command: &PrepareAuthority) -> Reply {
    let prepared = state.authority.chain.next_key();
    if prepared == command.chain.next_key() {
        return Reply::NoOp("the key is prepared");
    }
    if prepared.is_some() {
        let message = "the site has prepared another key, and only a rotation changes that";
        let hint = "if its file is lost, see --unprepared in `federation authority rotate --help`";
        return Reply::Refused(Fault::new(FaultCode::Conflict, message).with_hint(hint));
    }
    set_chain(state, &command.chain);
    fx.insert(Effect::SyncTrust);
    Reply::Done
}

pub(crate) fn rotate(state: &mut State, fx: &mut Effects, command: &RotateAuthority) -> Reply {
    if state.authority.chain == command.chain {
        return Reply::NoOp("the key is the current one");
    }
    if let Err(fault) = check_rotation(state, command) {
        return Reply::Refused(fault);
    }
    retire(state, fx, &command.former);
    engine::void_tokens(state, fx);
    Arc::make_mut(&mut state.agreed.authority.0).may_be_rolled_back = command.may_be_rolled_back;
    set_chain(state, &command.chain);
    fx.insert(Effect::SyncTrust);
    Reply::Done
}

/// Adds to a restored state the rotations since its backup. `former` has the certificates of all
/// replaced keys, the oldest first. A state that is not behind stays as it is.
pub fn adopt_authority(state: &mut State, chain: &KeyChain, former: &[Blob]) {
    let known = state.authority.former.len();
    if former.len() <= known && !state.authority.chain.records.is_empty() {
        return;
    }
    for ca in former.iter().skip(known) {
        retire(state, &mut Effects::default(), ca);
    }
    set_chain(state, chain);
}

fn set_chain(state: &mut State, chain: &KeyChain) {
    Arc::make_mut(&mut state.agreed.authority.0).chain = chain.clone();
}

fn retire(state: &mut State, fx: &mut Effects, ca: &Blob) {
    let key = FormerKey { ca: ca.clone(), last_lease: state.last_lease, revision: state.revision };
    Arc::make_mut(&mut state.agreed.authority.0).former.push(key);
    void_open_tokens(state);
    revoke_directory_keys(state, fx);
}

/// A copy of a controller's directory contains such a key of an administrator, or can make one.
fn revoke_directory_keys(state: &mut State, fx: &mut Effects) {
    let mut exposed = Vec::new();
    for (key, record) in state.keys.iter() {
        if let KeyHolder::User(user) = &record.holder
            && [KeyKind::Directory, KeyKind::FirstUse].contains(&record.kind)
        {
            exposed.extend(with_descendants(state, user, *key));
        }
    }
    let revoked = exposed.into_iter().map(|key| Revoked::Key(RevokedKey { key })).collect();
    revocations::revoke(state, fx, revoked, None);
}

/// A copy of a controller's directory has the keys of tokens. The record of a node's enrolment
/// stays, because its next enrolment depends on it.
fn void_open_tokens(state: &mut State) {
    let tokens = state.tokens.iter();
    let open = tokens.filter(|(_, it)| it.used_by.0.is_empty() || it.kind == TokenKind::Invite);
    for id in open.map(|(id, _)| *id).collect::<Vec<_>>() {
        state.agreed.tokens.remove(&id);
    }
    forget_login_tokens(state);
}
