//! Requests and views for users, their keys and their tokens.

use alloc::string::String;
use alloc::vec::Vec;

use crate::codec::Blob;
use crate::id::{AccountId, ControllerId, KeyId, NodeId, Revision, SiteId, UnixName, UserId};
use crate::unit::{Millis, Timestamp};
use crate::wire::join::TokenProof;
use crate::wire::method::Method;

crate::enumeration! {
    /// The role of a user. [`crate::wire::permission`] defines the rights of each.
    pub enum UserRole {
        1 => Viewer = "viewer",
        2 => Submitter = "submitter",
        3 => Operator = "operator",
        4 => Admin = "admin",
        /// A service that passes on the requests of other users. It has no rights of its own.
        5 => Gateway = "gateway",
    }

    /// How a sender delivers notifications.
    pub enum NotifyChannel {
        1 => Mail = "mail",
        2 => Webhook = "webhook",
    }

    /// How a key came to be recorded.
    pub enum KeyKind {
        /// By a login, an enrolment or `controller add`.
        1 => Issued = "certificate",
        /// On its first use, because its certificate is older than the record of keys. Also a key
        /// from a data directory that has been limited to its user's rights.
        2 => FirstUse = "first-use",
        /// A controller vouches that it was created in its data directory. The key has the role
        /// `admin`, whatever its user has.
        3 => Directory = "directory",
        /// The key pair of a one-time login token.
        4 => LoginToken = "login-token",
        /// The key pair of a token for automation.
        5 => ReusableToken = "reusable-token",
    }
}

impl UserRole {
    /// True if this role has all rights of `other`.
    #[must_use]
    pub fn includes(self, other: Self) -> bool {
        self == other || (self != Self::Gateway && other < self)
    }
}

crate::message! {
    /// The part of a user's record that decides access.
    pub struct UserRights {
        1 => role: UserRole,
        /// The first one is the default account of the user's jobs.
        2 => accounts: Vec<AccountId>,
        3 => expires_at: Option<Timestamp>,
        /// Any key that the site's authority has certified for this name is accepted and recorded.
        4 => accepts_unknown_keys: bool,
    }

    /// The identity of a user at an OpenID provider.
    pub struct OpenIdIdentity {
        1 => issuer: String,
        2 => subject: String,
    }

    /// A person as the provider described them at their last sign-in.
    pub struct PersonProfile {
        /// The stored name of the provider.
        1 => provider: String,
        /// The user name at the provider. It may be empty, like the next two fields.
        2 => name: String,
        3 => full_name: String,
        4 => email: String,
        /// The person's mapped groups.
        5 => groups: Vec<String>,
        6 => signed_in_at: Timestamp,
    }

    /// A token that the client has generated. The site never receives its seed.
    pub struct TokenRequest {
        /// `SubjectPublicKeyInfo`, DER.
        1 => public_key: Blob,
        2 => ttl: Millis,
        3 => is_reusable: bool,
        /// Limits a reusable token to this role.
        4 => role: Option<UserRole>,
    }

    pub struct UserAdd {
        1 => user: UserId,
        2 => role: UserRole,
        3 => accounts: Vec<AccountId>,
        4 => expires_at: Option<Timestamp>,
        5 => open_id: Option<OpenIdIdentity>,
        6 => token: TokenRequest,
        7 => unix_name: Option<UnixName>,
    }

    pub struct UserToken {
        1 => user: UserId,
        2 => token: TokenRequest,
    }

    /// What the client needs to complete the text of a token.
    pub struct TokenRegistered {
        1 => key: KeyId,
        2 => expires_at: Timestamp,
        3 => controllers: Vec<String>,
        /// Accounts that did not exist, and were created without a limit.
        4 => new_accounts: Vec<AccountId>,
    }

    pub struct AccountList {
        1 => accounts: Vec<AccountId>,
    }

    /// Changes a user. Absent fields are unchanged.
    pub struct UserSet {
        1 => user: UserId,
        2 => role: Option<UserRole>,
        3 => accounts: Option<AccountList>,
        /// Zero removes the expiry.
        4 => expires_at: Option<Timestamp>,
        /// An empty issuer removes the identity.
        5 => open_id: Option<OpenIdIdentity>,
        /// Stops accepting keys that are not recorded.
        6 => known_keys_only: bool,
        7 => unix_name: Option<UnixName>,
        8 => removes_unix_name: bool,
        /// Ends the rights that an admin has set. The next sign-in derives them from the groups.
        1300 => follows_groups: bool,
        /// An empty text removes the address.
        1610 => email: Option<String>,
        /// Makes a gateway a sender of notifications.
        1611 => sends: Option<NotifyChannel>,
    }

    pub struct UserChanged {
        1 => user: UserView,
        /// As in [`TokenRegistered`].
        2 => new_accounts: Vec<AccountId>,
    }

    pub struct UserRemove {
        1 => user: UserId,
        /// Revokes only this key or token, and keeps the user.
        2 => key: Option<KeyId>,
        3 => cancel_jobs: bool,
    }

    pub struct UserRemoved {
        /// The user's jobs that had not ended.
        1 => active_jobs: u32,
    }

    pub struct UserList {
        /// Selects one user, and includes its keys.
        1 => user: Option<UserId>,
        /// The page starts after this user.
        2 => after: Option<UserId>,
    }

    pub struct KeyView {
        1 => id: KeyId,
        2 => kind: KeyKind,
        3 => added_at: Timestamp,
        4 => expires_at: Option<Timestamp>,
        5 => role: Option<UserRole>,
        /// A reusable token that single sign-on has registered.
        6 => is_session: bool,
        /// Empty unless its user has named the token.
        1350 => name: String,
    }

    pub struct UserView {
        1 => user: UserId,
        2 => rights: UserRights,
        3 => open_id: Option<OpenIdIdentity>,
        4 => created_at: Timestamp,
        5 => key_count: u32,
        /// Empty in a listing of all users.
        6 => keys: Vec<KeyView>,
        7 => unix_name: Option<UnixName>,
        1300 => profile: Option<PersonProfile>,
        /// Its rights come from its groups.
        1301 => follows_groups: bool,
        /// It has lost those rights.
        1302 => is_suspended: bool,
        /// It loses them at this time, unless it signs in before.
        1303 => sign_in_by: Option<Timestamp>,
        /// The address that an admin has set; usually empty.
        1610 => email: String,
        1611 => sends: Option<NotifyChannel>,
    }

    pub struct UserViews {
        1 => revision: Revision,
        2 => users: Vec<UserView>,
        3 => has_more: bool,
    }

    /// The caller, as the site has authenticated it.
    pub struct PrincipalView {
        1 => user: UserId,
        /// The user's role, or the lower role of its token.
        2 => role: UserRole,
        3 => accounts: Vec<AccountId>,
        /// It sees the jobs of all accounts.
        4 => sees_all_accounts: bool,
        /// Absent below [`ClusterVersion::USERS`](crate::version::ClusterVersion::USERS).
        5 => key: Option<KeyView>,
        /// The earliest expiry of the user, the token and the certificate.
        6 => expires_at: Option<Timestamp>,
        /// The names of the methods that it may call.
        7 => methods: Vec<String>,
        /// As in [`UserView`].
        1300 => sign_in_by: Option<Timestamp>,
        /// Present when that time is near.
        1301 => sign_in_warning: Option<String>,
    }

    /// A request that a gateway passes on for its caller.
    pub struct GatewayCall {
        /// Made with the caller's reusable token, on the gateway's connection.
        1 => proof: TokenProof,
        2 => method: Method,
        3 => body: Blob,
        /// The address of the caller, for the audit log.
        4 => address: String,
    }

    pub struct RevocationQuery {
        /// How long to wait for confirmations.
        1 => wait: Millis,
    }

    /// The parties that have not confirmed the newest revocation list.
    pub struct RevocationStatus {
        1 => number: u64,
        2 => controllers: Vec<ControllerId>,
        3 => nodes: Vec<NodeId>,
        4 => peers: Vec<SiteId>,
    }
}

impl UserSet {
    #[must_use]
    pub fn unchanged(user: UserId) -> Self {
        Self {
            user,
            role: None,
            accounts: None,
            expires_at: None,
            open_id: None,
            known_keys_only: false,
            unix_name: None,
            removes_unix_name: false,
            follows_groups: false,
            email: None,
            sends: None,
        }
    }

    #[must_use]
    pub fn sets_notifications(&self) -> bool {
        self.email.is_some() || self.sends.is_some()
    }
}

impl UserView {
    /// The address that an admin has set, or else that of the last sign-in.
    #[must_use]
    pub fn address(&self) -> Option<&String> {
        let provided = self.profile.iter().map(|profile| &profile.email);
        [&self.email].into_iter().chain(provided).find(|address| !address.is_empty())
    }
}
