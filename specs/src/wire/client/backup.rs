//! Requests that read a backup of the site, and the results that a restore has recovered.

use alloc::string::String;
use alloc::vec::Vec;

use crate::codec::Blob;
use crate::id::{AccountId, ControllerId, Epoch, JobId, Revision, SiteId};
use crate::job::files::FolderId;
use crate::unit::{Millis, Timestamp};
use crate::wire::parts::{NodeFolder, StoreAddress};

crate::enumeration! {
    /// A sequence of numbered records that controllers store outside the state.
    pub enum RecordLog {
        1 => Archive = "archive",
        2 => Audit = "audit",
        3 => Usage = "usage",
    }
}

crate::message! {
    /// Pins a state so that it can be read in pieces.
    pub struct BackupOpen {
        /// Skips the check that the state is the newest.
        1 => stale: bool,
    }

    pub struct BackupOpened {
        /// A handle that is valid only at the controller that answered.
        1 => backup: u64,
        2 => site: SiteId,
        3 => revision: Revision,
        4 => at: Timestamp,
        5 => controller: ControllerId,
        /// Digest (SHA-256) of the site's authority, whose key a restore needs.
        6 => authority: Blob,
        7 => version: String,
        8 => heard: Option<Millis>,
        /// The records that belong to the state, ascending in each log. Each log has at least one
        /// range, except from earlier releases.
        340 => records: Vec<RecordRange>,
    }

    /// Consecutive records, both ends included. It is empty if `last` is below `first`.
    #[derive(Copy)]
    pub struct RecordRange {
        1 => log: RecordLog,
        2 => first: u64,
        3 => last: u64,
    }

    /// Requests the first records of a range that the controller has.
    pub struct BackupRecords {
        1 => backup: u64,
        2 => range: RecordRange,
    }

    pub struct NumberedRecord {
        1 => number: u64,
        2 => bytes: Blob,
    }

    pub struct RecordPage {
        /// Ascending. Empty if the controller has no record of the range.
        1 => records: Vec<NumberedRecord>,
    }

    pub struct RecoveredQuery {
        /// None for all jobs.
        1 => job: Option<JobId>,
        2 => cursor: Option<FolderId>,
    }

    /// The results of an attempt that the restored site does not know.
    pub struct RecoveredResult {
        1 => job: JobId,
        2 => epoch: Epoch,
        3 => account: AccountId,
        4 => parts: Vec<NodeFolder>,
        5 => keep_until: Timestamp,
    }

    pub struct RecoveredResults {
        1 => revision: Revision,
        /// Ordered by account, job and attempt. A page has all attempts of its jobs.
        2 => results: Vec<RecoveredResult>,
        /// The stores that are up.
        3 => stores: Vec<StoreAddress>,
        /// None after the last page.
        4 => cursor: Option<FolderId>,
    }

    pub struct RecoveredRemove {
        1 => job: JobId,
    }

    pub struct BackupRead {
        1 => backup: u64,
        /// Counted from zero. The previous piece may be requested again.
        2 => piece: u64,
        /// The destination of the backup; see [`super::ControllerStatus::disk`].
        3 => disk: String,
    }

    pub struct BackupPiece {
        1 => data: Blob,
        /// There is no further piece; this one is empty.
        2 => last: bool,
    }
}

impl RecordRange {
    #[must_use]
    pub fn count(self) -> u64 {
        self.last.saturating_add(1).saturating_sub(self.first)
    }

    /// The number of records that are in both ranges.
    #[must_use]
    pub fn overlap(self, other: Self) -> u64 {
        if self.log != other.log {
            return 0;
        }
        Self { first: self.first.max(other.first), last: self.last.min(other.last), ..self }.count()
    }
}
