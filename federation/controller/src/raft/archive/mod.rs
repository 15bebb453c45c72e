//! The archive of ended jobs that have left the state: on this member's disk, numbered as the group
//! agreed.
//!
//! ```text
//!  apply ─▶ pending ─▶ store (a thread) ─▶ synced ─▶ a snapshot without them may be kept
//!  other members ─▶ missing numbers ─▶ store
//! ```
//!
//! # Invariants
//! * No snapshot of a state is in place, made here or taken in, before all that this member has
//!   taken out of the state is durable. The log before it goes later still, so that whatever is
//!   not on disk is taken out again when the log is read again.
//! * A record has the same number on every member.

pub(crate) mod fetch;
mod retention;
pub(crate) mod serve;
pub(crate) mod store;

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use federation_core::{ArchivedJob, Job};
use federation_wal::Disk;
use specs::codec::Message;
use specs::id::JobId;
use tokio::sync::oneshot;

use super::snapshot::{self, Threads};
use store::{ArchivedRecord, Store};

/// Jobs that were taken out of the state and are not written yet.
type PendingJobs = BTreeMap<u64, Job>;

/// The archive of one member. Its methods block while they read or write, unless they say
/// otherwise.
pub(crate) struct Archive {
    disk: Arc<dyn Disk>,
    threads: Threads,
    file_bytes: u64,
    pending: Mutex<PendingJobs>,
    stage: Mutex<Stage>,
    /// No more bytes than this stay on the disk, but for the newest file.
    most: AtomicU64,
    /// As the store has it; told without waiting for the disk.
    held: AtomicU64,
    dropped: AtomicU64,
    /// The last write found no room.
    full: AtomicBool,
}

/// The files are read when they are first needed, off the way of a start.
enum Stage {
    Unread,
    Open(Box<Store>),
    /// A write or a sync has failed: what the disk holds is not known.
    Failed(String),
}

/// The next use of the files.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Use {
    Reads,
    Writes,
}

/// How far the archive of a member is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ArchiveView {
    /// Jobs that the site has archived, as far as is known here.
    pub archived: u64,
    /// How many of them are missing here, and are fetched from other controllers.
    pub missing: u64,
    /// How many were dropped here, the oldest, to keep within the bound.
    pub dropped: u64,
    /// Its disk has no room: what leaves the state stays in memory until there is some.
    pub is_full: bool,
}

impl Archive {
    /// Begins to read what is there, on a thread of its own.
    pub(crate) fn open(disk: Arc<dyn Disk>, threads: Threads, file_bytes: u64) -> Arc<Self> {
        let pending = Mutex::default();
        let stage = Mutex::new(Stage::Unread);
        let most = AtomicU64::new(u64::MAX);
        let full = AtomicBool::new(false);
        let held = AtomicU64::new(0);
        let dropped = AtomicU64::new(0);
        let archive = Self { disk, threads, file_bytes, pending, stage, most, held, dropped, full };
        let archive = Arc::new(archive);
        archive.clone().work_off();
        archive
    }

    /// Keeps no more bytes than that from now on, but for the newest file. Does not block.
    pub(crate) fn keep_to(self: &Arc<Self>, bytes: u64) {
        if self.most.swap(bytes, Ordering::Relaxed) != bytes {
            self.clone().work_off();
        }
    }

    /// Takes what leaves the state. Does not block.
    pub(crate) fn add(self: &Arc<Self>, leaving: Vec<ArchivedJob>) {
        if leaving.is_empty() {
            return;
        }
        self.pending().extend(leaving.into_iter().map(|it| (it.number, it.job)));
        self.clone().work_off();
    }

    /// Writes what is pending on a thread of its own.
    fn work_off(self: Arc<Self>) {
        let threads = self.threads.clone();
        let task = Box::new(move || {
            if let Err(error) = self.write_pending() {
                tracing::warn!(%error, "the archive is not written");
            }
        });
        if let Err(error) = threads("archive", task) {
            tracing::warn!(%error, "the archive is written later");
        }
    }

    fn write_pending(&self) -> io::Result<()> {
        self.with_store(Use::Writes, |store| self.write_out(store))
    }

    /// Before a read. Jobs that find no room are read from memory.
    fn write_what_fits(&self) -> io::Result<()> {
        self.write_pending()
            .or_else(|error| if snapshot::is_full(&error) { Ok(()) } else { Err(error) })
    }

    fn read_one(&self, store: &mut Store, number: u64) -> io::Result<Option<ArchivedRecord>> {
        let pending = self.pending().get(&number).map(|job| record(number, job));
        if pending.is_some() { Ok(pending) } else { store.read(number) }
    }

    /// Makes durable all that has left the state so far. Blocks.
    pub(crate) fn settle(&self) -> io::Result<()> {
        self.with_store(Use::Writes, |store| {
            self.write_out(store)?;
            store.sync()
        })
    }

    fn write_out(&self, store: &mut Store) -> io::Result<()> {
        loop {
            let next = self.pending().first_key_value().map(|(number, job)| record(*number, job));
            let Some(next) = next else { break };
            store.write(&next)?;
            self.pending().remove(&next.number);
        }
        store.keep_to(self.most.load(Ordering::Relaxed));
        Ok(())
    }

    /// Runs with the files at hand. A disk without room may have some later; any other failure
    /// to write stays, so that no snapshot is kept.
    fn with_store<T>(
        &self,
        how: Use,
        work: impl FnOnce(&mut Store) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut stage = self.stage.lock().unwrap_or_else(PoisonError::into_inner);
        if let Stage::Unread = *stage {
            *stage = Stage::Open(Box::new(Store::open(self.disk.clone(), self.file_bytes)?));
        }
        let worked = match &mut *stage {
            Stage::Open(store) => {
                let worked = work(store);
                self.held.store(store.held(), Ordering::Relaxed);
                self.dropped.store(store.dropped, Ordering::Relaxed);
                if how == Use::Writes {
                    let is_full = worked.as_ref().is_err_and(snapshot::is_full);
                    self.full.store(is_full, Ordering::Relaxed);
                }
                worked
            }
            Stage::Failed(why) => return Err(io::Error::other(why.clone())),
            Stage::Unread => return Err(io::Error::other("the archive is not read")),
        };
        if let Err(error) = &worked
            && how == Use::Writes
            && !snapshot::is_full(error)
        {
            *stage = Stage::Failed(format!("the disk of the archive has failed: {error}"));
        }
        worked
    }

    fn pending(&self) -> MutexGuard<'_, PendingJobs> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How far it is, given how many jobs the site has archived. Does not block.
    pub(crate) fn view(&self, archived: u64) -> ArchiveView {
        let held = self.held.load(Ordering::Relaxed) + self.pending().len() as u64;
        let dropped = self.dropped.load(Ordering::Relaxed).min(archived);
        let is_full = self.full.load(Ordering::Relaxed);
        let missing = archived.saturating_sub(held).saturating_sub(dropped);
        ArchiveView { archived, missing, dropped, is_full }
    }

    /// A stretch of numbers behind `after` and up to `upto` that is missing here. Blocks.
    pub(crate) fn missing(
        &self,
        after: u64,
        upto: u64,
        most: u64,
    ) -> io::Result<Option<(u64, u64)>> {
        self.write_pending()?;
        self.with_store(Use::Reads, |store| Ok(store.missing(after, upto, most)))
    }

    /// Records of the numbers from `from` to `upto` that are here, until they are longer than
    /// `bytes` together. Blocks.
    pub(crate) fn read(
        &self,
        from: u64,
        upto: u64,
        bytes: usize,
    ) -> io::Result<Vec<ArchivedRecord>> {
        self.write_what_fits()?;
        self.with_store(Use::Reads, |store| {
            let mut found = Vec::new();
            let mut length = 0;
            for number in from..=upto {
                let Some(record) = self.read_one(store, number)? else { continue };
                length += record.bytes.len();
                found.push(record);
                if length > bytes {
                    break;
                }
            }
            Ok(found)
        })
    }

    /// The others have dropped these numbers, which are missing here, or lack them. Only the oldest are
    /// let go: before any others there are jobs that are held. Returns whether they were. Blocks.
    pub(crate) fn give_up(&self, from: u64, upto: u64) -> io::Result<bool> {
        self.with_store(Use::Writes, |store| {
            let is_oldest = from == store.dropped + 1;
            if is_oldest {
                store.drop_upto(upto);
            }
            Ok(is_oldest)
        })
    }

    /// Takes in records that another member has. Blocks.
    pub(crate) fn take_in(&self, records: &[ArchivedRecord]) -> io::Result<()> {
        self.with_store(Use::Writes, |store| {
            records.iter().try_for_each(|record| store.write(record))?;
            store.keep_to(self.most.load(Ordering::Relaxed));
            Ok(())
        })
    }

    /// The jobs whose ids stand between the two, not more than `most`. Blocks.
    pub(crate) fn find(
        &self,
        from: JobId,
        to: JobId,
        most: usize,
    ) -> io::Result<Vec<ArchivedRecord>> {
        self.write_what_fits()?;
        self.with_store(Use::Reads, |store| {
            let pending = self.pending();
            let in_memory = pending.iter().filter(|(_, job)| (from..=to).contains(&job.id));
            let mut found: Vec<ArchivedRecord> =
                in_memory.map(|(nth, job)| record(*nth, job)).collect();
            drop(pending);
            for (_, number) in store.find(from, to, most) {
                found.extend(store.read(number)?);
            }
            found.truncate(most);
            Ok(found)
        })
    }

    /// The jobs of that name that `accept` selects, the newest first; not more than `most`. Blocks.
    pub(crate) fn find_named(
        &self,
        name: &str,
        most: usize,
        accept: impl Fn(&Job) -> bool,
    ) -> io::Result<Vec<Job>> {
        self.write_what_fits()?;
        self.with_store(Use::Reads, |store| {
            let pending = self.pending();
            let in_memory = pending.values().rev().filter(|job| job.spec.is_named(name));
            let mut found: Vec<Job> =
                in_memory.filter(|job| accept(job)).take(most).cloned().collect();
            drop(pending);
            for number in store.candidates_named(name) {
                if found.len() == most {
                    break;
                }
                let Some(mut job) = store.read(number)?.and_then(fetch::read) else { continue };
                if !job.spec.is_named(name) || !accept(&job) {
                    continue;
                }
                // Each element of an array is stored with a copy of the spec, of up to 128 KiB.
                if let Some(previous) = found.last().filter(|previous| previous.spec == job.spec) {
                    job.spec = previous.spec.clone();
                }
                found.push(job);
            }
            Ok(found)
        })
    }

    /// The jobs up to that number, the newest first; not more than `most`, and no more once they
    /// have so many bytes. Blocks.
    pub(crate) fn newest(
        &self,
        upto: u64,
        most: usize,
        bytes: usize,
    ) -> io::Result<Vec<ArchivedRecord>> {
        self.write_what_fits()?;
        self.with_store(Use::Reads, |store| {
            let mut found = Vec::new();
            let mut length = 0;
            for number in (store.dropped + 1..=upto).rev() {
                if found.len() >= most || length > bytes {
                    break;
                }
                let record = self.read_one(store, number)?;
                length += record.as_ref().map_or(0, |record| record.bytes.len());
                found.extend(record);
            }
            Ok(found)
        })
    }

    /// Runs what blocks on a thread of its own.
    async fn off_thread<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (done, outcome) = oneshot::channel();
        let archive = self.clone();
        let task = Box::new(move || {
            // No one waits when the member is stopping.
            let _ = done.send(work(&archive));
        });
        (self.threads)("archive", task)?;
        outcome.await.map_err(|_| io::Error::other("the work on the archive has panicked"))?
    }
}

fn record(number: u64, job: &Job) -> ArchivedRecord {
    ArchivedRecord { number, job: job.id, bytes: job.encode() }
}

#[cfg(test)]
mod tests;
