//! The archive of ended jobs that were removed from the state. Each member stores it on its own
//! disk, with the numbers that the log has assigned.
//!
//! ```text
//!  apply ─▶ pending ─▶ store (a thread) ─▶ synced ─▶ a snapshot without them may be kept
//!  other members ─▶ missing numbers ─▶ store
//! ```
//!
//! # Invariants
//! * No snapshot, local or received, is installed before all jobs that this member has removed from
//!   the state are durable. The log is purged even later, so a replay archives again any job that
//!   is not on disk.
//! * A record has the same number on every member.

pub(crate) mod fetch;
mod index;
pub(crate) mod retention;
pub(crate) mod scripts;
pub(crate) mod serve;
pub(crate) mod store;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use federation_state::apply::archive::ArchivedJob;
use federation_state::state::Job;
use federation_wal::Disk;
use parking_lot::Mutex;
use specs::codec::Message;
use specs::id::JobId;
use tokio::sync::oneshot;

use crate::snapshot::{self, Threads};
use scripts::{FoundScripts, ScriptEntry, ScriptSearch};
use store::{ArchivedRecord, Store};

/// Jobs that were removed from the state and are not written yet.
type PendingJobs = BTreeMap<u64, Job>;

/// The archive of one member. Its methods block on IO unless stated otherwise.
pub(crate) struct Archive {
    disk: Arc<dyn Disk>,
    threads: Threads,
    file_bytes: u64,
    pending: Mutex<PendingJobs>,
    stage: Mutex<Stage>,
    /// The size limit on disk, in bytes. The newest file is never deleted.
    most: AtomicU64,
    /// Copies of the store's counters, readable without waiting for the disk.
    held: AtomicU64,
    dropped: AtomicU64,
    /// The last write failed for lack of space.
    full: AtomicBool,
}

/// The files are read on first use, so that they do not delay a start.
enum Stage {
    Unread,
    Open(Box<Store>),
    /// A write or a sync has failed, so the contents of the disk are unknown.
    Failed(String),
}

/// The kind of an access to the files.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Reads,
    Writes,
}

/// The status of a member's archive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ArchiveView {
    /// Jobs that the site has archived, as far as is known here.
    pub archived: u64,
    /// How many of them are missing here, and are fetched from other controllers.
    pub missing: u64,
    /// How many of the oldest were dropped here to stay within the size limit.
    pub dropped: u64,
    /// The disk is full: archived jobs stay in memory until there is space.
    pub is_full: bool,
}

impl Archive {
    /// Opens the archive, and reads its files on another thread.
    pub(crate) fn open(disk: Arc<dyn Disk>, threads: Threads, file_bytes: u64) -> Arc<Self> {
        let pending = Mutex::default();
        let stage = Mutex::new(Stage::Unread);
        let most = AtomicU64::new(u64::MAX);
        let full = AtomicBool::new(false);
        let held = AtomicU64::new(0);
        let dropped = AtomicU64::new(0);
        let archive = Self { disk, threads, file_bytes, pending, stage, most, held, dropped, full };
        let archive = Arc::new(archive);
        archive.clone().write_in_background();
        archive
    }

    /// Sets the size limit. The newest file is never deleted. Does not block.
    pub(crate) fn limit_to(self: &Arc<Self>, bytes: u64) {
        if self.most.swap(bytes, Ordering::Relaxed) != bytes {
            self.clone().write_in_background();
        }
    }

    /// Queues jobs that are removed from the state. Does not block.
    pub(crate) fn add(self: &Arc<Self>, leaving: Vec<ArchivedJob>) {
        if leaving.is_empty() {
            return;
        }
        self.pending.lock().extend(leaving.into_iter().map(|it| (it.number, it.job)));
        self.clone().write_in_background();
    }

    /// Writes the pending jobs on another thread.
    fn write_in_background(self: Arc<Self>) {
        let threads = self.threads.clone();
        let task = Box::new(move || {
            if let Err(error) = self.write_pending() {
                tracing::warn!(
                    %error,
                    "cannot write ended jobs to the archive; no snapshot is saved and the Raft log \
                     grows until they are written; free disk space, or repair the disk and restart"
                );
            }
        });
        if let Err(error) = threads("archive", task) {
            tracing::warn!(
                %error,
                "cannot start the archive's writer thread; ended jobs stay in memory until the \
                 next write"
            );
        }
    }

    fn write_pending(&self) -> io::Result<()> {
        self.with_store(Access::Writes, |store| self.write_out(store))
    }

    /// Writes the pending jobs before a read. If the disk is full, they are read from memory.
    fn write_unless_full(&self) -> io::Result<()> {
        self.write_pending()
            .or_else(|error| if snapshot::is_full(&error) { Ok(()) } else { Err(error) })
    }

    fn read_one(&self, store: &mut Store, number: u64) -> io::Result<Option<ArchivedRecord>> {
        let pending = self.pending.lock().get(&number).map(|job| record(number, job));
        if pending.is_some() { Ok(pending) } else { store.read(number) }
    }

    /// Makes all jobs that were archived so far durable. Blocks.
    pub(crate) fn settle(&self) -> io::Result<()> {
        self.with_store(Access::Writes, |store| {
            self.write_out(store)?;
            store.sync()
        })
    }

    fn write_out(&self, store: &mut Store) -> io::Result<()> {
        loop {
            let next =
                self.pending.lock().first_key_value().map(|(number, job)| record(*number, job));
            let Some(next) = next else { break };
            store.truncate_on_conflict(next.number, &next.bytes)?;
            store.write(&next)?;
            self.pending.lock().remove(&next.number);
        }
        store.limit_to(self.most.load(Ordering::Relaxed));
        Ok(())
    }

    /// Runs `work` on the open store. A full disk may recover. Any other write failure is
    /// permanent, so that no further snapshot is saved.
    fn with_store<T>(
        &self,
        access: Access,
        work: impl FnOnce(&mut Store) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut stage = self.stage.lock();
        if let Stage::Unread = *stage {
            *stage = Stage::Open(Box::new(Store::open(self.disk.clone(), self.file_bytes)?));
        }
        let result = match &mut *stage {
            Stage::Open(store) => {
                let result = work(store);
                self.held.store(store.held(), Ordering::Relaxed);
                self.dropped.store(store.dropped, Ordering::Relaxed);
                if access == Access::Writes {
                    let is_full = result.as_ref().is_err_and(snapshot::is_full);
                    self.full.store(is_full, Ordering::Relaxed);
                }
                result
            }
            Stage::Failed(why) => return Err(io::Error::other(why.clone())),
            Stage::Unread => return Err(io::Error::other("the archive is not read")),
        };
        if let Err(error) = &result
            && access == Access::Writes
            && !snapshot::is_full(error)
        {
            *stage = Stage::Failed(format!("the disk of the archive has failed: {error}"));
        }
        result
    }

    /// The status, given the number of jobs that the site has archived. Does not block.
    pub(crate) fn view(&self, archived: u64) -> ArchiveView {
        let held = self.held.load(Ordering::Relaxed) + self.pending.lock().len() as u64;
        let dropped = self.dropped.load(Ordering::Relaxed).min(archived);
        let is_full = self.full.load(Ordering::Relaxed);
        let missing = archived.saturating_sub(held).saturating_sub(dropped);
        ArchiveView { archived, missing, dropped, is_full }
    }

    /// The number of jobs that wait in memory to be written. Does not block.
    pub(crate) fn unwritten(&self) -> usize {
        self.pending.lock().len()
    }

    /// The first missing range of numbers above `after` and up to `upto`. Blocks.
    pub(crate) fn missing(
        &self,
        after: u64,
        upto: u64,
        most: u64,
    ) -> io::Result<Option<(u64, u64)>> {
        self.write_pending()?;
        self.with_store(Access::Reads, |store| Ok(store.missing(after, upto, most)))
    }

    /// The local records with numbers in `from..=upto`. Stops once their total size exceeds
    /// `bytes`. Blocks.
    pub(crate) fn read(
        &self,
        from: u64,
        upto: u64,
        bytes: usize,
    ) -> io::Result<Vec<ArchivedRecord>> {
        self.write_unless_full()?;
        self.with_store(Access::Reads, |store| {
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

    /// Marks a missing range as dropped, because no other member has it. This only happens to the
    /// oldest range: stored jobs precede any other. Returns whether it was marked. Blocks.
    pub(crate) fn give_up(&self, from: u64, upto: u64) -> io::Result<bool> {
        self.with_store(Access::Writes, |store| {
            let is_oldest = from == store.dropped + 1;
            if is_oldest {
                store.drop_upto(upto);
            }
            Ok(is_oldest)
        })
    }

    /// Stores records that were fetched from another member. Blocks.
    pub(crate) fn store_fetched(&self, records: &[ArchivedRecord]) -> io::Result<()> {
        self.with_store(Access::Writes, |store| {
            records.iter().try_for_each(|record| store.write(record))?;
            store.limit_to(self.most.load(Ordering::Relaxed));
            Ok(())
        })
    }

    /// At most `most` jobs whose ids are in `from..=to`. Blocks.
    pub(crate) fn find(
        &self,
        from: JobId,
        to: JobId,
        most: usize,
    ) -> io::Result<Vec<ArchivedRecord>> {
        self.write_unless_full()?;
        self.with_store(Access::Reads, |store| {
            let pending = self.pending.lock();
            let in_memory = pending.iter().filter(|(_, job)| (from..=to).contains(&job.id));
            let mut found: Vec<ArchivedRecord> =
                in_memory.map(|(nth, job)| record(*nth, job)).collect();
            drop(pending);
            for number in store.find(from, to, most)? {
                found.extend(store.read(number)?.filter(|it| (from..=to).contains(&it.job)));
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
        self.write_unless_full()?;
        self.with_store(Access::Reads, |store| {
            let pending = self.pending.lock();
            let in_memory = pending.values().rev().filter(|job| job.spec.is_named(name));
            let mut found: Vec<Job> =
                in_memory.filter(|job| accept(job)).take(most).cloned().collect();
            drop(pending);
            for number in store.candidates_named(name)?.into_iter().rev() {
                if found.len() == most {
                    break;
                }
                let Some(mut job) = store.read(number)?.and_then(fetch::read) else { continue };
                if !job.spec.is_named(name) || !accept(&job) {
                    continue;
                }
                share_spec(&mut job, found.last());
                found.push(job);
            }
            Ok(found)
        })
    }

    /// The batch scripts that match. Blocks.
    pub(crate) fn find_scripts(&self, search: &ScriptSearch) -> io::Result<FoundScripts> {
        self.write_unless_full()?;
        self.with_store(Access::Reads, |store| {
            let mut records = store.find_scripts(search)?;
            for (number, job) in self.pending.lock().range(..=search.archived) {
                let entry = ScriptEntry::of(job);
                if search.matches(&entry) {
                    records.insert(entry.number, *number);
                }
            }
            let next = records.keys().nth(search.most.saturating_sub(1)).map(|last| last + 1);
            let mut jobs = BTreeMap::new();
            for (script, number) in records.into_iter().take(search.most) {
                let Some(mut job) = self.read_one(store, number)?.and_then(fetch::read) else {
                    continue;
                };
                share_spec(&mut job, jobs.values().next_back());
                jobs.insert(script, job);
            }
            Ok(FoundScripts { jobs, next })
        })
    }

    /// At most `most` jobs up to number `upto`, the newest first. Stops once their total size
    /// exceeds `bytes`. Blocks.
    pub(crate) fn newest(
        &self,
        upto: u64,
        most: usize,
        bytes: usize,
    ) -> io::Result<Vec<ArchivedRecord>> {
        self.write_unless_full()?;
        self.with_store(Access::Reads, |store| {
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

    /// Runs blocking work on another thread.
    async fn off_thread<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (done, outcome) = oneshot::channel();
        let archive = self.clone();
        let task = Box::new(move || {
            // The receiver is gone if the member is stopping.
            let _ = done.send(work(&archive));
        });
        (self.threads)("archive", task)?;
        outcome.await.map_err(|_| io::Error::other("the work on the archive has panicked"))?
    }
}

/// Each element of an array is stored with a copy of the spec, of up to 128 KiB.
fn share_spec(job: &mut Job, previous: Option<&Job>) {
    if let Some(previous) = previous.filter(|previous| previous.spec == job.spec) {
        job.spec = previous.spec.clone();
    }
}

fn record(number: u64, job: &Job) -> ArchivedRecord {
    ArchivedRecord { number, job: job.id, bytes: job.encode() }
}

#[cfg(test)]
mod tests;
