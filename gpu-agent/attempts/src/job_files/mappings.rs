//! Finds the files that a job could change through a memory mapping without a trace.
//!
//! Such a write causes no event. It changes the file's times only if its page was clean, so a mapped
//! file can be copied only if all its pages were on the disk at the announcement.

#![expect(unsafe_code, reason = "system calls without a safe wrapper")]

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::MetadataExt;
use std::sync::LazyLock;

use fabric_files::directory::Directory;
use fabric_files::manifest::Entry;
use nix::libc;
use nix::sys::statfs::{TMPFS_MAGIC, fstatfs};
use rustix::time::{ClockId, clock_gettime};

use super::history::keys_below;
use super::watcher::CheckpointWatcher;

/// Most files whose pages are examined at the moment of an announcement.
const SAMPLED_MAX: usize = 256;
/// These numbers are the same on x86-64 and on arm64. `cachestat` exists since Linux 6.5.
const SYS_CACHESTAT: libc::c_long = 451;
const F_SETSIG: libc::c_int = 10;
/// The shared memory of an `SQLite` database, which rebuilds it when it is opened.
const REBUILT_SUFFIX: &[u8] = b"-shm";

/// A system call filter may kill a process for a call that it does not know.
static IS_UNFILTERED: LazyLock<bool> = LazyLock::new(|| {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    status.lines().any(|line| line == "Seccomp:\t0")
});

/// What a watcher knows of the writers of each file. A mapping may be gone before the copy begins.
#[derive(Default)]
pub(super) struct FileWriters {
    files: BTreeMap<Vec<u8>, WriterHistory>,
}

#[derive(Clone, Copy, Default)]
pub(super) struct WriterHistory {
    /// When the last event of a write was read, in nanoseconds since 1970. Only a mapping gives the
    /// file a later time.
    written: u64,
    /// It was mapped at an earlier checkpoint.
    was_mapped: bool,
    /// At the last announcement.
    was_dirty: bool,
    /// A writer has closed or unmapped it after the last announcement.
    is_closed_late: bool,
}

impl FileWriters {
    pub(super) fn handle_write(&mut self, path: &[u8]) {
        let now = clock_gettime(ClockId::Realtime);
        let seconds = now.tv_sec.unsigned_abs().saturating_mul(1_000_000_000);
        self.files.entry(path.to_vec()).or_default().written =
            seconds.saturating_add(now.tv_nsec.unsigned_abs());
    }

    pub(super) fn handle_close(&mut self, path: &[u8]) {
        if let Some(file) = self.files.get_mut(path) {
            file.is_closed_late = true;
        }
    }

    pub(super) fn handle_mapping(&mut self, path: &[u8]) {
        if let Some(file) = self.files.get_mut(path) {
            file.was_mapped = true;
        }
    }

    /// Forgets the path and all below it.
    pub(super) fn handle_deletion(&mut self, path: &[u8]) {
        for below in keys_below(&self.files, path) {
            self.files.remove(&below);
        }
    }

    pub(super) fn handle_announcement(&mut self, work: &Directory) {
        for (position, (path, file)) in self.files.iter_mut().enumerate() {
            file.is_closed_late = false;
            file.was_dirty = (file.was_mapped || position < SAMPLED_MAX)
                && work.open_file(path).is_ok_and(|it| may_be_dirty(&it));
        }
    }

    pub(super) fn of(&self, path: &[u8]) -> WriterHistory {
        self.files.get(path).copied().unwrap_or_default()
    }
}

/// The first of the files that is or was mapped with dirty pages. It needs the agent's rights.
pub(super) fn find_unflushed<'a>(
    work: &Directory,
    files: impl Iterator<Item = &'a Entry>,
    watcher: Option<&CheckpointWatcher>,
) -> Option<&'a Entry> {
    let mapped = LazyCell::new(mapped_inodes);
    files.filter(|entry| !entry.path.0.ends_with(REBUILT_SUFFIX)).find(|entry| {
        let path = &entry.path.0;
        // The copy reports any error.
        let Ok(file) = work.open_file(path) else { return false };
        let is_dirty = may_be_dirty(&file);
        let is_mapped =
            may_have_writer(&file) && file.metadata().is_ok_and(|it| mapped.contains(&it.ino()));
        let history = watcher.map(|it| it.writers_of(path, is_mapped)).unwrap_or_default();
        let was_mapped =
            history.is_closed_late && (history.was_mapped || entry.modified > history.written);
        (is_mapped || was_mapped) && (is_dirty || history.was_dirty)
    })
}

/// On tmpfs no page is ever clean.
pub(super) fn is_in_memory(file: impl AsFd) -> bool {
    fstatfs(file).is_ok_and(|it| it.filesystem_type() == TMPFS_MAGIC)
}

/// The kernel grants a read lease only if nobody has the file open for writing. This spares most
/// checkpoints the search through all processes.
fn may_have_writer(file: &File) -> bool {
    let descriptor = file.as_raw_fd();
    // SAFETY: the calls take only numbers. A writer that breaks the lease causes a signal, and
    // SIGURG is ignored by default.
    unsafe {
        libc::fcntl(descriptor, F_SETSIG, libc::SIGURG) != 0
            || libc::fcntl(descriptor, libc::F_SETLEASE, libc::F_RDLCK) != 0
            || libc::fcntl(descriptor, libc::F_SETLEASE, libc::F_UNLCK) != 0
    }
}

/// Also true if the kernel does not tell.
fn may_be_dirty(file: &File) -> bool {
    if !*IS_UNFILTERED || is_in_memory(file) {
        return true;
    }
    let whole_file = [0_u64; 2];
    let mut pages = [0_u64; 5];
    // SAFETY: the arrays have the layouts of `cachestat_range` and `cachestat`.
    let status = unsafe {
        libc::syscall(SYS_CACHESTAT, file.as_raw_fd(), whole_file.as_ptr(), pages.as_mut_ptr(), 0)
    };
    let [_, dirty, in_writeback, ..] = pages;
    status != 0 || dirty > 0 || in_writeback > 0
}

/// The inodes of all shared writable mappings. Devices and paths differ inside a container.
fn mapped_inodes() -> BTreeSet<u64> {
    let mut inodes = BTreeSet::new();
    for process in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let maps = fs::read(process.path().join("maps")).unwrap_or_default();
        inodes.extend(String::from_utf8_lossy(&maps).lines().filter_map(|line| {
            let mut fields = line.split_ascii_whitespace();
            fields.nth(1).filter(|mode| mode.contains('w') && mode.ends_with('s'))?;
            fields.nth(2)?.parse::<u64>().ok()
        }));
    }
    inodes
}
