//! Keeps an input cache within its limits. All functions block.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use parking_lot::Mutex;
use rustix::fs::{StatVfs, statvfs};
use specs::unit::{Millis, Timestamp};

use super::directory::{CacheDirectory, EntryActivity, EntryKey, EntryRecord, StoredEntry};
use crate::cache::cache_sweeper::{CacheLimits, EntrySize};
use crate::files::{FREE_BYTES, FREE_SHARE};

pub(super) const ENTRIES_MAX: usize = 512;
/// The least space that a file or a directory counts for.
pub(super) const BLOCK_BYTES: u64 = 4_096;
/// The default size is that of the file system divided by this.
const SIZE_SHARE: u64 = 4;
/// The cache leaves the disk's size divided by this free, but at most [`RESERVE_BYTES_MAX`]. So it
/// shrinks before the agent deletes output or limits jobs on a nearly full disk.
const RESERVE_SHARE: u64 = 5;
const RESERVE_BYTES_MAX: u64 = 8 << 30;
/// How long an interrupted fill can be resumed.
const PARTIAL_SPAN: Millis = Millis(3_600_000);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SizeLimit {
    Bytes(u64),
    ShareOfDisk,
    /// Admits all that does not make the disk nearly full, and keeps nothing.
    OnlyInUse,
}

pub(super) struct Evictor {
    pub(super) directory: CacheDirectory,
    limit: SizeLimit,
    /// An entry that one thread deletes would seem to be in use to another.
    turn: Mutex<()>,
}

/// What fills have yet to write.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct DiskNeed {
    pub(super) bytes: u64,
    pub(super) files: u64,
}

impl Evictor {
    pub(super) fn new(directory: CacheDirectory, limit: SizeLimit) -> Self {
        Self { directory, limit, turn: Mutex::default() }
    }

    /// A cache that is off has no directory.
    pub(super) fn create_directory(&self) -> io::Result<()> {
        if self.limit == SizeLimit::Bytes(0) { Ok(()) } else { self.directory.create() }
    }

    pub(super) fn bytes_max(&self) -> u64 {
        match self.limit {
            SizeLimit::Bytes(bytes) => bytes,
            SizeLimit::ShareOfDisk => self.disk().map_or(0, |disk| disk_bytes(&disk) / SIZE_SHARE),
            SizeLimit::OnlyInUse => 0,
        }
    }

    /// False if this many bytes exceed the size of the cache.
    pub(super) fn can_hold(&self, bytes: u64) -> bool {
        self.limit == SizeLimit::OnlyInUse || bytes.max(1) <= self.bytes_max()
    }

    pub(super) fn lacks_free_space(&self) -> bool {
        self.shortage(DiskNeed::default()) > 0
    }

    /// Makes room for an entry that the caller is filling. Evicts nothing for one that cannot fit.
    pub(super) fn admit(
        &self,
        now: Timestamp,
        record: &EntryRecord,
        mut need: DiskNeed,
    ) -> io::Result<bool> {
        let _turn = self.turn.lock();
        let key = EntryKey::of(&record.folders);
        let mut used = self.directory.list();
        used.retain(|entry| entry.key != key);
        let idle = used.extract_if(.., |it| !self.directory.entry(it.key).is_in_use());
        let idle = Vec::from_iter(idle);
        // The data set of a long job would otherwise be the oldest entry when that job ends.
        for entry in used.iter().filter(|entry| entry.is_complete) {
            let activity = EntryActivity { at: now, ..entry.activity };
            self.directory.entry(entry.key).record_activity(activity);
        }
        for filling in used.iter().filter(|entry| !entry.is_complete) {
            let missing = filling.bytes().saturating_sub(filling.activity.done_bytes);
            need.bytes = need.bytes.saturating_add(missing);
        }
        let is_full = used.len() >= ENTRIES_MAX && self.limit != SizeLimit::OnlyInUse;
        if is_full
            || !self.can_hold(total_bytes(&used).saturating_add(record.bytes))
            || self.shortage(need) > total_bytes(&idle)
        {
            return Ok(false);
        }
        // The record precedes the second listing, so one of two concurrent agents sees the other.
        self.directory.entry(key).write_record(record)?;
        let kept = self.trim(self.directory.list(), need);
        Ok(self.can_hold(total_bytes(&kept)) && self.shortage(need) == 0)
    }

    /// Returns the entries that remain.
    pub(super) fn sweep(&self, now: Timestamp, unwanted: &BTreeSet<EntryKey>) -> Vec<StoredEntry> {
        let _turn = self.turn.lock();
        let mut entries = self.directory.list();
        entries.retain(|entry| {
            let is_old = now.0.saturating_sub(entry.activity.at.0) >= PARTIAL_SPAN.0;
            let is_abandoned = entry.bytes() == 0 || (is_old && !entry.is_complete);
            let is_surplus = is_abandoned || unwanted.contains(&entry.key);
            !(is_surplus && self.evict(entry.key))
        });
        self.trim(entries, DiskNeed::default())
    }

    /// Deletes all entries that nothing uses, if the cache is on the file system of `path`.
    pub(super) fn clear_for(&self, path: &Path) -> io::Result<()> {
        let _turn = self.turn.lock();
        if path.metadata()?.dev() == self.directory.path.metadata()?.dev() {
            for entry in self.directory.list() {
                self.evict(entry.key);
            }
        }
        Ok(())
    }

    /// Returns false if the entry stays.
    pub(super) fn evict(&self, key: EntryKey) -> bool {
        self.directory.entry(key).remove().unwrap_or_else(|error| {
            tracing::warn!(
                directory = %self.directory.path.display(), %error,
                "cannot delete a cached input; it uses disk space until a later sweep succeeds"
            );
            false
        })
    }

    fn trim(&self, entries: Vec<StoredEntry>, need: DiskNeed) -> Vec<StoredEntry> {
        let limits = CacheLimits {
            bytes_max: self.bytes_max(),
            entries_max: ENTRIES_MAX,
            spares_large_entries: true,
        };
        limits.trim(
            entries,
            |entry| EntrySize { bytes: entry.bytes(), is_expired: false },
            |_| self.shortage(need) > 0,
            |entry| self.evict(entry.key),
        )
    }

    /// The bytes that have to be freed. A missing inode counts as one block.
    fn shortage(&self, need: DiskNeed) -> u64 {
        let Some(disk) = self.disk() else { return 0 };
        let is_overflow = self.limit == SizeLimit::OnlyInUse;
        let share = if is_overflow { FREE_SHARE } else { RESERVE_SHARE };
        let reserve_max = if is_overflow { FREE_BYTES } else { RESERVE_BYTES_MAX };
        let bytes = need.bytes.saturating_add((disk_bytes(&disk) / share).min(reserve_max));
        let of_bytes = bytes.saturating_sub(disk.f_bavail.saturating_mul(disk.f_frsize));
        // Some file systems do not count their inodes.
        if disk.f_files == 0 || disk.f_favail > disk.f_files {
            return of_bytes;
        }
        let files = need.files + (disk.f_files / share).min(reserve_max / BLOCK_BYTES);
        of_bytes.max(files.saturating_sub(disk.f_favail) * BLOCK_BYTES)
    }

    /// The first fill creates the directory.
    fn disk(&self) -> Option<StatVfs> {
        self.directory.path.ancestors().take(2).find_map(|path| statvfs(path).ok())
    }
}

pub(super) fn total_bytes(entries: &[StoredEntry]) -> u64 {
    entries.iter().map(StoredEntry::bytes).fold(0, u64::saturating_add)
}

pub(super) fn disk_bytes(disk: &StatVfs) -> u64 {
    disk.f_blocks.saturating_mul(disk.f_frsize)
}

#[cfg(test)]
mod tests {
    use specs::job::files::{Digest, Folder, FolderId};

    use super::*;

    fn add_entry(directory: &CacheDirectory, number: u64, bytes: u64) -> EntryKey {
        let id = FolderId {
            home: "berlin".parse().unwrap(),
            account: "ada".parse().unwrap(),
            job: None,
            digest: Digest(blake3::hash(&number.to_le_bytes()).into()),
        };
        let folders = vec![Folder { id, bytes, files: 1 }];
        let entry = directory.entry(EntryKey::of(&folders));
        entry.create_partial(&folders).unwrap();
        entry.write_record(&EntryRecord { folders, bytes }).unwrap();
        entry.record_activity(EntryActivity { at: Timestamp(number), done_bytes: 0 });
        entry.key
    }

    #[test]
    fn too_many_entries_cost_the_oldest_small_one() {
        let folder = tempfile::tempdir().unwrap();
        let directory = CacheDirectory::new(folder.path().to_owned());
        let large = add_entry(&directory, 0, 1 << 30);
        let numbers = (1..).take(ENTRIES_MAX);
        let small = Vec::from_iter(numbers.map(|number| add_entry(&directory, number, 1 << 20)));
        let evictor = Evictor::new(directory, SizeLimit::Bytes(u64::MAX));
        // A nearly full disk keeps nothing.
        if evictor.lacks_free_space() {
            return;
        }
        let kept = evictor.sweep(Timestamp(0), &BTreeSet::new());
        assert_eq!([kept[0].key, kept[1].key], [large, small[1]]);
    }
}
