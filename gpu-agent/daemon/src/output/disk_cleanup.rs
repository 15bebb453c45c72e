//! Room on the disk for what tasks write. The output of jobs that have ended goes first, the oldest first;
//! then the beginnings of long outputs, in whose place a hole stays, so that offsets stay true.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, SeekFrom, fallocate, seek, statvfs};
use specs::unit::Timestamp;

use crate::attempt::files::Attempts;
use crate::output::logs::Shelf;

/// So much of the disk is kept free: one part of so many, and no more than the second.
const FREE_SHARE: u64 = 10;
const FREE_BYTES: u64 = 2 << 30;
/// Longest output of one task that is kept whole.
const OUTPUT_BYTES_MAX: u64 = 16 << 30;
/// The part that stays of an output whose beginning goes because the disk is full.
const LAST_BYTES: u64 = 64 << 20;
/// Holes begin and end with pages.
const PAGE_BYTES: u64 = 4_096;
const BLOCK_BYTES: u64 = 512;

/// Bytes that are to be free, and those that are.
fn room(directory: &Path) -> Option<(u64, u64)> {
    let disk = statvfs(directory).ok()?;
    let total = disk.f_blocks.saturating_mul(disk.f_frsize);
    Some(((total / FREE_SHARE).min(FREE_BYTES), disk.f_bavail.saturating_mul(disk.f_frsize)))
}

fn is_short(directory: &Path) -> bool {
    room(directory).is_some_and(|(wanted, free)| free < wanted)
}

/// Makes room if there is too little. Slow disks keep whoever calls this.
pub(crate) fn make(attempts: &Attempts, shelf: &Shelf, now: Timestamp) {
    let directory = attempts.directory();
    for path in outputs(directory) {
        shorten(&path, OUTPUT_BYTES_MAX, OUTPUT_BYTES_MAX / 2);
    }
    if !is_short(directory) {
        return;
    }
    for lease in attempts.told(now).unwrap_or_default() {
        if !is_short(directory) {
            return;
        }
        shelf.remove(lease);
        match fs::remove_dir_all(attempts.path(lease)) {
            Ok(()) => tracing::info!(%lease, "its output is deleted: the disk is nearly full"),
            Err(error) => tracing::warn!(%lease, %error, "cannot delete old output"),
        }
    }
    let total = statvfs(directory).map_or(0, |disk| disk.f_blocks.saturating_mul(disk.f_frsize));
    let last = LAST_BYTES.min(total / 32);
    for path in outputs(directory) {
        if !is_short(directory) {
            return;
        }
        shorten(&path, last.saturating_mul(2), last);
    }
}

/// The output of tasks, also of those that run.
fn outputs(directory: &Path) -> Vec<PathBuf> {
    let entries = |path: &Path| fs::read_dir(path).into_iter().flatten().flatten();
    let files = entries(directory).flat_map(|entry| entries(&entry.path()).collect::<Vec<_>>());
    let is_output = |name: &str| name.starts_with("task-");
    let files = files.filter(|entry| entry.file_name().to_str().is_some_and(is_output));
    files.map(|entry| entry.path()).collect()
}

/// Takes away the beginning of a file that has more than `most`; so much stays of its end.
fn shorten(path: &Path, most: u64, stays: u64) {
    let Ok(metadata) = fs::symlink_metadata(path) else { return };
    if !metadata.is_file() || metadata.blocks().saturating_mul(BLOCK_BYTES) <= most {
        return;
    }
    let hole = metadata.len().saturating_sub(stays) / PAGE_BYTES * PAGE_BYTES;
    let dug = OpenOptions::new().write(true).open(path).and_then(|file| {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        fallocate(&file, flags, 0, hole).map_err(io::Error::from)
    });
    match dug {
        Ok(()) => {
            tracing::warn!(path = %path.display(), bytes = hole, "the beginning of a long output is gone")
        }
        Err(error) => tracing::warn!(path = %path.display(), %error, "a long output stays whole"),
    }
}

/// Where the next byte stands that is there, from an offset on.
pub(crate) fn next_data(file: &File, offset: u64, len: u64) -> u64 {
    match seek(file, SeekFrom::Data(offset)) {
        Ok(found) => found.min(len),
        Err(rustix::io::Errno::NXIO) => len,
        // A file system that knows no holes.
        Err(_) => offset,
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn of_a_long_output_the_end_stays_at_its_place() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("task-0.out");
        let mut file = File::create(&path).unwrap();
        file.write_all(&vec![b'a'; 100 * 4_096]).unwrap();
        file.write_all(b"the end").unwrap();
        file.sync_all().unwrap();
        shorten(&path, 1 << 20, 4_096);
        let file = File::open(&path).unwrap();
        let len = file.metadata().unwrap().len();
        assert_eq!(next_data(&file, 0, len), 0, "it is not that long");
        shorten(&path, 8_192, 4_096);
        assert_eq!(file.metadata().unwrap().len(), len);
        assert_eq!(next_data(&file, 0, len), 99 * 4_096);
        assert_eq!(next_data(&file, len, len), len);
        assert!(fs::read(&path).unwrap().ends_with(b"the end"));
    }
}
