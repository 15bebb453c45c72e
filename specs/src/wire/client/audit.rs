//! The entries of a site's audit log, and the requests that read and verify it.

use alloc::string::String;
use alloc::vec::Vec;

use crate::codec::Blob;
use crate::id::{ControllerId, KeyId, Revision};
use crate::unit::Timestamp;

/// The outcome of an entry whose request took effect.
pub const OUTCOME_DONE: &str = "done";
/// The outcome of an entry whose request was accepted and changed nothing.
pub const OUTCOME_UNCHANGED: &str = "unchanged";

crate::message! {
    /// The sender of a request.
    #[derive(Default, PartialOrd, Ord)]
    pub struct Actor {
        /// A user name, the SPIFFE id of a process, or empty for an unknown sender.
        1 => name: String,
        2 => key: Option<KeyId>,
        /// Its IP address.
        3 => address: String,
    }

    /// One attribute of an object, before and after a request. None if it did not exist.
    pub struct AuditValue {
        1 => name: String,
        2 => before: Option<String>,
        3 => after: Option<String>,
    }

    /// An object that a request named, with the attributes that changed.
    pub struct AuditObject {
        /// Kind and name: `user/ada`, `job/job_0197…`.
        1 => name: String,
        2 => values: Vec<AuditValue>,
        /// The fault code, if the request was refused for this object only.
        3 => refusal: String,
    }

    /// One entry. Its hash is the BLAKE3 hash of its encoding.
    pub struct AuditEntry {
        /// Counted from one, without gaps.
        1 => number: u64,
        /// The hash of the previous entry.
        2 => previous: Blob,
        3 => at: Timestamp,
        4 => revision: Revision,
        5 => actor: Actor,
        /// The gateway that passed on the request.
        6 => gateway: Option<Actor>,
        /// The name of the method: `job.cancel`.
        7 => verb: String,
        /// [`OUTCOME_DONE`], [`OUTCOME_UNCHANGED`], or the fault code of a refusal.
        8 => outcome: String,
        9 => objects: Vec<AuditObject>,
        /// The number of further equal refusals that this entry stands for.
        10 => repeats: u32,
    }

    pub struct AuditList {
        1 => since: Timestamp,
        /// Empty for all users. Matches a gateway too.
        2 => user: String,
        /// A method (`job.cancel`) or its noun (`job`); empty for all.
        3 => verb: String,
        /// The page has entries below this number; zero for the newest.
        4 => before: u64,
        /// Zero for as many as fit into a page.
        5 => limit: u32,
    }

    pub struct AuditEntries {
        /// The newest first.
        1 => entries: Vec<AuditEntry>,
        /// The value of `before` for the next page; zero at the end.
        2 => next: u64,
        /// The number of entries in the searched range that this controller cannot read.
        3 => missing: u64,
    }

    /// A position in the hash chain.
    #[derive(Default)]
    pub struct AuditPosition {
        1 => number: u64,
        /// The hash of that entry; empty if it is not known.
        2 => hash: Blob,
    }

    /// Verifies a part of one controller's copy.
    pub struct AuditVerify {
        /// The last entry that was verified; absent at the start.
        1 => after: Option<AuditPosition>,
    }

    /// Consecutive entries with the same defect.
    pub struct AuditDefect {
        1 => first: u64,
        2 => last: u64,
        3 => kind: AuditDefectKind,
    }

    pub struct AuditVerified {
        1 => controller: ControllerId,
        /// The oldest entry that the controller retains.
        2 => first: u64,
        /// The last entry that was verified.
        3 => reached: AuditPosition,
        /// The chain was compared with the hash in the replicated state.
        4 => is_complete: bool,
        5 => defects: Vec<AuditDefect>,
    }
}

crate::enumeration! {
    pub enum AuditDefectKind {
        1 => Altered = "altered",
        /// Absent, although later entries exist.
        2 => Missing = "missing",
        /// Absent at the end of the log.
        3 => CutOff = "cut-off",
    }
}
