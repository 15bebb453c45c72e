//! From a certificate to an identity. The shell parses the certificate and checks the signatures
//! of its path; what its content must be is decided here.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use specs::id::{ControllerId, KeyId, SiteId};
use specs::unit::Timestamp;
use specs::wire::revocation::{RevocationUpdate, Revoked};

use crate::identity::{Identity, ParseIdentityError, authority_site};

/// The permitted uses of a certificate's key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyUsage {
    pub digital_signature: bool,
    pub certificate_sign: bool,
    pub crl_sign: bool,
}

/// The fields of a certificate that the fabric checks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateFacts {
    /// The URI names, in order.
    pub uris: Vec<String>,
    pub is_ca: bool,
    /// None if the certificate does not limit its key.
    pub key_usage: Option<KeyUsage>,
    /// Big-endian, as it stands in the certificate.
    pub serial: Vec<u8>,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
}

/// Why a certificate is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("the certificate cannot be read")]
    Unreadable,
    #[error("the certificate has {0} URI names instead of one")]
    UriNames(usize),
    #[error("the certificate belongs to an authority, not to a process")]
    Authority,
    #[error("the certificate does not belong to an authority")]
    NotAuthority,
    #[error("the certificate's key usage does not fit")]
    KeyUsage,
    #[error("the certificate's name is not an identity")]
    Name(#[source] ParseIdentityError),
    #[error("the certificate belongs to {found}, not to {expected}")]
    OtherAuthority { found: String, expected: SiteId },
    #[error("site {0} is not trusted here")]
    UnknownSite(SiteId),
    #[error("the certificate was revoked")]
    Denied,
    #[error("the other side is {found}, expected {expected}")]
    Unexpected { found: String, expected: String },
    #[error("no authority in the chain has the pinned key")]
    Pin {
        /// The hash of the key that the other side has presented instead.
        found: Option<[u8; 32]>,
    },
    #[error("the other side presented no certificate")]
    Missing,
    #[error("the certificate's path does not verify: {0}")]
    Path(String),
    #[error("the certificate's path does not verify: it has expired")]
    Expired,
    #[error("the certificate's path does not verify: it is not valid yet")]
    NotValidYet,
    #[error("the certificate's key did not sign this")]
    Signature,
    #[error("the certificate was signed with a key that its site has replaced")]
    Replaced,
    #[error(
        "the site's key was replaced by one that does not match the stored hash; if its \
         administrator confirms that, enrol, log in or join again with a new token"
    )]
    UnannouncedKey,
}

/// The identity in a process's certificate. This does not check the issuer.
///
/// # Errors
/// A certificate whose content is not that of exactly one process.
pub fn identify(facts: &CertificateFacts) -> Result<Identity, Refusal> {
    let uri = only_uri(facts)?;
    if facts.is_ca {
        return Err(Refusal::Authority);
    }
    match facts.key_usage {
        Some(usage) if usage.digital_signature && !usage.certificate_sign && !usage.crl_sign => {}
        Some(_) | None => return Err(Refusal::KeyUsage),
    }
    Identity::parse(uri).map_err(Refusal::Name)
}

/// The site whose authority's certificate this is.
///
/// # Errors
/// A certificate that is not that of exactly one authority.
pub fn identify_authority(facts: &CertificateFacts) -> Result<SiteId, Refusal> {
    let uri = only_uri(facts)?;
    if !facts.is_ca {
        return Err(Refusal::NotAuthority);
    }
    if !facts.key_usage.is_some_and(|usage| usage.certificate_sign) {
        return Err(Refusal::KeyUsage);
    }
    authority_site(uri).ok_or(Refusal::NotAuthority)
}

fn only_uri(facts: &CertificateFacts) -> Result<&str, Refusal> {
    match facts.uris.as_slice() {
        [uri] => Ok(uri),
        uris => Err(Refusal::UriNames(uris.len())),
    }
}

/// Certificates that are rejected although their path verifies: by serial, by key, or by the id of
/// their controller.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DenyList {
    denied: BTreeSet<(SiteId, Vec<u8>)>,
    keys: BTreeSet<(SiteId, KeyId)>,
    controllers: BTreeSet<(SiteId, ControllerId)>,
}

impl DenyList {
    /// Adds the keys and controllers of a revocation list. Returns true if one of them is new.
    pub fn revoke(&mut self, update: &RevocationUpdate) -> bool {
        let mut is_new = false;
        for entry in &update.entries {
            let site = update.site.clone();
            is_new |= match &entry.subject {
                Revoked::Key(revoked) => self.keys.insert((site, revoked.key)),
                Revoked::Controller(id) => self.controllers.insert((site, *id)),
                Revoked::User(_) | Revoked::Rights(_) | Revoked::Node(_) => false,
            };
        }
        is_new
    }

    /// Undoes [`DenyList::revoke`] for all lists of a site.
    pub fn forget_revocations(&mut self, site: &SiteId) {
        self.keys.retain(|(owner, _)| owner != site);
        self.controllers.retain(|(owner, _)| owner != site);
    }

    #[must_use]
    pub fn is_revoked(&self, identity: &Identity, key: KeyId) -> bool {
        if let Identity::Controller { site, id } = identity
            && self.controllers.contains(&(site.clone(), *id))
        {
            return true;
        }
        identity.site().is_some_and(|site| self.keys.contains(&(site.clone(), key)))
    }

    /// True if [`DenyList::is_revoked`] is false for every key.
    #[must_use]
    pub fn has_no_revocations(&self) -> bool {
        self.keys.is_empty() && self.controllers.is_empty()
    }

    pub fn deny(&mut self, site: SiteId, serial: &[u8]) {
        self.denied.insert((site, canonical(serial)));
    }

    #[must_use]
    pub fn is_denied(&self, site: &SiteId, serial: &[u8]) -> bool {
        self.denied.contains(&(site.clone(), canonical(serial)))
    }
}

/// A serial without leading zeros: the same number is the same serial.
fn canonical(serial: &[u8]) -> Vec<u8> {
    serial.iter().copied().skip_while(|byte| *byte == 0).collect()
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;
    use alloc::vec;

    use super::*;

    const LEAF: KeyUsage =
        KeyUsage { digital_signature: true, certificate_sign: false, crl_sign: false };

    fn facts(uri: &str) -> CertificateFacts {
        CertificateFacts {
            uris: vec![uri.to_string()],
            is_ca: false,
            key_usage: Some(LEAF),
            serial: vec![7],
            not_before: Timestamp(0),
            not_after: Timestamp(1),
        }
    }

    #[test]
    fn a_plain_leaf_is_identified() {
        let identity = identify(&facts("spiffe://berlin/agent/n01")).unwrap();
        assert_eq!(identity.to_string(), "spiffe://berlin/agent/n01");
    }

    #[test]
    fn a_leaf_with_two_names_or_none_is_refused() {
        let mut two = facts("spiffe://berlin/agent/n01");
        two.uris.push("spiffe://berlin/agent/n02".to_string());
        assert_eq!(identify(&two), Err(Refusal::UriNames(2)));
        two.uris.clear();
        assert_eq!(identify(&two), Err(Refusal::UriNames(0)));
    }

    #[test]
    fn an_authority_is_not_a_process_and_a_process_not_an_authority() {
        let mut ca = facts("spiffe://berlin/controller/1");
        ca.is_ca = true;
        assert_eq!(identify(&ca), Err(Refusal::Authority));
        let leaf = facts("spiffe://berlin");
        assert_eq!(identify_authority(&leaf), Err(Refusal::NotAuthority));
    }

    #[test]
    fn a_key_that_may_sign_certificates_or_is_not_limited_is_refused() {
        let mut leaf = facts("spiffe://berlin/controller/1");
        leaf.key_usage = None;
        assert_eq!(identify(&leaf), Err(Refusal::KeyUsage));
        leaf.key_usage = Some(KeyUsage { certificate_sign: true, ..LEAF });
        assert_eq!(identify(&leaf), Err(Refusal::KeyUsage));
        leaf.key_usage = Some(KeyUsage { crl_sign: true, ..LEAF });
        assert_eq!(identify(&leaf), Err(Refusal::KeyUsage));
        leaf.key_usage = Some(KeyUsage { digital_signature: false, ..LEAF });
        assert_eq!(identify(&leaf), Err(Refusal::KeyUsage));
    }

    #[test]
    fn a_serial_is_denied_in_its_own_site_only() {
        let [berlin, giga] = ["berlin", "giga"].map(|site| SiteId::new(site).unwrap());
        let mut list = DenyList::default();
        list.deny(berlin.clone(), &[0, 7]);
        assert!(list.is_denied(&berlin, &[7]));
        assert!(!list.is_denied(&giga, &[7]));
        assert!(!list.is_denied(&berlin, &[8]));
    }
}
