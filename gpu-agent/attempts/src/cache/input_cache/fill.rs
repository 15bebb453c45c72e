//! Completes one entry of an input cache, or waits for the agent that does.

use std::convert::Infallible;
use std::fs::{File, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use fabric_daemon::beside;
use fabric_files::block::BLOCK_BYTES_MAX;
use fabric_files::directory::{Directory, io_fault};
use fabric_files::fetch::{RemoteFolder, Stores};
use fabric_files::manifest::{Entry, EntryKind, ListingBlock};
use fabric_files::select::{OnConflict, PartListing, SelectedEntry, Selection};
use fabric_files::unpack::{UnpackMode, unpack};
use fabric_quic::env::Env;
use futures::future::try_join_all;
use gpu_agent_machine::data_dir::atomic_file;
use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::job::files::Folder;
use specs::unit::Millis;
use tokio::sync::Notify;

use super::directory::{
    CacheDirectory, DIRECTORY_MODE, EntryActivity, EntryDirectory, EntryLock, EntryRecord,
    HeldEntry, LockPurpose,
};
use super::eviction::{BLOCK_BYTES, DiskNeed, Evictor};
use super::reuse::{self, content_bytes, file_count};
use crate::cache::input_metrics::InputMetrics;

/// How often progress is recorded, and how often a waiting agent reads it.
const PROGRESS_INTERVAL: Millis = Millis(200);
/// How long a fill waits for a silent agent or file system.
const SILENCE_MAX: Millis = Millis(60_000);
/// The kernel has written most of an entry by then, so its sync delays no other writer for long.
const SYNC_DELAY: Millis = Millis(60_000);
/// An entry's files are counted after this long without use for each, so counting costs little.
const IDLE_SPAN_PER_FILE: Millis = Millis(1);

#[derive(Clone)]
pub(super) struct Fill {
    pub(super) env: Env,
    pub(super) stores: Stores,
    pub(super) evictor: Arc<Evictor>,
    pub(super) donors: CacheDirectory,
    pub(super) entry: EntryDirectory,
    pub(super) is_shared: bool,
    pub(super) folders: Vec<Folder>,
    pub(super) done_bytes: Arc<AtomicU64>,
    pub(super) metrics: InputMetrics,
    pub(super) sweep_due: Arc<Notify>,
}

enum EntryAccess {
    Complete(HeldEntry),
    Writable(PartialEntry),
    /// Another process is filling or deleting the entry.
    Busy(EntryActivity),
}

/// An entry that only this fill may write.
#[derive(Clone)]
struct PartialEntry {
    /// It keeps the locks, because the threads of a cancelled fill continue for a while.
    content: Directory,
    use_lock: EntryLock,
    is_new: bool,
}

/// The folders of an entry, and what has to be written of them.
struct FillPlan {
    parts: Vec<RemoteFolder>,
    missing: Vec<SelectedEntry>,
}

impl Fill {
    pub(super) async fn run(self) -> Result<HeldEntry, Fault> {
        let mut seen = None;
        let mut seen_at = self.env.clock.now();
        while self.env.clock.now().since(seen_at) < SILENCE_MAX {
            let access = self.env.timeout(SILENCE_MAX, self.on_disk(Self::access)).await;
            let Ok(access) = access else { break };
            let activity = match access? {
                EntryAccess::Complete(held) => {
                    if self.on_disk(Self::confirm_hit).await? {
                        return Ok(held);
                    }
                    seen_at = self.env.clock.now();
                    continue;
                }
                EntryAccess::Writable(partial) => return self.write_or_discard(partial).await,
                EntryAccess::Busy(activity) => activity,
            };
            self.done_bytes.store(activity.done_bytes, Ordering::Relaxed);
            if seen.replace(activity) != Some(activity) {
                seen_at = self.env.clock.now();
            }
            self.env.sleep(PROGRESS_INTERVAL).await;
        }
        let why = "the input cache does not respond, or a stalled agent has locked the entry";
        Err(Fault::new(FaultCode::Internal, why))
    }

    fn access(&self) -> io::Result<EntryAccess> {
        let entry = &self.entry;
        self.evictor.create_directory()?;
        if !self.evictor.can_hold(content_bytes(&self.folders)) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let use_lock = entry.lock(LockPurpose::Use)?;
        let fill_lock = entry.lock(LockPurpose::Fill)?;
        if let Some(held) = entry.hold()? {
            return Ok(EntryAccess::Complete(held));
        }
        let (Some(use_lock), Some(fill_lock)) = (use_lock, fill_lock) else {
            return Ok(EntryAccess::Busy(entry.activity()));
        };
        let is_new = entry.create_partial(&self.folders)?;
        self.done_bytes.store(entry.activity().done_bytes, Ordering::Relaxed);
        let locks = [use_lock.clone(), fill_lock];
        let content = Directory::open(&entry.files())?;
        let content = content.with_rights(Some(Arc::new(move || Ok(Box::new(locks.clone())))));
        Ok(EntryAccess::Writable(PartialEntry { content, use_lock, is_new }))
    }

    /// Makes the entry partial if it has lost files, for example to a cleaner of scratch space.
    fn confirm_hit(&self) -> io::Result<bool> {
        let files = file_count(&self.folders);
        let idle_millis = self.env.clock.wall().0.saturating_sub(self.entry.activity().at.0);
        let is_due = idle_millis >= files.saturating_mul(IDLE_SPAN_PER_FILE.0);
        if is_due && self.entry.count_files().is_ok_and(|count| count < files) {
            tracing::warn!(
                directory = %self.entry.files().display(),
                "a cached input has lost files, and is repaired; exempt the cache from cleaners"
            );
            self.entry.withdraw()?;
            return Ok(false);
        }
        self.done_bytes.store(content_bytes(&self.folders), Ordering::Relaxed);
        self.record_activity();
        Ok(true)
    }

    /// A fill that the stores have interrupted keeps its files.
    async fn write_or_discard(&self, partial: PartialEntry) -> Result<HeldEntry, Fault> {
        let written = tokio::select! {
            written = Box::pin(self.write(partial)) => written,
            never = self.show_activity() => match never {},
        };
        let local = [FaultCode::DiskFull, FaultCode::Internal];
        if written.as_ref().is_err_and(|fault| local.contains(&fault.code)) {
            self.on_disk(|fill| Ok(fill.evictor.evict(fill.entry.key))).await?;
        }
        written
    }

    async fn write(&self, partial: PartialEntry) -> Result<HeldEntry, Fault> {
        let opening = Vec::from_iter(self.folders.iter().map(|it| self.stores.open(it)));
        let parts = try_join_all(opening).await?;
        self.metrics.fetched_bytes.inc_by(fetched_bytes(&parts));
        let fill = self.clone();
        let is_new = partial.is_new;
        let plan = partial.content.run(move |content| fill.plan(parts, content, is_new));
        let FillPlan { parts, mut missing } = plan.await?;
        self.sweep_due.notify_one();
        if is_new {
            // A temporary name doubles the cost of a small file, and only a large one resumes.
            let large = missing.extract_if(.., |it| it.entry.bytes > BLOCK_BYTES_MAX as u64);
            let large = Vec::from_iter(large);
            self.fetch(&parts, missing, &partial.content, UnpackMode::Fresh).await?;
            missing = large;
        }
        self.fetch(&parts, missing, &partial.content, UnpackMode::Update).await?;
        let held = self.on_disk(move |fill| fill.publish(partial)).await?;
        if !self.is_shared {
            self.env.spawn(sync_later(self.env.clone(), self.entry.clone()));
        }
        let bytes = content_bytes(&self.folders);
        tracing::info!(bytes, fetched_bytes = fetched_bytes(&parts), "an input is cached");
        Ok(held)
    }

    fn publish(&self, partial: PartialEntry) -> io::Result<HeldEntry> {
        self.record_activity();
        self.entry.publish(partial.use_lock, self.is_shared)
    }

    /// Links come before the admission, which may evict the previous version.
    fn plan(
        &self,
        mut parts: Vec<RemoteFolder>,
        content: &Directory,
        is_new: bool,
    ) -> Result<FillPlan, Fault> {
        let mut missing = take_entries(&mut parts)?;
        let bytes = need_of(&missing).bytes + BLOCK_BYTES;
        if !self.evictor.can_hold(bytes) {
            return Err(self.fault(&io::ErrorKind::StorageFull.into()));
        }
        let entries = missing.iter().map(|selected| selected.entry.clone()).collect();
        atomic_file::fill(&self.entry.listing(), &ListingBlock { entries }.encode())
            .map_err(|it| self.fault(&it))?;
        create_directories(content, &mut missing).map_err(|it| self.fault(&it))?;
        let written_bytes = self.done_bytes.load(Ordering::Relaxed);
        // A link would leave the partial copy of an interrupted file behind.
        if is_new {
            self.link_unchanged(&mut missing);
        }
        let mut need = need_of(&missing);
        need.bytes = need.bytes.saturating_sub(written_bytes);
        let record = EntryRecord { folders: self.folders.clone(), bytes };
        let now = self.env.clock.wall();
        if !self.evictor.admit(now, &record, need).map_err(|it| self.fault(&it))? {
            return Err(self.fault(&io::ErrorKind::StorageFull.into()));
        }
        Ok(FillPlan { parts, missing })
    }

    fn link_unchanged(&self, missing: &mut Vec<SelectedEntry>) {
        reuse::link_unchanged(&self.donors, &self.folders, &self.entry.files(), missing);
        let missing_bytes = missing.iter().map(|selected| selected.entry.bytes).sum();
        let linked_bytes = content_bytes(&self.folders).saturating_sub(missing_bytes);
        self.done_bytes.store(linked_bytes, Ordering::Relaxed);
    }

    /// An update keeps the files of an interrupted fill only if they have their digests.
    async fn fetch(
        &self,
        parts: &[RemoteFolder],
        entries: Vec<SelectedEntry>,
        to: &Directory,
        mode: UnpackMode,
    ) -> Result<(), Fault> {
        let selection = Selection { entries, ..Selection::default() };
        let mut counted = fetched_bytes(parts);
        let mut unpacking = Box::pin(unpack(parts, selection, to, b"", mode));
        loop {
            let unpacked = self.env.timeout(PROGRESS_INTERVAL, &mut unpacking).await;
            let added = fetched_bytes(parts) - counted;
            counted += added;
            self.metrics.fetched_bytes.inc_by(added);
            let done_bytes = self.done_bytes.load(Ordering::Relaxed).saturating_add(added);
            self.done_bytes.store(done_bytes.min(content_bytes(&self.folders)), Ordering::Relaxed);
            if let Ok(unpacked) = unpacked {
                return unpacked.map(drop);
            }
        }
    }

    /// Tells waiting agents that this one is alive.
    async fn show_activity(&self) -> Infallible {
        loop {
            let fill = self.clone();
            // The next round tries again.
            let _ = beside::run("input-cache", move || fill.record_activity()).await;
            self.env.sleep(PROGRESS_INTERVAL).await;
        }
    }

    fn record_activity(&self) {
        let done_bytes = self.done_bytes.load(Ordering::Relaxed);
        self.entry.record_activity(EntryActivity { at: self.env.clock.wall(), done_bytes });
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Fault> {
        let fill = self.clone();
        let done = beside::run("input-cache", move || work(&fill)).await;
        done.flatten().map_err(|error| self.fault(&error))
    }

    fn fault(&self, error: &io::Error) -> Fault {
        io_fault("write to", self.evictor.directory.path.as_os_str().as_bytes(), error)
    }
}

/// Lets every user read the entry, and no user write a file. Readers have other ids than its owner.
pub(crate) fn make_read_only(entry: &mut Entry) {
    entry.mode = match entry.kind {
        EntryKind::Directory => DIRECTORY_MODE,
        EntryKind::File if entry.mode & 0o111 == 0 => 0o444,
        EntryKind::File => 0o555,
        EntryKind::Link => entry.mode,
    };
}

/// Returns the union of the parts, and frees their own listings.
fn take_entries(parts: &mut [RemoteFolder]) -> Result<Vec<SelectedEntry>, Fault> {
    let taken = Vec::from_iter(parts.iter_mut().map(|part| std::mem::take(&mut part.entries)));
    let listings = Vec::from_iter(taken.iter().map(|entries| PartListing { node: None, entries }));
    let mut entries = Selection::of(&listings, b"", OnConflict::Fail)?.entries;
    for selected in &mut entries {
        make_read_only(&mut selected.entry);
    }
    Ok(entries)
}

fn need_of(entries: &[SelectedEntry]) -> DiskNeed {
    let sizes = entries.iter().map(|it| it.entry.bytes.max(1).next_multiple_of(BLOCK_BYTES));
    DiskNeed { bytes: sizes.sum(), files: entries.len() as u64 }
}

fn fetched_bytes(parts: &[RemoteFolder]) -> u64 {
    parts.iter().map(RemoteFolder::fetched_bytes).sum()
}

/// Removes the directories from `missing`.
fn create_directories(content: &Directory, missing: &mut Vec<SelectedEntry>) -> io::Result<()> {
    for selected in missing.extract_if(.., |it| it.entry.kind == EntryKind::Directory) {
        let path = &selected.entry.path.0;
        content.create_directory(path, DIRECTORY_MODE)?;
        // A killed agent may have left it with the mode of its umask.
        let directory = File::from(content.open_directory(path)?);
        directory.set_permissions(Permissions::from_mode(DIRECTORY_MODE))?;
    }
    Ok(())
}

/// No job waits for a sync, which takes as long as the pending writes of all other jobs.
async fn sync_later(env: Env, entry: EntryDirectory) {
    env.sleep(SYNC_DELAY).await;
    // An entry that is not synced is verified after the next reboot.
    let _ = beside::run("input-cache", move || entry.hold()?.map_or(Ok(()), |it| it.sync())).await;
}
