//! The unpacked data sets and uploads that a node keeps for later attempts.
//! `specs/decisions/inputs.md` has the reasons.
//!
//! ```text
//!   store ─fill─▶ entry ─┬─ read-only mount ─▶ a data set of an isolated attempt
//!                        └─ copy ────────────▶ any other data set, and an upload
//! ```
//!
//! # Invariants
//! * The complete ids of its folders name an entry, so only a launch with these folders finds it.
//! * A complete entry never changes. Until it is synced, it is complete only in this boot.
//! * The disk has all state that agents share. The list in memory serves only reports.

pub(crate) mod directory;
mod eviction;
mod fill;
pub mod options;
mod reuse;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use fabric_daemon::beside;
use fabric_files::fetch::Stores;
use fabric_quic::env::Env;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared, WeakShared};
use parking_lot::Mutex;
use specs::fault::Fault;
use specs::job::files::{Folder, FolderId};
use specs::unit::Millis;
use tokio::sync::{Notify, watch};

use crate::cache::account_cache::AccountCaches;
use crate::cache::cache_sweeper;
use crate::cache::input_metrics::InputMetrics;
use crate::files::Attempts;
pub(crate) use directory::HeldEntry;
use directory::{CacheDirectory, EntryKey, StoredEntry};
use eviction::{Evictor, SizeLimit};
use fill::Fill;
pub(crate) use fill::make_read_only;
use options::InputCacheOptions;

/// How often the free space is checked.
const POLL_INTERVAL: Millis = Millis(1_000);
/// How often the directory is listed, because other agents may change it.
const SWEEP_INTERVAL: Millis = Millis(30_000);

type FillFuture = BoxFuture<'static, Result<HeldEntry, Fault>>;

pub struct InputCache {
    env: Env,
    stores: Stores,
    evictor: Arc<Evictor>,
    /// The directory whose entries provide the unchanged files of a new one.
    donors: CacheDirectory,
    pub(crate) is_shared: bool,
    pub(crate) metrics: InputMetrics,
    index: Mutex<CacheIndex>,
    changes: watch::Sender<()>,
    sweep_due: Arc<Notify>,
    /// Requests a report.
    wake: Arc<Notify>,
}

/// What an [`InputCache`] needs besides the stores.
pub struct InputCacheSetup {
    pub options: InputCacheOptions,
    pub metrics: InputMetrics,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EntryState {
    Absent,
    Filling { done_bytes: u64 },
    Complete,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CachedEntry {
    pub folders: Vec<Folder>,
    pub(crate) is_complete: bool,
}

#[derive(Default)]
struct CacheIndex {
    entries: BTreeMap<EntryKey, CachedEntry>,
    /// The entries that were held since the last sweep began. Its listing may be older.
    recent: BTreeMap<EntryKey, CachedEntry>,
    fills: BTreeMap<EntryKey, RunningFill>,
    /// The entries that go as soon as nothing uses them.
    unwanted: BTreeSet<EntryKey>,
    bytes: u64,
    bytes_max: u64,
}

struct RunningFill {
    future: Option<WeakShared<FillFuture>>,
    /// The future has the other reference.
    done_bytes: Arc<AtomicU64>,
}

impl InputCache {
    /// Continues with the entries of earlier processes.
    pub(crate) fn start(
        setup: InputCacheSetup,
        attempts: &Attempts,
        stores: &Stores,
        wake: &Arc<Notify>,
    ) -> Arc<Self> {
        let InputCacheSetup { options, metrics } = setup;
        let directory = CacheDirectory::new(options.path(attempts, &stores.site));
        let limit = options.bytes_max.map_or(SizeLimit::ShareOfDisk, SizeLimit::Bytes);
        Self::spawn(Self {
            env: stores.pool.endpoint().env().clone(),
            stores: stores.clone(),
            evictor: Arc::new(Evictor::new(directory.clone(), limit)),
            donors: directory,
            is_shared: options.directory.is_some(),
            metrics,
            index: Mutex::default(),
            changes: watch::Sender::new(()),
            sweep_due: Arc::default(),
            wake: wake.clone(),
        })
    }

    /// Starts the cache for the data sets that this one refuses. It keeps only entries in use.
    pub(crate) fn start_overflow(&self, attempts: &Attempts) -> Arc<Self> {
        let directory = CacheDirectory::new(attempts.directory().with_file_name("input-overflow"));
        Self::spawn(Self {
            env: self.env.clone(),
            stores: self.stores.clone(),
            evictor: Arc::new(Evictor::new(directory.clone(), SizeLimit::OnlyInUse)),
            // Shared storage may have refused the data set because it hangs.
            donors: if self.is_shared { directory } else { self.donors.clone() },
            is_shared: false,
            metrics: self.metrics.clone(),
            index: Mutex::default(),
            changes: watch::Sender::new(()),
            sweep_due: Arc::default(),
            wake: Arc::default(),
        })
    }

    /// Returns the entry with the union of the folders, and fetches what it lacks. Concurrent calls
    /// share one fill. It stops when the last of them is dropped, and a later call resumes it.
    ///
    /// # Errors
    /// `disk-full` if the entry does not fit, or any error of the stores or the disk.
    pub(crate) async fn fill(self: &Arc<Self>, folders: &[Folder]) -> Result<HeldEntry, Fault> {
        let key = EntryKey::of(folders);
        let filled = self.join_fill(key, folders).await;
        let held = filled.inspect_err(|_| self.sweep_due.notify_one())?;
        let entry = CachedEntry { folders: folders.to_vec(), is_complete: true };
        let mut index = self.index.lock();
        index.recent.insert(key, entry.clone());
        if index.entries.insert(key, entry).is_none_or(|known| !known.is_complete) {
            self.sweep_due.notify_one();
            self.announce_change();
        }
        Ok(held)
    }

    pub(crate) fn state(&self, folders: &[Folder]) -> EntryState {
        let key = EntryKey::of(folders);
        let index = self.index.lock();
        if index.entries.get(&key).is_some_and(|entry| entry.is_complete) {
            return EntryState::Complete;
        }
        let Some(fill) = index.fills.get(&key).filter(|fill| fill.is_running()) else {
            return EntryState::Absent;
        };
        EntryState::Filling { done_bytes: fill.done_bytes.load(Ordering::Relaxed) }
    }

    /// Includes partial entries, and those that other agents have added to a shared directory.
    pub fn entries(&self) -> Vec<CachedEntry> {
        self.index.lock().entries.values().take(eviction::ENTRIES_MAX).cloned().collect()
    }

    /// The receiver is notified when the result of [`InputCache::entries`] changes.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Zero until the disk has been measured.
    pub(crate) fn bytes_max(&self) -> u64 {
        self.index.lock().bytes_max
    }

    /// Deletes the entries that have any of these folders, as soon as nothing uses them.
    pub fn remove(&self, folders: &[FolderId]) {
        let ids = BTreeSet::from_iter(folders);
        self.remove_where(|id| ids.contains(id));
    }

    /// Deletes all entries of the folder's account, because they may share a damaged file.
    pub(crate) fn handle_damage(&self, folder: &FolderId) {
        self.remove_where(|id| reuse::has_same_owner(id, folder));
    }

    /// Deletes all entries that nothing uses, if that frees space on the disk of the attempts.
    /// The unused cache folders of accounts go too. Nothing goes for more bytes than the disk has.
    pub(crate) async fn clear(&self, attempts: &Attempts, needed_bytes: u64) {
        let evictor = self.evictor.clone();
        let disk = attempts.directory().to_owned();
        let accounts = AccountCaches::beside(attempts);
        let cleared = beside::run("input-cache", move || {
            if needed_bytes > eviction::disk_bytes(&rustix::fs::statvfs(&disk)?) {
                return Ok(());
            }
            accounts.clear();
            evictor.clear_for(&disk)
        });
        // The caller's next write shows whether there is space.
        let _ = cleared.await;
        self.sweep_due.notify_one();
    }

    fn spawn(cache: Self) -> Arc<Self> {
        let cache = Arc::new(cache);
        let swept = cache.clone();
        let mut swept_at = cache.env.clock.now();
        cache_sweeper::start(&cache.env, "input-cache", cache.sweep_due.clone(), move |is_due| {
            let now = swept.env.clock.now();
            if is_due || now.since(swept_at) >= SWEEP_INTERVAL || swept.has_surplus() {
                swept.sweep();
                swept_at = now;
            }
            Some(if swept.index.lock().entries.is_empty() { SWEEP_INTERVAL } else { POLL_INTERVAL })
        });
        cache
    }

    fn remove_where(&self, is_unwanted: impl Fn(&FolderId) -> bool) {
        let CacheIndex { entries, unwanted, .. } = &mut *self.index.lock();
        for (key, entry) in entries {
            if entry.folders.iter().any(|it| is_unwanted(&it.id)) && unwanted.insert(*key) {
                self.sweep_due.notify_one();
            }
        }
    }

    fn join_fill(&self, key: EntryKey, folders: &[Folder]) -> Shared<FillFuture> {
        let mut index = self.index.lock();
        index.fills.retain(|_, fill| fill.is_running());
        if let Some(running) = index.fills.get(&key).and_then(|it| it.future.as_ref()?.upgrade()) {
            return running;
        }
        let done_bytes = Arc::new(AtomicU64::new(0));
        let fill = Fill {
            env: self.env.clone(),
            stores: self.stores.clone(),
            evictor: self.evictor.clone(),
            donors: self.donors.clone(),
            entry: self.evictor.directory.entry(key),
            is_shared: self.is_shared,
            folders: folders.to_vec(),
            done_bytes: done_bytes.clone(),
            metrics: self.metrics.clone(),
            sweep_due: self.sweep_due.clone(),
        };
        let future = fill.run().boxed().shared();
        index.fills.insert(key, RunningFill { future: future.downgrade(), done_bytes });
        future
    }

    /// Blocks on the disk.
    fn has_surplus(&self) -> bool {
        let exceeds_limits = self.index.lock().has_surplus();
        exceeds_limits || self.evictor.lacks_free_space()
    }

    /// Blocks on the disk.
    fn sweep(&self) {
        self.index.lock().recent.clear();
        let unwanted = self.index.lock().unwanted.clone();
        let stored = self.evictor.sweep(self.env.clock.wall(), &unwanted);
        let bytes = eviction::total_bytes(&stored);
        let bytes_max = self.evictor.bytes_max();
        let mut entries = BTreeMap::new();
        for StoredEntry { key, record, is_complete, .. } in stored {
            let entry = record.map(|it| CachedEntry { folders: it.folders, is_complete });
            entries.extend(entry.map(|entry| (key, entry)));
        }
        let mut index = self.index.lock();
        index.unwanted.retain(|key| entries.contains_key(key));
        entries.append(&mut index.recent);
        self.metrics.resize(index.bytes, bytes);
        index.bytes = bytes;
        index.bytes_max = bytes_max;
        if index.entries != entries {
            index.entries = entries;
            self.announce_change();
        }
    }

    fn announce_change(&self) {
        self.changes.send_replace(());
        self.wake.notify_one();
    }
}

impl CacheIndex {
    fn has_surplus(&self) -> bool {
        self.bytes > self.bytes_max || !self.unwanted.is_empty()
    }
}

impl RunningFill {
    fn is_running(&self) -> bool {
        Arc::strong_count(&self.done_bytes) > 1
    }
}
