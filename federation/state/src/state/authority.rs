//! The public side of the site's signing keys. No private key enters the state.

use alloc::vec::Vec;

use specs::codec::Blob;
use specs::id::{LeaseId, Revision};
use specs::wire::rotation::KeyChain;

specs::message! {
    #[derive(Default)]
    pub struct SiteAuthority {
        /// Empty until a next key is prepared. A rotation without the prepared key restarts it.
        1 => chain: KeyChain,
        /// The oldest first. The length is the number of the current key.
        2 => former: Vec<FormerKey>,
        /// The last rotation may have been made on a disk that was rolled back.
        3 => may_be_rolled_back: bool,
    }

    /// A signing key that a rotation has replaced.
    pub struct FormerKey {
        /// The certificate, DER.
        1 => ca: Blob,
        /// The last lease that began under this key.
        2 => last_lease: LeaseId,
        /// The revision of the rotation.
        3 => revision: Revision,
    }
}
