//! The settings of single sign-on, and the messages of `federation login --sso`.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use specs::unit::Timestamp;
use specs::wire::client::{GroupMapping, SsoProvider, SsoSettings, UserRole, provider_name};

use super::user::accounts_text;
use super::{Item, Listed, each, to_json};
use crate::display::texts;

document! {
    pub struct SsoDocument(settings: &SsoSettings) {
        /// Null without a default provider, which the next three keys describe too.
        issuer: Option<String> = settings.provider.as_ref().map(|it| it.issuer.clone()),
        client_id: Option<String> = settings.provider.as_ref().map(|it| it.client_id.clone()),
        groups_claim: Option<String> = settings.provider.as_ref().map(|it| it.groups_claim.clone()),
        trust_names: bool = settings.provider.as_ref().is_some_and(|it| it.trusts_names),
        mappings: Vec<GroupMappingDocument> = each(&settings.mappings),
        providers: Vec<SsoProviderDocument> = settings.providers().map(Into::into).collect(),
        /// How long rights from groups last after a sign-in; null if they do not end.
        sign_in_every_ms: Option<u64> = settings.sign_in_limit().map(|span| span.0),
    }
}

document! {
    pub struct SsoProviderDocument(provider: &SsoProvider) {
        name: String = provider_name(&provider.name).to_owned(),
        label: String = provider.label.clone(),
        issuer: String = provider.issuer.clone(),
        client_id: String = provider.client_id.clone(),
        redirect_path: String = provider.callback_path(),
        /// Empty for the default.
        scopes: Vec<String> = provider.scopes.clone(),
        groups_claim: String = provider.groups_claim.clone(),
        groups_separator: String = provider.groups_separator.clone(),
        userinfo: bool = !provider.skips_user_info,
        trust_names: bool = provider.trusts_names,
        max_role: &'static str = provider.role_max.unwrap_or(UserRole::Admin).as_str(),
        /// Empty without a limit, and for a caller who does not see all accounts.
        accounts: Vec<String> = texts(&provider.accounts),
    }
}

document! {
    pub struct GroupMappingDocument(mapping: &GroupMapping) {
        group: String = mapping.group.clone(),
        role: &'static str = mapping.role.as_str(),
        accounts: Vec<String> = texts(&mapping.accounts),
        provider: String = provider_name(&mapping.provider).to_owned(),
        subgroups: bool = mapping.includes_subgroups,
    }
}

impl Listed for GroupMapping {
    const KIND: &'static str = "GroupMapping";
    const HEADERS: &'static [&'static str] =
        &["GROUP", "ROLE", "ACCOUNTS", "PROVIDER", "SUBGROUPS"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        vec![
            Item::of(&self.group),
            Item::of(self.role),
            Item::of(accounts_text(&self.accounts)),
            Item::of(provider_name(&self.provider)),
            Item::of(if self.includes_subgroups { "yes" } else { "no" }),
        ]
    }

    fn name(&self) -> String {
        self.group.clone()
    }

    fn json(&self) -> Value {
        to_json(GroupMappingDocument::from(self))
    }
}

/// The answer of `POST /auth/device`.
#[derive(Debug, Serialize, Deserialize)]
pub struct DeviceCode {
    pub code: String,
    pub link: String,
}

/// The answer of `POST /auth/device/poll`.
#[derive(Debug, Serialize, Deserialize)]
pub struct DeviceStatus {
    /// Null until the user has signed in.
    pub session: Option<DeviceSession>,
}

/// A session's token without its secret, which never leaves the command line.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DeviceSession {
    pub site: String,
    /// The SHA-256 of the public key of the site's authority, in hexadecimal digits.
    pub pin: String,
    pub controllers: Vec<String>,
    pub user: String,
    pub key: String,
    pub expires_ms: u64,
}
