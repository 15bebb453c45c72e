//! The records of the archive, the audit log and the usage journal in a backup. A segment is in the
//! backup's file, or in a file that the backups of a folder share:
//!
//! ```text
//!   DIR/berlin-TIME.spillway-backup
//!   DIR/berlin.records/audit-FIRST-LAST-DIGEST
//! ```

use std::fs;
use std::path::{Path, PathBuf};

use specs::codec::{Blob, Message};
use specs::fault::FaultCode;
use specs::job::files::Digest;
use specs::wire::client::{NumberedRecord, RecordLog, RecordPage, RecordRange};

use crate::error::ControllerError;

specs::message! {
    /// Consecutive records of one log.
    pub struct Segment {
        1 => range: RecordRange,
        /// BLAKE3 of the content.
        2 => digest: Digest,
        /// An encoded `RecordPage`; empty if a shared file has it.
        3 => content: Blob,
    }
}

/// Compares the records that a backup has with those that belong to its state.
#[derive(Debug, Clone)]
pub struct RecordCounts {
    expected: Vec<RecordRange>,
    stored: Vec<RecordRange>,
}

impl Segment {
    /// None without records.
    #[must_use]
    pub fn new(log: RecordLog, records: &[NumberedRecord]) -> Option<Self> {
        let range =
            RecordRange { log, first: records.first()?.number, last: records.last()?.number };
        let content = RecordPage { records: records.to_vec() }.encode();
        Some(Self { range, digest: digest_of(&content), content: Blob(content) })
    }

    pub(crate) fn is_shared(&self) -> bool {
        self.content.0.is_empty()
    }

    pub(crate) fn file_name(&self) -> String {
        let RecordRange { log, first, last } = self.range;
        format!("{log}-{first}-{last}-{}", self.digest)
    }

    /// Reads and verifies its records.
    pub(crate) fn read(&self, shared_dir: &Path) -> Result<Vec<NumberedRecord>, ControllerError> {
        let path = shared_dir.join(self.file_name());
        let content = if self.is_shared() { fs::read(&path) } else { Ok(self.content.0.clone()) };
        let content = content.map_err(|error| unusable(&path, &error.to_string()))?;
        let page = RecordPage::decode(&content).ok().filter(|_| digest_of(&content) == self.digest);
        page.map(|page| page.records).ok_or_else(|| unusable(&path, "it is damaged"))
    }
}

impl RecordCounts {
    pub(crate) fn new(expected: &[RecordRange]) -> Self {
        Self { expected: expected.to_vec(), stored: Vec::new() }
    }

    pub(crate) fn add(&mut self, range: RecordRange) {
        self.stored.push(range);
    }

    /// False if a program of an earlier release took part in the backup.
    #[must_use]
    pub fn are_included(&self) -> bool {
        !self.expected.is_empty()
    }

    #[must_use]
    pub fn are_complete(&self) -> bool {
        self.are_included() && RecordLog::ALL.iter().all(|log| self.missing(*log) == 0)
    }

    #[must_use]
    pub fn stored(&self, log: RecordLog) -> u64 {
        let stored = self.stored.iter().filter(|range| range.log == log);
        stored.flat_map(|range| self.expected.iter().map(|it| it.overlap(*range))).sum()
    }

    #[must_use]
    pub fn missing(&self, log: RecordLog) -> u64 {
        let expected = self.expected.iter().filter(|range| range.log == log);
        expected.map(|range| range.count()).sum::<u64>().saturating_sub(self.stored(log))
    }
}

/// The directory of the shared segments in a folder of backups.
pub(crate) fn shared_dir(folder: &Path, site: &str) -> PathBuf {
    folder.join(format!("{site}.records"))
}

fn digest_of(content: &[u8]) -> Digest {
    Digest(*blake3::hash(content).as_bytes())
}

fn unusable(path: &Path, why: &str) -> ControllerError {
    let message = format!("the backup needs the records in {}: {why}", path.display());
    ControllerError::new(FaultCode::InvalidArgument, message).hint(
        "copy the whole folder of backups; `restore --skip-unreadable-records` restores without them",
    )
}
