//! Deletes task output: periodically when it is old, and at once when the disk is nearly full.
//!
//! On a nearly full disk, long outputs of ended attempts are shortened first. Then ended attempts
//! are deleted, oldest first, and then other long outputs are shortened. The beginning of such an
//! output is replaced with a hole, which leaves offsets valid.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use prometheus::IntGauge;
use rustix::fs::{FallocateFlags, SeekFrom, fallocate, seek, statvfs};
use specs::unit::{Instant, Millis, Timestamp};

use crate::files::Attempts;
use crate::output::logs::LogIndex;

/// How often old output is deleted.
const SWEEP_SPAN: Millis = Millis(600_000);
/// With less free space than this, a warning is logged.
const DISK_LOW_BYTES: u64 = 256 << 20;
/// The longest output of one task that is stored in full.
const OUTPUT_BYTES_MAX: u64 = 16 << 30;
/// How much of the end of an output remains when it is shortened on a full disk.
const LAST_BYTES: u64 = 64 << 20;
/// An attempt's output of this size is never trimmed. A writer checks its limit after as many bytes.
pub(crate) const OUTPUT_BYTES_MIN: u64 = 1 << 20;
/// The least that remains of each log of an ended attempt.
const TAIL_BYTES_MIN: u64 = 16 << 10;
/// Holes are aligned to pages.
const PAGE_BYTES: u64 = 4_096;
const BLOCK_BYTES: u64 = 512;

/// Deletes old output periodically, and measures the free space.
pub struct Sweeper {
    due_at: Instant,
    /// No output expires before then. The wall clock may be wrong after a boot, and the owners of
    /// output on a node that was off for long have had no chance to read it.
    deletes_from: Instant,
    is_running: Arc<AtomicBool>,
}

impl Sweeper {
    /// The first sweep is due at once, and only measures.
    pub fn new(now: Instant) -> Self {
        Self { due_at: now, deletes_from: now.after(SWEEP_SPAN), is_running: Arc::default() }
    }

    /// Starts a sweep if one is due. Uses a thread, because disks are slow.
    pub fn handle_timeout(
        &mut self,
        now: Instant,
        wall: Timestamp,
        attempts: &Attempts,
        log_index: &LogIndex,
        disk_free: &IntGauge,
    ) {
        if now < self.due_at {
            return;
        }
        self.due_at = now.after(SWEEP_SPAN);
        if self.is_running.swap(true, Ordering::Relaxed) {
            return;
        }
        let attempts = attempts.clone();
        let log_index = log_index.clone();
        let disk_free = disk_free.clone();
        let is_running = self.is_running.clone();
        let deletes = now >= self.deletes_from;
        let spawned = thread::Builder::new().name("sweep".into()).spawn(move || {
            if deletes {
                delete_expired(&attempts, &log_index, wall);
            }
            measure_free_space(&attempts, &disk_free);
            is_running.store(false, Ordering::Relaxed);
        });
        if let Err(error) = spawned {
            self.is_running.store(false, Ordering::Relaxed);
            tracing::warn!(
                %error,
                "cannot start the cleanup thread; old job output uses disk space until a later \
                 sweep succeeds"
            );
        }
    }
}

fn delete_expired(attempts: &Attempts, log_index: &LogIndex, wall: Timestamp) {
    let expired = attempts.expired(wall).unwrap_or_else(|error| {
        tracing::warn!(
            %error,
            "cannot list old job output; it uses disk space until a later sweep succeeds"
        );
        Vec::new()
    });
    for lease in expired {
        log_index.remove(lease);
        if let Err(error) = attempts.remove(lease) {
            tracing::warn!(
                %lease, %error,
                "cannot delete old job output; it keeps using disk space"
            );
        }
    }
}

fn measure_free_space(attempts: &Attempts, disk_free: &IntGauge) {
    let Some(free) = attempts.disk_free() else { return };
    disk_free.set(i64::try_from(free).unwrap_or(i64::MAX));
    if free < DISK_LOW_BYTES {
        tracing::warn!(
            free_mib = free >> 20,
            "the disk for the output of tasks is nearly full; output will be deleted or truncated \
             if it fills further"
        );
    }
}

/// Frees disk space if too little is left. Blocks on a slow disk.
pub fn free_space(attempts: &Attempts, log_index: &LogIndex, now: Timestamp) {
    let directory = attempts.directory();
    for path in outputs(directory) {
        shorten(&path, OUTPUT_BYTES_MAX, OUTPUT_BYTES_MAX / 2);
    }
    if !attempts.is_nearly_full() || attempts.has_excess_to_delete() {
        return;
    }
    let total = statvfs(directory).map_or(0, |disk| disk.f_blocks.saturating_mul(disk.f_frsize));
    let last = LAST_BYTES.min(total / 32);
    // One job's long output must not cost the whole output of others.
    shorten_ended(attempts);
    for lease in attempts.reported(now).unwrap_or_default() {
        if !attempts.is_nearly_full() {
            return;
        }
        log_index.remove(lease);
        match attempts.remove(lease) {
            Ok(()) => tracing::info!(%lease, "its output is deleted: the disk is nearly full"),
            Err(error) => tracing::warn!(
                %lease, %error,
                "cannot delete old job output; it keeps using disk space"
            ),
        }
    }
    for path in outputs(directory) {
        if !attempts.is_nearly_full() {
            return;
        }
        shorten(&path, last.saturating_mul(2), last);
    }
}

/// Shortens the longest logs of ended attempts, until they take at most a quarter of the space that
/// would be free without them.
pub(crate) fn shorten_ended(attempts: &Attempts) {
    let mut logs = Vec::new();
    for lease in attempts.leases().unwrap_or_default() {
        let outputs = outputs_of(&attempts.path(lease));
        let written: u64 = outputs.iter().filter_map(|it| Some(fs::metadata(it).ok()?.len())).sum();
        if written > OUTPUT_BYTES_MIN && attempts.exit(lease).is_some() {
            logs.extend(outputs);
        }
    }
    let Some(free) = attempts.disk_free() else { return };
    let sizes: Vec<u64> = logs.iter().map(|log| stored_bytes(log)).collect();
    let budget = free.saturating_add(sizes.iter().sum()) / 4;
    let mut tail = sizes.iter().copied().max().unwrap_or(0);
    while tail / 2 >= TAIL_BYTES_MIN
        && sizes.iter().map(|size| tail.min(*size)).sum::<u64>() > budget
    {
        tail /= 2;
    }
    for log in &logs {
        shorten(log, tail + PAGE_BYTES, tail);
    }
}

/// The output files of all tasks, including running ones.
fn outputs(directory: &Path) -> Vec<PathBuf> {
    entries(directory).flat_map(|attempt| outputs_of(&attempt.path())).collect()
}

fn outputs_of(attempt: &Path) -> Vec<PathBuf> {
    entries(attempt)
        .filter(|file| file.file_name().to_str().is_some_and(|name| name.starts_with("task-")))
        .map(|file| file.path())
        .collect()
}

fn entries(directory: &Path) -> impl Iterator<Item = fs::DirEntry> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten()
}

/// If a file occupies more than `bytes_max`, keeps only its last `tail_bytes`.
fn shorten(path: &Path, bytes_max: u64, tail_bytes: u64) {
    if stored_bytes(path) <= bytes_max {
        return;
    }
    match keep_tail(path, tail_bytes) {
        Ok(()) => tracing::warn!(
            path = %path.display(),
            "truncated a task's long output to save disk space; its beginning is lost"
        ),
        Err(error) => tracing::warn!(
            path = %path.display(), %error,
            "cannot truncate a task's long output; it may fill the disk"
        ),
    }
}

/// The space that a regular file occupies, without its holes.
pub(crate) fn stored_bytes(path: &Path) -> u64 {
    let file = fs::symlink_metadata(path).ok().filter(fs::Metadata::is_file);
    file.map_or(0, |file| file.blocks().saturating_mul(BLOCK_BYTES))
}

/// Replaces all but the last `tail_bytes` of a file with a hole.
pub fn keep_tail(path: &Path, tail_bytes: u64) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(path)?;
    let hole = file.metadata()?.len().saturating_sub(tail_bytes) / PAGE_BYTES * PAGE_BYTES;
    if hole > 0 {
        fallocate(&file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 0, hole)?;
    }
    Ok(())
}

/// The first offset from `offset` on that is not in a hole.
pub fn next_data(file: &File, offset: u64, len: u64) -> u64 {
    match seek(file, SeekFrom::Data(offset)) {
        Ok(found) => found.min(len),
        Err(rustix::io::Errno::NXIO) => len,
        // The file system does not support holes.
        Err(_) => offset,
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn shortened_output_retains_its_end_and_offsets() {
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
