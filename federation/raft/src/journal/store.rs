//! Buffers a journal's entries, appends them to files, and records which ones it has never
//! received.

use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fabric_quic::atomic_file::{self, DEFAULT_MODE, Flush};
use federation_state::apply::effect::JournalRecord;
use federation_state::state::State;
use parking_lot::Mutex;
use specs::codec::Message;
use specs::unit::Timestamp;
use tokio::sync::oneshot;

use super::segment::{self, EntryHead, Frames};
use crate::snapshot::Threads;

const INDEX_FILE: &str = "index";
/// A file is continued until it has this size.
pub(crate) const SEGMENT_BYTES: u64 = 8 << 20;
/// While the disk is full, the oldest audit entries beyond this size are dropped from memory.
const BUFFER_BYTES_MAX: usize = 64 << 20;

specs::message! {
    /// Consecutive entries, both ends included.
    #[derive(Copy)]
    pub struct EntryRange {
        1 => first: u64,
        2 => last: u64,
    }

    /// The file `index`.
    #[derive(Default)]
    pub struct StoreIndex {
        /// Entries up to this number were deleted for their age, or precede a restore.
        1 => dropped: u64,
        /// Entries up to this number are on the disk, unless they are dropped or wanted.
        2 => stored: u64,
        /// Entries that were never stored here, ascending.
        3 => wanted: Vec<EntryRange>,
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JournalKind {
    Audit,
    Usage,
}

/// The journals of one member.
#[derive(Clone)]
pub struct Journals {
    pub audit: Arc<Journal>,
    pub usage: Arc<Journal>,
}

/// Shared by the state machine, which adds entries, and the tasks that write and read them.
pub struct Journal {
    kind: JournalKind,
    dir: PathBuf,
    threads: Threads,
    buffer: Mutex<Buffer>,
    /// Held during IO.
    files: Mutex<SegmentFiles>,
    status: Mutex<StoreStatus>,
}

#[derive(Default)]
struct Buffer {
    records: VecDeque<JournalRecord>,
    bytes: usize,
}

#[derive(Default)]
struct SegmentFiles {
    index: StoreIndex,
    /// The index as it is on the disk.
    saved: StoreIndex,
    /// The first number of the file that ends with the entry `index.stored`.
    current: Option<u64>,
    unsynced: Vec<u64>,
}

/// A copy of the store's state that is readable during IO.
#[derive(Debug, Clone, Default)]
pub struct StoreStatus {
    pub index: StoreIndex,
    /// Why the last write failed; empty if it did not.
    pub error: String,
}

impl JournalKind {
    /// Its directory within a data directory.
    pub fn name(self) -> &'static str {
        match self {
            Self::Audit => "audit",
            Self::Usage => "usage",
        }
    }

    /// The number of its newest entry in that state.
    pub fn newest(self, state: &State) -> u64 {
        match self {
            Self::Audit => state.access.audit_entries,
            Self::Usage => state.usage.entries,
        }
    }
}

impl Journals {
    pub(crate) fn open(data_dir: &Path, threads: Threads) -> Self {
        Self {
            audit: Journal::open(data_dir, JournalKind::Audit, threads.clone()),
            usage: Journal::open(data_dir, JournalKind::Usage, threads),
        }
    }

    /// Makes both durable. A failure of the audit log only shows in its status. After one of the
    /// usage journal, the site's log has to keep the entries.
    pub fn sync(&self) -> io::Result<()> {
        self.audit.sync();
        self.usage.try_sync()
    }
}

impl StoreIndex {
    pub fn missing(&self) -> u64 {
        self.wanted.iter().map(|range| range.last - range.first + 1).sum()
    }

    /// Marks the entries after the last stored one, up to `last`, as wanted.
    fn skip_to(&mut self, last: u64) {
        if last > self.stored {
            self.wanted.push(EntryRange { first: self.stored + 1, last });
            self.stored = last;
        }
    }

    fn unwant(&mut self, done: EntryRange) {
        let mut wanted = Vec::new();
        for range in &self.wanted {
            let below = EntryRange { last: range.last.min(done.first.saturating_sub(1)), ..*range };
            let above = EntryRange { first: range.first.max(done.last + 1), ..*range };
            wanted.extend([below, above].into_iter().filter(|it| it.first <= it.last));
        }
        self.wanted = wanted;
    }
}

impl Journal {
    /// Opens the store of a data directory. Nothing is created until there is an entry.
    pub fn open(data_dir: &Path, kind: JournalKind, threads: Threads) -> Arc<Self> {
        let dir = data_dir.join(kind.name());
        let bytes = fs::read(dir.join(INDEX_FILE)).unwrap_or_default();
        let index = StoreIndex::decode(&bytes).unwrap_or_default();
        let mut files = SegmentFiles { saved: index.clone(), index, ..SegmentFiles::default() };
        let recovered = files.recover(&dir);
        let store = Self {
            kind,
            dir,
            threads,
            buffer: Mutex::default(),
            files: files.into(),
            status: Mutex::default(),
        };
        store.publish(&store.files.lock(), recovered.as_ref().err());
        Arc::new(store)
    }

    pub fn kind(&self) -> JournalKind {
        self.kind
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub fn status(&self) -> StoreStatus {
        self.status.lock().clone()
    }

    /// Takes entries without any IO.
    pub fn add(&self, records: &mut Vec<JournalRecord>) {
        let mut buffer = self.buffer.lock();
        buffer.bytes += records.iter().map(|record| record.bytes.len()).sum::<usize>();
        buffer.records.extend(records.drain(..));
        while buffer.bytes > BUFFER_BYTES_MAX
            && self.kind == JournalKind::Audit
            && let Some(oldest) = buffer.records.pop_front()
        {
            buffer.bytes -= oldest.bytes.len();
        }
    }

    /// Writes the buffered entries. `applied` is the number of an entry that the state has reached:
    /// earlier entries that never arrived here are wanted from then on.
    pub fn flush(&self, applied: u64) {
        // The status has the error.
        let _ = self.try_flush(applied);
    }

    fn try_flush(&self, applied: u64) -> io::Result<()> {
        let mut files = self.files.lock();
        let mut taken = std::mem::take(&mut *self.buffer.lock());
        let written = files.append(&self.dir, &mut taken.records);
        if written.is_err() {
            let mut buffer = self.buffer.lock();
            taken.records.append(&mut buffer.records);
            taken.bytes = taken.records.iter().map(|record| record.bytes.len()).sum();
            *buffer = taken;
        } else if applied > files.index.stored {
            files.index.skip_to(applied);
            files.current = None;
        }
        self.publish(&files, written.as_ref().err());
        written
    }

    /// Writes the buffered entries and makes them durable, so that the site's log need not keep
    /// them.
    pub fn sync(&self) {
        // The status has the error.
        let _ = self.try_sync();
    }

    fn try_sync(&self) -> io::Result<()> {
        let written = self.try_flush(0);
        let mut files = self.files.lock();
        files.sync(&self.dir).inspect_err(|error| self.publish(&files, Some(error)))?;
        written
    }

    /// True if [`Journal::flush`] has work to do.
    pub fn is_behind(&self, applied: u64) -> bool {
        !self.buffer.lock().records.is_empty() || self.status.lock().index.stored < applied
    }

    /// Stores the leading frames of `bytes` that are wanted and consecutive. Returns their number.
    pub fn fill(&self, bytes: &[u8]) -> io::Result<u64> {
        let mut files = self.files.lock();
        let mut frames = Frames::<EntryHead>::of(bytes);
        let Some(mut last) = frames.next().filter(|it| !it.follows_damage) else { return Ok(0) };
        let first = last.entry.number;
        let wanted = files.index.wanted.iter().find(|it| (it.first..=it.last).contains(&first));
        let Some(wanted) = wanted.copied() else { return Ok(0) };
        let mut length = last.bytes.len();
        for frame in frames {
            let is_next = !frame.follows_damage && frame.entry.previous.0 == last.hash;
            if !is_next || frame.entry.number > wanted.last {
                break;
            }
            length += frame.bytes.len();
            last = frame;
        }
        replace(&self.dir, &segment::path(&self.dir, first), &bytes[..length])?;
        files.index.unwant(EntryRange { first, last: last.entry.number });
        let synced = files.sync(&self.dir);
        self.publish(&files, synced.as_ref().err());
        Ok(last.entry.number - first + 1)
    }

    /// Stops wanting the entries up to `last`, which no controller retains.
    pub fn give_up(&self, last: u64) {
        let mut files = self.files.lock();
        let index = &mut files.index;
        let Some(oldest) = index.wanted.first().filter(|it| it.first == index.dropped + 1) else {
            return;
        };
        index.dropped = index.dropped.max(last.min(oldest.last));
        index.unwant(EntryRange { first: 0, last: index.dropped });
        self.publish(&files, None);
    }

    /// Stops wanting numbers that a restore has skipped.
    pub fn skip(&self, range: EntryRange) {
        let mut files = self.files.lock();
        files.index.unwant(range);
        self.publish(&files, None);
    }

    /// Deletes the oldest files whose entries all precede `before`. The newest file is closed for
    /// that purpose once it has such an entry, and is deleted only when a newer one exists.
    pub fn drop_older(&self, before: Timestamp) -> io::Result<()> {
        let mut files = self.files.lock();
        let firsts = segment::list(&self.dir)?;
        for (nth, first) in firsts.iter().enumerate() {
            let bytes = segment::read(&self.dir, *first)?;
            let times = Frames::<EntryHead>::of(&bytes).map(|frame| frame.entry.at);
            let old: Vec<bool> = times.map(|at| at < before).collect();
            if files.current == Some(*first) && old.contains(&true) {
                files.current = None;
            }
            let Some(next) = firsts.get(nth + 1).filter(|_| !old.contains(&false)) else { break };
            files.index.dropped = files.index.dropped.max(next - 1);
            files.index.unwant(EntryRange { first: 0, last: next - 1 });
            files.sync(&self.dir)?;
            fs::remove_file(segment::path(&self.dir, *first))?;
            self.publish(&files, None);
        }
        Ok(())
    }

    fn publish(&self, files: &SegmentFiles, error: Option<&io::Error>) {
        let error = error.map(|it| format!("cannot write {}: {it}", self.dir.display()));
        let error = error.unwrap_or_default();
        let mut status = self.status.lock();
        if !error.is_empty() && status.error.is_empty() {
            tracing::warn!(
                error,
                "cannot write a journal; new entries are kept in memory until they can be written"
            );
        }
        *status = StoreStatus { index: files.index.clone(), error };
    }

    /// Runs blocking work on a thread of its own.
    pub async fn off_thread<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (done, outcome) = oneshot::channel();
        let store = self.clone();
        let task = Box::new(move || {
            // The receiver is gone if the request was cancelled.
            let _ = done.send(work(&store));
        });
        (self.threads)(self.kind.name(), task)?;
        outcome.await.map_err(|_| io::Error::other("the work on the journal has panicked"))?
    }
}

impl SegmentFiles {
    /// Finds the entries that were written after the index was last saved, and removes a torn frame
    /// after them. The site's log still has the entries that follow.
    fn recover(&mut self, dir: &Path) -> io::Result<()> {
        for first in segment::list_from(dir, self.index.stored)? {
            let bytes = segment::read(dir, first)?;
            let mut frames = Frames::<EntryHead>::of(&bytes);
            let mut last = first.saturating_sub(1);
            for frame in frames.by_ref() {
                last = frame.entry.number;
                self.index.skip_to(last.saturating_sub(1));
                self.index.stored = self.index.stored.max(last);
            }
            self.current = (last == self.index.stored).then_some(first);
            if last >= self.saved.stored && frames.offset() < bytes.len() {
                let file = OpenOptions::new().write(true).open(segment::path(dir, first))?;
                file.set_len(frames.offset() as u64)?;
            }
            self.unsynced.push(first);
        }
        Ok(())
    }

    /// Writes records and removes them from the queue. A replay of the site's log repeats records
    /// that are stored already.
    fn append(&mut self, dir: &Path, records: &mut VecDeque<JournalRecord>) -> io::Result<()> {
        records.retain(|record| record.number > self.index.stored);
        while let Some(first) = records.front().map(|record| record.number) {
            if first > self.index.stored + 1 {
                self.index.skip_to(first - 1);
                self.current = None;
            }
            let mut bytes = Vec::new();
            let mut count = 0;
            for (record, number) in records.iter().zip(first..) {
                if record.number != number || bytes.len() as u64 >= SEGMENT_BYTES {
                    break;
                }
                segment::put_frame(&record.bytes, &record.hash, &mut bytes);
                count += 1;
            }
            self.write(dir, first, &bytes)?;
            self.index.stored += count as u64;
            records.drain(..count);
        }
        Ok(())
    }

    fn write(&mut self, dir: &Path, first: u64, bytes: &[u8]) -> io::Result<()> {
        fs::create_dir_all(dir)?;
        let name = *self.current.get_or_insert(first);
        let mut file =
            OpenOptions::new().create(true).append(true).open(segment::path(dir, name))?;
        let length = file.metadata()?.len();
        if let Err(error) = file.write_all(bytes) {
            // The same frames are written again, and must not follow a partial one.
            let _ = file.set_len(length);
            return Err(error);
        }
        if !self.unsynced.contains(&name) {
            self.unsynced.push(name);
        }
        if length + bytes.len() as u64 >= SEGMENT_BYTES {
            self.current = None;
        }
        Ok(())
    }

    fn sync(&mut self, dir: &Path) -> io::Result<()> {
        for first in &self.unsynced {
            // A deleted file is a finding of `audit verify`.
            if let Ok(file) = File::open(segment::path(dir, *first)) {
                file.sync_data()?;
            }
        }
        self.unsynced.clear();
        if self.index != self.saved {
            save_index(dir, &self.index)?;
            self.saved = self.index.clone();
        }
        Ok(())
    }
}

pub(crate) fn save_index(dir: &Path, index: &StoreIndex) -> io::Result<()> {
    replace(dir, &dir.join(INDEX_FILE), &index.encode())
}

/// Replaces a file in `dir` atomically and durably.
fn replace(dir: &Path, path: &Path, bytes: &[u8]) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    atomic_file::replace(path, &dir.join("draft"), DEFAULT_MODE, Flush::All, bytes)
}
