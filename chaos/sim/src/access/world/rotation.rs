//! The main site's signing keys. A key is one byte, which is also its hash and its signature. The
//! operator's keys are consecutive.

use std::collections::BTreeMap;

use federation_core::State;
use specs::codec::Blob;
use specs::id::KeyId;
use specs::wire::rotation::{KeyChain, RotationRecord};

pub(crate) const FOUNDING_KEY: u8 = 1;
/// A key that the operator has never prepared.
pub(crate) const FOREIGN_KEY: u8 = 200;

/// The operator's side of rotations. It is never restored.
#[derive(Debug, Default)]
pub(crate) struct RotationPlan {
    /// The operator repeats its commands until the site has this many records.
    pub(crate) records: usize,
    /// Removed controllers run with the replaced keys. The site then never returns to one of them.
    pub(crate) has_thief: bool,
    /// The admins' keys in controllers' directories, and the site's key at their creation.
    pub(crate) directory_keys: BTreeMap<KeyId, u8>,
}

/// The certificate that a party trusts, and its records.
#[derive(Debug, Clone)]
pub(crate) struct HeldKeys {
    pub(crate) ca: Blob,
    pub(crate) chain: KeyChain,
}

impl HeldKeys {
    pub(crate) fn of_site(state: &State) -> Self {
        Self::of_chain(&state.authority.chain)
    }

    pub(crate) fn of_chain(chain: &KeyChain) -> Self {
        let ca = chain.records.last().map_or(key_bytes(FOUNDING_KEY), |it| it.ca.clone());
        Self { ca, chain: chain.clone() }
    }

    pub(crate) fn accepts(&self, offered: &KeyChain) -> bool {
        self.chain.accepts(&[key_of(&self.ca)], offered, |record, _| {
            Some(key_bytes(key_of(&record.ca))).filter(|key| *key == record.signature)
        })
    }
}

/// A certificate is its key, followed by a serial number.
pub(crate) fn key_of(certificate: &Blob) -> u8 {
    certificate.0[0]
}

pub(crate) fn key_bytes(key: u8) -> Blob {
    Blob(vec![key])
}

/// Appends a record that the key of `ca` has signed.
pub(crate) fn append_record(chain: &mut KeyChain, ca: Blob, next: u8) {
    let number = chain.records.last().map_or(0, |last| last.number + 1);
    let signature = key_bytes(key_of(&ca));
    chain.records.push(RotationRecord { number, ca, next: key_bytes(next), signature });
}
