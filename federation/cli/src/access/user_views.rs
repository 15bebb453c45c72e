//! The table and JSON forms of users and of the caller.

use serde_json::{Value, json};
use specs::id::{AccountId, SiteId};
use specs::unit::Timestamp;
use specs::wire::client::{KeyView, PrincipalView, UserView};

use crate::output::{Item, Listed, joined, local, moment_ms, texts};

impl Listed for UserView {
    const KIND: &'static str = "User";
    const HEADERS: &'static [&'static str] =
        &["USER", "ROLE", "ACCOUNTS", "KEYS", "EXPIRES", "UNIX NAME"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        vec![
            Item::of(&self.user),
            Item::of(self.rights.role),
            Item::of(accounts_text(&self.rights.accounts)),
            Item::of(self.key_count),
            Item::maybe(self.rights.expires_at.map(local)),
            Item::maybe(self.unix_name.as_ref()),
        ]
    }

    fn name(&self) -> String {
        self.user.to_string()
    }

    fn json(&self) -> Value {
        let open_id = self.open_id.as_ref();
        let mut json = json!({
            "user": self.user.as_str(),
            "role": self.rights.role.as_str(),
            "accounts": texts(&self.rights.accounts),
            "expires_ms": self.rights.expires_at.map(moment_ms),
            "known_keys_only": !self.rights.accepts_unknown_keys,
            "oidc": open_id.map(|it| json!({ "issuer": it.issuer, "subject": it.subject })),
            "created_ms": moment_ms(self.created_at),
            "unix_name": self.unix_name.as_ref().map(ToString::to_string),
            "key_count": self.key_count,
        });
        // A listing has only the count.
        if self.keys.len() == self.key_count as usize {
            json["keys"] = self.keys.iter().map(key_json).collect();
        }
        json
    }
}

pub(super) fn user_details(view: &UserView) -> Vec<(&'static str, String)> {
    let rights = &view.rights;
    let mut details = vec![
        ("User", view.user.to_string()),
        ("Role", rights.role.to_string()),
        ("Accounts", accounts_text(&rights.accounts)),
        ("Expires", expiry_text(rights.expires_at)),
    ];
    details.extend(view.unix_name.iter().map(|name| ("Unix name", name.to_string())));
    if let Some(identity) = &view.open_id {
        details.push(("OpenID", format!("{} at {}", identity.subject, identity.issuer)));
    }
    if rights.accepts_unknown_keys {
        details.push(("Other keys", "recorded on their first use".into()));
    }
    details.extend(view.keys.iter().map(|key| ("Key", key_text(key))));
    details
}

impl Listed for PrincipalView {
    const KIND: &'static str = "Principal";
    const HEADERS: &'static [&'static str] = &["USER", "ROLE"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        vec![Item::of(&self.user), Item::of(self.role)]
    }

    fn name(&self) -> String {
        self.user.to_string()
    }

    fn json(&self) -> Value {
        json!({
            "user": self.user.as_str(),
            "role": self.role.as_str(),
            "accounts": texts(&self.accounts),
            "sees_all_accounts": self.sees_all_accounts,
            "credential": self.key.as_ref().map(key_json),
            "expires_ms": self.expires_at.map(moment_ms),
            "methods": self.methods,
        })
    }
}

pub(super) fn principal_details(
    view: &PrincipalView,
    site: &SiteId,
) -> Vec<(&'static str, String)> {
    let scope = if view.sees_all_accounts { "all accounts" } else { "its accounts" };
    vec![
        ("User", view.user.to_string()),
        ("Site", site.to_string()),
        ("Role", view.role.to_string()),
        ("Accounts", accounts_text(&view.accounts)),
        ("Sees", format!("the jobs of {scope}")),
        ("Credential", view.key.as_ref().map_or_else(|| "certificate".into(), key_text)),
        ("Expires", expiry_text(view.expires_at)),
        ("May call", view.methods.join(" ")),
    ]
}

fn accounts_text(accounts: &[AccountId]) -> String {
    if accounts.is_empty() { "-".into() } else { joined(accounts) }
}

fn expiry_text(expires_at: Option<Timestamp>) -> String {
    expires_at.map_or_else(|| "never".into(), local)
}

fn key_text(key: &KeyView) -> String {
    let role = key.role.map(|role| format!(", role {role}")).unwrap_or_default();
    let until = key.expires_at.map(|end| format!(", until {}", local(end))).unwrap_or_default();
    format!("{} ({}, added {}{role}{until})", key.id, key.kind, local(key.added_at))
}

fn key_json(key: &KeyView) -> Value {
    json!({
        "id": key.id.to_string(),
        "kind": key.kind.as_str(),
        "role": key.role.map(|role| role.as_str()),
        "added_ms": moment_ms(key.added_at),
        "expires_ms": key.expires_at.map(moment_ms),
    })
}
