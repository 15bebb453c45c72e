//! The succession of a site's keys. Each key signs a record that names the hash of the next one.
//!
//! ```text
//!   record 0: founding key ──hash──▶ record 1: second key ──hash──▶ a key that is kept offline
//! ```
//!
//! A stolen key cannot name another successor to a holder of its record.

use alloc::vec::Vec;

use crate::codec::{Blob, Message};
use crate::id::Revision;

/// The most records of a site. All of them must fit into one TLS handshake message.
pub const RECORDS_MAX: usize = 64;
/// Precedes the signed bytes, so that the signature is valid for nothing else.
const SIGNATURE_LABEL: &[u8] = b"spillway key rotation\0";

crate::message! {
    pub struct RotationRecord {
        /// The position in the chain, which is the number of rotations up to this key.
        1 => number: u32,
        /// The certificate of the site's authority, DER.
        2 => ca: Blob,
        /// SHA-256 of the next key's `SubjectPublicKeyInfo`.
        3 => next: Blob,
        /// By the key of `ca`, over [`RotationRecord::statement`].
        4 => signature: Blob,
    }

    /// All records of a site, the oldest first. It is empty until a next key is prepared.
    #[derive(Default)]
    pub struct KeyChain {
        1 => records: Vec<RotationRecord>,
    }

    /// The revisions that a peer has received under replaced keys of a site. They may prove a
    /// rollback, but they order no messages, because a thief may have sent them.
    #[derive(Copy, Default)]
    pub struct FormerRevisions {
        /// The last one in the site's orders.
        1 => obeyed: Revision,
        /// The last one in the site's reports.
        2 => seen: Revision,
    }

    /// Follows a host's report: the hashes of both sites' keys in the state that it was read from.
    /// A repeated rotation gives a key a second certificate, so certificates are not compared.
    /// Absent below `ClusterVersion::KEY_ROTATION`.
    #[derive(Default)]
    pub struct ReportKeys {
        /// None until the host has prepared a key.
        1441 => host: Option<Blob>,
        1442 => home: Option<Blob>,
    }
}

impl RotationRecord {
    /// The signed bytes. They include the earlier records, so a key authenticates its predecessors.
    #[must_use]
    pub fn statement(&self, earlier: &[Self]) -> Vec<u8> {
        let mut records = earlier.to_vec();
        records.push(Self { signature: Blob::default(), ..self.clone() });
        [SIGNATURE_LABEL, &KeyChain { records }.encode()].concat()
    }
}

impl KeyChain {
    /// The certificate of the newest key.
    #[must_use]
    pub fn current(&self) -> Option<&[u8]> {
        self.records.last().map(|record| record.ca.0.as_slice())
    }

    /// The hash of the key that may replace the newest one.
    #[must_use]
    pub fn next_key(&self) -> Option<&Blob> {
        self.records.last().map(|record| &record.next)
    }

    /// True if `ca` is the certificate of the current key or of a replaced one.
    #[must_use]
    pub fn contains(&self, ca: &[u8]) -> bool {
        self.records.iter().any(|record| record.ca.0 == ca)
    }

    /// The certificates of the keys that were replaced, the oldest first.
    pub fn replaced(&self) -> impl Iterator<Item = &[u8]> {
        let count = self.records.len().saturating_sub(1);
        self.records.iter().take(count).map(|record| record.ca.0.as_slice())
    }

    /// True if a holder of this chain must replace it with `offered`.
    ///
    /// `trusted` is the hash of the key that the holder trusts, and counts only while this chain is
    /// empty. `signer` gets a record and its statement. It returns the hash of the record's key if
    /// that key has signed the statement.
    pub fn accepts(
        &self,
        trusted: &[u8],
        offered: &Self,
        signer: impl Fn(&RotationRecord, &[u8]) -> Option<Blob>,
    ) -> bool {
        let held = self.records.len();
        if offered.records.len() <= held || offered.records.len() > RECORDS_MAX {
            return false;
        }
        let mut expected = self.next_key();
        for (position, record) in offered.records.iter().enumerate().skip(held) {
            let statement = record.statement(&offered.records[..position]);
            let Some(key) = signer(record, &statement) else { return false };
            let is_in_order = usize::try_from(record.number) == Ok(position);
            if !is_in_order || expected.is_some_and(|expected| *expected != key) {
                return false;
            }
            // The signature of the trusted key covers the records before it.
            if expected.is_some() || key.0 == trusted {
                expected = Some(&record.next);
            }
        }
        expected.is_some()
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    /// A key is one byte, which is also its certificate and its hash. The last key is offline.
    fn chain(keys: &[u8]) -> KeyChain {
        let mut records = Vec::new();
        for (number, pair) in (0..).zip(keys.windows(2)) {
            let mut record = RotationRecord {
                number,
                ca: Blob(vec![pair[0]]),
                next: Blob(vec![pair[1]]),
                signature: Blob::default(),
            };
            record.signature = Blob(record.statement(&records));
            records.push(record);
        }
        KeyChain { records }
    }

    fn accepts(held: &[u8], trusted: u8, offered: &KeyChain) -> bool {
        chain(held).accepts(&[trusted], offered, |record, statement| {
            (record.signature.0 == statement).then(|| record.ca.clone())
        })
    }

    #[test]
    fn a_holder_catches_up_over_several_rotations_and_never_goes_back() {
        assert!(accepts(&[1, 2], 1, &chain(&[1, 2, 3, 4, 5])));
        assert!(!accepts(&[1, 2, 3], 2, &chain(&[1, 2])));
    }

    #[test]
    fn the_current_key_cannot_change_a_stored_hash() {
        assert!(!accepts(&[1, 2], 1, &chain(&[1, 9])));
        assert!(!accepts(&[1, 2], 1, &chain(&[1, 9, 8])));
        assert!(!accepts(&[1, 2], 1, &chain(&[1, 1, 9])));
    }

    #[test]
    fn a_first_chain_must_contain_the_trusted_key() {
        assert!(accepts(&[], 1, &chain(&[1, 2, 3])));
        assert!(accepts(&[], 2, &chain(&[1, 2, 3])));
        assert!(!accepts(&[], 3, &chain(&[1, 2, 3])));
    }

    #[test]
    fn an_earlier_record_cannot_be_exchanged() {
        let mut offered = chain(&[1, 2, 3]);
        offered.records[0] = chain(&[9, 2]).records.remove(0);
        assert!(!accepts(&[], 2, &offered));
        assert!(!accepts(&[1, 2], 1, &offered));
    }
}
