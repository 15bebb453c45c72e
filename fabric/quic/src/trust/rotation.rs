//! The signatures of rotation records, and their place in a TLS handshake.
//!
//! Controllers and stores append their site's [`KeyChain`] to the certificates that they present.
//! The other side reads it before it verifies them. Earlier releases ignore it.

use rustls::pki_types::CertificateDer;
use specs::codec::{Blob, Message};
use specs::id::SiteId;
use specs::wire::rotation::{KeyChain, RECORDS_MAX, RotationRecord};

use crate::crypto::Crypto;
use crate::pki::{Authority, PkiError, certificate};

/// Begins the entry of a certificate list that is a key chain.
const ENTRY_LABEL: &[u8] = b"spillway key chain\0";

/// Appends the record of `authority`, which names the key with the hash `next` as its successor.
///
/// # Errors
/// The chain is full, or the key cannot sign.
pub fn extend(
    chain: &KeyChain,
    authority: &Authority,
    next: [u8; 32],
) -> Result<KeyChain, PkiError> {
    let mut records = chain.records.clone();
    let number = u32::try_from(records.len()).ok().filter(|_| records.len() < RECORDS_MAX);
    let number =
        number.ok_or_else(|| PkiError::Issue(format!("a site has at most {RECORDS_MAX} keys")))?;
    let mut record = RotationRecord {
        number,
        ca: Blob(authority.certificate().to_vec()),
        next: Blob(next.to_vec()),
        signature: Blob::default(),
    };
    record.signature = Blob(authority.sign(&record.statement(&records))?);
    records.push(record);
    Ok(KeyChain { records })
}

/// [`KeyChain::accepts`] for a holder that trusts the authority with the certificate `ca`.
#[must_use]
pub fn accepts(crypto: &Crypto, held: &KeyChain, ca: &[u8], offered: &KeyChain) -> bool {
    let Ok(site) = certificate::authority_of(ca) else { return false };
    let Ok(pin) = certificate::pin(crypto, ca) else { return false };
    held.accepts(&pin, offered, |record, statement| signing_key(crypto, &site, record, statement))
}

/// True if the chain leads from the key that a token pins to its newest one.
pub(crate) fn continues_pin(
    crypto: &Crypto,
    site: &SiteId,
    pin: &[u8; 32],
    chain: &KeyChain,
) -> bool {
    KeyChain::default()
        .accepts(pin, chain, |record, statement| signing_key(crypto, site, record, statement))
}

pub(crate) fn to_entry(chain: &KeyChain) -> CertificateDer<'static> {
    [ENTRY_LABEL, &chain.encode()].concat().into()
}

/// The chain in a certificate list, unverified. It is empty if there is none.
pub(crate) fn presented(entries: &[CertificateDer<'_>]) -> KeyChain {
    let bytes = entries.last().and_then(|entry| entry.strip_prefix(ENTRY_LABEL));
    bytes.and_then(|bytes| KeyChain::decode(bytes).ok()).unwrap_or_default()
}

/// A certificate list without its key chain.
pub(crate) fn certificates<'a>(entries: &'a [CertificateDer<'a>]) -> &'a [CertificateDer<'a>] {
    match entries.split_last() {
        Some((last, rest)) if last.starts_with(ENTRY_LABEL) => rest,
        Some(_) | None => entries,
    }
}

fn signing_key(
    crypto: &Crypto,
    site: &SiteId,
    record: &RotationRecord,
    statement: &[u8],
) -> Option<Blob> {
    let key = certificate::public_key(&record.ca.0).ok()?;
    let is_signed = certificate::authority_of(&record.ca.0).ok()? == *site
        && crypto.signature_matches(&key, statement, &record.signature.0);
    is_signed.then(|| Blob(crypto.sha256(&key).to_vec()))
}
