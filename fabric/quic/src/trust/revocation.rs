//! The signatures of revocation lists.

use specs::codec::{Blob, Message};
use specs::wire::revocation::{HeldList, RevocationUpdate, SignedUpdate};

use crate::crypto::Crypto;
use crate::pki::{Authority, PkiError, certificate};

/// Signs an update with the site's key.
///
/// # Errors
/// The key cannot sign.
pub fn sign(authority: &Authority, update: &RevocationUpdate) -> Result<SignedUpdate, PkiError> {
    let body = update.encode();
    let signature = authority.sign(&SignedUpdate::statement(&body))?;
    Ok(SignedUpdate { body: Blob(body), signature: Blob(signature) })
}

/// The update, if the authority with the certificate `ca` has signed it for its own site.
#[must_use]
pub fn verify(crypto: &Crypto, ca: &[u8], signed: &SignedUpdate) -> Option<RevocationUpdate> {
    let key = certificate::public_key(ca).ok()?;
    let statement = SignedUpdate::statement(&signed.body.0);
    if !crypto.signature_matches(&key, &statement, &signed.signature.0) {
        return None;
    }
    let site = certificate::authority_of(ca).ok()?;
    signed.read().filter(|update| update.site == site)
}

/// The whole list, if it is complete and the authority has signed all its updates.
#[must_use]
pub fn verify_whole(crypto: &Crypto, ca: &[u8], held: &HeldList) -> Option<RevocationUpdate> {
    let is_signed = held.updates.iter().all(|signed| verify(crypto, ca, signed).is_some());
    held.whole().filter(|_| is_signed)
}
