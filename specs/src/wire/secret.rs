//! The secrets of accounts, between clients, controllers, agents and peers.
//! `specs/decisions/secrets.md` describes the protocol.

use alloc::format;
use alloc::vec::Vec;
use core::fmt;

use crate::codec::{Blob, DecodeError, Reader, Value, Wire, put_delimited};
use crate::fault::{Fault, FaultCode};
use crate::id::{AccountId, Revision, SecretName, SiteId};
use crate::unit::Timestamp;

/// Largest value of a secret.
pub const SECRET_BYTES_MAX: usize = 64 << 10;
/// Most bytes of all secrets of one job.
pub const JOB_SECRET_BYTES_MAX: usize = 256 << 10;
/// The verb of the audit entry for an attempt that gets secrets.
pub const SECRET_USE_VERB: &str = "secret.use";

crate::message! {
    /// Creates a secret, or changes its value or its peers.
    pub struct SecretSetRequest {
        1 => name: SecretName,
        /// The account of the sender's jobs if absent.
        2 => account: Option<AccountId>,
        /// Unchanged if absent, like the next field.
        3 => value: Option<SecretValue>,
        4 => sharing: Option<SecretSharing>,
    }

    /// The peers that may receive a secret with a job.
    pub struct SecretSharing {
        1 => peers: Vec<SiteId>,
    }

    pub struct SecretRemoveRequest {
        1 => name: SecretName,
        /// The account of the sender's jobs if absent.
        2 => account: Option<AccountId>,
    }

    /// A secret without its value.
    pub struct SecretView {
        1 => name: SecretName,
        2 => account: AccountId,
        3 => shared_with: Vec<SiteId>,
        /// When its value was last set.
        4 => updated_at: Timestamp,
    }

    pub struct SecretViews {
        1 => revision: Revision,
        2 => secrets: Vec<SecretView>,
    }

    /// A secret of one attempt. Cores and logs see only `sealed`, and only `value` travels to an
    /// agent or a peer.
    pub struct AttemptSecret {
        1 => name: SecretName,
        2 => value: SecretValue,
        /// The value, encrypted with a key of the site that stores it.
        3 => sealed: Blob,
    }
}

/// A value in plain text. Its debug output is empty.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct SecretValue(pub Vec<u8>);

impl AttemptSecret {
    /// The form in which a site stores a secret.
    #[must_use]
    pub fn stored(name: SecretName, sealed: Blob) -> Self {
        Self { name, value: SecretValue::default(), sealed }
    }
}

impl SecretValue {
    /// The value without the byte order mark and the final line ends that shells and editors add.
    #[must_use]
    pub fn as_variable(&self) -> &[u8] {
        let mut text = self.0.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&self.0);
        while let [rest @ .., b'\n' | b'\r'] = text {
            text = rest;
        }
        text
    }

    /// # Errors
    /// The value is too large, or empty, as from `echo "$UNSET"`.
    pub fn check(&self) -> Result<(), Fault> {
        if self.0.len() > SECRET_BYTES_MAX {
            let message = format!("the value has more than {SECRET_BYTES_MAX} bytes");
            return Err(Fault::new(FaultCode::InvalidArgument, message)
                .with_hint("encrypt a larger file, upload it, and store its key as the secret"));
        }
        if self.as_variable().is_empty() {
            return Err(Fault::new(FaultCode::InvalidArgument, "the value is empty"));
        }
        Ok(())
    }
}

impl fmt::Debug for SecretValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretValue(..)")
    }
}

impl Value for SecretValue {
    const WIRE: Wire = Wire::Bytes;

    fn put(&self, out: &mut Vec<u8>) {
        put_delimited(&self.0, out);
    }

    fn get(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Blob::get(reader).map(|bytes| Self(bytes.0))
    }

    fn is_default(&self) -> bool {
        self.0.is_empty()
    }

    fn absent() -> Option<Self> {
        Some(Self::default())
    }
}
