//! Decides which user a person at the OpenID provider is, and with which rights. The leader and
//! `apply` both call [`plan_sign_in`]. See `specs/decisions/access.md`.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::{AccountId, UserId};
use specs::unit::{Millis, Timestamp};
use specs::wire::client::{GroupMapping, OpenIdIdentity, SsoProvider, UserRole, provider_name};

use super::account::check_not_revived;
use super::user_names::{self, NewNames, is_person};
use crate::command::VerifiedClaims;
use crate::state::State;
use crate::state::access::User;

/// The oldest ID token that the leader accepts, by the time of its issue.
pub const ID_TOKEN_AGE_MAX: Millis = Millis(10 * 60_000);

/// The role and the accounts that a user's groups give it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MappedRights {
    pub role: UserRole,
    pub accounts: Vec<AccountId>,
}

/// The effect of a sign-in on the users of the site.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SignInPlan {
    /// An existing user, or a free name.
    pub user: UserId,
    /// None for a user whose rights an admin has set.
    pub rights: Option<MappedRights>,
}

/// The provider with that stored name.
///
/// # Errors
/// `conflict` if there is none.
pub fn sso_provider<'a>(state: &'a State, name: &str) -> Result<&'a SsoProvider, Fault> {
    check_enabled(state)?;
    state.sso.provider_named(name).ok_or_else(|| no_provider(name))
}

pub(crate) fn no_provider(name: &str) -> Fault {
    Fault::new(FaultCode::Conflict, format!("the site has no provider `{}`", provider_name(name)))
        .with_hint("`federation sso show` lists the providers")
}

fn check_enabled(state: &State) -> Result<(), Fault> {
    if state.sso.providers().next().is_some() {
        return Ok(());
    }
    Err(Fault::new(FaultCode::Conflict, "the site has no single sign-on")
        .with_hint("an admin sets it up with `federation sso set`"))
}

/// The provider that has issued the claims.
pub(crate) fn provider_of<'a>(
    state: &'a State,
    claims: &VerifiedClaims,
) -> Result<&'a SsoProvider, Fault> {
    check_enabled(state)?;
    let provider = state.sso.providers().find(|it| it.issuer == claims.identity.issuer);
    provider.filter(|it| it.client_id == claims.client_id).ok_or_else(|| {
        let message = "the site's provider has changed during the sign-in";
        Fault::new(FaultCode::TokenInvalid, message).with_hint("sign in again")
    })
}

/// The users that have this identity. Linear in the users.
pub fn users_of<'a>(
    state: &'a State,
    identity: &'a OpenIdIdentity,
) -> impl Iterator<Item = (&'a UserId, &'a User)> {
    state.users.iter().filter(move |(_, user)| is_person(user.open_id.as_ref(), identity))
}

/// Finds or names the user, and derives its rights.
///
/// # Errors
/// `forbidden` for a person without a user and without a mapped group, with the command that adds
/// one. Other codes if the provider has changed, or if the user cannot have a session.
pub fn plan_sign_in(
    state: &State,
    claims: &VerifiedClaims,
    at: Timestamp,
) -> Result<SignInPlan, Fault> {
    let provider = provider_of(state, claims)?;
    let mut users = users_of(state, &claims.identity);
    let Some((name, user)) = users.next() else {
        let names = user_names::choose(state, provider, claims)?;
        let rights = mapped_rights(state, &provider.name, &claims.groups);
        let rights = rights.ok_or_else(|| no_user(&names, claims))?;
        check_not_revived(state, &rights.accounts)?;
        return Ok(SignInPlan { user: names.user, rights: Some(rights) });
    };
    if let Some((other, _)) = users.next() {
        let message = format!("the users {name} and {other} have the same OpenID identity");
        let hint = format!("an admin removes one: `federation user set {other} --no-oidc`");
        return Err(Fault::new(FaultCode::Conflict, message).with_hint(hint));
    }
    check_user(name, user, at)?;
    if !user.follows_groups {
        return Ok(SignInPlan { user: name.clone(), rights: None });
    }
    let rights = mapped_rights(state, &provider.name, &claims.groups).ok_or_else(|| {
        let flag = if provider.name.is_empty() { "" } else { " --provider " };
        let hint = format!(
            "an admin maps one: `federation sso map GROUP --role ROLE --account ACCOUNT{flag}{}`",
            provider.name
        );
        Fault::new(FaultCode::Forbidden, format!("no group of {name} has access to this site"))
            .with_hint(hint)
    })?;
    check_not_revived(state, &rights.accounts)?;
    Ok(SignInPlan { user: name.clone(), rights: Some(rights) })
}

fn check_user(name: &UserId, user: &User, at: Timestamp) -> Result<(), Fault> {
    if user.rights.expires_at.is_some_and(|end| end <= at) {
        return Err(Fault::new(FaultCode::TokenExpired, format!("the user {name} has expired"))
            .with_hint("ask an admin of the site"));
    }
    if user.rights.role == UserRole::Gateway {
        return Err(Fault::new(FaultCode::Conflict, format!("{name} is a gateway")));
    }
    // An ended session is forgotten, and its certificate would then be accepted as a new key.
    if user.rights.accepts_unknown_keys {
        let hint = format!("an admin runs `federation user set {name} --known-keys-only`");
        let message = format!("{name} accepts keys that are not recorded");
        return Err(Fault::new(FaultCode::Conflict, message).with_hint(hint));
    }
    Ok(())
}

/// The highest role of the groups. An account that a group may only view is left out for a user
/// who submits, and a viewer of all accounts stays one.
pub(crate) fn mapped_rights(
    state: &State,
    provider: &str,
    groups: &[String],
) -> Option<MappedRights> {
    let groups: BTreeSet<&String> = groups.iter().collect();
    let mappings = groups.into_iter().filter_map(|group| state.sso.mapping(provider, group));
    let mut mappings: Vec<&GroupMapping> = mappings.collect();
    let role = mappings.iter().map(|it| it.role).max()?;
    mappings.retain(|it| it.role.includes(role.min(UserRole::Submitter)));
    let mut accounts = Vec::new();
    if role != UserRole::Viewer || mappings.iter().all(|it| !it.accounts.is_empty()) {
        for account in mappings.iter().flat_map(|it| &it.accounts) {
            if !accounts.contains(account) {
                accounts.push(account.clone());
            }
        }
    }
    Some(MappedRights { role, accounts })
}

fn no_user(names: &NewNames, claims: &VerifiedClaims) -> Fault {
    let name = &names.user;
    let issuer = shell_word(&claims.identity.issuer);
    let subject = shell_word(&claims.identity.subject);
    // A value that begins with a hyphen would be taken for a flag.
    let separator = if subject.starts_with('-') { '=' } else { ' ' };
    let unix =
        names.unix_name.as_ref().map(|it| format!(" --unix-name {}", shell_word(it.as_str())));
    let hint = format!(
        "an admin adds you: `federation user add {name} --role submitter --account ACCOUNT \
         --oidc-issuer {issuer} --oidc-subject{separator}{subject}{}`",
        unix.unwrap_or_default()
    );
    Fault::new(FaultCode::Forbidden, "you have no user at this site, and no group with access")
        .with_hint(hint)
}

/// Quotes a text for the shell of an admin who pastes it.
fn shell_word(text: &str) -> String {
    if text.chars().all(|c| c.is_ascii_alphanumeric() || "-_./:@".contains(c)) {
        return text.into();
    }
    specs::shell::single_quoted(text)
}
