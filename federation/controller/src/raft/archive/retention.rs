//! How much of the archive stays on this member's disk. The oldest goes first, a file at a time.
//!
//! ```text
//!  0000012345.dropped     an empty file: all numbers up to that one were dropped
//! ```
//!
//! # Invariants
//! * The file that is being written stays, so the archive never has fewer than the newest jobs.
//! * Dropped jobs are not fetched from other members again. If the power fails before that is written
//!   down, it is fetched once more and dropped again.

use std::collections::BTreeMap;
use std::io;

use super::store::Store;

const DROPPED: &str = ".dropped";

/// The files of an archive, by the number that places name them by; the first is 1.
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

    /// A job of that number is in the newest file, which is returned.
    pub(super) fn note(&mut self, number: u64) -> u32 {
        if let Some(file) = self.all.get_mut(&self.newest) {
            file.last = file.last.max(number);
        }
        self.newest
    }

    pub(super) fn name(&self, file: u32) -> Option<&str> {
        self.all.get(&file).map(|file| file.name.as_str())
    }

    /// Up to which number the files reach that are too many; none if all have no more bytes than that.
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

    /// Takes out the files with nothing beyond that number in them.
    fn take_upto(&mut self, upto: u64) -> Vec<(u32, String)> {
        let newest = self.newest;
        let gone = self.all.extract_if(..newest, |_, file| file.last <= upto);
        gone.map(|(nth, file)| (nth, file.name)).collect()
    }
}

/// Up to which number all was dropped, as the names of the files say.
pub(super) fn said(names: &[String]) -> u64 {
    let numbers = names.iter().filter_map(|name| name.strip_suffix(DROPPED)?.parse().ok());
    numbers.max().unwrap_or(0)
}

impl Store {
    /// Drops the oldest files until the others have no more bytes than that.
    pub(super) fn keep_to(&mut self, bytes: u64) {
        if let Some(upto) = self.files.beyond(bytes) {
            self.drop_upto(upto);
        }
    }

    /// Drops all numbers up to there. A disk that does not do it now is asked again at the next start.
    pub(super) fn drop_upto(&mut self, upto: u64) {
        let before = self.dropped;
        self.forget_upto(upto);
        for (nth, name) in self.files.take_upto(self.dropped) {
            if self.reader.as_ref().is_some_and(|(file, _)| *file == nth) {
                self.reader = None;
            }
            if let Err(error) = self.disk.remove(&name) {
                tracing::warn!(%error, file = name, "a file of the archive is not removed");
            }
        }
        if self.dropped > before
            && let Err(error) = self.write_down(before)
        {
            tracing::warn!(%error, "what was dropped of the archive may be fetched again");
        }
    }

    fn write_down(&self, before: u64) -> io::Result<()> {
        let name = |upto: u64| format!("{upto:010}{DROPPED}");
        match self.disk.rename(&name(before), &name(self.dropped)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                drop(self.disk.create(&name(self.dropped), 1)?);
            }
            renamed => renamed?,
        }
        self.disk.sync_directory()
    }
}
