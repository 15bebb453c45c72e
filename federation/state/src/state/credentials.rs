//! The credentials of accounts: secrets, and logins for container registries.

use alloc::string::String;
use alloc::vec::Vec;

use specs::codec::Blob;
use specs::id::{AccountId, SiteId};
use specs::unit::Timestamp;
use specs::wire::image::RegistryCredential;

specs::message! {
    #[derive(PartialOrd, Ord)]
    pub struct CredentialKey {
        1 => account: AccountId,
        /// The name of a secret, or a registry as [`specs::job::image::registry_host`] returns it.
        2 => name: String,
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

    /// A secret that the jobs of an account and its subaccounts may name.
    pub struct Secret {
        1 => value: SealedSecret,
        /// The peers that may receive the secret.
        2 => shared_with: Vec<SiteId>,
    }

    /// An encrypted value, with the facts that decide which jobs can use it.
    pub struct SealedSecret {
        1 => sealed: Blob,
        /// The size of the plain value.
        2 => bytes: u64,
        /// The value contains a NUL byte, so no variable can hold it.
        3 => is_binary: bool,
        4 => updated_at: Timestamp,
    }
}

impl RegistryLogin {
    pub fn credential(&self) -> RegistryCredential {
        RegistryCredential::stored(self.username.clone(), self.sealed.clone())
    }
}
