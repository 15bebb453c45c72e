//! A sign-in takes effect only with the gateway, the provider and the mappings that the site has
//! when it is applied. It registers a key once, and for the user of its own identity. Source: the
//! invariants of `apply/access/sso.rs`; any change may enter the log after the leader's check.
//!
//! The model drops the key of an ended session, so `revocations` requires that it stays ended.

use federation_core::{Audited, Command, SignIn};
use specs::wire::client::UserRole;

use crate::access::world::AccessWorld;
use crate::access::world::model::AccessModel;
use crate::access::world::proposal::Commit;
use crate::access::world::rights::{Rights, RoleSetting};
use crate::access::world::sign_on::SignOnModel;
use crate::invariant::BrokenProperties;

const TRUSTED: &str = "a sign-in needs the site's gateway and provider";
const MAPPED: &str = "a sign-in gives only the rights of its groups";
const OWN_USER: &str = "two identities never share a user";
const ONCE: &str = "a session's key is registered once";
const PURGED: &str = "a sign-in brings no purged account back";

/// The model is that from before the commit.
pub(crate) fn on_commit(world: &AccessWorld, commit: &Commit<'_>) -> BrokenProperties {
    let Command::Audited(envelope) = commit.command else { return Vec::new() };
    let [Command::SignIn(sign_in)] = &envelope.commands[..] else { return Vec::new() };
    let model = &world.model.sign_on;
    let key = sign_in.token.key;
    if commit.effective().is_empty() {
        let Commit { before, after, .. } = commit;
        let has_changed = before.keys != after.keys || before.users != after.users;
        let detail = has_changed.then(|| format!("a refused or repeated {key} has an effect"));
        return Vec::from_iter(detail.map(|detail| (ONCE, detail)));
    }
    let mut found = check_trust(&world.model, envelope, sign_in);
    if model.sessions.contains(&key) {
        found.push((ONCE, format!("{key} is registered again")));
    }
    let user = &sign_in.user;
    let identity = &sign_in.claims.identity;
    let is_new = !commit.before.users.contains(user);
    let is_reused = world.has_rotations && model.names.contains(user);
    if (!is_new || is_reused) && model.identities.get(user) != Some(identity) {
        found.push((OWN_USER, format!("{} signs in as {user}", identity.subject)));
    }
    if is_new || model.mapped_users.contains(user) {
        found.extend(check_rights(model, commit, sign_in));
    }
    found
}

fn check_trust(model: &AccessModel, envelope: &Audited, sign_in: &SignIn) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    let gateway = envelope.gateway.as_ref().and_then(|actor| actor.key);
    let rights = gateway.map_or(Rights::NONE, |key| model.rights(key));
    if !rights.includes(Rights::of_role(UserRole::Gateway)) {
        found.push((TRUSTED, format!("the gateway has {rights:?}")));
    }
    let claims = &sign_in.claims;
    let provider = model.sign_on.provider_of(claims);
    if provider.is_none_or(|it| it.client_id != claims.client_id) {
        found.push((TRUSTED, format!("{claims:?} are accepted with {provider:?}")));
    }
    found
}

fn check_rights(model: &SignOnModel, commit: &Commit<'_>, sign_in: &SignIn) -> BrokenProperties {
    let user = &sign_in.user;
    let groups = &sign_in.claims.groups;
    let Some(setting) = RoleSetting::of_user(commit.after, user) else {
        return vec![(OWN_USER, format!("{user} has a session, and does not exist"))];
    };
    let mut found = BrokenProperties::new();
    for account in setting.accounts.iter().filter(|it| !model.maps_account(&sign_in.claims, it)) {
        if commit.before.purges.keys().any(|purged| account.is_within(purged)) {
            found.push((PURGED, format!("{user} receives {account}")));
        } else {
            found.push((MAPPED, format!("{user} has {account}, and {groups:?} do not")));
        }
    }
    let granted = setting.rights(None);
    let allowed = model.rights(&sign_in.claims);
    if !allowed.includes(granted) {
        found.push((MAPPED, format!("{user} has {granted:?}, and {groups:?} have {allowed:?}")));
    }
    found
}
