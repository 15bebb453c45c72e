//! Commands that replace the site's signing key. The leader makes the signatures and hashes.

use specs::codec::Blob;
use specs::wire::rotation::KeyChain;

specs::message! {
    /// Publishes the hash of the next key. Only the first one counts.
    pub struct PrepareAuthority {
        /// One record, signed by the current key.
        1 => chain: KeyChain,
    }

    /// Makes another key the current one. A majority of the controllers has stored that key.
    pub struct RotateAuthority {
        /// The site's chain, followed by the record of the key.
        1 => chain: KeyChain,
        /// The hash of the key.
        2 => key: Blob,
        /// The certificate that it replaces.
        3 => former: Blob,
        /// The key is not the prepared one, and `chain` has only its record.
        4 => is_unprepared: bool,
        /// An agent or a peer that the leader has not heard may still prove a rollback.
        5 => may_be_rolled_back: bool,
    }
}
