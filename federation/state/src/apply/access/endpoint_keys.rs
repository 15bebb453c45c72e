//! Adds and removes the keys and passes of endpoints (`specs/decisions/endpoints.md`).

use alloc::format;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::UserId;
use specs::unit::{Millis, Timestamp};
use specs::wire::client::UserRole;
use specs::wire::revocation::{Revoked, RevokedKey};

use super::{api_tokens, revocations, users};
use crate::apply::effect::Effects;
use crate::command::{AddEndpointKey, Command, RemoveEndpointKey, Reply};
use crate::rules::access::{Principal, authenticate, invalid_key};
use crate::rules::api_tokens::REUSABLE_TTL_MAX;
use crate::rules::shares::inviting_share;
use crate::state::State;
use crate::state::access::EndpointKey;

/// Most keys of one user, including the expired ones.
const KEYS_MAX: usize = 100;
/// Most passes of one user. A further one replaces the oldest.
const PASSES_MAX: usize = 64;

/// Checks that the principal adds only its own keys, and removes only those of its accounts.
pub(super) fn check_scope(
    state: &State,
    principal: &Principal,
    command: &Command,
) -> Result<(), Fault> {
    if let Command::AddEndpointKey(it) = command
        && principal.key.as_ref().is_none_or(|key| key.id != it.creator)
    {
        return Err(Fault::new(FaultCode::Forbidden, "this credential cannot create keys"));
    }
    if let Command::ShareEndpoint(it) = command
        && (it.user != principal.user || principal.attempt.is_some())
    {
        return Err(Fault::new(FaultCode::Forbidden, "this credential cannot share an address"));
    }
    if let Command::RemoveEndpointKey(it) = command
        && let Some(key) = state.endpoint_keys.get(&it.key)
        && key.user != principal.user
        && (key.is_pass || !principal.sees_account(&key.endpoint.account))
    {
        return Err(Fault::new(FaultCode::NotFound, format!("there is no key {}", it.key)));
    }
    Ok(())
}

pub(crate) fn add(state: &mut State, command: &AddEndpointKey) -> Reply {
    if state.endpoint_keys.get(&command.key).is_some_and(|it| it.creator == command.creator) {
        return Reply::NoOp("the key was added");
    }
    let key = match plan(state, command) {
        Ok(key) => key,
        Err(fault) => return Reply::Refused(fault),
    };
    if key.is_pass {
        forget_old_passes(state, &key.user, command.at);
    } else {
        api_tokens::count_creation(state, &key.user, command.at);
    }
    state.agreed.endpoint_keys.insert(command.key, key);
    Reply::Done
}

fn plan(state: &State, command: &AddEndpointKey) -> Result<EndpointKey, Fault> {
    let principal = authenticate(state, command.creator, command.at)?;
    let creator =
        state.keys.get(&command.creator).ok_or_else(|| invalid_key(state, command.creator))?;
    let account = &command.endpoint.account;
    let is_invited =
        command.is_pass && inviting_share(state, &principal, &command.endpoint.label()).is_some();
    if !is_invited && !principal.sees_account(account) {
        return Err(Fault::new(FaultCode::NotFound, format!("there is no account {account}")));
    }
    if state.is_revoked(command.key) || state.endpoint_keys.contains(&command.key) {
        return Err(Fault::new(FaultCode::Conflict, "the key's secret has been used before"));
    }
    if !command.is_pass {
        check_options(command)?;
        check_other_keys(state, &principal.user, command)?;
    }
    // A token that its user has created gives no credential that outlives it.
    let limit = creator.expires_at.filter(|_| creator.creator.is_some());
    let is_privileged = principal.role.includes(UserRole::Operator);
    Ok(EndpointKey {
        endpoint: command.endpoint.clone(),
        user: principal.user,
        user_created: principal.created,
        creator: command.creator,
        is_pass: command.is_pass,
        name: command.name.clone(),
        created_at: command.at,
        expires_at: command.ttl.map(|ttl| command.at.after(ttl)).into_iter().chain(limit).min(),
        enters_all: !command.is_pass && principal.role == UserRole::Admin,
        sponsor: creator.sponsor.clone().filter(|it| is_privileged || !it.is_unprivileged),
        is_invited,
    })
}

fn check_options(command: &AddEndpointKey) -> Result<(), Fault> {
    if command.endpoint.user.is_some() {
        return Err(Fault::new(FaultCode::InvalidArgument, "a notebook has no keys")
            .with_hint("open its address in a browser, and sign in"));
    }
    if command.ttl.is_some_and(|ttl| ttl == Millis::ZERO || ttl > REUSABLE_TTL_MAX) {
        let message = "a key's lifetime must be above zero, and at most 10 years";
        return Err(Fault::new(FaultCode::InvalidArgument, message)
            .with_hint("a key without a lifetime does not expire"));
    }
    api_tokens::check_name(&command.name, "key")
}

fn check_other_keys(state: &State, user: &UserId, command: &AddEndpointKey) -> Result<(), Fault> {
    let AddEndpointKey { endpoint, name, at, .. } = command;
    let mut keys = state.endpoint_keys.values();
    if !name.is_empty() && keys.any(|key| key.endpoint == *endpoint && key.name == *name) {
        let message = format!("{} already has a key named {name}", endpoint.name);
        let hint = format!("choose another name, or run `federation endpoint key rm {name}`");
        return Err(Fault::new(FaultCode::Conflict, message).with_hint(hint));
    }
    let own = state.endpoint_keys.values().filter(|key| !key.is_pass && key.user == *user);
    if own.count() >= KEYS_MAX {
        let message = format!("{user} has {KEYS_MAX} endpoint keys, which is the limit");
        return Err(Fault::new(FaultCode::Conflict, message)
            .with_hint("remove unused and expired ones: `federation endpoint key rm KEY`"));
    }
    let record = state.users.get(user).ok_or_else(|| users::no_user(user))?;
    api_tokens::check_creations(user, record, *at)
}

fn forget_old_passes(state: &mut State, user: &UserId, at: Timestamp) {
    state.forget_endpoint_keys(|_, _, key| key.is_pass && key.expires_at <= Some(at));
    let own = state.endpoint_keys.iter().filter(|(_, key)| key.is_pass && key.user == *user);
    let own: Vec<_> = own.map(|(id, key)| (key.created_at, *id)).collect();
    if own.len() >= PASSES_MAX
        && let Some((_, oldest)) = own.iter().min()
    {
        state.agreed.endpoint_keys.remove(oldest);
    }
}

pub(crate) fn remove(state: &mut State, fx: &mut Effects, command: &RemoveEndpointKey) -> Reply {
    let key = command.key;
    let Some(removed) = state.agreed.endpoint_keys.take(&key) else {
        return Reply::NoOp("there is no such key");
    };
    // The revocation list keeps a restore from reviving the key.
    if !removed.is_pass {
        revocations::revoke(state, fx, [Revoked::Key(RevokedKey { key })].into(), None);
    }
    Reply::Done
}
