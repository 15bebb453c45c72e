//! The public key with which a site signs statements.

use rustls::pki_types::SubjectPublicKeyInfoDer;
use specs::id::SiteId;

use crate::crypto::Crypto;
use crate::pki::certificate;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SiteKey {
    pub site: SiteId,
    /// The `SubjectPublicKeyInfo`.
    pub der: Vec<u8>,
}

impl SiteKey {
    /// None unless `ca` is the certificate of a site's authority.
    #[must_use]
    pub fn of_authority(ca: &[u8]) -> Option<Self> {
        Some(Self {
            site: certificate::authority_of(ca).ok()?,
            der: certificate::public_key(ca).ok()?.to_vec(),
        })
    }

    #[must_use]
    pub fn has_signed(&self, crypto: &Crypto, message: &[u8], signature: &[u8]) -> bool {
        crypto.signature_matches(
            &SubjectPublicKeyInfoDer::from(self.der.as_slice()),
            message,
            signature,
        )
    }
}
