//! Single sign-on with OpenID Connect.

use alloc::string::String;
use alloc::vec::Vec;

use super::user::{TokenRegistered, UserRole};
use crate::codec::Blob;
use crate::id::{AccountId, UserId};
use crate::unit::Millis;

/// How people name the provider whose stored name is empty.
pub const DEFAULT_PROVIDER: &str = "default";
/// The hint of a refusal that a sign-in resolves.
pub const SIGN_IN_HINT: &str = "sign in again, at the page or with `federation login --sso URL`";

crate::message! {
    /// An OpenID provider of a site, and the site's registration there.
    #[derive(Default)]
    pub struct SsoProvider {
        1 => issuer: String,
        2 => client_id: String,
        /// The claim of an ID token that lists the user's groups.
        3 => groups_claim: String,
        /// The provider's user names are the Unix users of the nodes.
        4 => trusts_names: bool,
        /// Empty for the default provider.
        1300 => name: String,
        /// The text of its button at the page.
        1301 => label: String,
        1302 => scopes: Vec<String>,
        /// Splits a groups claim that is one text; may be empty.
        1303 => groups_separator: String,
        /// The highest role that its mappings may have.
        1304 => role_max: Option<UserRole>,
        /// The accounts that its mappings may have, with their sub-accounts; empty for any.
        1305 => accounts: Vec<AccountId>,
        /// Only the ID token is read.
        1306 => skips_user_info: bool,
    }

    /// The rights of the members of a group.
    pub struct GroupMapping {
        1 => group: String,
        2 => role: UserRole,
        3 => accounts: Vec<AccountId>,
        /// The name of the group's provider.
        1300 => provider: String,
        1301 => includes_subgroups: bool,
    }

    #[derive(Default)]
    pub struct SsoSettings {
        /// The default provider, which is the only one that earlier releases know.
        1 => provider: Option<SsoProvider>,
        /// Invariant: ordered by provider and group, one for each.
        2 => mappings: Vec<GroupMapping>,
        /// Invariant: ordered by name. No two providers have the same name or issuer.
        1300 => named_providers: Vec<SsoProvider>,
        /// How long rights from groups last after a sign-in. They do not end if it is zero, which
        /// an admin has chosen, or absent.
        1301 => sign_in_within: Option<Millis>,
    }

    /// Changes the settings. Absent fields change nothing.
    #[derive(Default)]
    pub struct SsoChange {
        1 => provider: Option<SsoProvider>,
        2 => removes_provider: bool,
        /// Replaces the mapping of the same group.
        3 => mapping: Option<GroupMapping>,
        4 => unmapped_group: Option<String>,
        /// The provider that is removed, or whose group is unmapped.
        1300 => provider_name: String,
        1301 => sign_in_within: Option<Millis>,
    }

    pub struct SsoChanged {
        1 => settings: SsoSettings,
        /// Warnings about probable mistakes.
        2 => remarks: Vec<String>,
    }

    /// A gateway presents the ID token of a user who has signed in at the provider.
    pub struct SignInRequest {
        /// Its nonce is the digest of `public_key`.
        1 => id_token: String,
        /// The key of the session: `SubjectPublicKeyInfo`, DER.
        2 => public_key: Blob,
        /// The session is a context of the command line, which lasts longer.
        3 => is_context: bool,
        /// The address of the user's browser, for the audit log.
        4 => address: String,
        /// The stored name of the provider.
        1330 => provider: String,
        /// With it, the leader reads the UserInfo endpoint. It is never stored.
        1331 => access_token: Option<String>,
    }

    pub struct SignedIn {
        1 => user: UserId,
        2 => session: TokenRegistered,
    }
}

/// The stored name of a provider, as people write it.
#[must_use]
pub fn provider_name(name: &str) -> &str {
    if name.is_empty() { DEFAULT_PROVIDER } else { name }
}

/// The inverse of [`provider_name`].
#[must_use]
pub fn stored_provider_name(name: &str) -> &str {
    if name == DEFAULT_PROVIDER { "" } else { name }
}

impl SsoProvider {
    /// The path of its redirect URI. Each provider has its own, so that none can obtain the codes of
    /// another: RFC 9700, section 4.4.2.
    #[must_use]
    pub fn callback_path(&self) -> String {
        let separator = if self.name.is_empty() { "" } else { "/" };
        ["/auth/callback", separator, &self.name].concat()
    }

    /// People write an issuer with and without its final slash.
    #[must_use]
    pub fn has_issuer(&self, issuer: &str) -> bool {
        self.issuer.trim_end_matches('/') == issuer.trim_end_matches('/')
    }
}

impl GroupMapping {
    /// The provider and the group, by which mappings are ordered.
    #[must_use]
    pub fn key(&self) -> (&str, &str) {
        (&self.provider, &self.group)
    }
}

impl SsoSettings {
    /// All providers, the default one first.
    pub fn providers(&self) -> impl Iterator<Item = &SsoProvider> {
        self.provider.iter().chain(&self.named_providers)
    }

    #[must_use]
    pub fn provider_named(&self, name: &str) -> Option<&SsoProvider> {
        self.providers().find(|provider| provider.name == name)
    }

    pub fn mappings_of(&self, provider: &str) -> impl Iterator<Item = &GroupMapping> {
        self.mappings.iter().filter(move |mapping| mapping.provider == provider)
    }

    #[must_use]
    pub fn mapping(&self, provider: &str, group: &str) -> Option<&GroupMapping> {
        let position = self.mappings.binary_search_by(|it| it.key().cmp(&(provider, group)));
        self.mappings.get(position.ok()?)
    }

    /// How long rights from groups last after a sign-in; none if they do not end.
    #[must_use]
    pub fn sign_in_limit(&self) -> Option<Millis> {
        self.sign_in_within.filter(|span| *span != Millis::ZERO)
    }
}

impl SsoChange {
    /// True if it has a field that sites before version 32 do not know.
    #[must_use]
    pub fn has_later_fields(&self) -> bool {
        let in_provider = self.provider.as_ref().is_some_and(|it| {
            [&it.name, &it.label, &it.groups_separator].iter().any(|text| !text.is_empty())
                || !it.scopes.is_empty()
                || !it.accounts.is_empty()
                || it.role_max.is_some()
                || it.skips_user_info
        });
        in_provider
            || self.mapping.iter().any(|it| !it.provider.is_empty() || it.includes_subgroups)
            || !self.provider_name.is_empty()
            || self.sign_in_within.is_some()
    }
}
