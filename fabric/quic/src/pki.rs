//! Authorities, certificates and private keys, in memory and on disk.
//!
//! A site has one authority: a self-signed certificate that names the site and nothing else. It
//! signs a leaf for each controller, agent and user. A chain is always the leaf and the authority,
//! so that the holder of a token can pin the latter.

pub(crate) mod certificate;
mod certificate_file;
pub mod offline_key;
pub mod voucher;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine};
use fabric_core::identity::{Identity, Role, authority_uri};
use fabric_core::trust::{Refusal, identify};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyUsagePurpose, PublicKeyData, SanType,
    SerialNumber, SubjectPublicKeyInfo,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateSigningRequestDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use specs::id::{KeyId, SiteId};
use specs::unit::{Millis, Timestamp};
use specs::wire::rotation::KeyChain;

use crate::atomic_file::{self, Flush};
use crate::crypto::{CryptoError, PrivateKey};
use crate::env::Env;

pub use certificate::{KeyFacts, key_facts, key_id};

const DAY: Millis = Millis(24 * 3_600_000);
/// How long a leaf is valid. It is renewed from the half of that on; see [`crate::renew`].
pub const LEAF_LIFETIME: Millis = Millis(90 * DAY.0);
/// How long a user's leaf is valid. A controller without a leader accepts a removed user this long.
pub const USER_LIFETIME: Millis = Millis(14 * DAY.0);
/// How long an authority is valid.
pub const AUTHORITY_LIFETIME: Millis = Millis(3_650 * DAY.0);
/// How far a certificate is backdated, for clocks that are behind.
pub const BACKDATE: Millis = Millis(5 * 60_000);

/// The bytes that precede the seed of an Ed25519 key in PKCS#8 (RFC 8410, section 7).
const ED25519_PKCS8_PREFIX: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// File name of an authority, without its ending.
const AUTHORITY_NAME: &str = "ca";

/// An error with a certificate or a key.
#[derive(Debug, thiserror::Error)]
pub enum PkiError {
    #[error("cannot {action} {}", path.display())]
    Io {
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{} holds no usable {what}", path.display())]
    Content { what: &'static str, path: PathBuf },
    #[error("the certificate and the private key do not belong together")]
    Mismatch,
    #[error("{identity} does not belong to site {site}")]
    OtherSite { identity: Identity, site: SiteId },
    #[error("the signing request is not valid: {0}")]
    Request(String),
    #[error("the certificate cannot be issued: {0}")]
    Issue(String),
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Crypto(#[from] CryptoError),
}

/// A site's authority with its private key.
#[derive(Debug, Clone)]
pub struct Authority {
    site: SiteId,
    certificate: CertificateDer<'static>,
    pin: [u8; 32],
    key: PrivateKey,
}

impl Authority {
    /// Makes the authority of a site.
    ///
    /// # Errors
    /// The environment cannot make a key or a certificate.
    pub fn create(env: &Env, site: &SiteId) -> Result<Self, PkiError> {
        Self::of_key(env, site, env.crypto.generate_key()?)
    }

    fn of_key(env: &Env, site: &SiteId, key: PrivateKey) -> Result<Self, PkiError> {
        let mut params = params(env, &authority_uri(site), site.as_str(), AUTHORITY_LIFETIME)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
        let certificate = params.self_signed(&key).map_err(issue)?;
        Self::assemble(env, certificate.der().clone(), key)
    }

    /// Reads the authority that [`Authority::save`] wrote.
    ///
    /// # Errors
    /// Files that are absent or do not belong together.
    pub fn load(env: &Env, directory: &Path) -> Result<Self, PkiError> {
        let (chain, key) = load_pair(env, directory, AUTHORITY_NAME)?;
        Self::assemble(env, chain, key)
    }

    /// The authority made of a certificate and a private key, PKCS#8, both DER.
    ///
    /// # Errors
    /// Bytes that are neither, or that do not belong together.
    pub fn from_parts(env: &Env, certificate: &[u8], key: &[u8]) -> Result<Self, PkiError> {
        let key = PrivateKeyDer::Pkcs8(key.to_vec().into());
        let key = env.crypto.load_key(key)?;
        Self::assemble(env, CertificateDer::from(certificate.to_vec()), key)
    }

    /// The private key, DER, for a fellow controller. A secret.
    #[must_use]
    pub fn private_key(&self) -> &[u8] {
        self.key.der().secret_der()
    }

    /// Writes `ca.pem` and, readable by the owner alone, `ca.key`.
    ///
    /// # Errors
    /// The disk refuses.
    pub fn save(&self, directory: &Path) -> Result<(), PkiError> {
        save_pair(directory, AUTHORITY_NAME, &[&self.certificate], &self.key)
    }

    #[must_use]
    pub fn site(&self) -> &SiteId {
        &self.site
    }

    /// The certificate, DER.
    #[must_use]
    pub fn certificate(&self) -> &[u8] {
        &self.certificate
    }

    /// SHA-256 of the public key: what a token pins.
    #[must_use]
    pub fn pin(&self) -> [u8; 32] {
        self.pin
    }

    /// Issues a leaf for `identity` and the public key of a signing request, and nothing else of
    /// that request. Returns the certificate, DER.
    ///
    /// # Errors
    /// A request that is not signed by its key, or an identity of another site.
    pub fn issue(&self, env: &Env, identity: &Identity, csr: &[u8]) -> Result<Vec<u8>, PkiError> {
        self.issue_lasting(env, identity, csr, LEAF_LIFETIME)
    }

    /// As [`Authority::issue`], for a leaf that is valid for `lifetime`.
    ///
    /// # Errors
    /// As [`Authority::issue`].
    pub fn issue_lasting(
        &self,
        env: &Env,
        identity: &Identity,
        csr: &[u8],
        lifetime: Millis,
    ) -> Result<Vec<u8>, PkiError> {
        let params = self.leaf_params(env, identity, lifetime)?;
        Ok(self.sign_leaf(&params, &read_request(csr)?.public_key)?.to_vec())
    }

    /// As [`Authority::issue`], with the voucher of `controller` in the leaf.
    ///
    /// # Errors
    /// As [`Authority::issue`], or credentials that are not a controller's.
    pub fn issue_vouched(
        &self,
        env: &Env,
        identity: &Identity,
        csr: &[u8],
        controller: &Credentials,
    ) -> Result<Vec<u8>, PkiError> {
        let public_key = read_request(csr)?.public_key;
        let key = key_id(&env.crypto, &public_key.subject_public_key_info());
        let mut params = self.leaf_params(env, identity, LEAF_LIFETIME)?;
        add_voucher(&mut params, controller, key)?;
        Ok(self.sign_leaf(&params, &public_key)?.to_vec())
    }

    /// Makes a private key and a leaf for a user, with the voucher of `controller` in it.
    ///
    /// # Errors
    /// An identity of another site, or credentials that are not a controller's.
    pub fn vouched_credentials(
        &self,
        env: &Env,
        identity: &Identity,
        controller: &Credentials,
    ) -> Result<Credentials, PkiError> {
        let key = env.crypto.generate_key()?;
        let mut params = self.leaf_params(env, identity, USER_LIFETIME)?;
        add_voucher(&mut params, controller, key_id(&env.crypto, &key.public_key()))?;
        Credentials::assemble(self.sign_leaf(&params, &key)?, self.certificate.clone(), key)
    }

    /// Makes a private key and a leaf for `identity`.
    ///
    /// # Errors
    /// An identity of another site.
    pub fn credentials(&self, env: &Env, identity: &Identity) -> Result<Credentials, PkiError> {
        let key = env.crypto.generate_key()?;
        let leaf = self.sign_leaf(&self.leaf_params(env, identity, LEAF_LIFETIME)?, &key)?;
        Credentials::assemble(leaf, self.certificate.clone(), key)
    }

    /// Issues a new leaf, DER, with the identity and key of `leaf`. The caller checks that the
    /// holder may have it.
    ///
    /// # Errors
    /// Bytes that are no certificate of this site.
    pub fn reissue(&self, env: &Env, leaf: &[u8]) -> Result<Vec<u8>, PkiError> {
        let identity = identify(&certificate::inspect(leaf)?)?;
        self.reissue_as(env, leaf, &identity)
    }

    /// A leaf for `identity` with the key of another leaf, both DER.
    ///
    /// # Errors
    /// Bytes that are no certificate, or an identity of another site.
    pub fn reissue_as(
        &self,
        env: &Env,
        leaf: &[u8],
        identity: &Identity,
    ) -> Result<Vec<u8>, PkiError> {
        self.reissue_lasting(env, leaf, identity, LEAF_LIFETIME)
    }

    /// As [`Authority::reissue_as`], for a leaf that is valid for `lifetime`.
    ///
    /// # Errors
    /// As [`Authority::reissue_as`].
    pub fn reissue_lasting(
        &self,
        env: &Env,
        leaf: &[u8],
        identity: &Identity,
        lifetime: Millis,
    ) -> Result<Vec<u8>, PkiError> {
        let key = certificate::public_key(leaf)?;
        let key = SubjectPublicKeyInfo::from_der(&key).map_err(issue)?;
        Ok(self.sign_leaf(&self.leaf_params(env, identity, lifetime)?, &key)?.to_vec())
    }

    /// Signs bytes with the authority's key.
    ///
    /// # Errors
    /// The key cannot sign.
    pub fn sign(&self, message: &[u8]) -> Result<Vec<u8>, PkiError> {
        Ok(self.key.sign_message(message)?)
    }

    fn leaf_params(
        &self,
        env: &Env,
        identity: &Identity,
        lifetime: Millis,
    ) -> Result<CertificateParams, PkiError> {
        let uri =
            identity.uri().filter(|_| identity.site() == Some(&self.site)).ok_or_else(|| {
                PkiError::OtherSite { identity: identity.clone(), site: self.site.clone() }
            })?;
        let mut params = params(env, &uri, &identity.role().to_string(), lifetime)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        Ok(params)
    }

    fn sign_leaf(
        &self,
        params: &CertificateParams,
        public_key: &impl PublicKeyData,
    ) -> Result<CertificateDer<'static>, PkiError> {
        let issuer = Issuer::from_ca_cert_der(&self.certificate, &self.key).map_err(issue)?;
        Ok(params.signed_by(public_key, &issuer).map_err(issue)?.der().clone())
    }

    fn assemble(
        env: &Env,
        certificate: CertificateDer<'static>,
        key: PrivateKey,
    ) -> Result<Self, PkiError> {
        let site = certificate::authority_of(&certificate)?;
        check_pair(&certificate, &key)?;
        let pin = certificate::pin(&env.crypto, &certificate)?;
        Ok(Self { site, certificate, pin, key })
    }
}

fn read_request(csr: &[u8]) -> Result<CertificateSigningRequestParams, PkiError> {
    CertificateSigningRequestParams::from_der(&CertificateSigningRequestDer::from(csr))
        .map_err(|error| PkiError::Request(error.to_string()))
}

fn add_voucher(
    params: &mut CertificateParams,
    controller: &Credentials,
    key: KeyId,
) -> Result<(), PkiError> {
    let description = DnType::CustomDnType(certificate::DESCRIPTION.into());
    params
        .distinguished_name
        .push(description, BASE64_URL_SAFE_NO_PAD.encode(voucher::sign(controller, key)?));
    Ok(())
}

/// A process's certificate, its authority's certificate, and its private key.
#[derive(Debug, Clone)]
pub struct Credentials {
    identity: Identity,
    not_after: Timestamp,
    leaf: CertificateDer<'static>,
    authority: CertificateDer<'static>,
    key: PrivateKey,
    // Invariant: it is empty, or it contains the key of `authority`.
    chain: Arc<KeyChain>,
    /// Where an endpoint saves changes: in the first file that it can write.
    files: Vec<PathBuf>,
}

impl Credentials {
    /// Reads what [`Credentials::save`] wrote. An endpoint with these credentials updates
    /// `<name>.pem` when the site prepares or replaces its key.
    ///
    /// # Errors
    /// Files that are absent or do not belong together.
    pub fn load(env: &Env, directory: &Path, name: &str) -> Result<Self, PkiError> {
        let path = certificate_path(directory, name);
        let text = read(&path)?;
        Self::parse(&path, &text, load_key(env, directory, name)?)
    }

    /// Writes `<name>.pem` and, readable by the owner alone, `<name>.key`.
    ///
    /// # Errors
    /// The disk refuses.
    pub fn save(&self, directory: &Path, name: &str) -> Result<(), PkiError> {
        save_key(directory, name, &self.key)?;
        self.write_to(&certificate_path(directory, name))
    }

    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The same with another leaf for the same name and key.
    ///
    /// # Errors
    /// The certificate is for another identity or another key.
    pub fn with_certificate(&self, leaf: &[u8]) -> Result<Self, PkiError> {
        self.with_identity(leaf, &self.identity)
    }

    /// The same key with a leaf for `identity`.
    ///
    /// # Errors
    /// A certificate for another identity, or for another key.
    pub fn with_identity(&self, leaf: &[u8], identity: &Identity) -> Result<Self, PkiError> {
        self.reissued(leaf, &self.authority, identity)
    }

    /// As [`Credentials::with_certificate`], for a leaf from the authority with the certificate `ca`.
    ///
    /// # Errors
    /// The certificate is for another identity or another key.
    pub fn with_authority(&self, leaf: &[u8], ca: &[u8]) -> Result<Self, PkiError> {
        self.reissued(leaf, ca, &self.identity)
    }

    fn reissued(&self, leaf: &[u8], ca: &[u8], identity: &Identity) -> Result<Self, PkiError> {
        let new = Self::assemble(leaf.to_vec().into(), ca.to_vec().into(), self.key.clone())?;
        if new.identity != *identity {
            return Err(PkiError::Mismatch);
        }
        Ok(Self { files: self.files.clone(), ..new }.with_chain(self.chain().clone()))
    }

    /// Adds the records of the site's keys, which the caller has verified. A chain that lacks the
    /// issuer of these credentials is ignored.
    #[must_use]
    pub fn with_chain(self, chain: KeyChain) -> Self {
        // A rotation that is repeated after a restore makes another certificate for the same key.
        let issuer = certificate::public_key(&self.authority);
        if chain.records.iter().all(|record| certificate::public_key(&record.ca.0) != issuer) {
            return self;
        }
        Self { chain: Arc::new(chain), ..self }
    }

    #[must_use]
    pub fn chain(&self) -> &KeyChain {
        &self.chain
    }

    /// The certificate of the site's first key, which identifies the site across rotations.
    #[must_use]
    pub fn founding_ca(&self) -> &[u8] {
        self.chain.replaced().next().unwrap_or(self.ca())
    }

    /// The certificate of the site's newest known key. It differs from [`Credentials::ca`] between
    /// a rotation and the renewal.
    #[must_use]
    pub fn newest_ca(&self) -> &[u8] {
        self.chain.current().unwrap_or(self.ca())
    }

    /// Replaces `<name>.pem` alone. The key stays as it is, and so does a longer key chain.
    ///
    /// # Errors
    /// The disk refuses.
    pub fn save_certificate(&self, directory: &Path, name: &str) -> Result<(), PkiError> {
        self.update(&certificate_path(directory, name))
    }

    /// When the leaf ceases to be valid.
    #[must_use]
    pub fn not_after(&self) -> Timestamp {
        self.not_after
    }

    /// The leaf's serial number, big-endian.
    ///
    /// # Errors
    /// Never for credentials that were loaded or issued.
    pub fn serial(&self) -> Result<Vec<u8>, PkiError> {
        Ok(certificate::inspect(&self.leaf)?.serial)
    }

    /// The id of the key.
    #[must_use]
    pub fn key_id(&self, env: &Env) -> KeyId {
        key_id(&env.crypto, &self.key.public_key())
    }

    /// The leaf, DER.
    #[must_use]
    pub fn certificate(&self) -> &[u8] {
        &self.leaf
    }

    /// The authority's certificate, DER.
    #[must_use]
    pub fn ca(&self) -> &[u8] {
        &self.authority
    }

    /// Signs a statement with the process's own key; see [`crate::verify::signer`].
    ///
    /// # Errors
    /// The key cannot sign.
    pub fn sign(&self, statement: &[u8]) -> Result<Vec<u8>, PkiError> {
        Ok(self.key.sign_message(statement)?)
    }

    /// A secret of this identity that stays the same over restarts. None for users: they may have many
    /// processes at a time, and one could be made to break the connections of another.
    pub(crate) fn lasting_secret(&self, env: &Env) -> Option<[u8; 32]> {
        match self.identity.role() {
            Role::Controller | Role::Agent | Role::Store => {}
            Role::User | Role::Anonymous => return None,
        }
        let key = env.crypto.sha256(self.key.der().secret_der());
        Some(env.crypto.hmac(&key, b"spillway transport"))
    }

    pub(crate) fn certified(&self) -> CertifiedKey {
        CertifiedKey::new(
            vec![self.leaf.clone(), self.authority.clone()],
            self.key.signing().clone(),
        )
    }

    fn assemble(
        leaf: CertificateDer<'static>,
        authority: CertificateDer<'static>,
        key: PrivateKey,
    ) -> Result<Self, PkiError> {
        let facts = certificate::inspect(&leaf)?;
        let identity = identify(&facts)?;
        let site = certificate::authority_of(&authority)?;
        if identity.site() != Some(&site) {
            return Err(PkiError::OtherSite { identity, site });
        }
        check_pair(&leaf, &key)?;
        Ok(Self {
            identity,
            not_after: facts.not_after,
            leaf,
            authority,
            key,
            chain: Arc::default(),
            files: Vec::new(),
        })
    }
}

/// A private key that waits for its certificate.
#[derive(Debug, Clone)]
pub struct KeyRequest {
    key: PrivateKey,
    csr: Vec<u8>,
}

impl KeyRequest {
    /// Makes a key and a request for it.
    ///
    /// # Errors
    /// The environment cannot make a key.
    pub fn create(env: &Env) -> Result<Self, PkiError> {
        Self::of_key(env.crypto.generate_key()?)
    }

    /// Derives an Ed25519 key from a seed, and makes a request for it.
    ///
    /// # Errors
    /// The provider lacks Ed25519.
    pub fn from_seed(env: &Env, seed: &[u8; 32]) -> Result<Self, PkiError> {
        let pkcs8 = [ED25519_PKCS8_PREFIX.as_slice(), seed].concat();
        Self::of_key(env.crypto.load_key(PrivateKeyDer::Pkcs8(pkcs8.into()))?)
    }

    /// The `SubjectPublicKeyInfo`, DER.
    #[must_use]
    pub fn public_key(&self) -> Vec<u8> {
        self.key.public_key()
    }

    pub(crate) fn sign(&self, statement: &[u8]) -> Result<Vec<u8>, PkiError> {
        Ok(self.key.sign_message(statement)?)
    }

    fn of_key(key: PrivateKey) -> Result<Self, PkiError> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        let csr = params.serialize_request(&key).map_err(issue)?.der().to_vec();
        Ok(Self { key, csr })
    }

    /// Reads what [`KeyRequest::save`] wrote.
    ///
    /// # Errors
    /// Files that are absent or hold something else.
    pub fn load(env: &Env, directory: &Path, name: &str) -> Result<Self, PkiError> {
        let path = request_path(directory, name);
        let csr = CertificateSigningRequestDer::from_pem_slice(&read(&path)?)
            .map_err(|_| PkiError::Content { what: "signing request", path })?;
        Ok(Self { key: load_key(env, directory, name)?, csr: csr.to_vec() })
    }

    /// Writes `<name>.key`, readable by the owner alone, and then `<name>.csr`, so that an exchange
    /// that was interrupted can be repeated with the same key.
    ///
    /// # Errors
    /// The disk refuses.
    pub fn save(&self, directory: &Path, name: &str) -> Result<(), PkiError> {
        save_key(directory, name, &self.key)?;
        let text = pem("CERTIFICATE REQUEST", &self.csr);
        write(&request_path(directory, name), 0o644, text.as_bytes())
    }

    /// The signing request, DER.
    #[must_use]
    pub fn csr(&self) -> &[u8] {
        &self.csr
    }

    /// Adds the issued certificates, DER. The caller authenticates their issuer, by the proof in
    /// the response to the token or by a pin.
    ///
    /// # Errors
    /// A certificate for another key, or of another site than the authority's.
    pub fn into_credentials(self, leaf: &[u8], ca: &[u8]) -> Result<Credentials, PkiError> {
        let [leaf, ca] = [leaf, ca].map(|der| CertificateDer::from(der.to_vec()));
        Credentials::assemble(leaf, ca, self.key)
    }
}

/// SHA-256 of the public key of a certificate in DER.
///
/// # Errors
/// Bytes that are not one certificate.
pub fn pin_of(env: &Env, certificate: &[u8]) -> Result<[u8; 32], PkiError> {
    Ok(certificate::pin(&env.crypto, certificate)?)
}

fn params(
    env: &Env,
    uri: &str,
    common_name: &str,
    lifetime: Millis,
) -> Result<CertificateParams, PkiError> {
    let now = Millis(env.clock.wall().0);
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    let mut params = CertificateParams::default();
    params.not_before = epoch + Duration::from_secs(now.minus(BACKDATE).0 / 1_000);
    params.not_after = epoch + Duration::from_secs(now.plus(lifetime).0 / 1_000);
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.subject_alt_names =
        vec![SanType::URI(uri.try_into().map_err(|error: rcgen::Error| issue(error))?)];
    // Positive and without leading zeros, so that it has one text.
    let mut serial: [u8; 16] = env.random_bytes();
    serial[0] = serial[0] & 0x3f | 0x40;
    params.serial_number = Some(SerialNumber::from_slice(&serial));
    Ok(params)
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to map_err")]
fn issue(error: rcgen::Error) -> PkiError {
    PkiError::Issue(error.to_string())
}

fn check_pair(certificate: &CertificateDer<'static>, key: &PrivateKey) -> Result<(), PkiError> {
    CertifiedKey::new(vec![certificate.clone()], key.signing().clone())
        .keys_match()
        .map_err(|_| PkiError::Mismatch)
}

fn certificate_path(directory: &Path, name: &str) -> PathBuf {
    directory.join(format!("{name}.pem"))
}

fn request_path(directory: &Path, name: &str) -> PathBuf {
    directory.join(format!("{name}.csr"))
}

fn key_path(directory: &Path, name: &str) -> PathBuf {
    directory.join(format!("{name}.key"))
}

/// The first certificate of `<name>.pem`, and the key.
fn load_pair(
    env: &Env,
    directory: &Path,
    name: &str,
) -> Result<(CertificateDer<'static>, PrivateKey), PkiError> {
    let path = certificate_path(directory, name);
    let first = read_certificates(&path)?
        .into_iter()
        .next()
        .ok_or(PkiError::Content { what: "certificate", path })?;
    Ok((first, load_key(env, directory, name)?))
}

fn load_key(env: &Env, directory: &Path, name: &str) -> Result<PrivateKey, PkiError> {
    let path = key_path(directory, name);
    let text = read(&path)?;
    let key = PrivateKeyDer::from_pem_slice(&text)
        .map_err(|_| PkiError::Content { what: "private key", path })?;
    Ok(env.crypto.load_key(key)?)
}

fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, PkiError> {
    CertificateDer::pem_slice_iter(&read(path)?)
        .collect::<Result<_, _>>()
        .map_err(|_| PkiError::Content { what: "certificate", path: path.to_owned() })
}

fn save_pair(
    directory: &Path,
    name: &str,
    chain: &[&CertificateDer<'static>],
    key: &PrivateKey,
) -> Result<(), PkiError> {
    save_key(directory, name, key)?;
    let chain_text: String = chain.iter().map(|der| pem("CERTIFICATE", der)).collect();
    write(&certificate_path(directory, name), 0o644, chain_text.as_bytes())
}

fn save_key(directory: &Path, name: &str, key: &PrivateKey) -> Result<(), PkiError> {
    fs::create_dir_all(directory).map_err(io_error("create", directory))?;
    let text = pem("PRIVATE KEY", key.der().secret_der());
    write(&key_path(directory, name), 0o600, text.as_bytes())
}

fn pem(label: &str, der: &[u8]) -> String {
    let digits = BASE64_STANDARD.encode(der);
    let mut text = format!("-----BEGIN {label}-----\n");
    for line in digits.as_bytes().chunks(64) {
        text.extend(line.iter().copied().map(char::from));
        text.push('\n');
    }
    text + &format!("-----END {label}-----\n")
}

fn read(path: &Path) -> Result<Vec<u8>, PkiError> {
    fs::read(path).map_err(io_error("read", path))
}

/// Replaces a file atomically and durably.
fn write(path: &Path, mode: u32, bytes: &[u8]) -> Result<(), PkiError> {
    let draft = path.with_added_extension("tmp");
    atomic_file::replace(path, &draft, mode, Flush::All, bytes).map_err(io_error("write", path))
}

fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> PkiError {
    let path = path.to_owned();
    move |source| PkiError::Io { action, path, source }
}
