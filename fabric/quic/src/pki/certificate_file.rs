//! The public half of credentials on disk: the leaf, its issuer and the site's key chain.
//!
//! They share one PEM file, so they change in one step. Earlier releases skip the chain's section.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use base64::prelude::{BASE64_STANDARD, Engine};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use specs::codec::Message;
use specs::wire::rotation::KeyChain;

use super::{Credentials, PkiError, io_error, pem, read};
use crate::atomic_file::{self, Flush};
use crate::crypto::PrivateKey;

const CHAIN_LABEL: &str = "SPILLWAY KEY CHAIN";

/// Numbers the temporary files of this process. Many commands may update one context at once.
static DRAFTS: AtomicU64 = AtomicU64::new(0);

impl Credentials {
    /// Names a file that receives the changes if the original is read-only, and reads earlier ones.
    #[must_use]
    pub fn with_fallback(self, path: PathBuf) -> Self {
        let saved = self
            .read_from(&path)
            .ok()
            .filter(|saved| saved.identity == self.identity && saved.knows_more_than(&self));
        let mut files = self.files.clone();
        files.push(path);
        match saved {
            Some(saved) if saved.authority == self.authority => {
                Self { files, chain: saved.chain, ..self }
            }
            Some(saved) => Self { files, ..saved },
            None => Self { files, ..self },
        }
    }

    /// Updates the file from which these credentials were loaded, if there is one.
    ///
    /// # Errors
    /// Neither that file nor its fallback can be written.
    pub fn save_in_place(&self) -> Result<(), PkiError> {
        let Some(original) = self.files.first() else { return Ok(()) };
        // A login or a rename may have put other credentials there.
        if !self.read_from(original).is_ok_and(|saved| saved.identity == self.identity) {
            return Ok(());
        }
        let outcome = self.update(original);
        let Some(fallback) = self.files.get(1).filter(|_| outcome.is_err()) else { return outcome };
        if let Some(directory) = fallback.parent() {
            fs::create_dir_all(directory).map_err(io_error("create", directory))?;
        }
        self.update(fallback)
    }

    pub(super) fn parse(path: &Path, text: &[u8], key: PrivateKey) -> Result<Self, PkiError> {
        let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text).collect();
        let [leaf, authority] =
            <[CertificateDer<'static>; 2]>::try_from(certificates.unwrap_or_default()).map_err(
                |_| PkiError::Content { what: "chain of two certificates", path: path.to_owned() },
            )?;
        let chain = parse_chain(&String::from_utf8_lossy(text))
            .ok_or_else(|| PkiError::Content { what: "key chain", path: path.to_owned() })?;
        let credentials = Self::assemble(leaf, authority, key)?.with_chain(chain);
        Ok(Self { files: vec![path.to_owned()], ..credentials })
    }

    /// Writes the file, and keeps the records that another process has added to it.
    pub(super) fn update(&self, path: &Path) -> Result<(), PkiError> {
        match self.read_from(path).ok().filter(|saved| saved.knows_more_than(self)) {
            Some(saved) => Self { chain: saved.chain, ..self.clone() }.write_to(path),
            None => self.write_to(path),
        }
    }

    pub(super) fn write_to(&self, path: &Path) -> Result<(), PkiError> {
        let mut text = [&self.leaf, &self.authority].map(|der| pem("CERTIFICATE", der)).concat();
        if !self.chain.records.is_empty() {
            text += &pem(CHAIN_LABEL, &self.chain.encode());
        }
        let number = DRAFTS.fetch_add(1, Ordering::Relaxed);
        let draft = path.with_added_extension(format!("{}-{number}.tmp", std::process::id()));
        let outcome = atomic_file::replace(path, &draft, 0o644, Flush::All, text.as_bytes());
        if outcome.is_err() {
            let _ = fs::remove_file(&draft);
        }
        outcome.map_err(io_error("write", path))
    }

    /// Fails unless the file is for the same private key.
    fn read_from(&self, path: &Path) -> Result<Self, PkiError> {
        Self::parse(path, &read(path)?, self.key.clone())
    }

    fn knows_more_than(&self, other: &Self) -> bool {
        self.chain.records.len() > other.chain.records.len()
            && self.chain.contains(other.newest_ca())
    }
}

/// Empty if the text has no such section, and none if the section is damaged.
fn parse_chain(text: &str) -> Option<KeyChain> {
    let Some((_, section)) = text.split_once(&format!("-----BEGIN {CHAIN_LABEL}-----")) else {
        return Some(KeyChain::default());
    };
    let digits: String = section.split_once("-----END")?.0.split_whitespace().collect();
    KeyChain::decode(&BASE64_STANDARD.decode(digits).ok()?).ok()
}
