//! Logins for container registries.

use alloc::string::String;
use alloc::vec::Vec;

use crate::id::{AccountId, Revision, SiteId};
use crate::unit::Timestamp;
use crate::wire::image::Password;

crate::message! {
    /// Stores a login, or replaces the account's login for that registry.
    pub struct RegistryLoginRequest {
        1 => registry: String,
        /// The account of the sender's jobs if absent.
        2 => account: Option<AccountId>,
        /// The account's name if empty.
        3 => username: String,
        4 => password: Password,
        /// The peers that may receive the login with a job.
        5 => shared_with: Vec<SiteId>,
    }

    pub struct RegistryLogoutRequest {
        1 => registry: String,
        /// The account of the sender's jobs if absent.
        2 => account: Option<AccountId>,
    }

    /// A login without its password.
    pub struct RegistryLoginView {
        1 => registry: String,
        2 => account: AccountId,
        3 => username: String,
        4 => shared_with: Vec<SiteId>,
        5 => updated_at: Timestamp,
    }

    pub struct RegistryLoginViews {
        1 => revision: Revision,
        2 => logins: Vec<RegistryLoginView>,
    }
}
