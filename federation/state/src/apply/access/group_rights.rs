//! Takes away rights that have come from groups (`specs/decisions/access.md`).
//!
//! # Invariants
//! * Only a sign-in adds such rights, or lifts a suspension: the recorded groups may be stale.
//! * A suspended user keeps its record, its keys and its jobs.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::{AccountId, KeyId, UserId};
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::client::{GroupMapping, SsoSettings, UserRights, UserRole, UserSet};
use specs::wire::revocation::{LoweredUser, Revoked};

use super::revocations;
use super::users::{self, ENDED};
use crate::apply::effect::Effects;
use crate::command::{
    AddUser, AddUserToken, Command, IssueNodesToken, IssueToken, LimitToGroups, Reply,
};
use crate::rules::access::{Principal, is_lowered, sees_all};
use crate::rules::sso::{mapped_rights, provider_of};
use crate::rules::user_names::is_person;
use crate::state::access::{KeyHolder, User};
use crate::state::{Sponsor, State};

pub(crate) fn limit_to_groups(
    state: &mut State,
    fx: &mut Effects,
    command: &LimitToGroups,
) -> Reply {
    let LimitToGroups { claims, user: name } = command;
    let provider = match provider_of(state, claims) {
        Ok(provider) => provider.name.clone(),
        Err(fault) => return Reply::Refused(fault),
    };
    let before = state.users.get(name).cloned();
    let member = before.as_ref().filter(|user| user.follows_groups);
    if !member.is_some_and(|user| is_person(user.open_id.as_ref(), &claims.identity)) {
        return Reply::NoOp("the user has no rights from this person's groups");
    }
    let lowered = limit(state, name, &provider, claims.groups.clone());
    revocations::revoke(state, fx, lowered.into_iter().collect(), None);
    if state.users.get(name) == before.as_ref() {
        return Reply::NoOp("the user's rights are unchanged");
    }
    Reply::Done
}

/// Limits the users of a provider after a change of its settings or its mappings.
pub(super) fn review_provider(
    state: &mut State,
    fx: &mut Effects,
    before: &SsoSettings,
    provider: &str,
) {
    let after = state.sso.0.clone();
    let users = state.users.clone();
    let mut lowered = Vec::new();
    for (name, user) in users.iter() {
        let issuer = user.open_id.as_ref().map_or("", |it| it.issuer.as_str());
        let has_issuer = after.provider_named(provider).is_some_and(|it| it.has_issuer(issuer));
        if !has_issuer && last_provider(user) != provider {
            continue;
        }
        let mut groups = Vec::new();
        if has_issuer {
            groups = remaining_groups(user, before, &after);
        } else {
            end_sessions(state, name);
        }
        if user.follows_groups {
            lowered.extend(limit(state, name, provider, groups));
        }
    }
    revocations::revoke(state, fx, lowered, None);
}

/// The provider of the user's last sign-in. Before profiles, there was only the default one.
fn last_provider(user: &User) -> &str {
    user.profile.as_ref().map_or("", |profile| profile.provider.as_str())
}

/// The groups of a user that the changed settings would have found too.
fn remaining_groups(user: &User, before: &SsoSettings, after: &SsoSettings) -> Vec<String> {
    let provider = last_provider(user);
    let both = before.provider_named(provider).zip(after.provider_named(provider));
    if both.is_some_and(|(old, new)| {
        old.groups_claim != new.groups_claim || old.groups_separator != new.groups_separator
    }) {
        return Vec::new();
    }
    let Some(profile) = &user.profile else { return presumed_groups(&user.rights, before, after) };
    let kept = profile.groups.iter().filter(|group| {
        let both = before.mapping(provider, group).zip(after.mapping(provider, group));
        both.is_some_and(|(old, new)| new.includes_subgroups || !old.includes_subgroups)
    });
    kept.cloned().collect()
}

/// The groups that may have given their rights to a user whose groups were never recorded. There
/// are none if one of them has lost a right, because it may be the user's only one.
fn presumed_groups(rights: &UserRights, before: &SsoSettings, after: &SsoSettings) -> Vec<String> {
    let mut groups = Vec::new();
    for old in before.mappings_of("").filter(|it| may_have_given(it, rights)) {
        let given = new_rights(old.role, &old.accounts);
        let new = after.mapping("", &old.group);
        if new.is_none_or(|new| is_lowered(&given, &new_rights(new.role, &new.accounts))) {
            return Vec::new();
        }
        groups.push(old.group.clone());
    }
    groups
}

fn may_have_given(mapping: &GroupMapping, rights: &UserRights) -> bool {
    if sees_all(mapping.role, &mapping.accounts) && mapping.role == rights.role {
        return true;
    }
    !common_accounts(&rights.accounts, &mapping.accounts).is_empty()
}

/// Takes the rights that the groups do not give. Returns the entry for the revocation list.
fn limit(state: &mut State, name: &UserId, provider: &str, groups: Vec<String>) -> Option<Revoked> {
    let mapped = mapped_rights(state, provider, &groups);
    let user = state.agreed.users.get_mut(name).filter(|user| !user.is_suspended)?;
    if let Some(profile) = &mut user.profile {
        profile.groups = groups;
    }
    let own = new_rights(user.rights.role, &user.rights.accounts);
    let kept = mapped.and_then(|it| kept_rights(&own, &new_rights(it.role, &it.accounts)));
    // A viewer's token would see all accounts once its user has none.
    let kept = kept.filter(|it| users::narrowed_tokens(state, name, it, &own).is_empty());
    if let Some(kept) = kept {
        return assign(state, name, kept.role, kept.accounts);
    }
    end_sessions(state, name);
    Some(users::suspend(name, state.agreed.users.get_mut(name)?))
}

fn kept_rights(own: &UserRights, mapped: &UserRights) -> Option<UserRights> {
    let mut kept = Some(intersection(own, mapped)).filter(|it| it.expires_at.is_none())?;
    if kept.role.includes(UserRole::Operator) {
        kept.accounts = common_accounts(&own.accounts, &kept.accounts);
    }
    // The default account stays the first.
    kept.accounts.sort_by_key(|it| own.accounts.first() != Some(it));
    Some(kept)
}

/// Sets a user's role and accounts, even of the last admin. Returns the entry for a loss.
pub(super) fn assign(
    state: &mut State,
    name: &UserId,
    role: UserRole,
    accounts: Vec<AccountId>,
) -> Option<Revoked> {
    let user = state.agreed.users.get_mut(name)?;
    let rights = UserRights { role, accounts, ..user.rights };
    let old = core::mem::replace(&mut user.rights, rights.clone());
    let is_loss =
        is_lowered(&old, &rights) || !users::narrowed_tokens(state, name, &old, &rights).is_empty();
    is_loss.then(|| Revoked::Rights(LoweredUser { user: name.clone(), rights }))
}

fn end_sessions(state: &mut State, name: &UserId) {
    let keys = state.keys_of(&KeyHolder::User(name.clone()));
    let sessions = keys.filter(|(_, record)| record.sign_in.is_some());
    for key in sessions.map(|(key, _)| key).collect::<Vec<KeyId>>() {
        if let Some(record) = state.agreed.keys.get_mut(&key) {
            record.expires_at = Some(ENDED);
        }
    }
}

/// Applies a changed time limit. A first or shorter one counts from `at`, so that users are warned.
pub(super) fn move_deadlines(state: &mut State, at: Timestamp) {
    let limit = state.sso.sign_in_limit();
    let members = state
        .users
        .iter()
        .filter(|(_, user)| user.follows_groups && user.sign_in_by.is_none_or(|end| at < end));
    for name in members.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
        let Some(user) = state.agreed.users.get_mut(&name) else { continue };
        let signed_in_at = user.profile.as_ref().map_or(at, |it| it.signed_in_at);
        let old = user.sign_in_by.unwrap_or(Timestamp(u64::MAX));
        user.sign_in_by = limit.map(|it| old.min(at.after(it)).max(signed_in_at.after(it)));
    }
}

/// Checks that an admin does not make its own rights independent of its groups.
pub(super) fn check_own_change(
    state: &State,
    principal: &Principal,
    change: &UserSet,
) -> Result<(), Fault> {
    let name = &change.user;
    let sets_rights = change.role.is_some() || change.accounts.is_some();
    let is_sponsor = sponsor_of(state, principal).is_some_and(|it| it.user == *name);
    if !sets_rights || !(is_sponsor || principal.user == *name) || !follows_groups(state, name) {
        return Ok(());
    }
    let message = format!("the rights of {name} come from groups, and {name} cannot change that");
    Err(Fault::new(FaultCode::Forbidden, message).with_hint("ask another admin"))
}

/// Makes the token that a command has issued depend on the groups of its issuer.
pub(super) fn record_sponsor(state: &mut State, issuer: &Principal, command: &Command) {
    if let Command::AddUser(AddUser { user, token, .. })
    | Command::AddUserToken(AddUserToken { user, token, .. }) = command
    {
        let sponsor = sponsor_of(state, issuer).filter(|it| it.user != *user);
        let role = token.role.or(state.users.get(user).map(|it| it.rights.role));
        let is_unprivileged =
            token.is_reusable && role.is_some_and(|it| !it.includes(UserRole::Operator));
        if let Some(record) = state.agreed.keys.get_mut(&token.key) {
            record.sponsor = sponsor.map(|it| Sponsor { is_unprivileged, ..it });
        }
    } else if let Command::IssueToken(IssueToken { token, .. })
    | Command::IssueNodesToken(IssueNodesToken { token, .. }) = command
    {
        let sponsor = sponsor_of(state, issuer);
        if let Some(record) = state.agreed.tokens.get_mut(token) {
            record.sponsor = sponsor;
        }
    }
}

/// A token that has a sponsor passes it on.
fn sponsor_of(state: &State, issuer: &Principal) -> Option<Sponsor> {
    let inherited = state.keys.get(&issuer.key.as_ref()?.id)?.sponsor.clone();
    let own = Sponsor {
        user: issuer.user.clone(),
        role: issuer.role,
        is_unprivileged: false,
        created: issuer.created,
    };
    inherited.or(follows_groups(state, &issuer.user).then_some(own))
}

fn follows_groups(state: &State, name: &UserId) -> bool {
    state.version >= ClusterVersion::KEY_ROTATION
        && state.users.get(name).is_some_and(|user| user.follows_groups)
}

pub(super) fn new_rights(role: UserRole, accounts: &[AccountId]) -> UserRights {
    UserRights { role, accounts: accounts.into(), expires_at: None, accepts_unknown_keys: false }
}

/// The rights that both `own` and `limit` have. If they have no role or no account in common, the
/// user expires: every role has some right.
pub(super) fn intersection(own: &UserRights, limit: &UserRights) -> UserRights {
    let own_sees_all = sees_all(own.role, &own.accounts);
    let limit_sees_all = sees_all(limit.role, &limit.accounts);
    let role = if own.role.includes(limit.role) { limit.role } else { own.role };
    let accounts = match (own_sees_all, limit_sees_all) {
        (true, false) => limit.accounts.clone(),
        (false, false) => common_accounts(&own.accounts, &limit.accounts),
        (_, true) if role == limit.role && own_sees_all => limit.accounts.clone(),
        (_, true) => own.accounts.clone(),
    };
    let is_comparable = own.role.includes(limit.role) || limit.role.includes(own.role);
    let needs_account = role != UserRole::Gateway && !(own_sees_all && limit_sees_all);
    if !is_comparable || (needs_account && accounts.is_empty()) {
        return UserRights { expires_at: Some(ENDED), ..own.clone() };
    }
    UserRights {
        role,
        accounts,
        expires_at: own.expires_at.into_iter().chain(limit.expires_at).min(),
        accepts_unknown_keys: own.accepts_unknown_keys && limit.accepts_unknown_keys,
    }
}

fn common_accounts(own: &[AccountId], limit: &[AccountId]) -> Vec<AccountId> {
    let mut common = Vec::new();
    for allowed in limit {
        for account in own {
            let narrower = if allowed.is_within(account) { allowed } else { account };
            if narrower.is_within(allowed) && !common.contains(narrower) {
                common.push(narrower.clone());
            }
        }
    }
    common
}
