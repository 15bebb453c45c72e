//! Commands that follow a change of a site's key.

use specs::codec::Blob;
use specs::id::SiteId;
use specs::wire::rotation::KeyChain;

use crate::state::CredentialKey;

specs::message! {
    /// Records the verified keys of a peer, or of the last former peer of that name.
    pub struct RecordPeerKeys {
        1 => peer: SiteId,
        /// The certificate against which the change was verified.
        2 => known: Blob,
        3 => ca: Blob,
        /// Empty if an administrator replaces the key.
        4 => chain: KeyChain,
    }

    /// Replaces the encrypted value of a secret or a registry login, unless it has changed.
    pub struct ResealCredential {
        1 => key: CredentialKey,
        2 => before: Blob,
        3 => after: Blob,
    }
}
