//! What a restored site still has to recover. All of it is absent below `ClusterVersion::COPIES`.

use alloc::vec::Vec;

use specs::id::{Epoch, JobId, NodeId, Revision, SiteId};
use specs::unit::Timestamp;
use specs::usage::{BilledAttempt, TimeSpan, UsageRecord};

specs::enumeration! {
    /// What a site fetches next from a peer.
    pub enum FetchStage {
        1 => Unsettled = "unsettled",
        2 => Batches = "batches",
        3 => Complete = "complete",
        /// The peer cannot supply all batches at present. Nothing waits for them.
        4 => Deferred = "deferred",
    }
}

specs::message! {
    /// The site's last restore, or its last recovery from a rollback.
    #[derive(Copy)]
    pub struct LastRestore {
        1 => at: Timestamp,
        2 => revision: Revision,
        /// The highest id in the backup. Ids begin with the time of the submission.
        3 => newest_job: Option<JobId>,
        /// Nodes and hosts may still deliver the results of unknown attempts.
        4 => accepts_results: bool,
    }

    /// The signed batches that a peer may have, and this site may lack.
    #[derive(Copy)]
    pub struct BatchGap {
        /// None of them has an earlier record.
        1 => since: Timestamp,
        /// Reports from `since` up to this time are incomplete.
        2 => until: Timestamp,
        3 => stage: FetchStage,
        /// Rises with each `RecoverUsage`.
        4 => step: u64,
        /// The first batch that this site has settled as a host since. The reports and orders
        /// deliver it and all later ones.
        5 => first_lent: Option<u64>,
        /// The same as a home.
        6 => first_borrowed: Option<u64>,
        /// The backup's last batch as a host. It and all earlier ones are counted.
        7 => last_lent: u64,
        /// The same as a home.
        8 => last_borrowed: u64,
        /// The backup's last entry of the journal.
        9 => last_entry: u64,
    }

    /// One day of an attempt at this site.
    #[derive(PartialOrd, Ord)]
    pub struct AttemptDay {
        1 => home: SiteId,
        2 => job: JobId,
        3 => epoch: Epoch,
        4 => day: Timestamp,
    }

    /// The senders of a result whose attempt the site does not know.
    #[derive(Default)]
    pub struct RecoveredFolder {
        1 => senders: Vec<ResultSender>,
    }

    pub struct ResultSender {
        1 => epoch: Epoch,
        2 => node: NodeId,
    }
}

impl AttemptDay {
    pub(crate) fn new(attempt: &BilledAttempt, day: Timestamp) -> Self {
        Self { home: attempt.home.clone(), job: attempt.job, epoch: attempt.epoch, day }
    }

    pub(crate) fn of(record: &UsageRecord) -> Self {
        Self::new(&record.attempt, TimeSpan::day_of(record.period.start).start)
    }
}
