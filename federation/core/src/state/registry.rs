//! The logins of accounts for container registries.

use alloc::string::String;
use alloc::vec::Vec;

use specs::codec::Blob;
use specs::id::{AccountId, SiteId};
use specs::unit::Timestamp;
use specs::wire::image::RegistryCredential;

specs::message! {
    #[derive(PartialOrd, Ord)]
    pub struct RegistryLoginKey {
        1 => account: AccountId,
        /// As [`specs::job::image::registry_host`] returns it.
        2 => registry: String,
    }

    /// A login that the jobs of an account and its subaccounts use.
    pub struct RegistryLogin {
        1 => username: String,
        /// The encrypted password. The key is derived from the site's signing key.
        2 => sealed: Blob,
        /// The peers that may receive the login.
        3 => shared_with: Vec<SiteId>,
        4 => updated_at: Timestamp,
    }
}

impl RegistryLogin {
    pub(crate) fn credential(&self) -> RegistryCredential {
        RegistryCredential::stored(self.username.clone(), self.sealed.clone())
    }
}
