//! The site's signing keys in the directory `authority`. Replaced keys stay, because they open the
//! secrets of earlier backups.
//!
//! One file, `keys`, has all of them, so a rotation is one atomic write. `ca.pem` and `ca.key` are a
//! copy of the current key. They are read only while `keys` is absent.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use fabric_quic::atomic_file::{self, Flush};
use fabric_quic::env::Env;
use fabric_quic::pki::{Authority, PkiError};
use fabric_quic::trust::TrustStore;
use specs::codec::{Blob, Message};
use specs::wire::rotation::KeyChain;

/// The directory within a data directory.
pub(crate) const AUTHORITY_DIR: &str = "authority";
const KEYS_FILE: &str = "keys";

specs::message! {
    pub struct StoredKeyRing {
        1 => keys: Vec<StoredAuthority>,
        2 => chain: KeyChain,
    }

    pub struct StoredAuthority {
        1 => certificate: Blob,
        /// PKCS#8; a secret.
        2 => key: Blob,
    }
}

#[derive(Clone)]
pub(crate) struct KeyRing {
    /// Invariant: not empty.
    keys: Vec<Arc<Authority>>,
    /// Invariant: empty, or its last record is that of the last key.
    chain: KeyChain,
}

impl KeyRing {
    pub(crate) fn new(first: Authority) -> Self {
        Self { keys: vec![Arc::new(first)], chain: KeyChain::default() }
    }

    pub(crate) fn load(env: &Env, directory: &Path) -> Result<Self, PkiError> {
        let path = directory.join(KEYS_FILE);
        match fs::read(&path) {
            Ok(bytes) => {
                Self::decode(env, &bytes).ok_or(PkiError::Content { what: "signing keys", path })
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {
                Authority::load(env, directory).map(Self::new)
            }
            Err(source) => Err(PkiError::Io { action: "read", path, source }),
        }
    }

    pub(crate) fn save(&self, directory: &Path) -> Result<(), PkiError> {
        if !self.chain.records.is_empty() {
            let path = directory.join(KEYS_FILE);
            let draft = path.with_extension("tmp");
            fs::create_dir_all(directory)
                .and_then(|()| {
                    atomic_file::replace(&path, &draft, 0o600, Flush::All, &self.encode())
                })
                .map_err(|source| PkiError::Io { action: "write", path, source })?;
        }
        self.current().save(directory)
    }

    pub(crate) fn decode(env: &Env, bytes: &[u8]) -> Option<Self> {
        let stored = StoredKeyRing::decode(bytes).ok()?;
        let mut keys = Vec::new();
        for StoredAuthority { certificate, key } in &stored.keys {
            keys.push(Arc::new(Authority::from_parts(env, &certificate.0, &key.0).ok()?));
        }
        let current = keys.last()?.certificate();
        let is_consistent = stored.chain.current().is_none_or(|named| named == current);
        is_consistent.then_some(Self { keys, chain: stored.chain })
    }

    /// The result is a secret.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let keys = self.keys.iter().map(|authority| StoredAuthority {
            certificate: Blob(authority.certificate().to_vec()),
            key: Blob(authority.private_key().to_vec()),
        });
        StoredKeyRing { keys: keys.collect(), chain: self.chain.clone() }.encode()
    }

    /// The ring with the chain that announces its next key.
    pub(crate) fn prepared(&self, chain: KeyChain) -> Self {
        Self { keys: self.keys.clone(), chain }
    }

    /// The ring with one more key, whose record ends `chain`.
    pub(crate) fn rotated(&self, authority: Authority, chain: KeyChain) -> Self {
        let mut ring = self.prepared(chain);
        ring.keys.push(Arc::new(authority));
        ring
    }

    /// Makes the current key the one that the process trusts for its own site.
    pub(crate) fn install(&self, trust: &TrustStore) -> Result<(), PkiError> {
        let current = self.current();
        Ok(trust.install(current.site(), current.certificate(), &self.chain)?)
    }

    pub(crate) fn current(&self) -> &Arc<Authority> {
        &self.keys[self.number()]
    }

    /// The index is the number of the key.
    pub(crate) fn all(&self) -> &[Arc<Authority>] {
        &self.keys
    }

    /// The index is the number of the key.
    pub(crate) fn certificates(&self) -> Vec<Blob> {
        self.keys.iter().map(|authority| Blob(authority.certificate().to_vec())).collect()
    }

    /// The number of rotations.
    pub(crate) fn number(&self) -> usize {
        self.keys.len() - 1
    }

    pub(crate) fn chain(&self) -> &KeyChain {
        &self.chain
    }

    pub(crate) fn has_certificate(&self, ca: &[u8]) -> bool {
        self.keys.iter().any(|authority| authority.certificate() == ca)
    }
}
