//! Decides which ended jobs are moved from the state to the archive, and when.

use alloc::vec::Vec;
use core::ops::Bound;

use federation_state::apply::archive::{is_over, may_leave};
use federation_state::command::ArchiveJobs;
use federation_state::rules::files::notebooks::has_notebook_save;
use federation_state::state::State;
use specs::id::RequestId;
use specs::unit::Millis;

use super::clock::LeaderClock;
use super::files::pending::FilesInTransit;

/// The number of newest ended jobs that stay in the state. They need some tens of megabytes on each
/// controller, and are more than a listing usually shows.
const ENDED_KEPT: usize = 100_000;
/// A job stays this long after its end, however many have ended. A request can be repeated for that
/// long, which outlasts a client's retries during a failover or a restart.
const ENDED_AGE_MIN: Millis = Millis(600_000);
/// Most jobs of one command: some hundred kilobytes, which every member removes at once.
const ARCHIVED_MAX: usize = 1_000;
/// Most requests that one poll examines.
const SWEPT_MAX: usize = 500;
/// The amortized number of requests that are examined for each archived job. A sweep begins only
/// when enough jobs have been archived to pay for it; their requests stay until then.
const SWEPT_PER_JOB: u64 = 8;

/// Which ended jobs stay in the state. The others are archived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    /// The number of newest jobs that stay.
    pub jobs: usize,
    /// The least time between a job's end and its archiving, by the leaders' clocks.
    pub age_min: Millis,
}

impl Default for Retention {
    fn default() -> Self {
        Self { jobs: ENDED_KEPT, age_min: ENDED_AGE_MIN }
    }
}

/// Selects the ended jobs to archive, and the requests to forget.
#[derive(Debug, Clone, Default)]
pub(crate) struct Archivist {
    /// None disables archiving.
    retention: Option<Retention>,
    /// The request that was examined last. None between two sweeps.
    cursor: Option<RequestId>,
    /// The number of archived jobs when the current or last sweep began.
    archived_at_sweep: u64,
}

impl Archivist {
    pub(crate) fn set_retention(&mut self, retention: Retention) {
        self.retention = Some(retention);
    }

    /// The jobs and requests that may be removed now.
    pub(crate) fn poll(
        &mut self,
        clock: LeaderClock,
        state: &State,
        in_transit: &FilesInTransit,
    ) -> Option<ArchiveJobs> {
        let retention = self.retention?;
        // An end time may be from another leader's wall clock. A job that ended before this reign
        // is certainly old enough once the reign is.
        if clock.reign_age() < retention.age_min {
            return None;
        }
        let requests = self.sweep(state);
        let excess = state.ended.len().saturating_sub(retention.jobs);
        let mut jobs = Vec::new();
        // One command for each job that ends would double the log.
        if excess > retention.jobs / 64 {
            let oldest = state.ended.keys().take(excess);
            let oldest = oldest.filter(|key| !has_notebook_save(state, key.job)).take(ARCHIVED_MAX);
            let expired = oldest
                .take_while(|key| key.at.0.saturating_add(retention.age_min.0) <= clock.at.0)
                .filter_map(|key| state.jobs.get(&key.job));
            jobs.extend(expired.filter(|job| may_leave(state, job)).map(|job| job.id));
        }
        // An archived job takes no files, so it would lose its last checkpoint.
        jobs.retain(|id| {
            let pending =
                state.jobs.get(id).and_then(|job| in_transit.of_attempt(clock.now, *id, job.epoch));
            pending.is_none_or(|pending| pending.lacks_checkpoint)
        });
        let is_empty = jobs.is_empty() && requests.is_empty();
        (!is_empty).then_some(ArchiveJobs { jobs, requests })
    }

    /// The next requests that may be forgotten. A sweep examines all requests over several polls.
    /// The next sweep waits until enough jobs have been archived since the last one began.
    fn sweep(&mut self, state: &State) -> Vec<RequestId> {
        if self.cursor.is_none() {
            let archived = state.archived.saturating_sub(self.archived_at_sweep);
            let threshold = state.requests.len() as u64 / SWEPT_PER_JOB;
            if archived == 0 || archived < threshold {
                return Vec::new();
            }
            self.archived_at_sweep = state.archived;
        }
        let from = self.cursor.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let range = state.requests.range::<RequestId, _>((from, Bound::Unbounded));
        let batch: Vec<&RequestId> = range.take(SWEPT_MAX).map(|(request, _)| request).collect();
        let last = batch.last().filter(|_| batch.len() == SWEPT_MAX);
        let expired =
            batch.iter().filter(|id| is_over(state, id)).map(|id| (*id).clone()).collect();
        self.cursor = last.map(|id| (*id).clone());
        expired
    }
}
