//! Keeps the cache folders of accounts within their limits.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use fabric_quic::env::Env;
use specs::unit::{Millis, Timestamp};

use super::{AccountCaches, CacheFolder};
use crate::cache::cache_sweeper::{self, CacheLimits, EntrySize};
use crate::files::Attempts;
use crate::system::directory_tree::DiskUsage;

/// The disk's size, divided by this, is the default limit of one folder.
const DISK_PARTS: u64 = 10;
/// All folders together may have this many times the limit of one.
const TOTAL_FACTOR: u64 = 3;
const FOLDERS_MAX: usize = 1_024;
const UNUSED_SPAN_MAX: Millis = Millis(30 * 86_400_000);
/// The pause after a sweep is this many times its duration, within the next two limits.
const PAUSE_FACTOR: u64 = 100;
const PAUSE_MIN: Millis = Millis(5_000);
const PAUSE_MAX: Millis = Millis(300_000);

/// The folders are swept until this is dropped.
pub struct CacheSweeper {
    /// False if attempts get no cache folder.
    pub is_enabled: bool,
    _running: Arc<()>,
}

pub(super) struct FolderLimits {
    caches: AccountCaches,
    folder_bytes_max: u64,
    /// The folders that no attempt had during their measurement, by name.
    sizes: BTreeMap<String, MeasuredSize>,
}

struct MeasuredSize {
    bytes: u64,
    used_at: Timestamp,
}

impl CacheSweeper {
    /// `bytes_max` is the limit of one folder; none for the default.
    pub fn start(env: &Env, attempts: &Attempts, bytes_max: Option<u64>) -> io::Result<Self> {
        let disk = rustix::fs::statvfs(attempts.directory())?;
        let bytes_max =
            bytes_max.unwrap_or(disk.f_blocks.saturating_mul(disk.f_frsize) / DISK_PARTS);
        let mut limits = FolderLimits::new(AccountCaches::beside(attempts), bytes_max);
        let running = Arc::new(());
        let is_running = Arc::downgrade(&running);
        let clock = env.clock.clone();
        cache_sweeper::start(env, "account-caches", Arc::default(), move |_| {
            is_running.upgrade()?;
            let began = clock.now();
            limits.sweep(clock.wall());
            Some(clock.now().since(began).times(PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX))
        });
        Ok(Self { is_enabled: bytes_max > 0, _running: running })
    }
}

impl FolderLimits {
    pub(super) fn new(caches: AccountCaches, folder_bytes_max: u64) -> Self {
        Self { caches, folder_bytes_max, sizes: BTreeMap::new() }
    }

    /// Keeps the most recently used folders that fit.
    pub(super) fn sweep(&mut self, now: Timestamp) {
        let mut earlier = std::mem::take(&mut self.sizes);
        let mut measured = Vec::new();
        for folder in self.caches.folders() {
            if !folder.is_current() {
                folder.delete_unless_used();
                continue;
            }
            let bytes = if folder.log_out_unless_used() {
                self.measure_unused(&folder, earlier.remove(&folder.name))
            } else {
                size_of_folder(&folder)
            };
            if bytes > self.folder_bytes_max {
                tracing::info!(
                    pool_uid = folder.pool_uid(),
                    limit_mib = self.folder_bytes_max >> 20,
                    "an account's cache folder exceeds `--account-cache-size`; its next job gets \
                     an empty one"
                );
                folder.retire();
                folder.delete_unless_used();
                continue;
            }
            measured.push((folder, bytes));
        }
        let bytes_max = self.folder_bytes_max.saturating_mul(TOTAL_FACTOR);
        let limits =
            CacheLimits { bytes_max, entries_max: FOLDERS_MAX, spares_large_entries: false };
        limits.trim(
            measured,
            |(folder, bytes)| EntrySize {
                bytes: *bytes,
                is_expired: now.since(folder.used_at) > UNUSED_SPAN_MAX,
            },
            |_| false,
            |(folder, _)| folder.delete_unless_used(),
        );
    }

    fn measure_unused(&mut self, folder: &CacheFolder, earlier: Option<MeasuredSize>) -> u64 {
        let known = earlier.filter(|it| it.used_at == folder.used_at);
        let bytes = known.map_or_else(|| size_of_folder(folder), |it| it.bytes);
        self.sizes.insert(folder.name.clone(), MeasuredSize { bytes, used_at: folder.used_at });
        bytes
    }
}

fn size_of_folder(folder: &CacheFolder) -> u64 {
    let mut usage = DiskUsage::default();
    usage.add_tree(&folder.path);
    if usage.is_too_deep { u64::MAX } else { usage.bytes }
}
