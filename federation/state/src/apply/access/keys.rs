//! Records keys and tokens, and revokes those of users.

use alloc::format;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::{KeyId, UserId};
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::client::{KeyKind, UserRights, UserRole};
use specs::wire::revocation::{Revoked, RevokedKey};

use super::{revocations, users};
use crate::apply::effect::Effects;
use crate::command::{AddUserToken, NewToken, RecordKey, RedeemLogin, Reply, RevokeUserKey};
use crate::rules::access::{
    KeyCheck, check_controller_key, check_node_key, first_use, invalid_key, principal_of,
};
use crate::rules::api_tokens::with_descendants;
use crate::state::State;
use crate::state::access::{KeyHolder, KeyRecord};

/// Most keys and tokens of one user. Keys from data directories and sessions are exempt.
const KEYS_MAX: usize = 1_000;

pub(super) fn insert(state: &mut State, key: KeyId, record: KeyRecord) {
    state.holder_keys.insert((record.holder.clone(), key), ());
    state.agreed.keys.insert(key, record);
}

pub(super) fn insert_token(state: &mut State, user: &UserId, token: &NewToken, at: Timestamp) {
    let kind = if token.is_reusable { KeyKind::ReusableToken } else { KeyKind::LoginToken };
    let record = KeyRecord {
        expires_at: Some(token.expires_at),
        role: token.role,
        public_key: token.public_key.clone(),
        ..KeyRecord::new(KeyHolder::User(user.clone()), kind, state.revision, at)
    };
    insert(state, token.key, record);
}

fn check_unused(state: &State, key: KeyId) -> Result<(), Fault> {
    if state.is_revoked(key) {
        return Err(invalid_key(state, key).with_hint("use a new key"));
    }
    if state.keys.contains(&key) {
        return Err(Fault::new(FaultCode::Conflict, format!("the key {key} is in use")));
    }
    Ok(())
}

/// Checks that a user with these rights may have the token.
pub(super) fn check_token(
    state: &State,
    rights: &UserRights,
    token: &NewToken,
) -> Result<(), Fault> {
    check_unused(state, token.key)?;
    let Some(role) = token.role else { return Ok(()) };
    let message = if !token.is_reusable {
        "only a reusable token has a role of its own".into()
    } else if !rights.role.includes(role) {
        format!("a token cannot have the role {role}: its user has the role {}", rights.role)
    } else if role == UserRole::Submitter && rights.accounts.is_empty() {
        "a token with the role submitter needs a user with an account".into()
    } else {
        return Ok(());
    };
    Err(Fault::new(FaultCode::InvalidArgument, message))
}

pub(crate) fn add_token(state: &mut State, fx: &mut Effects, command: &AddUserToken) -> Reply {
    let name = &command.user;
    let holder = KeyHolder::User(name.clone());
    if state.keys.get(&command.token.key).is_some_and(|record| record.holder == holder) {
        return Reply::NoOp("the token was added");
    }
    let Some(user) = state.users.get(name) else { return Reply::Refused(users::no_user(name)) };
    if let Err(fault) = check_token(state, &user.rights, &command.token) {
        return Reply::Refused(fault);
    }
    forget_expired_tokens(state, fx, &holder, command.at);
    if let Err(fault) = check_key_count(state, name) {
        return Reply::Refused(fault);
    }
    insert_token(state, name, &command.token, command.at);
    Reply::Done
}

/// Removes expired login tokens, and expired reusable tokens too if the user has reached its limit.
/// Until then, an expired reusable token is reported as expired instead of unknown.
fn forget_expired_tokens(state: &mut State, fx: &mut Effects, holder: &KeyHolder, at: Timestamp) {
    let is_full = is_full(state, holder);
    let expired = state.keys_of(holder).filter(|(_, record)| {
        record.expires_at.is_some_and(|end| end <= at)
            && record.sign_in.is_none()
            && (is_full || record.kind == KeyKind::LoginToken)
    });
    for key in expired.map(|(key, _)| key).collect::<Vec<_>>() {
        forget_token(state, fx, key);
    }
}

/// Removes the record of a token or a session. A reusable one may have a renewable certificate, so
/// it is revoked if its user would accept that as an unknown key.
pub(super) fn forget_token(state: &mut State, fx: &mut Effects, key: KeyId) {
    if state.version >= ClusterVersion::KEY_ROTATION
        && let Some(record) = state.keys.get(&key)
        && record.kind == KeyKind::ReusableToken
        && let KeyHolder::User(name) = &record.holder
        && state.users.get(name).is_some_and(|user| user.rights.accepts_unknown_keys)
    {
        revocations::revoke(state, fx, [Revoked::Key(RevokedKey { key })].into(), None);
    }
    revocations::forget_key(state, key);
}

fn is_full(state: &State, holder: &KeyHolder) -> bool {
    let keys = state.keys_of(holder).filter(|(_, record)| record.sign_in.is_none());
    keys.filter(|(_, record)| record.kind != KeyKind::Directory).count() >= KEYS_MAX
}

fn check_key_count(state: &State, name: &UserId) -> Result<(), Fault> {
    if !is_full(state, &KeyHolder::User(name.clone())) {
        return Ok(());
    }
    let message = format!("{name} has {KEYS_MAX} keys and tokens, which is the limit");
    let hint = format!("revoke unused ones: `federation user rm {name} --key ID`");
    Err(Fault::new(FaultCode::Conflict, message).with_hint(hint))
}

pub(crate) fn redeem_login(state: &mut State, command: &RedeemLogin) -> Reply {
    let token = state.keys.get(&command.token).filter(|it| it.kind == KeyKind::LoginToken);
    let Some(token) = token.cloned() else {
        return Reply::Refused(invalid_key(state, command.token));
    };
    if token.used_by == Some(command.key) && state.keys.contains(&command.key) {
        return Reply::NoOp("the key was recorded");
    }
    if token.used_by.is_some() {
        return Reply::Refused(
            Fault::new(FaultCode::TokenUsed, "the token has been used")
                .with_hint("an admin prints another: `federation user token NAME`"),
        );
    }
    let checked = principal_of(state, command.token, &token, command.at);
    if let Err(fault) = checked.and_then(|_| check_unused(state, command.key)) {
        return Reply::Refused(fault);
    }
    let record = KeyRecord::new(token.holder.clone(), KeyKind::Issued, state.revision, command.at);
    insert(state, command.key, record);
    state.agreed.keys.insert(command.token, KeyRecord { used_by: Some(command.key), ..token });
    Reply::Done
}

pub(crate) fn record(state: &mut State, command: &RecordKey) -> Reply {
    if state.version < ClusterVersion::USERS {
        return Reply::NoOp("the site's version records no keys");
    }
    let RecordKey { holder, key, kind, at } = command;
    if state.keys.get(key).is_some_and(|record| record.holder == *holder) {
        return Reply::NoOp("the key is recorded");
    }
    if let Err(fault) = check_unused(state, *key).and_then(|()| check_recordable(state, command)) {
        return Reply::Refused(fault);
    }
    if let KeyHolder::User(name) = holder
        && !state.users.contains(name)
    {
        let admin = users::first_admin(state.revision, *at);
        state.agreed.users.insert(name.clone(), admin);
    }
    insert(state, *key, KeyRecord::new(holder.clone(), *kind, state.revision, *at));
    Reply::Done
}

fn check_recordable(state: &State, command: &RecordKey) -> Result<(), Fault> {
    let key = command.key;
    let is_issued = command.kind == KeyKind::Issued;
    let is_allowed = match &command.holder {
        KeyHolder::User(name) => {
            if command.kind != KeyKind::Directory {
                check_key_count(state, name)?;
            }
            first_use(state, name, key, command.kind == KeyKind::Directory) == Some(command.kind)
        }
        KeyHolder::Node(node) if is_issued => {
            state.nodes.contains(node) && !state.revoked_nodes.contains(node)
        }
        KeyHolder::Node(node) => check_node_key(state, node, key) == KeyCheck::Unrecorded,
        KeyHolder::Controller(id) if is_issued => {
            state.controllers.contains(id) && state.keys_of(&command.holder).next().is_none()
        }
        KeyHolder::Controller(id) => check_controller_key(state, *id, key) == KeyCheck::Unrecorded,
    };
    if is_allowed { Ok(()) } else { Err(invalid_key(state, key)) }
}

pub(crate) fn revoke_user_key(
    state: &mut State,
    fx: &mut Effects,
    command: &RevokeUserKey,
) -> Reply {
    let RevokeUserKey { user, key, call } = command;
    if revocations::is_repeated(state, *call) {
        return Reply::NoOp("the key was revoked");
    }
    if !state.users.contains(user) {
        return Reply::Refused(users::no_user(user));
    }
    if state.keys.get(key).is_none_or(|record| record.holder != KeyHolder::User(user.clone())) {
        let fault = Fault::new(FaultCode::NotFound, format!("{user} has no key {key}"));
        return Reply::Refused(fault.with_hint(format!("see `federation user show {user}`")));
    }
    let keys = with_descendants(state, user, *key).into_iter();
    revocations::revoke(
        state,
        fx,
        keys.map(|key| Revoked::Key(RevokedKey { key })).collect(),
        *call,
    );
    Reply::Done
}

/// Removes the login tokens of a restored state: one that was used since could be used again.
pub(crate) fn forget_login_tokens(state: &mut State) {
    let tokens = state.keys.iter().filter(|(_, record)| record.kind == KeyKind::LoginToken);
    for key in tokens.map(|(key, _)| *key).collect::<Vec<_>>() {
        revocations::forget_key(state, key);
    }
}
