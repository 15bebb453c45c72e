//! Completes one entry of an input cache, or waits for the agent that does.

use std::convert::Infallible;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use fabric_daemon::beside;
use fabric_files::directory::{Directory, io_fault};
use fabric_files::fetch::{RemoteFolder, Stores};
use fabric_files::manifest::{Entry, EntryKind, ListingBlock};
use fabric_files::select::{OnConflict, PartListing, SelectedEntry, Selection};
use fabric_files::unpack::{UnpackMode, unpack};
use fabric_quic::env::Env;
use futures::future::try_join_all;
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
use super::reuse::{self, content_bytes};
use crate::data_dir::atomic_file;
use crate::metrics::inputs::InputMetrics;

/// How often progress is recorded, and how often a waiting agent reads it.
const PROGRESS_INTERVAL: Millis = Millis(200);
/// How long a fill waits for a silent agent or file system.
const SILENCE_MAX: Millis = Millis(60_000);
/// With more files and directories, syncing the whole file system is faster.
const SINGLE_SYNCS_MAX: usize = 256;

#[derive(Clone)]
pub(super) struct Fill {
    pub(super) env: Env,
    pub(super) stores: Stores,
    pub(super) evictor: Arc<Evictor>,
    pub(super) donors: CacheDirectory,
    pub(super) entry: EntryDirectory,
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
    /// All files and directories, if they are few enough to be synced one by one.
    few_entries: Option<Vec<Entry>>,
}

impl Fill {
    pub(super) async fn run(self) -> Result<HeldEntry, Fault> {
        let mut seen = None;
        let mut seen_at = self.env.clock.now();
        while self.env.clock.now().since(seen_at) < SILENCE_MAX {
            let access = self.env.timeout(SILENCE_MAX, self.on_disk(Self::access)).await;
            let Ok(access) = access else { break };
            let activity = match access? {
                EntryAccess::Complete(held) => return Ok(held),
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
        if !self.evictor.can_hold(content_bytes(&self.folders)) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.evictor.directory.create()?;
        let use_lock = entry.lock(LockPurpose::Use)?;
        let fill_lock = entry.lock(LockPurpose::Fill)?;
        if let Some(held) = entry.hold()? {
            self.record_activity();
            return Ok(EntryAccess::Complete(held));
        }
        let (Some(use_lock), Some(fill_lock)) = (use_lock, fill_lock) else {
            return Ok(EntryAccess::Busy(entry.activity()));
        };
        let is_new = entry.create_partial(&self.folders)?;
        self.done_bytes.store(entry.activity().done_bytes, Ordering::Relaxed);
        let locks = [use_lock.clone(), fill_lock];
        let content = Directory::open(&entry.partial())?;
        let content = content.with_rights(Some(Arc::new(move || Ok(Box::new(locks.clone())))));
        Ok(EntryAccess::Writable(PartialEntry { content, use_lock, is_new }))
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
        let FillPlan { parts, missing, few_entries } = plan.await?;
        self.sweep_due.notify_one();
        let selection = Selection { entries: missing, ..Selection::default() };
        self.fetch(&parts, selection, &partial.content).await?;
        let published = self.on_disk(move |fill| {
            sync(&partial.content, few_entries)?;
            fill.record_activity();
            fill.entry.publish(partial.use_lock)
        });
        let held = published.await?;
        let bytes = content_bytes(&self.folders);
        tracing::info!(bytes, fetched_bytes = fetched_bytes(&parts), "an input is cached");
        Ok(held)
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
        let listing = ListingBlock { entries };
        atomic_file::fill(&self.entry.listing(), &listing.encode())
            .map_err(|it| self.fault(&it))?;
        let few_entries = Some(listing.entries).filter(|all| all.len() <= SINGLE_SYNCS_MAX);
        let written_bytes = self.done_bytes.load(Ordering::Relaxed);
        // A link would leave the partial copy of an interrupted file behind.
        if is_new {
            self.link_unchanged(content, &mut missing).map_err(|it| self.fault(&it))?;
        }
        let mut need = need_of(&missing);
        need.bytes = need.bytes.saturating_sub(written_bytes);
        let record = EntryRecord { folders: self.folders.clone(), bytes };
        if !self.evictor.admit(&record, need).map_err(|it| self.fault(&it))? {
            return Err(self.fault(&io::ErrorKind::StorageFull.into()));
        }
        Ok(FillPlan { parts, missing, few_entries })
    }

    fn link_unchanged(&self, to: &Directory, missing: &mut Vec<SelectedEntry>) -> io::Result<()> {
        for selected in missing.extract_if(.., |it| it.entry.kind == EntryKind::Directory) {
            to.create_directory(&selected.entry.path.0, DIRECTORY_MODE)?;
        }
        reuse::link_unchanged(&self.donors, &self.folders, &self.entry.partial(), missing);
        let missing_bytes = missing.iter().map(|selected| selected.entry.bytes).sum();
        let linked_bytes = content_bytes(&self.folders).saturating_sub(missing_bytes);
        self.done_bytes.store(linked_bytes, Ordering::Relaxed);
        Ok(())
    }

    /// Keeps the files of an interrupted fill only if they have their digests.
    async fn fetch(
        &self,
        parts: &[RemoteFolder],
        selection: Selection,
        to: &Directory,
    ) -> Result<(), Fault> {
        let mut counted = fetched_bytes(parts);
        let mut unpacking = Box::pin(unpack(parts, selection, to, b"", UnpackMode::Update));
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

fn sync(content: &Directory, few_entries: Option<Vec<Entry>>) -> io::Result<()> {
    let top = File::from(content.open_directory(b"")?);
    let Some(entries) = few_entries else { return Ok(rustix::fs::syncfs(top)?) };
    for Entry { path, kind, .. } in entries {
        match kind {
            EntryKind::File => content.open_file(&path.0)?.sync_all()?,
            EntryKind::Directory => rustix::fs::fsync(content.open_directory(&path.0)?)?,
            EntryKind::Link => {}
        }
    }
    top.sync_all()
}
