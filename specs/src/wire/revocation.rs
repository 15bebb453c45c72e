//! A site's revocation list, as its agents and peers receive and store it.
//!
//! The list travels with reports and orders. [`ReportTrailer`] and [`OrdersTrailer`] are appended
//! to the bytes of those messages, and use tags that they do not. Earlier releases skip them.
//!
//! ```text
//!   holder ── report + digest of its list ──▶ leader ── the digest is
//!                                               ├─ the newest:  nothing
//!                                               ├─ older:       orders + the entries since, signed
//!                                               └─ unknown:     orders + a request for the list
//! ```
//!
//! A holder that was unreachable gets the update with its first orders, and stores it before it
//! acts on them. A restored site does not know its holders' digest, so it requests their list,
//! merges it, and numbers its own above it. Until such a holder reports, the site accepts the keys
//! that only the newer list revokes. A removed controller can still sign a list, so a merge only
//! takes rights away, and never revokes a current controller.

use alloc::vec::Vec;

use crate::codec::{Blob, Message};
use crate::id::{CallId, ControllerId, KeyId, NodeId, Revision, SiteId, UserId};
use crate::wire::client::UserRights;

/// Precedes the signed bytes, so that the signature is valid for nothing else.
const SIGNATURE_LABEL: &[u8] = b"spillway revocation list\0";

crate::message! {
    pub struct RevokedKey {
        1 => key: KeyId,
    }

    pub struct LoweredUser {
        1 => user: UserId,
        /// The most that the user may have.
        2 => rights: UserRights,
    }

    pub struct RevocationEntry {
        /// The revision at which it was applied. A later `user set --role` supersedes it.
        1 => revision: Revision,
        2 => subject: Revoked,
        /// The request that removed a user or a key, so that its repetition is recognised.
        3 => call: Option<CallId>,
    }

    /// The entries that a holder lacks.
    pub struct RevocationUpdate {
        1 => site: SiteId,
        /// Grows with every change of the list.
        2 => number: u64,
        /// Identifies the resulting list. Two lists may have the same number after a restore.
        3 => digest: u128,
        /// The digest of the list that this update applies to.
        4 => base: Option<u128>,
        /// The entries are the whole list, and include those of the base.
        5 => is_whole: bool,
        6 => entries: Vec<RevocationEntry>,
    }

    pub struct SignedUpdate {
        /// An encoded [`RevocationUpdate`].
        1 => body: Blob,
        /// By the site's authority, over [`SignedUpdate::statement`].
        2 => signature: Blob,
    }

    /// A list at an agent or a peer: a whole list and the updates since.
    #[derive(Default)]
    pub struct HeldList {
        1 => number: u64,
        /// None until the first update.
        2 => digest: Option<u128>,
        3 => updates: Vec<SignedUpdate>,
    }

    #[derive(Default)]
    pub struct ReportTrailer {
        /// False from earlier releases.
        900 => holds_lists: bool,
        901 => digest: Option<u128>,
        /// The hash of the site's next key, as the holder has it.
        1400 => next_key: Option<Blob>,
    }

    #[derive(Default)]
    pub struct OrdersTrailer {
        900 => update: Option<SignedUpdate>,
        /// The site does not know the holder's list, and requests it.
        901 => wants_list: bool,
        /// For a peer that has not recorded the site's keys. Its leader may have seen no handshake.
        1420 => chain: Option<super::rotation::KeyChain>,
    }
}

crate::choice! {
    /// The subject of an entry.
    pub enum Revoked {
        1 => Key(RevokedKey),
        /// With all its keys. The id is never used again.
        2 => Controller(ControllerId),
        3 => User(UserId),
        4 => Rights(LoweredUser),
        /// A node that was removed before its key was recorded.
        5 => Node(NodeId),
    }
}

impl SignedUpdate {
    /// The bytes that are signed for a body.
    #[must_use]
    pub fn statement(body: &[u8]) -> Vec<u8> {
        [SIGNATURE_LABEL, body].concat()
    }

    /// Decodes the body. It does not verify the signature.
    #[must_use]
    pub fn read(&self) -> Option<RevocationUpdate> {
        RevocationUpdate::decode(&self.body.0).ok()
    }
}

impl HeldList {
    /// Adds an update whose signature the caller has verified. Returns false, and changes nothing,
    /// unless the update is newer than this list and was made for it.
    pub fn accept(&mut self, signed: &SignedUpdate) -> bool {
        let Some(update) = signed.read() else { return false };
        if update.number <= self.number || update.base != self.digest {
            return false;
        }
        if update.is_whole {
            self.updates.clear();
        }
        self.number = update.number;
        self.digest = Some(update.digest);
        self.updates.push(signed.clone());
        true
    }

    /// Joins the updates into a whole list. None if there are none, or if one is missing.
    #[must_use]
    pub fn whole(&self) -> Option<RevocationUpdate> {
        let (first, rest) = self.updates.split_first()?;
        let mut whole = first.read().filter(|first| first.is_whole)?;
        for signed in rest {
            let update = signed.read()?;
            if update.base != Some(whole.digest) || update.site != whole.site {
                return None;
            }
            whole.number = update.number;
            whole.digest = update.digest;
            whole.entries.extend(update.entries);
        }
        Some(whole)
    }

    /// The trailer of this holder's reports.
    #[must_use]
    pub fn trailer(&self) -> ReportTrailer {
        ReportTrailer { holds_lists: true, digest: self.digest, next_key: None }
    }
}
