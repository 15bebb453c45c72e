//! Reading certificates.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use fabric_core::trust::{CertificateFacts, KeyUsage, Refusal, identify, identify_authority};
use rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer};
use specs::codec::Blob;
use specs::id::{KeyId, SiteId};
use specs::unit::{Millis, Timestamp};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::time::ASN1Time;

use crate::crypto::Crypto;

/// The subject attribute `description`, which carries a voucher: its OID, and that in DER.
pub(super) const DESCRIPTION: [u64; 4] = [2, 5, 4, 13];
const DESCRIPTION_DER: [u8; 3] = [0x55, 4, 13];

/// Parses the fields of a certificate that the fabric checks.
///
/// # Errors
/// Bytes that are not exactly one certificate.
pub(crate) fn inspect(der: &[u8]) -> Result<CertificateFacts, Refusal> {
    let certificate = parse(der)?;
    let names = certificate.subject_alternative_name().map_err(unreadable)?;
    let uris = names
        .iter()
        .flat_map(|names| &names.value.general_names)
        .filter_map(|name| {
            // The fabric gives no meaning to other kinds of names.
            if let GeneralName::URI(uri) = name { Some((*uri).to_owned()) } else { None }
        })
        .collect();
    let constraints = certificate.basic_constraints().map_err(unreadable)?;
    let key_usage = certificate.key_usage().map_err(unreadable)?.map(|usage| KeyUsage {
        digital_signature: usage.value.digital_signature(),
        certificate_sign: usage.value.key_cert_sign(),
        crl_sign: usage.value.crl_sign(),
    });
    Ok(CertificateFacts {
        uris,
        is_ca: constraints.is_some_and(|constraints| constraints.value.ca),
        key_usage,
        serial: certificate.raw_serial().to_vec(),
        not_before: timestamp(certificate.validity().not_before),
        not_after: timestamp(certificate.validity().not_after),
    })
}

/// The site whose authority's certificate `der` is.
pub(crate) fn authority_of(der: &[u8]) -> Result<SiteId, Refusal> {
    identify_authority(&inspect(der)?)
}

/// The site that a leaf names.
pub(crate) fn site_of(leaf: &[u8]) -> Option<SiteId> {
    identify(&inspect(leaf).ok()?).ok()?.site().cloned()
}

/// True if the key of `ca` has signed `leaf`. Nothing else is checked.
pub(crate) fn is_issued_by(crypto: &Crypto, leaf: &[u8], ca: &[u8]) -> bool {
    let Ok(leaf) = parse(leaf) else { return false };
    let Ok(key) = public_key(ca) else { return false };
    crypto.signature_matches(&key, leaf.tbs_certificate.as_ref(), &leaf.signature_value.data)
}

/// The public key of a certificate.
pub(crate) fn public_key(der: &[u8]) -> Result<SubjectPublicKeyInfoDer<'static>, Refusal> {
    Ok(SubjectPublicKeyInfoDer::from(parse(der)?.tbs_certificate.subject_pki.raw.to_vec()))
}

/// SHA-256 of a certificate's public key: what a token pins.
pub(crate) fn pin(crypto: &Crypto, der: &[u8]) -> Result<[u8; 32], Refusal> {
    Ok(crypto.sha256(parse(der)?.tbs_certificate.subject_pki.raw))
}

/// The id of the key with this `SubjectPublicKeyInfo`, DER.
#[must_use]
pub fn key_id(crypto: &Crypto, public_key: &[u8]) -> KeyId {
    let digest = crypto.sha256(public_key);
    let (half, _) = digest.split_first_chunk().expect("a digest has 32 bytes");
    KeyId(u128::from_be_bytes(*half))
}

specs::message! {
    /// The facts of a certificate that decide access, besides its name.
    pub struct KeyFacts {
        1 => id: KeyId,
        2 => not_after: Timestamp,
        /// Not verified; see [`super::voucher`].
        3 => voucher: Blob,
        /// The certificate's whole period of validity; zero if it is not known.
        4 => validity: Millis,
    }
}

/// Reads the [`KeyFacts`] of a certificate, DER.
///
/// # Errors
/// Bytes that are not exactly one certificate.
pub fn key_facts(crypto: &Crypto, der: &[u8]) -> Result<KeyFacts, Refusal> {
    let certificate = parse(der)?;
    let mut attributes = certificate.subject().iter_attributes();
    let description = attributes.find(|it| it.attr_type().as_bytes() == DESCRIPTION_DER);
    let voucher = description.and_then(|it| BASE64_URL_SAFE_NO_PAD.decode(it.as_str().ok()?).ok());
    let not_after = timestamp(certificate.validity().not_after);
    Ok(KeyFacts {
        id: key_id(crypto, certificate.tbs_certificate.subject_pki.raw),
        not_after,
        validity: not_after.since(timestamp(certificate.validity().not_before)),
        voucher: Blob(voucher.unwrap_or_default()),
    })
}

/// The certificate in a chain whose public key is pinned.
pub(crate) fn find_pinned<'a>(
    crypto: &Crypto,
    chain: &'a [CertificateDer<'a>],
    wanted: &[u8; 32],
) -> Result<&'a CertificateDer<'a>, Refusal> {
    chain
        .iter()
        .find(|der| pin(crypto, der).is_ok_and(|found| found == *wanted))
        .ok_or_else(|| Refusal::Pin { found: chain.first().and_then(|der| pin(crypto, der).ok()) })
}

fn parse(der: &[u8]) -> Result<X509Certificate<'_>, Refusal> {
    match x509_parser::parse_x509_certificate(der) {
        Ok(([], certificate)) => Ok(certificate),
        Ok(_) | Err(_) => Err(Refusal::Unreadable),
    }
}

fn unreadable<E>(_error: E) -> Refusal {
    Refusal::Unreadable
}

fn timestamp(time: ASN1Time) -> Timestamp {
    Timestamp(u64::try_from(time.timestamp()).unwrap_or(0).saturating_mul(1_000))
}
