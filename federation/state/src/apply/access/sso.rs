//! The sessions of single sign-on, and their users.
//!
//! # Invariants
//! * A session's key is registered once. Its record outlives the ID token that names it.
//! * An ended session is forgotten without an entry in the revocation list.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::{AccountId, KeyId};
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::client::{AccountList, PersonProfile, UserRole, UserSet};

use super::group_rights::{self, new_rights};
use super::users::ENDED;
use super::{keys, revocations, users};
use crate::apply::effect::Effects;
use crate::command::{AddUser, EndSession, Reply, SignIn, UpdateUser};
use crate::rules::sso::{ID_TOKEN_AGE_MAX, MappedRights, plan_sign_in, provider_of};
use crate::rules::user_names;
use crate::state::State;
use crate::state::access::KeyHolder;

/// Most characters of a name or an address in a profile.
const PROFILE_CHARS_MAX: usize = 256;
/// Most sessions of one user. A further one replaces the oldest.
const SESSIONS_MAX: usize = 100;
/// How long the record of a session is needed to refuse a replay. The clocks of the provider and of
/// successive leaders may differ.
const REPLAY_SPAN: Millis = Millis(2 * ID_TOKEN_AGE_MAX.0);

/// Takes a purged account from the mappings, so that no sign-in creates it again. A viewer without
/// accounts would see all jobs, so a mapping that depends on the account is removed.
/// Returns false if no mapping has the account.
pub(crate) fn withdraw_account(state: &mut State, account: &AccountId) -> bool {
    let before = state.sso.0.clone();
    Arc::make_mut(&mut state.agreed.sso.0).mappings.retain_mut(|mapping| {
        let had_accounts = !mapping.accounts.is_empty();
        mapping.accounts.retain(|own| !own.is_within(account));
        !had_accounts || !mapping.accounts.is_empty() || mapping.role.includes(UserRole::Operator)
    });
    state.sso.0 != before
}

pub(crate) fn sign_in(state: &mut State, fx: &mut Effects, command: &SignIn) -> Reply {
    let key = command.token.key;
    if state.keys.get(&key).is_some_and(|record| record.sign_in == Some(command.call)) {
        return Reply::NoOp("the session was registered");
    }
    match register(state, fx, command) {
        Ok(()) => Reply::Done,
        Err(fault) => Reply::Refused(fault),
    }
}

/// Changes nothing if it fails.
fn register(state: &mut State, fx: &mut Effects, command: &SignIn) -> Result<(), Fault> {
    let SignIn { claims, user, token, call, at } = command;
    if state.keys.contains(&token.key) || state.is_revoked(token.key) {
        return Err(Fault::new(FaultCode::TokenUsed, "the ID token has been used")
            .with_hint("sign in again"));
    }
    let plan = plan_sign_in(state, claims, *at)?;
    if plan.user != *user {
        return Err(Fault::new(
            FaultCode::Busy,
            "the site's users have changed during the sign-in",
        ));
    }
    let obsolete = obsolete_sessions(state, command)?;
    let provider = provider_of(state, claims)?.name.clone();
    match plan.rights {
        Some(rights) if !state.users.contains(user) => create_user(state, fx, command, &rights)?,
        Some(rights) => update_user(state, fx, command, rights)?,
        None => {}
    }
    for key in obsolete {
        keys::forget_token(state, fx, key);
    }
    keys::insert_token(state, user, token, *at);
    if let Some(record) = state.agreed.keys.get_mut(&token.key) {
        record.sign_in = Some(*call);
    }
    if state.version >= ClusterVersion::KEY_ROTATION {
        record_person(state, command, provider);
    }
    Ok(())
}

/// Stores the person's profile, and renews the rights from its groups.
fn record_person(state: &mut State, command: &SignIn, provider: String) {
    let SignIn { claims, at, .. } = command;
    let revision = state.revision;
    let limit = state.sso.sign_in_limit();
    let Some(user) = state.agreed.users.get_mut(&command.user) else { return };
    let old = user.profile.as_ref();
    user.profile = Some(PersonProfile {
        provider,
        name: profile_text(&claims.name, old.map(|it| &it.name)),
        full_name: profile_text(&claims.full_name, old.map(|it| &it.full_name)),
        email: profile_text(&claims.email, old.map(|it| &it.email)),
        groups: claims.groups.clone(),
        signed_in_at: *at,
    });
    if user.follows_groups {
        user.is_suspended = false;
        user.sign_in_by = limit.map(|limit| at.after(limit));
        user.changed = revision;
    }
}

/// A person chooses the text, and an admin's terminal shows it. A missing claim erases nothing.
fn profile_text(claimed: &str, old: Option<&String>) -> String {
    let text = old.filter(|_| claimed.is_empty()).map_or(claimed, String::as_str);
    text.chars().filter(|c| !c.is_control()).take(PROFILE_CHARS_MAX).collect()
}

/// The user's sessions that have expired, and the oldest one if there is no space for another.
fn obsolete_sessions(state: &State, command: &SignIn) -> Result<Vec<KeyId>, Fault> {
    let keys = state.keys_of(&KeyHolder::User(command.user.clone()));
    let mut sessions: Vec<_> = keys.filter(|(_, record)| record.sign_in.is_some()).collect();
    let count = sessions.len();
    sessions.retain(|(_, record)| command.at.since(record.added_at) > REPLAY_SPAN);
    let expired =
        sessions.iter().filter(|(_, it)| it.expires_at.is_some_and(|end| end <= command.at));
    let expired: Vec<KeyId> = expired.map(|(key, _)| *key).collect();
    if count - expired.len() < SESSIONS_MAX {
        return Ok(expired);
    }
    let oldest = sessions.iter().min_by_key(|(_, record)| record.added);
    oldest.map(|(key, _)| Vec::from([*key])).ok_or_else(|| {
        let minutes = REPLAY_SPAN.0 / 60_000;
        let message =
            format!("{} has signed in {SESSIONS_MAX} times in {minutes} minutes", command.user);
        Fault::new(FaultCode::Conflict, message).with_hint("try again later")
    })
}

fn create_user(
    state: &mut State,
    fx: &mut Effects,
    command: &SignIn,
    rights: &MappedRights,
) -> Result<(), Fault> {
    let names = user_names::choose(state, provider_of(state, &command.claims)?, &command.claims)?;
    let add = AddUser {
        user: command.user.clone(),
        rights: new_rights(rights.role, &rights.accounts),
        open_id: Some(command.claims.identity.clone()),
        token: command.token.clone(),
        at: command.at,
        unix_name: names.unix_name,
    };
    if let Reply::Refused(fault) = users::add(state, fx, &add) {
        return Err(fault);
    }
    if let Some(user) = state.agreed.users.get_mut(&command.user) {
        user.follows_groups = true;
    }
    Ok(())
}

fn update_user(
    state: &mut State,
    fx: &mut Effects,
    command: &SignIn,
    MappedRights { role, accounts }: MappedRights,
) -> Result<(), Fault> {
    let old = state.users.get(&command.user).map(|user| &user.rights);
    if old.is_some_and(|old| old.role == role && old.accounts == accounts) {
        return Ok(());
    }
    if state.version >= ClusterVersion::KEY_ROTATION {
        users::check_rights(&new_rights(role, &accounts))?;
        users::create_accounts(state, fx, &accounts);
        let lowered = group_rights::assign(state, &command.user, role, accounts);
        revocations::revoke(state, fx, lowered.into_iter().collect(), None);
        return Ok(());
    }
    let change = UserSet {
        role: Some(role),
        accounts: Some(AccountList { accounts }),
        ..UserSet::unchanged(command.user.clone())
    };
    if let Reply::Refused(fault) = users::update(state, fx, &UpdateUser { change }) {
        return Err(fault);
    }
    Ok(())
}

pub(crate) fn end_session(state: &mut State, command: &EndSession) -> Reply {
    let record = state.agreed.keys.get_mut(&command.key);
    let Some(record) = record.filter(|it| it.sign_in.is_some() && it.expires_at != Some(ENDED))
    else {
        return Reply::NoOp("there is no such session");
    };
    record.expires_at = Some(ENDED);
    Reply::Done
}

/// Turns single sign-on off in a state that has lost commands. A session that has ended since would
/// work again, and so would a mapping that was removed, until an admin has looked at them.
pub(crate) fn handle_restore(state: &mut State) {
    let settings = Arc::make_mut(&mut state.agreed.sso.0);
    settings.provider = None;
    settings.named_providers.clear();
    let sessions = state.keys.iter().filter(|(_, record)| record.sign_in.is_some());
    for key in sessions.map(|(key, _)| *key).collect::<Vec<_>>() {
        end_session(state, &EndSession { key });
    }
}
