//! The steps for users, OpenID providers and their groups.

use specs::codec::Blob;
use specs::id::UserId;
use specs::jobfile::Path;
use specs::unit::{Millis, Timestamp};
use specs::wire::client::{
    AccountList, GroupMapping, OpenIdIdentity, SsoChange, SsoProvider, UserAdd, UserRole, UserSet,
    stored_provider_name,
};

use super::defaults::GROUPS_CLAIM;
use super::format::{GroupEntry, ProviderEntry, SiteFile, SsoEntry, UserEntry, pairs, plain};
use super::step::{ApplyStep, SiteRequest, StepAction, unused_token};
use super::values::Written;

/// Administrators are added before others lose that role.
pub(super) fn user_steps(before: &SiteFile, after: &SiteFile) -> Vec<ApplyStep> {
    let mut users: Vec<_> = pairs(&before.users, &after.users).collect();
    users.sort_by_key(|(_, _, new)| {
        !new.is_some_and(|user| user.role.0.0 == UserRole::Admin && user.expires.is_none())
    });
    let mut steps = Vec::new();
    for (Written(name), old, new) in users {
        let path = Path::of("users").key(name.as_str());
        let Some(step) = ApplyStep::between(format!("user {name}"), path, old, new) else {
            continue;
        };
        steps.push(step.sending(match (old, new) {
            (_, None) => vec![SiteRequest::RemoveUser(name.clone())],
            (None, Some(new)) => addition(name, new),
            (Some(old), Some(new)) => vec![SiteRequest::User(change(name, old, new).into())],
        }));
    }
    steps
}

fn identity(user: &UserEntry) -> Option<OpenIdIdentity> {
    user.oidc.clone().map(|it| OpenIdIdentity { issuer: it.issuer, subject: it.subject })
}

fn addition(name: &UserId, user: &UserEntry) -> Vec<SiteRequest> {
    let request = UserAdd {
        user: name.clone(),
        role: user.role.0.0,
        accounts: plain(&user.accounts),
        expires_at: user.expires.map(|end| end.0.0),
        open_id: identity(user),
        token: unused_token(Blob::default()),
        unix_name: user.unix_name.clone().map(|it| it.0),
    };
    let mut requests = vec![SiteRequest::AddUser(request.into())];
    let rest = change(name, &UserEntry { email: None, sends: None, ..user.clone() }, user);
    if rest.sets_notifications() {
        requests.push(SiteRequest::User(rest.into()));
    }
    requests
}

/// Has only the fields that differ, because a role or an expiry that is set again can revoke keys.
fn change(name: &UserId, old: &UserEntry, new: &UserEntry) -> UserSet {
    let no_identity = OpenIdIdentity { issuer: String::new(), subject: String::new() };
    let accounts = AccountList { accounts: plain(&new.accounts) };
    let expires_at = new.expires.map_or(Timestamp::ZERO, |end| end.0.0);
    let has_new_unix_name = old.unix_name != new.unix_name;
    UserSet {
        role: (old.role != new.role).then_some(new.role.0.0),
        accounts: (old.accounts != new.accounts).then_some(accounts),
        expires_at: (old.expires != new.expires).then_some(expires_at),
        open_id: (old.oidc != new.oidc).then(|| identity(new).unwrap_or(no_identity)),
        unix_name: new.unix_name.clone().filter(|_| has_new_unix_name).map(|it| it.0),
        removes_unix_name: has_new_unix_name && new.unix_name.is_none(),
        email: (old.email != new.email).then(|| new.email.clone().unwrap_or_default()),
        sends: new.sends.filter(|_| old.sends != new.sends).map(|it| it.0),
        ..UserSet::unchanged(name.clone())
    }
}

/// Makes the step that would add a user take over the one that a sign-in has created.
pub(super) fn take_over(step: &mut ApplyStep, name: &UserId, old: &UserEntry, new: &UserEntry) {
    let accounts = Some(AccountList { accounts: plain(&new.accounts) });
    let request = UserSet { role: Some(new.role.0.0), accounts, ..change(name, old, new) };
    step.action = StepAction::Change;
    step.requests = vec![SiteRequest::User(request.into())];
}

/// Providers are removed first, so that another can take over an issuer.
pub(super) fn sso_steps(before: &SiteFile, after: &SiteFile) -> Vec<ApplyStep> {
    let [before, after] = [before, after].map(|file| file.sso.clone().unwrap_or_default());
    let mut steps = Vec::new();
    for (name, old, new) in pairs(&before.providers, &after.providers) {
        let path = Path::of("sso.providers").key(name);
        let Some(step) = ApplyStep::between(format!("provider {name}"), path, old, new) else {
            continue;
        };
        let [old, new] = [old, new].map(|entry| entry.cloned().unwrap_or_default());
        let changes = provider_changes(stored_provider_name(name), &old, &new).into_iter();
        steps.push(step.sending(changes.map(Box::new).map(SiteRequest::Sso).collect()));
    }
    steps.sort_by_key(|step| step.action != StepAction::Remove);
    let [old, new] = [before, after].map(|sso| SsoEntry { providers: None, ..sso });
    if let Some(step) = ApplyStep::between("sso".into(), Path::of("sso"), Some(&old), Some(&new)) {
        let sign_in_within = new.require_sign_in.map(|limit| limit.0.0.unwrap_or(Millis::ZERO));
        let change = SsoChange { sign_in_within, ..SsoChange::default() };
        steps.push(step.sending(vec![SiteRequest::Sso(change.into())]));
    }
    steps
}

/// Each mapping has to be within its provider's limits at all times. So limits that change together
/// with mappings are lifted first, which grants nothing.
fn provider_changes(name: &str, old: &ProviderEntry, new: &ProviderEntry) -> Vec<SsoChange> {
    let unchanged = SsoChange { provider_name: name.into(), ..SsoChange::default() };
    let mut changes = Vec::new();
    let mut mappings = Vec::new();
    for (group, _, entry) in pairs(&old.groups, &new.groups).filter(|(_, old, new)| old != new) {
        match entry {
            Some(entry) => mappings.push(SsoChange {
                mapping: Some(mapping(name, group, entry)),
                ..unchanged.clone()
            }),
            None => {
                changes.push(SsoChange { unmapped_group: Some(group.clone()), ..unchanged.clone() })
            }
        }
    }
    let mut stored = provider(name, old);
    let wanted = provider(name, new);
    let has_new_limits = (&old.max_role, &old.accounts) != (&new.max_role, &new.accounts);
    let mut first = wanted.clone();
    if has_new_limits && !mappings.is_empty() {
        first = first.map(|it| SsoProvider { role_max: None, accounts: Vec::new(), ..it });
    }
    for (provider, then) in [(first, mappings), (wanted, Vec::new())] {
        if provider != stored {
            let removes_provider = provider.is_none();
            changes.push(SsoChange {
                provider: provider.clone(),
                removes_provider,
                ..unchanged.clone()
            });
            stored = provider;
        }
        changes.extend(then);
    }
    changes
}

/// None for an entry that has only groups.
fn provider(name: &str, entry: &ProviderEntry) -> Option<SsoProvider> {
    if (ProviderEntry { groups: None, ..entry.clone() }) == ProviderEntry::default() {
        return None;
    }
    Some(SsoProvider {
        name: name.into(),
        issuer: entry.issuer.clone().unwrap_or_default(),
        client_id: entry.client_id.clone().unwrap_or_default(),
        label: entry.label.clone().unwrap_or_default(),
        groups_claim: entry.groups_claim.clone().unwrap_or_else(|| GROUPS_CLAIM.into()),
        groups_separator: entry.groups_separator.clone().unwrap_or_default(),
        scopes: entry.scopes.clone().unwrap_or_default(),
        skips_user_info: entry.userinfo == Some(false),
        trusts_names: entry.trust_names == Some(true),
        role_max: entry.max_role.map(|role| role.0.0),
        accounts: plain(&entry.accounts),
    })
}

fn mapping(provider: &str, group: &str, entry: &GroupEntry) -> GroupMapping {
    GroupMapping {
        group: group.into(),
        role: entry.role.0.0,
        accounts: plain(&entry.accounts),
        provider: provider.into(),
        includes_subgroups: entry.subgroups == Some(true),
    }
}
