//! Combines a file with the running site into the state that `apply` leaves.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use specs::id::{AccountId, UserId};
use specs::jobfile::{JobFileError, Path};
use specs::unit::Timestamp;
use specs::wire::client::UserRole;

use super::current::{CurrentSite, user_entry};
use super::defaults::normalize;
use super::format::{SiteFile, UserEntry, entries};
use super::values::Written;

pub(super) struct DesiredSite {
    pub(super) file: SiteFile,
    /// What differs from the file, and why.
    pub(super) notes: Vec<String>,
}

/// With `prunes`, each section of the file replaces the site's. Otherwise it adds to it.
pub(super) fn combine(
    current: &CurrentSite,
    file: &SiteFile,
    prunes: bool,
    now: Timestamp,
) -> Result<DesiredSite, JobFileError> {
    let mut desired = DesiredSite { file: overlay(&current.file, file, prunes), notes: Vec::new() };
    normalize(&mut desired.file);
    desired.keep_sign_on_spellings(&current.file);
    desired.review_users(current, now)?;
    desired.keep_caller(current)?;
    desired.keep_used_accounts(current);
    Ok(desired)
}

fn overlay(current: &SiteFile, file: &SiteFile, prunes: bool) -> SiteFile {
    let mut merged = to_tree(current);
    let Value::Object(sections) = to_tree(file) else { return current.clone() };
    for (name, section) in sections {
        // A setting always has a value, so there is nothing to prune.
        if prunes && name != "settings" {
            merged[&name] = section;
        } else {
            merge(&mut merged[&name], section);
        }
    }
    serde_json::from_value(merged).expect("two valid files merge into a valid one")
}

pub(super) fn to_tree(value: &impl serde::Serialize) -> Value {
    serde_json::to_value(value).expect("a file has only texts as keys")
}

fn merge(base: &mut Value, value: Value) {
    match (base, value) {
        (Value::Object(base), Value::Object(fields)) => {
            for (name, value) in fields {
                merge(base.entry(name).or_insert(Value::Null), value);
            }
        }
        (base, value) => *base = value,
    }
}

impl DesiredSite {
    /// The site stores an issuer as its provider spells it, and cannot forget a time limit.
    fn keep_sign_on_spellings(&mut self, current: &SiteFile) {
        let Some((sso, before)) = self.file.sso.as_mut().zip(current.sso.as_ref()) else { return };
        sso.require_sign_in = sso.require_sign_in.or(before.require_sign_in);
        for (name, old) in entries(&before.providers) {
            let Some(new) = sso.providers.as_mut().and_then(|it| it.get_mut(name)) else {
                continue;
            };
            let [old_url, new_url] = [&old.issuer, &new.issuer]
                .map(|it| it.as_ref().map(|url| url.trim_end_matches('/')));
            if old_url == new_url {
                new.issuer.clone_from(&old.issuer);
            }
        }
    }

    fn review_users(&mut self, current: &CurrentSite, now: Timestamp) -> Result<(), JobFileError> {
        let before = current.file.users.clone().unwrap_or_default();
        let users = self.file.users.get_or_insert_default();
        let mut expired = Vec::new();
        for (name, user) in users.iter_mut() {
            let path = Path::of("users").key(name.0.as_str());
            let signed_in = current.group_users.get(&name.0).map(user_entry);
            if signed_in.as_ref().is_some_and(|it| it.oidc != user.oidc) {
                return Err(JobFileError::new(path, "a sign-in has created a user of this name")
                    .with_hint("choose another name, or add the `oidc` identity that `federation user show` prints"));
            }
            if !has_expired(user, now) {
                continue;
            }
            match before.get(name).or(signed_in.as_ref()) {
                None => expired.push(name.clone()),
                Some(old) if has_expired(old, now) => user.expires = old.expires,
                Some(_) => {
                    return Err(JobFileError::new(path.key("expires"), "is in the past")
                        .with_hint("to end the access now, remove the user and add --prune"));
                }
            }
        }
        for name in expired {
            users.remove(&name);
            self.notes.push(format!("the user {} has expired, and is not created", name.0));
        }
        Ok(())
    }

    /// A new administrator has no key yet, so the loss of the caller's rights could lock all out.
    fn keep_caller(&mut self, current: &CurrentSite) -> Result<(), JobFileError> {
        let name = Written(current.caller.user.clone());
        let users = self.file.users.get_or_insert_default();
        let old = current.file.users.as_ref().and_then(|users| users.get(&name)).cloned();
        let Some(new) = users.get(&name) else {
            if let Some(old) = old {
                self.notes.push(format!("the user {} stays, because it runs this command", name.0));
                users.insert(name, old);
            }
            return Ok(());
        };
        let old = old.or_else(|| current.group_users.get(&name.0).map(user_entry));
        let is_lowered = old.is_some_and(|old| {
            let ends_sooner = new.expires.is_some() && new.expires != old.expires;
            old.role.0.0 == UserRole::Admin && (new.role != old.role || ends_sooner)
        });
        if !is_lowered {
            return Ok(());
        }
        let path = Path::of("users").key(name.0.as_str());
        Err(JobFileError::new(path, "would take away the rights with which this command runs")
            .with_hint("let another administrator apply the file"))
    }

    /// Keeps an account without which a remaining user could not start jobs, or which a sign-in
    /// would create again without its limits.
    fn keep_used_accounts(&mut self, current: &CurrentSite) {
        let of_groups = current.group_users.values().flat_map(|user| &user.rights.accounts);
        let mut used: BTreeSet<AccountId> = of_groups.cloned().collect();
        used.extend(named_accounts(&self.file).into_keys());
        let accounts = self.file.accounts.get_or_insert_default();
        let before = current.file.accounts.clone().unwrap_or_default();
        for account in used {
            if account.line().any(|it| accounts.contains_key(&Written(it))) {
                continue;
            }
            for name in account.line().map(Written) {
                let Some(entry) = before.get(&name) else { continue };
                self.notes.push(format!("the account {} stays, because it has users", name.0));
                accounts.insert(name, entry.clone());
            }
        }
    }
}

fn has_expired(user: &UserEntry, now: Timestamp) -> bool {
    user.expires.is_some_and(|end| end.0.0 <= now)
}

/// The accounts that users and groups name, each with one of them.
pub(super) fn named_accounts(file: &SiteFile) -> BTreeMap<AccountId, String> {
    let mut named = BTreeMap::new();
    for (Written(name), user) in entries::<Written<UserId>, _>(&file.users) {
        for account in user.accounts.iter().flatten() {
            named.entry(account.0.clone()).or_insert_with(|| format!("the user {name}"));
        }
    }
    let providers = file.sso.iter().flat_map(|sso| entries(&sso.providers));
    for (name, group) in providers.flat_map(|(_, provider)| entries(&provider.groups)) {
        for account in group.accounts.iter().flatten() {
            named.entry(account.0.clone()).or_insert_with(|| format!("the group `{name}`"));
        }
    }
    named
}
