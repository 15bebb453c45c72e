//! Snapshots on disk: one file each, complete or absent. [`mod@file`] defines the format.
//!
//! ```text
//!  State ─▶ chunks ─▶ unfinished ──┐ sync, rename,       ┌─▶ chunks ─▶ State
//!                                  ├──────────────▶ N.snapshot
//!  leader ─▶ pieces ─▶ N.incoming ─┘ sync directory      └─▶ pieces ─▶ follower
//!                         └─ verified first
//! ```
//!
//! The log before a snapshot may be purged only after all of these steps. Only the newest snapshot
//! is retained.
//!
//! # Invariants
//! * No file is ever in memory as a whole.
//! * A partly written file has another name, and a partly received one is only used to resume the
//!   transfer.
//! * A file that is being sent stays readable: unlinking does not affect an open file.

mod file;
mod incoming;
mod pace;
mod policy;
pub(crate) mod trigger;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use federation_state::state::State;
use federation_state::state::snapshot_chunk::StateBuilder;
use federation_wal::{Disk, DiskFile};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::types::SnapshotMeta;
use file::{FileFacts, SnapshotReader, Writer};
pub(crate) use file::{FileId, SnapshotError, StateDigest};
pub(crate) use incoming::{Incoming, Offer, Verified, read_piece};
pub(crate) use pace::TransferLimit;
pub(crate) use policy::{LogGrowth, Trigger};

/// Runs a task on a thread of the given name. A simulator may run it at once.
pub type Threads = Arc<dyn Fn(&str, Box<dyn FnOnce() + Send>) -> io::Result<()> + Send + Sync>;

/// The largest file that is accepted from another member, bytes.
pub(crate) const SNAPSHOT_MAX_BYTES: u64 = 8 << 30;

const SUFFIX: &str = ".snapshot";
const UNFINISHED: &str = "unfinished";

/// The content of a snapshot.
pub(crate) type SnapshotContent = (SnapshotMeta, State);

/// The snapshots of one member.
pub(crate) struct Snapshots {
    disk: Arc<dyn Disk>,
    threads: Threads,
    pace: TransferLimit,
    latest: Mutex<Option<Latest>>,
    /// Held while a state is written: there is only one name for an unfinished file.
    writing: Mutex<()>,
    /// Held while a file is renamed, so that an older snapshot never replaces a newer one.
    naming: Mutex<()>,
    sending: AtomicUsize,
    pub(crate) trigger: Trigger,
}

/// The file that prevents the snapshots from opening, and the reason.
#[derive(Debug)]
pub(crate) struct UnusableFile {
    pub(crate) name: String,
    pub(crate) error: SnapshotError,
}

/// The newest snapshot.
#[derive(Debug, Clone)]
pub(crate) struct Latest {
    pub(crate) meta: SnapshotMeta,
    pub(crate) name: String,
    /// Size of the file.
    pub(crate) bytes: u64,
    /// Size of the state's bytes, before compression.
    pub(crate) plain_bytes: u64,
    /// The digest of the state: the same on every member that has a snapshot of the same entry.
    pub(crate) digest: StateDigest,
    /// The digest of the file.
    pub(crate) id: FileId,
}

/// The handle that openraft passes around as a snapshot.
pub(crate) enum Image {
    /// A file of a member.
    Stored { snapshots: Arc<Snapshots>, latest: Latest },
    /// A file that another member sent, verified.
    Received(Verified),
    /// The disk was full; the previous snapshot stays the newest.
    Nothing,
}

impl Latest {
    fn new(meta: SnapshotMeta, name: String, facts: &FileFacts) -> Self {
        let FileFacts { bytes, plain_bytes, digest, id, .. } = *facts;
        Self { meta, name, bytes, plain_bytes, digest, id }
    }
}

/// The summary and the state of a snapshot that was read completely.
#[derive(Debug)]
pub struct SnapshotLook {
    /// Index of its last entry.
    pub index: u64,
    pub bytes: u64,
    pub state: Box<State>,
}

/// A guard that exists while a snapshot is being sent.
pub(crate) struct Sending(Arc<Snapshots>);

impl Drop for Sending {
    fn drop(&mut self) {
        self.0.sending.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Snapshots {
    /// Reads the newest snapshot, and deletes unfinished and outdated files. An error includes the
    /// name of the file, and nothing has been changed then. Blocks.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        threads: Threads,
        pace: TransferLimit,
    ) -> Result<(Self, Option<SnapshotContent>), UnusableFile> {
        let names = disk.list().map_err(directory_error)?;
        let newest = names.iter().filter(|name| name.ends_with(SUFFIX)).max().cloned();
        let snapshots = Self {
            disk,
            threads,
            pace,
            latest: Mutex::default(),
            writing: Mutex::default(),
            naming: Mutex::default(),
            sending: AtomicUsize::new(0),
            trigger: Trigger::default(),
        };
        let content = match newest {
            Some(name) => {
                let (latest, state) =
                    snapshots.load(&name).map_err(|error| UnusableFile { name, error })?;
                let content = (latest.meta.clone(), state);
                *snapshots.latest.lock() = Some(latest);
                Some(content)
            }
            None => None,
        };
        snapshots.tidy(&names).map_err(directory_error)?;
        Ok((snapshots, content))
    }

    pub(crate) fn latest(&self) -> Option<Latest> {
        self.latest.lock().clone()
    }

    /// Runs blocking work on another thread.
    pub(crate) async fn off_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let (done, outcome) = oneshot::channel();
        let task = Box::new(move || {
            // The receiver is gone if the member is stopping.
            let _ = done.send(work());
        });
        (self.threads)("snapshot", task)?;
        outcome.await.map_err(|_| io::Error::other("the work on a snapshot has panicked"))
    }

    /// Drops a value on another thread, because that may take long.
    pub(crate) fn discard(&self, value: impl Send + 'static) {
        // Without a thread it is dropped here, which is only slower.
        let _ = (self.threads)("discard", Box::new(move || drop(value)));
    }

    /// Writes the snapshot of a state, unless a newer one exists. Blocks.
    pub(crate) fn save(&self, meta: &SnapshotMeta, state: &State) -> io::Result<Latest> {
        let _writing = self.writing.lock();
        if let Some(newer) = self.newer_than(meta) {
            return Ok(newer);
        }
        let began = self.pace.now();
        let written = self.write(meta, state);
        self.trigger.rest_after(began, self.pace.now());
        if written.is_err() {
            // The next attempt starts over, so only the first error matters.
            let _ = self.disk.remove(UNFINISHED);
        }
        let latest = Latest::new(meta.clone(), name_of(meta), &written?);
        self.put_in_place(UNFINISHED, latest)
    }

    fn write(&self, meta: &SnapshotMeta, state: &State) -> io::Result<FileFacts> {
        if self.disk.list()?.iter().any(|name| name == UNFINISHED) {
            self.disk.remove(UNFINISHED)?;
        }
        let site = state.own().map_or_else(String::new, ToString::to_string);
        let mut writer = Writer::create(self.disk.as_ref(), UNFINISHED, meta, &site)?;
        let mut pace = self.pace.begin();
        for chunk in state.chunks() {
            pace.wait(writer.push(&chunk)?);
        }
        writer.finish()
    }

    /// Renames a durable file to its final name and deletes older ones, unless a newer one exists.
    fn put_in_place(&self, from: &str, latest: Latest) -> io::Result<Latest> {
        let _naming = self.naming.lock();
        if let Some(newer) = self.newer_than(&latest.meta) {
            match self.disk.remove(from) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                Ok(()) | Err(_) => return Ok(newer),
            }
        }
        self.disk.rename(from, &latest.name)?;
        self.disk.sync_directory()?;
        *self.latest.lock() = Some(latest.clone());
        let digest = blake3::Hash::from(latest.digest);
        tracing::info!(name = latest.name, bytes = latest.bytes, %digest, "a snapshot is in place");
        let mut names = self.disk.list()?;
        // Another snapshot may be being written.
        names.retain(|name| name != UNFINISHED);
        self.tidy(&names)?;
        Ok(latest)
    }

    /// Deletes the files that the newest snapshot makes obsolete, and syncs the directory.
    fn tidy(&self, names: &[String]) -> io::Result<()> {
        let newest = self.latest.lock().as_ref().map(|latest| latest.name.clone());
        for name in names {
            if name == UNFINISHED || newest.as_ref().is_some_and(|newest| is_outdated(name, newest))
            {
                self.disk.remove(name)?;
            }
        }
        self.disk.sync_directory()
    }

    /// Reads and verifies a snapshot. Blocks.
    pub(crate) fn load(&self, name: &str) -> Result<(Latest, State), SnapshotError> {
        let mut reader = SnapshotReader::open(self.disk.open(name)?)?;
        let state = read_state(&mut reader)?;
        Ok((Latest::new(reader.meta().clone(), name.to_owned(), reader.facts()), state))
    }

    /// Opens a file to send it. Blocks.
    pub(crate) fn open_file(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        self.disk.open(name)
    }

    pub(crate) fn sending(self: &Arc<Self>) -> Sending {
        self.sending.fetch_add(1, Ordering::Relaxed);
        Sending(self.clone())
    }

    /// True while a snapshot is being sent to another member.
    pub(crate) fn is_sending(&self) -> bool {
        self.sending.load(Ordering::Relaxed) > 0
    }

    fn newer_than(&self, meta: &SnapshotMeta) -> Option<Latest> {
        self.latest().filter(|latest| latest.meta.last_log_id >= meta.last_log_id)
    }
}

fn directory_error(error: io::Error) -> UnusableFile {
    UnusableFile { name: "the directory".to_owned(), error: SnapshotError::Disk(error) }
}

fn is_outdated(name: &str, newest: &str) -> bool {
    (name.ends_with(SUFFIX) && name < newest)
        || (incoming::is_incoming(name) && stem(name) <= stem(newest))
}

pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Names sort like the log.
fn name_of(meta: &SnapshotMeta) -> String {
    let (index, term) = meta.last_log_id.map_or((0, 0), |id| (id.index, id.leader_id.term));
    format!("{index:020}-{term:020}{SUFFIX}")
}

/// The part of a name that sorts like the log.
fn stem(name: &str) -> &str {
    name.split('.').next().unwrap_or(name)
}

/// The newest snapshot of a directory: its name, and its contents or why it is unusable. Changes
/// nothing. Blocks.
pub(crate) fn newest_in(
    disk: &dyn Disk,
) -> io::Result<Option<(String, Result<SnapshotLook, SnapshotError>)>> {
    let names = disk.list()?;
    let Some(name) = names.into_iter().filter(|name| name.ends_with(SUFFIX)).max() else {
        return Ok(None);
    };
    let read = inspect(disk, &name);
    Ok(Some((name, read)))
}

fn inspect(disk: &dyn Disk, name: &str) -> Result<SnapshotLook, SnapshotError> {
    let mut reader = SnapshotReader::open(disk.open(name)?)?;
    let state = Box::new(read_state(&mut reader)?);
    let index = reader.meta().last_log_id.map_or(0, |id| id.index);
    Ok(SnapshotLook { index, bytes: reader.facts().bytes, state })
}

/// Builds the state from all chunks. Reading past the last one verifies the digest.
fn read_state(reader: &mut SnapshotReader) -> Result<State, SnapshotError> {
    let mut builder = StateBuilder::new();
    while let Some(chunk) = reader.next_chunk()? {
        builder.push(chunk.table, chunk.records, &chunk.bytes)?;
    }
    let state = builder.finish()?;
    let site = state.own().map_or_else(String::new, ToString::to_string);
    if site != reader.site() {
        return Err(SnapshotError::Damaged("header"));
    }
    Ok(state)
}
