//! Enforces the size limit of the archive on this member's disk: deletes whole files, the oldest
//! first.
//!
//! ```text
//!  0000012345.dropped     an empty file: all numbers up to that one were dropped
//! ```
//!
//! # Invariants
//! * The file that is being written is never deleted, so the archive always has the newest jobs.
//! * Dropped jobs are not fetched from other members again. If the power fails before the drop is
//!   recorded, they are fetched and dropped once more.

use std::collections::BTreeMap;
use std::io;

use super::store::Store;

pub(crate) const DROPPED: &str = ".dropped";

/// The files of an archive, by the number with which a record's place refers to them. The first is
/// 1.
#[derive(Default)]
pub(super) struct Files {
    all: BTreeMap<u32, ArchiveFile>,
    newest: u32,
}

struct ArchiveFile {
    name: String,
    /// Its size on the disk.
    bytes: u64,
    /// The highest number of a job in it.
    last: u64,
}

impl Files {
    pub(super) fn add(&mut self, name: String, bytes: u64) {
        self.newest = self.newest.saturating_add(1);
        self.all.insert(self.newest, ArchiveFile { name, bytes, last: 0 });
    }

    /// Records that job `number` is in the newest file, and returns the number of that file.
    pub(super) fn note(&mut self, number: u64) -> u32 {
        if let Some(file) = self.all.get_mut(&self.newest) {
            file.last = file.last.max(number);
        }
        self.newest
    }

    /// Records that no file holds job `number` or a later one.
    pub(super) fn forget_from(&mut self, number: u64) {
        for file in self.all.values_mut() {
            file.last = file.last.min(number.saturating_sub(1));
        }
    }

    pub(super) fn name(&self, file: u32) -> Option<&str> {
        self.all.get(&file).map(|file| file.name.as_str())
    }

    /// The job number up to which files must be dropped to fit in `bytes`; `None` if all fit.
    fn beyond(&self, bytes: u64) -> Option<u64> {
        let mut left: u64 = self.all.values().map(|file| file.bytes).sum();
        if left <= bytes {
            return None;
        }
        let old = self.all.range(..self.newest).map(|(_, file)| (file.last, file.bytes));
        let mut old: Vec<(u64, u64)> = old.collect();
        old.sort_unstable();
        let mut upto = None;
        for (last, size) in old {
            if left <= bytes {
                break;
            }
            left -= size;
            upto = Some(last);
        }
        upto
    }

    /// Removes the files that contain no job above `upto` from the list, and returns them.
    fn take_upto(&mut self, upto: u64) -> Vec<(u32, String)> {
        let newest = self.newest;
        let gone = self.all.extract_if(..newest, |_, file| file.last <= upto);
        gone.map(|(nth, file)| (nth, file.name)).collect()
    }
}

/// The number up to which all jobs were dropped, according to the file names.
pub(super) fn dropped_upto(names: &[String]) -> u64 {
    let numbers = names.iter().filter_map(|name| name.strip_suffix(DROPPED)?.parse().ok());
    numbers.max().unwrap_or(0)
}

impl Store {
    /// Drops the oldest files until the others fit in `bytes`.
    pub(super) fn limit_to(&mut self, bytes: u64) {
        if let Some(upto) = self.files.beyond(bytes) {
            self.drop_upto(upto);
        }
    }

    /// Drops all numbers up to `upto`. A failed deletion is retried after the next start.
    pub(super) fn drop_upto(&mut self, upto: u64) {
        let before = self.dropped;
        self.forget_upto(upto);
        for (nth, name) in self.files.take_upto(self.dropped) {
            if self.reader.as_ref().is_some_and(|(file, _)| *file == nth) {
                self.reader = None;
            }
            if let Err(error) = self.disk.remove(&name) {
                tracing::warn!(
                    %error, file = name,
                    "cannot delete an expired archive file; it uses disk space until after the \
                     next start"
                );
            }
        }
        if self.dropped > before
            && let Err(error) = self.record_dropped(before)
        {
            tracing::warn!(
                %error,
                "cannot record which archived jobs have expired; they may be fetched again after a \
                 restart"
            );
        }
    }

    fn record_dropped(&self, before: u64) -> io::Result<()> {
        let name = dropped_name(self.dropped);
        match self.disk.rename(&dropped_name(before), &name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                drop(self.disk.create(&name, 1)?);
            }
            renamed => renamed?,
        }
        self.disk.sync_directory()
    }
}

pub(crate) fn dropped_name(upto: u64) -> String {
    format!("{upto:010}{DROPPED}")
}
