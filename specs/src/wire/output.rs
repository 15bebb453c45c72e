//! How the output of tasks reaches the job's home: its tail through controllers, and segments of a
//! longer log through stores. See `specs/decisions/files.md`.

use alloc::string::String;
use alloc::vec::Vec;

use crate::codec::Blob;
use crate::id::{AccountId, Epoch, JobId, NodeId, SiteId};
use crate::job::TASKS_PER_NODE_MAX;
use crate::job::files::Folder;
use crate::unit::Millis;
use crate::wire::agent::{LogChunk, LogStream};
use crate::wire::parts::StoreAddress;

/// Most bytes of a job's output in stores, over all tasks and attempts.
pub const LOG_BYTES_MAX: u64 = 1 << 30;
pub const SEGMENT_BYTES_MAX: u64 = 16 << 20;
/// Most bytes of one stream of one task.
pub const PIECE_BYTES_MAX: usize = 1 << 20;
/// Most bytes of all tasks of a job, stdout and stderr together: of a large gang each task keeps less.
pub const JOB_BYTES_MAX: usize = 256 << 20;
/// Most bytes of one message's pieces.
pub const MESSAGE_BYTES_MAX: usize = 2 << 20;

crate::message! {
    /// The end of one stream of one task.
    pub struct OutputPiece {
        /// Local rank of the task.
        1 => task: u32,
        2 => stream: LogStream,
        /// The offset of the piece in the stream.
        3 => offset: u64,
        4 => data: Blob,
    }

    /// The retained output of an attempt on one node, or a part of it.
    pub struct OutputTail {
        1 => job: JobId,
        2 => epoch: Epoch,
        3 => node: NodeId,
        /// The ends of streams that have ended.
        4 => pieces: Vec<OutputPiece>,
        /// The new output of running tasks. Controllers of earlier releases ignore it.
        320 => additions: Vec<OutputPiece>,
        /// The home sets it to the job's [`tail_bytes`] for its controllers.
        321 => tail_bytes: u64,
        /// The home sets it if `pieces` has the node's last stream.
        322 => is_last: bool,
    }

    /// The output that an agent sends to its site, for a job of any home.
    pub struct NodeOutput {
        1 => home: SiteId,
        2 => tail: OutputTail,
    }

    /// Asks another controller for the names of its tail files, in order.
    pub struct TailListQuery {
        1 => after: String,
    }

    /// Empty after the last page.
    pub struct TailNames {
        1 => names: Vec<String>,
    }

    pub struct TailFetch {
        1 => name: String,
        /// A [`stream_index`].
        2 => first_stream: u32,
    }

    /// Some streams of a tail file.
    pub struct TailPage {
        1 => tail: OutputTail,
        /// The time since the file was written.
        2 => age: Millis,
        3 => next_stream: Option<u32>,
    }

    /// Consecutive bytes of one stream.
    #[derive(Copy)]
    pub struct LogRange {
        /// A [`stream_index`].
        1 => stream: u32,
        2 => offset: u64,
        3 => bytes: u64,
    }

    /// What the tasks of one node wrote in some period. Its folder has the ranges in one file.
    pub struct LogSegment {
        /// The bytes that these tasks wrote before it.
        1 => position: u64,
        /// Ordered by stream.
        2 => ranges: Vec<LogRange>,
    }

    /// Asks a home what its stores have of the output of one node and attempt.
    pub struct LogStatusQuery {
        1 => home: SiteId,
        2 => job: JobId,
        3 => epoch: Epoch,
        4 => node: NodeId,
    }

    pub struct LogStatus {
        1 => account: AccountId,
        2 => rank: u32,
        /// The last range of each stream that the home has accepted.
        3 => last_ranges: Vec<LogRange>,
        /// Segments that the node should send again.
        4 => lost: Vec<LogSegment>,
        /// A segment still lacks its second copy.
        5 => awaits_copies: bool,
        /// The stores of the node's site that are up.
        6 => stores: Vec<StoreAddress>,
    }

    /// Output that a reader fetches from a store.
    pub struct StoredOutput {
        1 => folder: Folder,
        /// The offset in the folder's content.
        2 => start: u64,
        3 => bytes: u64,
        /// The stores that have the folder.
        4 => stores: Vec<StoreAddress>,
    }

    /// Answers `job.logs`. Clients of earlier releases read it as a [`LogChunk`].
    pub struct LogAnswer {
        1 => offset: u64,
        2 => data: Blob,
        3 => end: bool,
        /// Where the output from `offset` on is. `data` is empty then.
        320 => stored: Option<StoredOutput>,
        /// Why later output may be missing; usually empty.
        321 => note: String,
    }
}

/// The index of a stream among all streams of an attempt on one node.
#[must_use]
pub fn stream_index(task: u32, stream: LogStream) -> u32 {
    task.min(TASKS_PER_NODE_MAX) * 2 + u32::from(stream == LogStream::Stderr)
}

/// How much of the end of each stream the home's controllers keep.
#[must_use]
pub fn tail_bytes(nodes: u32, tasks_per_node: u32) -> u64 {
    let tasks = u64::from(nodes.max(1)) * u64::from(tasks_per_node.max(1));
    (JOB_BYTES_MAX as u64 / 2 / tasks).min(PIECE_BYTES_MAX as u64)
}

impl OutputPiece {
    #[must_use]
    pub fn end(&self) -> u64 {
        self.offset.saturating_add(self.data.0.len() as u64)
    }

    #[must_use]
    pub fn stream_index(&self) -> u32 {
        stream_index(self.task, self.stream)
    }
}

impl OutputTail {
    #[must_use]
    pub fn empty(job: JobId, epoch: Epoch, node: NodeId) -> Self {
        Self {
            job,
            epoch,
            node,
            pieces: Vec::new(),
            additions: Vec::new(),
            tail_bytes: 0,
            is_last: false,
        }
    }
}

impl LogRange {
    #[must_use]
    pub fn end(&self) -> u64 {
        self.offset.saturating_add(self.bytes)
    }
}

impl LogSegment {
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.ranges.iter().map(|range| range.bytes).fold(0, u64::saturating_add)
    }

    #[must_use]
    pub fn range_of(&self, stream: u32) -> Option<&LogRange> {
        self.ranges.get(self.ranges.binary_search_by_key(&stream, |range| range.stream).ok()?)
    }

    /// True if it has every byte of `other`.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        other.ranges.iter().all(|inner| {
            let outer = self.range_of(inner.stream);
            outer.is_some_and(|outer| outer.offset <= inner.offset && inner.end() <= outer.end())
        })
    }

    pub(super) fn describes(&self, folder: &Folder) -> bool {
        self.bytes() == folder.bytes
            && (1..=SEGMENT_BYTES_MAX).contains(&folder.bytes)
            && self.ranges.is_sorted_by(|first, second| first.stream < second.stream)
            && self.ranges.iter().all(|it| it.bytes > 0 && it.stream < 2 * TASKS_PER_NODE_MAX)
    }
}

impl From<LogChunk> for LogAnswer {
    fn from(LogChunk { offset, data, end }: LogChunk) -> Self {
        Self { offset, data, end, stored: None, note: String::new() }
    }
}
