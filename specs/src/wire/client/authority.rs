//! The replacement of a site's signing key. A hash is the SHA-256 of a `SubjectPublicKeyInfo`.

use alloc::string::String;
use alloc::vec::Vec;

use crate::codec::Blob;

crate::message! {
    pub struct AuthorityPrepare {
        1 => next_hash: Blob,
    }

    pub struct AuthorityRotate {
        /// PKCS#8; a secret.
        1 => key: Blob,
        /// The hash of the key that follows `key`.
        2 => next_hash: Blob,
        /// Proceed although a node, a store or a peer lacks the hash, or the site is recovering.
        3 => force: bool,
        /// The key need not be the prepared one. Only the controllers follow.
        4 => is_unprepared: bool,
    }

    pub struct AuthorityStatus {
        /// The number of rotations.
        1 => number: u64,
        2 => hash: Blob,
        3 => next_hash: Option<Blob>,
        4 => holders: Vec<HashHolder>,
    }

    /// A party that has to follow a rotation.
    pub struct HashHolder {
        /// `controller`, `node`, `store` or `peer`.
        1 => kind: String,
        2 => name: String,
        3 => state: HashState,
    }
}

crate::enumeration! {
    /// The hash of the next key that a party has last reported to the leader.
    pub enum HashState {
        1 => Current = "current",
        /// The hash is that of a key that has come into use since.
        2 => Behind = "behind",
        3 => Missing = "no-hash",
        4 => Other = "other-hash",
        /// It has not reported to this leader.
        5 => Unreported = "unknown",
    }
}
