//! Verifies the other end: one verifier for both sides of a handshake.
//!
//! The checks, in order: the leaf names exactly one process; its site is trusted and it is not
//! revoked; its path ends at the authority of that site, with the right usage and at the current
//! time; and for a dialer, it is the expected identity. Host names are ignored. Before them, the
//! trust store follows the key chain that the other end presents.

use std::fmt;
use std::sync::{Arc, OnceLock};

use fabric_core::identity::{Identity, Role};
use fabric_core::trust::{Refusal, identify};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::verify_tls13_signature;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError,
    PeerIncompatible, SignatureScheme,
};
use specs::id::{ControllerId, NodeId, SiteId};
use specs::unit::{Millis, Timestamp};
use webpki::{EndEntityCert, KeyUsage};

use crate::crypto::{Crypto, SCHEMES, unix_time};
use crate::pki::certificate;
use crate::trust::{Anchor, Trust, TrustStore, rotation};

/// The other end that a dialer expects to find.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Expect {
    /// Any controller of a site.
    Controller { site: SiteId },
    /// One member of a site's group.
    Member { site: SiteId, id: ControllerId },
    /// The agent of one node.
    Agent { site: SiteId, node: NodeId },
    /// One store of a site.
    Store { site: SiteId, name: specs::id::StoreId },
    /// A controller whose authority's public key has this SHA-256, which a token pins, or succeeds
    /// that key. Nothing else is trusted, and no certificate is shown to the other side.
    Pin([u8; 32]),
}

impl fmt::Display for Expect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Controller { site } => write!(f, "a controller of {site}"),
            Self::Member { site, id } => write!(f, "controller {id} of {site}"),
            Self::Agent { site, node } => write!(f, "the agent of {node} in {site}"),
            Self::Store { site, name } => write!(f, "the store {name} of {site}"),
            Self::Pin(_) => write!(f, "a controller of the token's site"),
        }
    }
}

impl Expect {
    fn check(&self, found: &Identity) -> Result<(), Refusal> {
        let fits = match (self, found) {
            (Self::Controller { site }, Identity::Controller { site: at, .. }) => site == at,
            (Self::Member { site, id }, Identity::Controller { site: at, id: who }) => {
                site == at && id == who
            }
            (Self::Agent { site, node }, Identity::Agent { site: at, node: who }) => {
                site == at && node == who
            }
            (Self::Store { site, name }, Identity::Store { site: at, name: found }) => {
                site == at && name == found
            }
            (Self::Pin(_), other) => other.role() == Role::Controller,
            (
                Self::Controller { .. }
                | Self::Member { .. }
                | Self::Agent { .. }
                | Self::Store { .. },
                Identity::Controller { .. }
                | Identity::Agent { .. }
                | Identity::Store { .. }
                | Identity::User { .. }
                | Identity::Anonymous,
            ) => false,
        };
        if fits {
            return Ok(());
        }
        Err(Refusal::Unexpected { found: found.to_string(), expected: self.to_string() })
    }
}

/// The side of the handshake that is verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Usage {
    Server,
    Client,
}

/// Verifies `chain`, leaf first, and returns its identity.
pub(crate) fn verify_chain(
    crypto: &Crypto,
    trust: &Trust,
    chain: &[CertificateDer<'_>],
    usage: Usage,
    expect: Option<&Expect>,
    now: UnixTime,
) -> Result<Identity, Refusal> {
    let (leaf, rest) = chain.split_first().ok_or(Refusal::Missing)?;
    let facts = certificate::inspect(leaf)?;
    let identity = identify(&facts)?;
    let site = identity.site().ok_or(Refusal::Missing)?;
    if trust.denied.is_denied(site, &facts.serial) {
        return Err(Refusal::Denied);
    }
    if !trust.denied.has_no_revocations()
        && trust.denied.is_revoked(&identity, certificate::key_facts(crypto, leaf)?.id)
    {
        return Err(Refusal::Denied);
    }
    let anchor = match expect {
        Some(Expect::Pin(pin)) => pinned_anchor(crypto, rest, pin, site)?,
        Some(
            Expect::Controller { .. }
            | Expect::Member { .. }
            | Expect::Agent { .. }
            | Expect::Store { .. },
        )
        | None => trust.anchor(site)?.clone(),
    };
    if let Err(refusal) = verify_path(crypto, leaf, rest, &anchor, usage, now) {
        if !matches!(refusal, Refusal::Path(_)) {
            return Err(refusal);
        }
        let key = certificate::key_facts(crypto, leaf)?.id;
        if identity.role() != Role::Controller || !trust.is_exempt(site, key) {
            return Err(other_issuer(crypto, leaf, rest, &anchor, usage, now).unwrap_or(refusal));
        }
    }
    if let Some(expect) = expect {
        expect.check(&identity)?;
    }
    Ok(identity)
}

/// The refusal for a leaf whose site has had, or claims to have, another key than that of `anchor`.
fn other_issuer(
    crypto: &Crypto,
    leaf: &CertificateDer<'_>,
    rest: &[CertificateDer<'_>],
    anchor: &Anchor,
    usage: Usage,
    now: UnixTime,
) -> Option<Refusal> {
    if let Some(ca) = anchor.chain.replaced().find(|ca| certificate::is_issued_by(crypto, leaf, ca))
    {
        let verdict = verify_path(crypto, leaf, rest, &Anchor::new(ca).ok()?, usage, now);
        return Some(verdict.err().unwrap_or(Refusal::Replaced));
    }
    let is_known = anchor.is_or_succeeds(rotation::presented(rest).current()?);
    (!is_known).then_some(Refusal::UnannouncedKey)
}

/// Verifies a statement against the certificate that came with it, and returns the signer. The
/// certificate must be valid for a connection at this time.
///
/// # Errors
/// The certificate is not trusted, or its key did not sign this.
pub fn signer(
    crypto: &Crypto,
    trust: &TrustStore,
    now: Timestamp,
    certificate: &[u8],
    statement: &[u8],
    signature: &[u8],
) -> Result<Identity, Refusal> {
    let identity = past_signer(crypto, trust, now, certificate, statement, signature)?;
    if trust.is_under_replaced_key(crypto, certificate) {
        return Err(Refusal::Replaced);
    }
    Ok(identity)
}

/// As [`signer`], but a replaced key may have signed the certificate. Its thief can make one for
/// any name, so the caller compares the certificate's key with its own records.
///
/// # Errors
/// As [`signer`].
pub fn past_signer(
    crypto: &Crypto,
    trust: &TrustStore,
    now: Timestamp,
    certificate: &[u8],
    statement: &[u8],
    signature: &[u8],
) -> Result<Identity, Refusal> {
    let chain = [CertificateDer::from(certificate)];
    let trust = trust.current();
    let identity = match verify_chain(crypto, &trust, &chain, Usage::Client, None, unix_time(now)) {
        Err(Refusal::Replaced) => identify(&certificate::inspect(certificate)?)?,
        verdict => verdict?,
    };
    let key = certificate::public_key(certificate)?;
    if !crypto.signature_matches(&key, statement, signature) {
        return Err(Refusal::Signature);
    }
    Ok(identity)
}

/// The time at which to verify a certificate that may have expired at most `late` ago: a moment
/// within its validity.
pub(crate) fn good_at(
    certificate: &[u8],
    now: Timestamp,
    late: Millis,
) -> Result<Timestamp, Refusal> {
    let until = certificate::inspect(certificate)?.not_after;
    let last = Timestamp(until.0.saturating_sub(1_000));
    Ok(if now > last && now.0 <= until.0.saturating_add(late.0) { last } else { now })
}

/// The authority in a chain that a token pins; it must be that of the leaf's own site.
fn pinned_anchor(
    crypto: &Crypto,
    rest: &[CertificateDer<'_>],
    pin: &[u8; 32],
    site: &SiteId,
) -> Result<Anchor, Refusal> {
    let keys = rotation::presented(rest);
    if rotation::continues_pin(crypto, site, pin, &keys) {
        return Anchor::of_chain(&keys);
    }
    let authority = certificate::find_pinned(crypto, rest, pin)?;
    let named = certificate::authority_of(authority)?;
    if named != *site {
        let found = named.to_string();
        return Err(Refusal::OtherAuthority { found, expected: site.clone() });
    }
    Anchor::new(authority)
}

fn verify_path(
    crypto: &Crypto,
    leaf: &CertificateDer<'_>,
    rest: &[CertificateDer<'_>],
    anchor: &Anchor,
    usage: Usage,
    now: UnixTime,
) -> Result<(), Refusal> {
    let end = EndEntityCert::try_from(leaf).map_err(|_| Refusal::Unreadable)?;
    let usage = match usage {
        Usage::Server => KeyUsage::server_auth(),
        Usage::Client => KeyUsage::client_auth(),
    };
    let algorithms = crypto.provider().signature_verification_algorithms.all;
    let anchors = std::slice::from_ref(&anchor.anchor);
    end.verify_for_usage(algorithms, anchors, rotation::certificates(rest), now, usage, None, None)
        .map(drop)
        .map_err(|error| path_error(&error))
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the library adds variants with its versions")]
fn path_error(error: &webpki::Error) -> Refusal {
    match error {
        webpki::Error::CertExpired { .. } => Refusal::Expired,
        webpki::Error::CertNotValidYet { .. } => Refusal::NotValidYet,
        webpki::Error::UnknownIssuer => {
            Refusal::Path("its site's authority did not sign it".into())
        }
        other => Refusal::Path(other.to_string()),
    }
}

/// A refusal whose debug text is its text: rustls sends that to the other side, for its log.
struct PlainRefusal(Refusal);

impl fmt::Debug for PlainRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl fmt::Display for PlainRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl std::error::Error for PlainRefusal {}

/// The text that rustls puts around a refusal.
const REFUSAL_WRAPPER: (&str, &str) = ("invalid peer certificate: Other(OtherError(", "))");

/// Extracts the refusal from the close reason that the other side's verifier sent.
pub(crate) fn unwrap_refusal(reason: &str) -> &str {
    let inner = reason
        .strip_prefix(REFUSAL_WRAPPER.0)
        .and_then(|rest| rest.strip_suffix(REFUSAL_WRAPPER.1));
    inner.unwrap_or(reason)
}

/// Implements both of rustls' traits.
#[derive(Debug)]
pub(crate) struct Verifier {
    crypto: Arc<Crypto>,
    trust: Arc<TrustStore>,
    expect: Option<Expect>,
    /// Why a server was refused, for the dialer.
    refusal: Arc<OnceLock<Refusal>>,
}

impl Verifier {
    /// A verifier for incoming connections.
    pub(crate) fn of_clients(crypto: Arc<Crypto>, trust: Arc<TrustStore>) -> Self {
        Self { crypto, trust, expect: None, refusal: Arc::default() }
    }

    /// A verifier for an outgoing connection.
    pub(crate) fn of_server(crypto: Arc<Crypto>, trust: Arc<TrustStore>, expect: Expect) -> Self {
        Self { crypto, trust, expect: Some(expect), refusal: Arc::default() }
    }

    /// Filled once the verifier refuses.
    pub(crate) fn refusal(&self) -> Arc<OnceLock<Refusal>> {
        self.refusal.clone()
    }

    fn judge(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        usage: Usage,
        now: UnixTime,
    ) -> Result<(), Error> {
        let chain: Vec<CertificateDer<'_>> =
            std::iter::once(leaf).chain(rest).map(|der| CertificateDer::from(&**der)).collect();
        let offered = rotation::presented(rest);
        if !offered.records.is_empty()
            && let Some(site) = certificate::site_of(leaf)
        {
            self.trust.follow(&self.crypto, &site, &offered);
        }
        let trust = self.trust.current();
        let expect = self.expect.as_ref();
        match verify_chain(&self.crypto, &trust, &chain, usage, expect, now) {
            Ok(_) => Ok(()),
            Err(refusal) => {
                if let (Refusal::UnknownSite(site), Usage::Client) = (&refusal, usage) {
                    self.trust.note_untrusted_caller(site, Timestamp(now.as_secs() * 1_000));
                }
                self.refusal.get_or_init(|| refusal.clone());
                let other = OtherError(Arc::new(PlainRefusal(refusal)));
                Err(Error::InvalidCertificate(CertificateError::Other(other)))
            }
        }
    }

    fn check_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.crypto.provider().signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signed, algorithms)
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.judge(end_entity, intermediates, Usage::Server, now)
            .map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.check_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        SCHEMES.to_vec()
    }
}

impl ClientCertVerifier for Verifier {
    /// A holder of a token has no certificate yet, so that none is demanded.
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.judge(end_entity, intermediates, Usage::Client, now)
            .map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.check_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        SCHEMES.to_vec()
    }
}

#[cfg(test)]
mod tests {
    use fabric_core::identity::authority_uri;
    use rcgen::{
        BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, KeyUsagePurpose, SanType,
    };

    use super::*;
    use crate::crypto::unix_time;
    use crate::env::Env;

    /// A chain of a leaf of `leaf_site` under an authority of `authority_site`.
    fn chain(authority_site: &str, leaf_site: &str) -> [CertificateDer<'static>; 2] {
        let [ca_key, key] =
            [(); 2].map(|()| KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
        let site = SiteId::new(authority_site).unwrap();
        let name = |uri: &str| vec![SanType::URI(uri.try_into().unwrap())];
        let mut ca = CertificateParams::default();
        ca.subject_alt_names = name(&authority_uri(&site));
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        ca.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let mut leaf = CertificateParams::default();
        leaf.subject_alt_names = name(&format!("spiffe://{leaf_site}/controller/1"));
        leaf.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        let signed = leaf.signed_by(&key, &Issuer::from_params(&ca, &ca_key)).unwrap();
        [signed.der().clone(), ca.self_signed(&ca_key).unwrap().der().clone()]
    }

    fn verify_pinned(chain: &[CertificateDer<'static>]) -> Result<Identity, Refusal> {
        let env = Env::system();
        let pin = Expect::Pin(certificate::pin(&env.crypto, &chain[1]).unwrap());
        let now = unix_time(env.clock.wall());
        verify_chain(&env.crypto, &Trust::default(), chain, Usage::Server, Some(&pin), now)
    }

    #[test]
    fn a_pinned_authority_speaks_for_its_own_site_alone() {
        assert!(verify_pinned(&chain("berlin", "berlin")).is_ok());
        let refusal = verify_pinned(&chain("berlin", "giga")).unwrap_err();
        assert!(matches!(refusal, Refusal::OtherAuthority { .. }), "{refusal}");
    }

    #[test]
    fn missing_certificate_has_no_identity() {
        let env = Env::system();
        let now = unix_time(env.clock.wall());
        let verdict = verify_chain(&env.crypto, &Trust::default(), &[], Usage::Client, None, now);
        assert_eq!(verdict, Err(Refusal::Missing));
    }
}
