//! A controller's signature over the key of an administrator that was created in its directory, or
//! of a controller that it has added.
//!
//! The site's signing key alone does not show that a certificate is legitimate: a removed controller
//! still has that key. The voucher is signed with the controller's own key, which the site accepts
//! only while the controller is a member.

use fabric_core::identity::Identity;
use fabric_core::join;
use rustls::pki_types::SubjectPublicKeyInfoDer;
use specs::codec::{Blob, Message};
use specs::id::{ControllerId, KeyId};

use super::certificate::{self, KeyFacts, key_id};
use super::{Credentials, PkiError};
use crate::crypto::Crypto;

specs::message! {
    pub struct Voucher {
        1 => controller: ControllerId,
        /// The controller's `SubjectPublicKeyInfo`, DER.
        2 => public_key: Blob,
        3 => signature: Blob,
    }
}

/// The controller that has vouched for a key, and the key with which it did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Guarantor {
    pub controller: ControllerId,
    pub key: KeyId,
}

/// The encoded voucher of `controller` for `key`.
pub(super) fn sign(controller: &Credentials, key: KeyId) -> Result<Vec<u8>, PkiError> {
    let Identity::Controller { id, .. } = controller.identity() else {
        return Err(PkiError::Issue("only a controller vouches for a key".into()));
    };
    let voucher = Voucher {
        controller: *id,
        public_key: Blob(certificate::public_key(controller.certificate())?.to_vec()),
        signature: Blob(controller.sign(&join::voucher(key))?),
    };
    Ok(voucher.encode())
}

/// Verifies the voucher in a certificate. The caller checks that its signer is a member.
#[must_use]
pub fn verify(crypto: &Crypto, facts: &KeyFacts) -> Option<Guarantor> {
    let voucher = Voucher::decode(&facts.voucher.0).ok()?;
    let public_key = SubjectPublicKeyInfoDer::from(voucher.public_key.0.as_slice());
    let is_signed =
        crypto.signature_matches(&public_key, &join::voucher(facts.id), &voucher.signature.0);
    is_signed
        .then(|| Guarantor { controller: voucher.controller, key: key_id(crypto, &public_key) })
}
