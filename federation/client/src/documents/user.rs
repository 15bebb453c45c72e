//! Users and their keys.

use serde_json::{Value, json};
use specs::id::AccountId;
use specs::unit::Timestamp;
use specs::wire::client::{KeyView, PrincipalView, UserRole, UserView, provider_name};

use super::{Item, Listed, to_json};
use crate::display::{joined, local, moment_ms, texts};

impl Listed for UserView {
    const KIND: &'static str = "User";
    const HEADERS: &'static [&'static str] =
        &["USER", "ROLE", "ACCOUNTS", "KEYS", "EXPIRES", "UNIX NAME", "E-MAIL"];

    fn row(&self, now: Timestamp) -> Vec<Item> {
        let is_suspended = self.is_suspended || self.sign_in_by.is_some_and(|end| end <= now);
        let end = self.rights.expires_at.into_iter().chain(self.sign_in_by).min();
        vec![
            Item::of(&self.user),
            Item::of(self.rights.role),
            Item::of(accounts_text(&self.rights.accounts)),
            Item::of(self.key_count),
            if is_suspended { Item::of("suspended") } else { Item::maybe(end.map(local)) },
            Item::maybe(self.unix_name.as_ref()),
            Item::maybe(self.address()),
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
            "email": self.address(),
            "sends": self.sends.map(|channel| channel.as_str()),
            "key_count": self.key_count,
            "follows_groups": self.follows_groups,
            "suspended": self.is_suspended,
            "sign_in_by_ms": self.sign_in_by.and_then(moment_ms),
            "person": self.profile.as_ref().map(|it| json!({
                "provider": provider_name(&it.provider),
                "name": it.name,
                "full_name": it.full_name,
                "email": it.email,
                "groups": it.groups,
                "signed_in_ms": moment_ms(it.signed_in_at),
            })),
        });
        // A listing has only the count.
        if self.keys.len() == self.key_count as usize {
            json["keys"] = self.keys.iter().map(KeyDocument::from).map(to_json).collect();
        }
        json
    }
}

document! {
    /// The caller and its rights.
    pub struct PrincipalDocument(view: &PrincipalView) {
        user: String = view.user.to_string(),
        /// `viewer`, `submitter`, `operator`, `admin` or `gateway`.
        role: &'static str = view.role.as_str(),
        accounts: Vec<String> = texts(&view.accounts),
        /// It sees the jobs of all accounts.
        sees_all_accounts: bool = view.sees_all_accounts,
        /// Null if the site's version does not record keys.
        credential: Option<KeyDocument> = view.key.as_ref().map(Into::into),
        /// The earliest expiry of user, token and certificate, in milliseconds since 1970.
        expires_ms: Option<u64> = view.expires_at.and_then(moment_ms),
        /// When the user's rights end without a further sign-in, in milliseconds since 1970.
        sign_in_by_ms: Option<u64> = view.sign_in_by.and_then(moment_ms),
        /// The names of the methods that it may call.
        methods: Vec<String> = view.methods.clone(),
    }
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
        to_json(PrincipalDocument::from(self))
    }
}

pub fn parse_role(text: &str) -> Result<UserRole, String> {
    text.parse().map_err(|_| {
        let roles: Vec<&str> = UserRole::ALL.iter().copied().map(UserRole::as_str).collect();
        format!("the roles are {}", roles.join(", "))
    })
}

pub fn accounts_text(accounts: &[AccountId]) -> String {
    if accounts.is_empty() { "-".into() } else { joined(accounts) }
}

document! {
    /// A key of a user.
    pub struct KeyDocument(key: &KeyView) {
        id: String = key.id.to_string(),
        /// `certificate`, `first-use`, `directory`, `login-token` or `reusable-token`.
        kind: &'static str = key.kind.as_str(),
        /// The name that its user gave the token.
        name: Option<String> = Some(key.name.clone()).filter(|name| !name.is_empty()),
        /// The key's own role; null if it has its user's.
        role: Option<&'static str> = key.role.map(|role| role.as_str()),
        /// Milliseconds since 1970.
        added_ms: Option<u64> = moment_ms(key.added_at),
        /// Milliseconds since 1970.
        expires_ms: Option<u64> = key.expires_at.and_then(moment_ms),
    }
}
