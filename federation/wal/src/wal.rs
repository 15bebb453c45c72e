//! The public interface of the log: open, append, release, close.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::disk::Disk;
use crate::format::Seq;
use crate::queue::{Append, NotQueued, Queue, Work};
use crate::recover::{RecoverError, Rules};
use crate::writer::{DiskError, Writer, batch_room, record_bytes};

/// Size of a segment file, bytes.
pub const SEGMENT_BYTES: usize = 64 << 20;

/// The smallest segment that is accepted, bytes.
pub const MIN_SEGMENT_BYTES: usize = 4 << 10;

/// The largest segment that is accepted, bytes: lengths in it must fit 32 bits.
pub const MAX_SEGMENT_BYTES: usize = 1 << 30;

/// Records gathered into one write, bytes.
pub const BATCH_BYTES: usize = 4 << 20;

/// The largest record, bytes, if the segment is not smaller still.
pub const MAX_RECORD_BYTES: usize = 16 << 20;

/// How long the log is idle before a seal attests its last batch.
pub const IDLE_SEAL: Duration = Duration::from_secs(1);

/// The completion callback of a record. It receives the record's number or the error, and the
/// record itself. It runs on the writer thread, in the order of the records, and so must be short.
/// It must not call [`Wal::append`], which may wait for that thread.
pub type Done = Box<dyn FnOnce(Result<Seq, WriteError>, Vec<u8>) + Send>;

/// When a record is to be written, and whether it is to be durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// At once, and durable before the callback runs.
    Sync,
    /// At once. It becomes durable with the next synced record or the next seal.
    Write,
    /// With the next record of another durability, or when the log has been idle for
    /// [`Config::idle_seal`]. It costs no write of its own while other records arrive.
    Ride,
}

/// A record that did not fit in the queue, and its callback.
pub type NoRoom = (Vec<u8>, Done);

/// A source of random 32-bit numbers. They must not be predictable: with a segment's salt, a batch
/// could be forged inside a record.
pub type Salts = Box<dyn FnMut() -> u32 + Send>;

/// The body of one of the log's threads.
pub type Task = Box<dyn FnOnce() + Send>;

/// Starts a thread of the given name that runs the task to its end.
pub type Spawn = Box<dyn Fn(&str, Task) -> io::Result<()> + Send>;

/// Called once, on the writer thread, after the log has failed and all callbacks have run. A
/// production owner logs the text and aborts the process; the next start recovers.
pub type OnFatal = Box<dyn Fn(&str) + Send>;

/// A monotonic clock: the time since some fixed moment.
pub type Clock = Box<dyn Fn() -> Duration + Send + Sync>;

/// Why the owner refuses a record that it wrote once.
pub type Refusal = Box<dyn std::error::Error + Send + Sync>;

/// The external dependencies of the log.
pub struct Environment {
    /// The directory, for this log alone.
    pub disk: Arc<dyn Disk>,
    /// Randomness.
    pub salts: Salts,
    /// Threads.
    pub spawn: Spawn,
    /// For [`Wal::stalled_for`].
    pub clock: Clock,
    /// Called when the disk has failed.
    pub on_fatal: OnFatal,
}

/// Sizes and times. A change applies from the next segment on.
#[derive(Clone, Debug)]
pub struct Config {
    /// Size of a segment file, bytes; within [`MIN_SEGMENT_BYTES`] and [`MAX_SEGMENT_BYTES`].
    pub segment_bytes: usize,
    /// Records gathered into one write, bytes.
    pub batch_bytes: usize,
    /// How long the log is idle before a seal attests its last batch.
    pub idle_seal: Duration,
}

impl Default for Config {
    fn default() -> Config {
        Config { segment_bytes: SEGMENT_BYTES, batch_bytes: BATCH_BYTES, idle_seal: IDLE_SEAL }
    }
}

impl Config {
    /// The largest record that [`Wal::append`] takes, bytes.
    #[must_use]
    pub fn max_record_bytes(&self) -> usize {
        batch_room(self.segment_bytes).saturating_sub(record_bytes(0)).min(MAX_RECORD_BYTES)
    }
}

/// The state of the log when it was opened. All of it is durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The number that the next record will get. If there were no records and this is not 1, all
    /// were released.
    pub next_seq: Seq,
    /// Bytes that were never acknowledged were truncated. After an unclean stop they may also have
    /// been a corrupt last batch, so a member of a group should not vote before it has caught up.
    pub truncated_tail: bool,
}

/// Why a log did not open.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// A number in the configuration is out of its bounds.
    #[error(
        "segment size {segment_bytes} is not within {MIN_SEGMENT_BYTES} and {MAX_SEGMENT_BYTES}"
    )]
    SegmentSize {
        /// The configured size, in bytes.
        segment_bytes: usize,
    },
    /// Another process has it open.
    #[error("the log is in use")]
    InUse(#[source] io::Error),
    /// There is no room for the first segment.
    #[error("no space left for a segment of the log")]
    DiskFull,
    /// The disk failed.
    #[error("cannot {doing} of the log")]
    Disk {
        /// The attempted operation.
        doing: &'static str,
        /// The error of the disk.
        source: io::Error,
    },
    /// Acknowledged records cannot be read.
    #[error(transparent)]
    Recover(#[from] RecoverError),
    /// The owner has rejected a record. Nothing has been changed on disk.
    #[error("record {seq} of the log makes no sense")]
    Refused {
        /// Its number.
        seq: Seq,
        /// Why.
        source: Refusal,
    },
    /// The thread did not start.
    #[error("cannot start the writer thread")]
    Spawn(#[source] io::Error),
}

/// Why a record was not written.
#[derive(Clone, Debug, thiserror::Error)]
pub enum WriteError {
    /// There is no room for the next segment. The record was not written, nor will any other be
    /// until [`Wal::resume`] finds room.
    #[error("no space left for the next segment of the log")]
    DiskFull,
    /// The record is too large. It alone was not written.
    #[error("a record of {bytes} bytes exceeds the limit of {limit}")]
    TooLarge {
        /// Its size.
        bytes: usize,
        /// [`Config::max_record_bytes`].
        limit: usize,
    },
    /// The disk failed. The record may or may not be there at the next start.
    #[error("cannot {doing} of the log")]
    Failed {
        /// The attempted operation.
        doing: &'static str,
        /// The error of the disk.
        source: Arc<io::Error>,
    },
    /// A callback has panicked, and with it the writer. The record may or may not be there.
    #[error("the writer of the log has panicked")]
    Panicked,
    /// The log is closed.
    #[error("the log is closed")]
    Closed,
}

/// A log open for writing. Dropping it closes it.
pub struct Wal {
    queue: Arc<Queue>,
    timer: Arc<DiskTimer>,
}

impl Wal {
    /// Opens the log in a directory, or begins one if there are no segments, and starts its writer.
    ///
    /// `visit` receives all records of all segments, in order and without gaps, with one segment in
    /// memory at a time. The first may be older than the last release, because only whole segments
    /// are deleted. The records are durable once this returns, and must be discarded if it fails.
    ///
    /// # Errors
    /// [`OpenError`]; then no record was changed.
    pub fn open(
        environment: Environment,
        config: Config,
        mut visit: impl FnMut(Seq, &[u8]) -> Result<(), Refusal>,
    ) -> Result<(Wal, Recovered), OpenError> {
        let Environment { disk, salts, spawn, clock, on_fatal } = environment;
        let segment_bytes = config.segment_bytes;
        if !(MIN_SEGMENT_BYTES..=MAX_SEGMENT_BYTES).contains(&segment_bytes) {
            return Err(OpenError::SegmentSize { segment_bytes });
        }
        let (writer, recovered) = Writer::open(disk, salts, &config, Rules::Sound, &mut visit)?;
        let queue = Arc::new(Queue::default());
        let timer = Arc::new(DiskTimer { clock, busy_since: AtomicU64::new(IDLE) });
        let preparer = Arc::clone(writer.preparer());
        let writer_queue = Arc::clone(&queue);
        spawn("wal-preparer", Box::new(move || preparer.run(|| writer_queue.check())))
            .map_err(OpenError::Spawn)?;
        let guard = WriterGuard(Arc::clone(&queue));
        let watched = Arc::clone(&timer);
        let runner =
            Runner { writer, config, timer: watched, on_fatal, waiting: Vec::new(), guard };
        spawn("wal-writer", Box::new(move || runner.run())).map_err(OpenError::Spawn)?;
        Ok((Wal { queue, timer }, recovered))
    }

    /// Queues a record. `done` receives its number once it is written. It is durable by then if any
    /// record of its batch has [`Durability::Sync`].
    ///
    /// Waits while the queue holds [`crate::QUEUE_RECORDS`] or [`crate::QUEUE_BYTES`];
    /// [`Wal::try_append`] does not wait. If the log has ended, `done` receives the error at once,
    /// on the caller's thread.
    pub fn append(&self, record: Vec<u8>, durability: Durability, done: Done) {
        if let Err((append, error)) = self.queue.push(Append { record, durability, done }) {
            (append.done)(Err(error), append.record);
        }
    }

    /// As [`Wal::append`], but never waits.
    ///
    /// # Errors
    /// Returns the record if the queue is full; [`Wal::when_room`] signals when to retry. Until
    /// then the caller must not queue a record that has to follow it.
    pub fn try_append(
        &self,
        record: Vec<u8>,
        durability: Durability,
        done: Done,
    ) -> Result<(), NoRoom> {
        match self.queue.try_push(Append { record, durability, done }) {
            Ok(()) => Ok(()),
            Err(NotQueued::NoRoom(append)) => Err((append.record, append.done)),
            Err(NotQueued::Ended(append, error)) => {
                (append.done)(Err(error), append.record);
                Ok(())
            }
        }
    }

    /// Calls `hook` once: when the queue has room again, or the log has ended. It runs at once on
    /// this thread or later on the writer's, and must be short.
    pub fn when_room(&self, hook: Box<dyn FnOnce() + Send>) {
        self.queue.when_room(hook);
    }

    /// Declares that records up to and including `upto` are no longer needed. Whole segments of
    /// such records are removed soon; the newest one stays.
    pub fn release(&self, upto: Seq) {
        self.queue.release(upto);
    }

    /// True if the disk is full: every append is then refused with [`WriteError::DiskFull`].
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.queue.is_full()
    }

    /// The duration of the disk operation in progress; `None` while the disk is idle. The owner's
    /// watchdog decides how long is too long.
    #[must_use]
    pub fn stalled_for(&self) -> Option<Duration> {
        self.timer.busy_for()
    }

    /// Retries after a full disk; [`Wal::is_full`] shows the result.
    ///
    /// A full log does not resume by itself: a record that is queued behind a refused one would be
    /// written without it. Call this after every refusal has been handled. Records that were queued
    /// before the call are refused, and later ones are written.
    pub fn resume(&self) {
        self.queue.resume();
    }

    /// Writes what is queued, seals the log, and waits until its writer has ended. Appends from
    /// other threads are refused from here on.
    ///
    /// # Errors
    /// [`WriteError::Failed`] or [`WriteError::Panicked`] if the log has ended so, before or in
    /// this.
    pub fn close(self) -> Result<(), WriteError> {
        self.queue.close()
    }
}

impl Drop for Wal {
    fn drop(&mut self) {
        // `on_fatal` has already reported any failure.
        let _ = self.queue.close();
    }
}

/// Times the disk operation in progress.
struct DiskTimer {
    clock: Clock,
    /// The start of the operation, in nanoseconds; [`IDLE`] if there is none.
    busy_since: AtomicU64,
}

const IDLE: u64 = u64::MAX;

impl DiskTimer {
    fn busy_for(&self) -> Option<Duration> {
        // The clock is read second, so that it is not before the start.
        let since = self.busy_since.load(Ordering::Acquire);
        (since != IDLE).then(|| (self.clock)().saturating_sub(Duration::from_nanos(since)))
    }

    /// Runs a disk operation, and records its start.
    fn time<T>(&self, work: impl FnOnce() -> T) -> T {
        let now = u64::try_from((self.clock)().as_nanos()).unwrap_or(IDLE - 1);
        self.busy_since.store(now, Ordering::Release);
        let result = work();
        self.busy_since.store(IDLE, Ordering::Release);
        result
    }
}

struct Runner {
    writer: Writer,
    config: Config,
    timer: Arc<DiskTimer>,
    on_fatal: OnFatal,
    /// The callers that wait for the batch that failed.
    waiting: Vec<Append>,
    /// The last field, so it is dropped last: the directory is unlocked before `close` returns.
    guard: WriterGuard,
}

impl Runner {
    fn run(mut self) {
        self.queue().writer_is_here();
        let batch_bytes = self.config.batch_bytes.min(batch_room(self.config.segment_bytes));
        loop {
            let needs_seal = self.writer.needs_seal();
            let work = self.queue().take(batch_bytes, self.config.idle_seal, needs_seal);
            let is_last = matches!(work, Work::Close);
            let result = match work {
                Work::Write(batch) => self.write(batch),
                Work::Resume => self.resume(),
                Work::Check => self.writer.preparer().check(),
                Work::Release(upto) => self.timer.time(|| self.writer.release(upto)),
                Work::Idle | Work::Close => self.timer.time(|| self.writer.seal()),
            };
            match result {
                // The affected appends have already received `DiskFull`.
                Ok(()) | Err(DiskError::Full) if !is_last => {}
                Ok(()) | Err(DiskError::Full) => return,
                Err(DiskError::Fatal { doing, source }) => return self.fail(doing, source),
            }
        }
    }

    fn write(&mut self, batch: Vec<Append>) -> Result<(), DiskError> {
        let limit = self.config.max_record_bytes();
        let fitting = batch.iter().filter(|append| append.record.len() <= limit);
        let sync = fitting.clone().any(|append| append.durability == Durability::Sync);
        let result = if self.queue().is_full() {
            Err(DiskError::Full)
        } else {
            let payloads = fitting.map(|append| append.record.as_slice());
            self.timer.time(|| self.writer.write(payloads, sync))
        };
        match result {
            Ok(mut seq) => {
                for Append { record, done, .. } in batch {
                    let bytes = record.len();
                    if bytes <= limit {
                        done(Ok(seq), record);
                        seq += 1;
                    } else {
                        done(Err(WriteError::TooLarge { bytes, limit }), record);
                    }
                }
                Ok(())
            }
            Err(DiskError::Full) => {
                if !self.queue().is_full() {
                    self.queue().set_full(true);
                    tracing::error!(
                        "no space left for the next segment of the log; the log is read-only until \
                         disk space is freed"
                    );
                }
                for Append { record, done, .. } in batch {
                    done(Err(WriteError::DiskFull), record);
                }
                Ok(())
            }
            Err(error @ DiskError::Fatal { .. }) => {
                self.waiting = batch;
                Err(error)
            }
        }
    }

    fn resume(&mut self) -> Result<(), DiskError> {
        self.timer.time(|| self.writer.preparer().finish())?;
        if self.queue().is_full() {
            self.queue().set_full(false);
            tracing::info!("there is room for the log again: it takes records");
        }
        Ok(())
    }

    fn queue(&self) -> &Queue {
        &self.guard.0
    }

    /// Fails every waiting append, then calls `on_fatal`. Nothing is retried.
    fn fail(&mut self, doing: &'static str, source: io::Error) {
        let message = format!("cannot {doing} of the log: {source}");
        let error = WriteError::Failed { doing, source: Arc::new(source) };
        let queued = self.queue().fail(error.clone());
        for Append { record, done, .. } in self.waiting.drain(..).chain(queued) {
            done(Err(error.clone()), record);
        }
        (self.on_fatal)(&message);
    }
}

/// Notifies the queue that the writer has ended, even by a panic or because it was never run.
struct WriterGuard(Arc<Queue>);

impl Drop for WriterGuard {
    fn drop(&mut self) {
        self.0.writer_is_gone(std::thread::panicking());
    }
}
