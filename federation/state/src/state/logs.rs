//! Which output of tasks the stores have. Absent below `ClusterVersion::COPIES`.

use alloc::vec::Vec;
use core::ops::RangeInclusive;

use specs::id::{AccountId, Epoch, JobId, NodeId, SiteId};
use specs::job::files::Digest;
use specs::unit::Timestamp;
use specs::wire::output::{LogRange, LogSegment};

specs::message! {
    /// One node of one attempt.
    #[derive(Copy, PartialOrd, Ord)]
    pub struct LogKey {
        1 => job: JobId,
        2 => epoch: Epoch,
        3 => rank: u32,
    }

    /// The record outlives an archived job while a store has one of its segments.
    pub struct NodeLog {
        1 => account: AccountId,
        2 => host: SiteId,
        3 => node: NodeId,
        /// Ordered by position. A segment without a folder is lost; an evicted one is not listed.
        4 => segments: Vec<StoredSegment>,
        /// The last accepted range of each stream, ordered by stream.
        5 => last_ranges: Vec<LogRange>,
        6 => written_at: Timestamp,
    }

    pub struct StoredSegment {
        1 => digest: Digest,
        2 => segment: LogSegment,
    }
}

impl LogKey {
    pub(crate) fn all_of(job: JobId) -> RangeInclusive<Self> {
        Self { job, epoch: Epoch(0), rank: 0 }..=Self {
            job,
            epoch: Epoch(u32::MAX),
            rank: u32::MAX,
        }
    }
}
