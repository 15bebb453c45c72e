//! The modelled queueing policies: the published ones, and least attained service.
//!
//! Source of the published policies: Hu et al., *Characterization and Prediction of Deep Learning
//! Workloads in Large-Scale GPU Datacenters*, SC 2021, and its artifact (`HeliosArtifact`, commit
//! bdaae10, `framework/QSSF Service`).

use crate::queue::engine::{Eviction, JobView, ServiceRule};
use crate::queue::least_service::{QueueOrder, Rank};

/// First in, first out.
pub(super) struct Fifo;

impl ServiceRule for Fifo {
    type Key = u64;

    fn key(&self, waiting: &JobView, _: u64) -> u64 {
        waiting.inputs.submitted
    }
}

/// Shortest job first. It knows durations.
pub(super) struct Sjf;

impl ServiceRule for Sjf {
    type Key = (u64, u64);

    fn key(&self, waiting: &JobView, _: u64) -> (u64, u64) {
        (waiting.remaining, waiting.inputs.submitted)
    }
}

/// Shortest remaining time first. It knows durations, and evicts jobs that would end later.
pub(super) struct Srtf;

impl ServiceRule for Srtf {
    type Key = (u64, u64);

    fn key(&self, waiting: &JobView, _: u64) -> (u64, u64) {
        (waiting.remaining, waiting.inputs.submitted)
    }

    fn eviction(&self) -> Option<&dyn Eviction> {
        Some(self)
    }
}

/// The standing of a job is the time at which it would end if it were not evicted. That is constant
/// while the job makes progress.
impl Eviction for Srtf {
    fn may_evict(&self, waiting: &JobView, running: &JobView, _: u64) -> bool {
        waiting.remaining < running.remaining
    }

    fn claim(&self, waiting: &JobView, now: u64) -> u64 {
        now + waiting.remaining
    }

    fn standing(&self, running: &JobView, now: u64) -> u64 {
        now + running.remaining
    }

    fn drifts(&self) -> bool {
        true
    }

    fn tie_break(&self, running: &JobView) -> u64 {
        running.inputs.submitted
    }
}

/// Least attained service first. It evicts jobs that have had more service, and a job that does not
/// fit blocks no other job.
pub(super) struct LeastService(pub(super) QueueOrder);

impl ServiceRule for LeastService {
    type Key = Rank;

    const BLOCKS: bool = false;

    fn key(&self, waiting: &JobView, now: u64) -> Rank {
        self.0.rank(&waiting.inputs, now)
    }

    fn grade(&self, waiting: &JobView, now: u64) -> u32 {
        if self.is_starved(waiting, now) { 0 } else { 1 + self.0.level_of(&waiting.inputs) }
    }

    fn eviction(&self) -> Option<&dyn Eviction> {
        Some(self)
    }

    fn changes_after(&self, running: &JobView) -> Option<u64> {
        self.0.rises_after(&running.inputs)
    }

    fn starved_after(&self) -> Option<u64> {
        Some(self.0.starved_after)
    }

    fn is_starved(&self, waiting: &JobView, now: u64) -> bool {
        self.0.is_starved(&waiting.inputs, now)
    }
}

impl Eviction for LeastService {
    fn may_evict(&self, waiting: &JobView, running: &JobView, now: u64) -> bool {
        self.0.may_evict(&waiting.inputs, &running.inputs, now)
    }

    fn claim(&self, waiting: &JobView, now: u64) -> u64 {
        u64::from(self.grade(waiting, now))
    }

    fn standing(&self, running: &JobView, _: u64) -> u64 {
        1 + u64::from(self.0.level_of(&running.inputs))
    }

    fn protected_until(&self, running: &JobView) -> Option<u64> {
        let inputs = &running.inputs;
        inputs.was_starved.then(|| inputs.since.saturating_add(self.0.turn))
    }

    fn tie_break(&self, running: &JobView) -> u64 {
        u64::MAX - running.inputs.submitted
    }
}
