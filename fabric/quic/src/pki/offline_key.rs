//! The next key of a site, which stays in a file off the controllers until a rotation.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use specs::id::SiteId;

use super::{Authority, PkiError, io_error, pem, read};
use crate::atomic_file::PRIVATE_MODE;
use crate::crypto::PrivateKey;
use crate::env::Env;

#[derive(Debug, Clone)]
pub struct OfflineKey(PrivateKey);

impl OfflineKey {
    /// # Errors
    /// The file is absent, or holds something else.
    pub fn load(env: &Env, path: &Path) -> Result<Self, PkiError> {
        let der = PrivateKeyDer::from_pem_slice(&read(path)?).ok();
        der.and_then(|der| Self::from_secret(env, der.secret_der()).ok())
            .ok_or_else(|| PkiError::Content { what: "private key", path: path.to_owned() })
    }

    /// Reads the file, after creating it durably if it is absent. No file is ever overwritten.
    ///
    /// # Errors
    /// The file holds something else, or cannot be written.
    pub fn load_or_create(env: &Env, path: &Path) -> Result<Self, PkiError> {
        if !path.exists() {
            let key = Self(env.crypto.generate_key()?);
            create_file(path, &pem("PRIVATE KEY", key.secret()))
                .map_err(io_error("write", path))?;
        }
        Self::load(env, path)
    }

    /// # Errors
    /// Bytes that are no private key in PKCS#8.
    pub fn from_secret(env: &Env, secret: &[u8]) -> Result<Self, PkiError> {
        Ok(Self(env.crypto.load_key(PrivateKeyDer::Pkcs8(secret.to_vec().into()))?))
    }

    /// PKCS#8.
    #[must_use]
    pub fn secret(&self) -> &[u8] {
        self.0.der().secret_der()
    }

    /// The [`Authority::pin`] that this key will have.
    #[must_use]
    pub fn pin(&self, env: &Env) -> [u8; 32] {
        env.crypto.sha256(&self.0.public_key())
    }

    /// # Errors
    /// The key cannot sign.
    pub fn into_authority(self, env: &Env, site: &SiteId) -> Result<Authority, PkiError> {
        Authority::of_key(env, site, self.0)
    }
}

fn create_file(path: &Path, text: &str) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(PRIVATE_MODE).open(path)?;
    if let Err(error) = file.write_all(text.as_bytes()).and_then(|()| file.sync_all()) {
        let _ = fs::remove_file(path);
        return Err(error);
    }
    File::open(std::path::absolute(path)?.with_file_name(""))?.sync_all()
}
