//! The reusable tokens that users create for themselves (`specs/decisions/access.md`).
//!
//! # Invariants
//! * A token has at most the role that its creator had.
//! * It ends within the site's limit, and no later than a token that created it.
//! * An expiry only moves closer.

use alloc::format;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::{KeyId, UserId};
use specs::jobfile::written_span;
use specs::unit::{Millis, Timestamp};
use specs::wire::client::UserRole;

use super::{keys, users};
use crate::apply::effect::Effects;
use crate::command::{AddUserToken, Command, CreateApiToken, NewToken, Reply, SetTokenLimit};
use crate::rules::access::{Principal, authenticate, sees_all};
use crate::rules::api_tokens::{DAY, default_ttl, is_api_token, limited_role, token_ttl_max};
use crate::state::State;
use crate::state::access::{KeyHolder, User};

/// Most valid tokens that one user has created.
const VALID_MAX: usize = 50;
/// Most tokens that a user creates in [`CREATION_DAYS`]. Each may become a permanent entry of the
/// revocation list, which every agent and peer stores.
const CREATIONS_MAX: usize = 200;
const CREATION_DAYS: u64 = 30;
const NAME_BYTES_MAX: usize = 63;

/// Checks that the principal creates or revokes only its own tokens, unless it is an admin.
pub(super) fn check_scope(
    state: &State,
    principal: &Principal,
    command: &Command,
) -> Result<(), Fault> {
    if let Command::CreateApiToken(it) = command
        && principal.key.as_ref().is_none_or(|key| key.id != it.creator)
    {
        return Err(Fault::new(FaultCode::Forbidden, "this credential cannot create tokens"));
    }
    if let Command::AddUserToken(it) = command
        && it.user == principal.user
        && let Some(key) = &principal.key
        && state.keys.get(&key.id).is_some_and(|record| record.creator.is_some())
    {
        let message = "this token cannot give its user a credential that may outlive it";
        return Err(
            Fault::new(FaultCode::Forbidden, message).with_hint("use `federation token add`")
        );
    }
    if let Command::RevokeUserKey(it) = command
        && principal.role != UserRole::Admin
    {
        return check_revocation(state, principal, it.key);
    }
    Ok(())
}

fn check_revocation(state: &State, principal: &Principal, key: KeyId) -> Result<(), Fault> {
    // A repeated request finds no record.
    let Some(record) = state.keys.get(&key) else { return Ok(()) };
    let name = &principal.user;
    let is_own = record.holder == KeyHolder::User(name.clone()) && is_api_token(record);
    let Some(user) = state.users.get(name).filter(|_| is_own && principal.key.is_some()) else {
        return Err(Fault::new(FaultCode::NotFound, format!("{name} has no token {key}"))
            .with_hint("see `federation token ls`"));
    };
    check_role(principal, limited_role(user.rights.role, record.role), "revoke")
}

fn check_role(principal: &Principal, role: UserRole, verb: &str) -> Result<(), Fault> {
    if principal.role.includes(role) {
        return Ok(());
    }
    let Principal { user, role: own, .. } = principal;
    let message = format!("{user} ({own}) may not {verb} a token with the role {role}");
    Err(Fault::new(FaultCode::Forbidden, message).with_hint("see `federation user whoami`"))
}

pub(crate) fn create(state: &mut State, fx: &mut Effects, command: &CreateApiToken) -> Reply {
    if state.keys.get(&command.key).is_some_and(|it| it.creator == Some(command.creator)) {
        return Reply::NoOp("the token was created");
    }
    let addition = match plan(state, command) {
        Ok(addition) => addition,
        Err(fault) => return Reply::Refused(fault),
    };
    let reply = keys::add_token(state, fx, &addition);
    if reply != Reply::Done {
        return reply;
    }
    let sponsor = state.keys.get(&command.creator).and_then(|it| it.sponsor.clone());
    if let Some(record) = state.agreed.keys.get_mut(&command.key) {
        record.sponsor = sponsor;
        record.creator = Some(command.creator);
        record.name.clone_from(&command.options.name);
    }
    count_creation(state, &addition.user, command.at);
    Reply::Done
}

pub(super) fn count_creation(state: &mut State, name: &UserId, at: Timestamp) {
    if let Some(user) = state.agreed.users.get_mut(name) {
        user.token_creations.retain(|created| is_recent(*created, at));
        user.token_creations.push(at);
    }
}

fn plan(state: &State, command: &CreateApiToken) -> Result<AddUserToken, Fault> {
    let creator = authenticate(state, command.creator, command.at)?;
    let user = state.users.get(&creator.user).ok_or_else(|| users::no_user(&creator.user))?;
    let end = command.at.after(lifetime(state, command.options.ttl)?);
    let limits = token_end(state, command.creator).into_iter().chain(user.rights.expires_at);
    let token = NewToken {
        key: command.key,
        public_key: command.public_key.clone(),
        expires_at: limits.fold(end, Ord::min),
        is_reusable: true,
        role: Some(select_role(&creator, user, command.options.role)?),
    };
    keys::check_token(state, &user.rights, &token)?;
    check_name(&command.options.name, "token")?;
    check_valid_tokens(state, &creator.user, command)?;
    check_creations(&creator.user, user, command.at)?;
    Ok(AddUserToken { user: creator.user, token, at: command.at })
}

fn lifetime(state: &State, requested: Option<Millis>) -> Result<Millis, Fault> {
    let limit = token_ttl_max(state);
    if limit == Millis::ZERO {
        return Err(Fault::new(FaultCode::Forbidden, "this site does not let users create tokens")
            .with_hint("an admin prints one: `federation user token NAME --reusable`"));
    }
    let ttl = requested.unwrap_or(default_ttl(state));
    if ttl == Millis::ZERO {
        return Err(Fault::new(FaultCode::InvalidArgument, "a token's lifetime cannot be zero"));
    }
    if ttl > limit {
        let message = format!("a token lasts at most {} at this site", written_span(limit));
        return Err(Fault::new(FaultCode::InvalidArgument, message)
            .with_hint("choose a shorter lifetime, or ask an admin for a token"));
    }
    Ok(ttl)
}

/// None for a key or a session: their tokens outlive them.
fn token_end(state: &State, key: KeyId) -> Option<Timestamp> {
    state.keys.get(&key).filter(|record| is_api_token(record))?.expires_at
}

fn select_role(
    creator: &Principal,
    user: &User,
    requested: Option<UserRole>,
) -> Result<UserRole, Fault> {
    // A key from a data directory may have a higher role than its user.
    let role = requested.unwrap_or(limited_role(user.rights.role, Some(creator.role)));
    check_role(creator, role, "create")?;
    if sees_all(role, &creator.accounts) && !creator.sees_all_accounts {
        let message = "the token would see all accounts, which this credential does not";
        return Err(Fault::new(FaultCode::Forbidden, message));
    }
    Ok(role)
}

pub(super) fn check_name(name: &str, noun: &str) -> Result<(), Fault> {
    let is_plain = name.chars().all(|it| it.is_ascii_alphanumeric() || "-_.".contains(it));
    let is_ambiguous = name.starts_with(['-', '.']) || name.starts_with("key_");
    if is_plain && !is_ambiguous && name.len() <= NAME_BYTES_MAX {
        return Ok(());
    }
    let hint = format!(
        "use up to {NAME_BYTES_MAX} ASCII letters, digits, `-`, `_` and `.`, and do not begin \
         with `-`, `.` or `key_`"
    );
    Err(Fault::new(FaultCode::InvalidArgument, format!("the {noun}'s name is not valid"))
        .with_hint(hint))
}

fn check_valid_tokens(state: &State, user: &UserId, command: &CreateApiToken) -> Result<(), Fault> {
    let records = state.keys_of(&KeyHolder::User(user.clone())).map(|(_, record)| record);
    let valid: Vec<_> =
        records.filter(|it| it.creator.is_some() && it.expires_at > Some(command.at)).collect();
    let name = &command.options.name;
    if !name.is_empty() && valid.iter().any(|record| record.name == *name) {
        let message = format!("{user} already has a token named {name}");
        let hint = format!("choose another name, or revoke it: `federation token rm {name}`");
        return Err(Fault::new(FaultCode::Conflict, message).with_hint(hint));
    }
    if valid.len() >= VALID_MAX {
        let message = format!("{user} has {VALID_MAX} valid tokens, which is the limit");
        return Err(Fault::new(FaultCode::Conflict, message)
            .with_hint("revoke unused ones: `federation token rm NAME`"));
    }
    Ok(())
}

pub(super) fn check_creations(name: &UserId, user: &User, at: Timestamp) -> Result<(), Fault> {
    if user.token_creations.iter().filter(|it| is_recent(**it, at)).count() < CREATIONS_MAX {
        return Ok(());
    }
    let message = format!(
        "{name} has created {CREATIONS_MAX} tokens and keys in {CREATION_DAYS} days, which is \
         the limit"
    );
    Err(Fault::new(FaultCode::Conflict, message)
        .with_hint("reuse a token, or ask an admin for one"))
}

fn is_recent(created: Timestamp, at: Timestamp) -> bool {
    at.since(created) < DAY.times(CREATION_DAYS)
}

pub(crate) fn set_limit(state: &mut State, command: &SetTokenLimit) -> Reply {
    state.agreed.access.0.token_ttl_max = Some(command.ttl_max);
    let created = state.keys.iter().filter_map(|(key, it)| Some((it.added, *key, it.creator?)));
    let mut created: Vec<_> = created.collect();
    // A creator is shortened before its tokens.
    created.sort_unstable();
    for (_, key, creator) in created {
        let creator_end = token_end(state, creator);
        let Some(record) = state.agreed.keys.get_mut(&key) else { continue };
        let end = record.added_at.after(command.ttl_max).max(command.at);
        record.expires_at = record.expires_at.into_iter().chain(creator_end).chain([end]).min();
    }
    Reply::Done
}
