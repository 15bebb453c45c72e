//! The files of interrupted attempts. The job's next attempt on this node copies from them what it
//! would otherwise fetch.
//!
//! `file-cache/<lease>` is the attempt's finished outbox, with its work folder moved into it. Each of
//! its directories has the layout of a work folder.
//!
//! # Invariants
//! * Only an attempt of the same job reads them, with the rights of its user.
//! * A copy counts only if it has the expected digest, so any of them may be deleted at any time.

use std::fs::{self, DirBuilder};
use std::io;
use std::mem::take;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fabric_daemon::beside;
use fabric_files::directory::Directory;
use fabric_files::manifest::Entry;
use fabric_files::unpack::digest_of;
use fabric_quic::env::Env;
use specs::id::{Epoch, LeaseId};
use specs::unit::{Instant, Millis};
use specs::wire::agent::Cause;
use tokio::sync::Notify;

use super::copy::copy_entry;
use super::outbox::{Outbox, OutboxRecord};
use crate::cache::cache_sweeper::{self, CacheLimits, EntrySize};
use crate::files::{Attempts, leases_in};
use crate::system::directory_tree::{self, DiskUsage};

/// With the default terms, this covers a dead node's lease and the repair after it.
const CACHED_SPAN: Millis = Millis(30 * 60_000);
/// All attempts together also take no more space than is free.
const LIMITS: CacheLimits =
    CacheLimits { bytes_max: u64::MAX, entries_max: 16, spares_large_entries: false };
const SWEEP_INTERVAL: Millis = Millis(1_000);

pub(super) struct FileCache {
    attempts: Attempts,
    added: Arc<Notify>,
}

/// What this node has of a job's earlier attempts.
#[derive(Clone, Default)]
pub(super) struct EarlierFiles {
    leases: Vec<LeaseId>,
    directories: Vec<Directory>,
}

/// A cached attempt that has been measured.
struct MeasuredAttempt {
    lease: LeaseId,
    bytes: u64,
    since: Instant,
}

impl FileCache {
    /// Continues with the files of earlier processes.
    pub(super) fn start(env: &Env, attempts: &Attempts) -> Arc<Self> {
        let cache = Arc::new(Self { attempts: attempts.clone(), added: Arc::default() });
        let swept = cache.clone();
        let clock = env.clock.clone();
        let mut measured = Vec::new();
        cache_sweeper::start(env, "file-cache", cache.added.clone(), move |_| {
            measured = swept.sweep(clock.now(), take(&mut measured));
            Some(if swept.is_empty() { CACHED_SPAN } else { SWEEP_INTERVAL })
        });
        cache
    }

    /// Takes the files of an attempt that may have a successor. Call this before [`Outbox::finish`],
    /// which deletes the rest.
    pub(super) async fn add(self: &Arc<Self>, outbox: &Outbox) {
        let OutboxRecord { checkpoint, is_gang, keeps_work_folder, .. } = outbox.record().clone();
        if checkpoint.is_none() && !is_gang {
            return;
        }
        let cache = self.clone();
        let lease = outbox.lease();
        let moved = beside::run("file-cache", move || cache.move_in(lease, keeps_work_folder));
        if let Err(error) = moved.await.flatten() {
            tracing::debug!(%lease, %error, "cannot cache the files of an attempt");
        }
        self.added.notify_one();
    }

    /// Also finds the files of attempts that are still sending.
    pub(super) async fn find(self: &Arc<Self>, attempt: OutboxRecord) -> EarlierFiles {
        if attempt.epoch <= Epoch(1) {
            return EarlierFiles::default();
        }
        let cache = self.clone();
        beside::run("file-cache", move || cache.open_earlier(&attempt)).await.unwrap_or_default()
    }

    /// Deletes the files that a later attempt has copied.
    pub(super) fn release(self: &Arc<Self>, env: &Env, earlier: EarlierFiles) {
        for lease in earlier.leases {
            let cache = self.clone();
            env.spawn(async move {
                // Otherwise they expire.
                let _ = beside::run("file-cache", move || cache.remove(lease)).await;
            });
        }
    }

    /// Deletes the files of all jobs.
    pub(super) async fn clear(&self) {
        let directory = self.attempts.cache_directory();
        // The next sweep deletes what is left on a full disk.
        let _ = beside::run("file-cache", move || directory_tree::remove(&directory)).await;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.leases().is_empty()
    }

    fn sweep(&self, now: Instant, mut measured: Vec<MeasuredAttempt>) -> Vec<MeasuredAttempt> {
        let leases = self.leases();
        measured.retain(|attempt| leases.contains(&attempt.lease));
        for lease in leases {
            if measured.iter().all(|attempt| attempt.lease != lease) {
                let mut usage = DiskUsage::default();
                usage.add_tree(&self.path(lease));
                measured.push(MeasuredAttempt { lease, bytes: usage.bytes, since: now });
            }
        }
        LIMITS.trim(
            measured,
            |attempt| EntrySize {
                bytes: attempt.bytes,
                is_expired: now.since(attempt.since) >= CACHED_SPAN,
            },
            |bytes| bytes > self.free_bytes(),
            |it| self.remove(it.lease),
        )
    }

    fn free_bytes(&self) -> u64 {
        self.attempts.disk_free().filter(|_| !self.attempts.is_nearly_full()).unwrap_or_default()
    }

    fn move_in(&self, lease: LeaseId, keeps_work_folder: bool) -> io::Result<()> {
        let attempts = &self.attempts;
        let outcome = attempts.exit(lease).map(|exit| exit.outcome);
        if outcome.is_some_and(|it| it.is_success() || it.cause() == Some(Cause::DiskLimit)) {
            return Ok(());
        }
        let outbox = attempts.outbox(lease);
        if attempts.staging(lease).exists() {
            fs::rename(attempts.staging(lease), outbox.join("work"))?;
        } else if !keeps_work_folder {
            fs::rename(attempts.work(lease), outbox.join("work"))?;
        }
        DirBuilder::new().mode(0o700).recursive(true).create(attempts.cache_directory())?;
        fs::rename(outbox, self.path(lease))
    }

    /// Looks in the order in which the files move. An open directory stays valid when it is moved.
    fn open_earlier(&self, attempt: &OutboxRecord) -> EarlierFiles {
        let mut earlier = EarlierFiles::default();
        for parent in [self.attempts.outbox_directory(), self.attempts.cache_directory()] {
            for lease in leases_in(&parent).unwrap_or_default() {
                let outbox = parent.join(lease.to_string());
                if !is_predecessor(&outbox, attempt) {
                    continue;
                }
                earlier.leases.push(lease);
                earlier.directories.extend(Directory::open(&self.attempts.work(lease)));
                let entries = fs::read_dir(outbox).into_iter().flatten().flatten();
                earlier.directories.extend(entries.flat_map(|it| Directory::open(&it.path())));
            }
        }
        earlier
    }

    /// Returns false if files are left. A later sweep finds them.
    fn remove(&self, lease: LeaseId) -> bool {
        let removed = directory_tree::remove(&self.path(lease));
        if let Err(error) = &removed {
            tracing::debug!(%lease, %error, "cannot delete the cached files of an attempt");
        }
        removed.is_ok()
    }

    fn leases(&self) -> Vec<LeaseId> {
        leases_in(&self.attempts.cache_directory()).unwrap_or_default()
    }

    fn path(&self, lease: LeaseId) -> PathBuf {
        self.attempts.cache_directory().join(lease.to_string())
    }
}

impl EarlierFiles {
    pub(super) fn is_empty(&self) -> bool {
        self.directories.is_empty()
    }

    /// Copies the file from the same path of an earlier attempt. If it returns false, the caller
    /// has to replace what is at that path. Blocks on the disk.
    pub(super) fn copy(&self, to: &Directory, file: &Entry) -> bool {
        self.directories.iter().any(|from| copy_verified(from, to, file).unwrap_or(false))
    }
}

fn is_predecessor(outbox: &Path, attempt: &OutboxRecord) -> bool {
    OutboxRecord::read(outbox).is_some_and(|it| {
        it.home == attempt.home
            && it.account == attempt.account
            && it.job == attempt.job
            && it.epoch < attempt.epoch
    })
}

fn copy_verified(from: &Directory, to: &Directory, file: &Entry) -> io::Result<bool> {
    if from.open_file(&file.path.0)?.metadata()?.len() != file.bytes {
        return Ok(false);
    }
    copy_entry(from, to, file)?;
    Ok(Some(digest_of(&to.open_file(&file.path.0)?)?) == file.digest)
}
