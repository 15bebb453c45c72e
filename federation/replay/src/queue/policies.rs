//! How queues are served: the rules that were published, and ours.
//!
//! Source of the published ones: Hu et al., *Characterization and Prediction of Deep Learning
//! Workloads in Large-Scale GPU Datacenters*, SC 2021, and its artifact (`HeliosArtifact`, commit
//! bdaae10, `framework/QSSF Service`).

use crate::queue::least_service::{QueueOrder, Rank};

use crate::queue::engine::{Eviction, KnownOfJob, ServiceRule};

/// In the order of submission; the head holds up all.
pub(super) struct Fifo;

impl ServiceRule for Fifo {
    type Key = u64;

    fn key(&self, waiting: &KnownOfJob, _: u64) -> u64 {
        waiting.seen.submitted
    }

    fn blocks(&self, _: u32) -> bool {
        true
    }
}

/// The shortest first; it is told how long jobs run. The head holds up all.
pub(super) struct Sjf;

impl ServiceRule for Sjf {
    type Key = (u64, u64);

    fn key(&self, waiting: &KnownOfJob, _: u64) -> (u64, u64) {
        (waiting.remaining, waiting.seen.submitted)
    }

    fn blocks(&self, _: u32) -> bool {
        true
    }
}

/// The shortest remaining first; it is told how long jobs run, and evicts those that run longer.
pub(super) struct Srtf;

impl ServiceRule for Srtf {
    type Key = (u64, u64);

    fn key(&self, waiting: &KnownOfJob, _: u64) -> (u64, u64) {
        (waiting.remaining, waiting.seen.submitted)
    }

    fn blocks(&self, _: u32) -> bool {
        true
    }

    fn eviction(&self) -> Option<&dyn Eviction> {
        Some(self)
    }
}

/// The standing of a job is the moment at which it would end if nothing stopped it: it stays the
/// same as time goes on.
impl Eviction for Srtf {
    fn may_evict(&self, waiting: &KnownOfJob, running: &KnownOfJob, _: u64) -> bool {
        waiting.remaining < running.remaining
    }

    fn claim(&self, waiting: &KnownOfJob, now: u64) -> u64 {
        now + waiting.remaining
    }

    fn standing(&self, running: &KnownOfJob, now: u64) -> u64 {
        now + running.remaining
    }

    fn drifts(&self) -> bool {
        true
    }

    fn evicted_first(&self, running: &KnownOfJob) -> u64 {
        running.seen.submitted
    }
}

/// By what a job has had so far; evicts those that have had more. Nothing is held up by what does
/// not fit.
pub(super) struct LeastService(pub(super) QueueOrder);

impl ServiceRule for LeastService {
    type Key = Rank;

    fn key(&self, waiting: &KnownOfJob, now: u64) -> Rank {
        self.0.rank(&waiting.seen, now)
    }

    fn grade(&self, waiting: &KnownOfJob, now: u64) -> u32 {
        if self.0.is_starved(&waiting.seen, now) {
            0
        } else {
            1 + self.0.evicted_first(&waiting.seen)
        }
    }

    fn blocks(&self, _: u32) -> bool {
        false
    }

    fn eviction(&self) -> Option<&dyn Eviction> {
        Some(self)
    }

    fn changes_after(&self, running: &KnownOfJob) -> Option<u64> {
        self.0.rises_after(&running.seen)
    }

    fn patience(&self) -> Option<u64> {
        Some(self.0.starved_after)
    }

    fn is_starved(&self, waiting: &KnownOfJob, now: u64) -> bool {
        self.0.is_starved(&waiting.seen, now)
    }
}

impl Eviction for LeastService {
    fn may_evict(&self, waiting: &KnownOfJob, running: &KnownOfJob, now: u64) -> bool {
        self.0.may_evict(&waiting.seen, &running.seen, now)
    }

    fn claim(&self, waiting: &KnownOfJob, now: u64) -> u64 {
        u64::from(self.grade(waiting, now))
    }

    fn standing(&self, running: &KnownOfJob, _: u64) -> u64 {
        1 + u64::from(self.0.evicted_first(&running.seen))
    }

    fn guarded_until(&self, running: &KnownOfJob) -> Option<u64> {
        let seen = &running.seen;
        seen.was_starved.then(|| seen.since.saturating_add(self.0.turn))
    }

    fn evicted_first(&self, running: &KnownOfJob) -> u64 {
        u64::MAX - running.seen.submitted
    }
}

/// In the order of submission, and whatever fits goes ahead; but once the head has waited for
/// too long, nothing passes it any more.
pub(super) struct OursNoPreempt(pub(super) QueueOrder);

impl ServiceRule for OursNoPreempt {
    type Key = Rank;

    fn key(&self, waiting: &KnownOfJob, now: u64) -> Rank {
        self.0.rank(&waiting.seen, now)
    }

    fn grade(&self, waiting: &KnownOfJob, now: u64) -> u32 {
        u32::from(!self.0.is_starved(&waiting.seen, now))
    }

    /// Starved jobs do.
    fn blocks(&self, grade: u32) -> bool {
        grade == 0
    }

    fn patience(&self) -> Option<u64> {
        Some(self.0.starved_after)
    }
}
