//! The order of the policy `least-service`, which does not know durations. No site runs it: leaders
//! order jobs by priority and fair share, and do not preempt a job for its attained service.
//!
//! Where a few jobs use most of the GPU time, a job that has run long is likely to run longer
//! still. So jobs are grouped into levels by the GPU-seconds that they have used (two-dimensional
//! least attained service: Gu et al., *Tiresias*, NSDI 2019). Lower levels are served first, and
//! each level in the order of submission. A waiting job may evict only jobs of higher levels.
//! Levels grow geometrically, so two jobs swap places a bounded number of times.
//!
//! A job that has waited longer than the starvation bound is served before all others. It is then
//! protected from eviction for one turn.

use core::cmp::Reverse;

/// The inputs of the order. Times are seconds on one clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct QueueInputs {
    pub(super) submitted: u64,
    pub(super) gpus: u32,
    /// Seconds of work so far.
    pub(super) attained: u64,
    /// The start of the current run or wait.
    pub(super) since: u64,
    /// True if the job was starved before its current run.
    pub(super) was_starved: bool,
}

/// The settings of the order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct QueueOrder {
    /// GPU-seconds at which the second level begins.
    first: u64,
    /// The ratio between the bounds of adjacent levels; at least 2.
    factor: u64,
    /// The number of levels. The last has no upper bound.
    levels: u32,
    /// The starvation bound.
    pub(super) starved_after: u64,
    /// How long a job that was starved is protected from eviction.
    pub(super) turn: u64,
}

/// The position in the queue: the lowest is served first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    is_starved: Reverse<bool>,
    level: u32,
    submitted: u64,
}

impl Default for QueueOrder {
    /// Ten levels from five GPU-minutes on, each four times as large as the one below: the last
    /// begins at 9 GPU-months. After a wait of three days a job runs for at least an hour, provided
    /// that enough jobs may be evicted for it.
    fn default() -> Self {
        Self { first: 300, factor: 4, levels: 10, starved_after: 3 * 86_400, turn: 3_600 }
    }
}

impl QueueOrder {
    /// The level after that many GPU-seconds. Level 0 is served first.
    fn level(&self, gpu_seconds: u64) -> u32 {
        let reached = self.bounds().take_while(|&bound| gpu_seconds >= bound).count();
        u32::try_from(reached).unwrap_or(u32::MAX)
    }

    fn bounds(&self) -> impl Iterator<Item = u64> {
        let factor = self.factor.max(2);
        core::iter::successors(Some(self.first.max(1)), move |bound| bound.checked_mul(factor))
            .take(self.levels.saturating_sub(1) as usize)
    }

    fn service(job: &QueueInputs) -> u64 {
        job.attained.saturating_mul(u64::from(job.gpus))
    }

    #[must_use]
    pub(super) fn is_starved(&self, waiting: &QueueInputs, now: u64) -> bool {
        now.saturating_sub(waiting.since) >= self.starved_after
    }

    #[must_use]
    pub(super) fn rank(&self, waiting: &QueueInputs, now: u64) -> Rank {
        Rank {
            is_starved: Reverse(self.is_starved(waiting, now)),
            level: self.level_of(waiting),
            submitted: waiting.submitted,
        }
    }

    #[must_use]
    pub(super) fn may_evict(&self, waiting: &QueueInputs, running: &QueueInputs, now: u64) -> bool {
        if running.was_starved && now.saturating_sub(running.since) < self.turn {
            return false;
        }
        self.is_starved(waiting, now) || self.level_of(waiting) < self.level_of(running)
    }

    #[must_use]
    pub(super) fn level_of(&self, job: &QueueInputs) -> u32 {
        self.level(Self::service(job))
    }

    /// Seconds of work after which the job reaches the next level.
    #[must_use]
    pub(super) fn rises_after(&self, running: &QueueInputs) -> Option<u64> {
        let service = Self::service(running);
        let next = self.bounds().find(|&bound| bound > service)?;
        Some((next - service).div_ceil(u64::from(running.gpus.max(1))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(gpus: u32, attained: u64, since: u64) -> QueueInputs {
        QueueInputs { submitted: since, gpus, attained, since, was_starved: false }
    }

    #[test]
    fn levels_grow_geometrically_and_the_last_is_unbounded() {
        let order = QueueOrder { first: 10, factor: 10, levels: 3, ..QueueOrder::default() };
        let levels = [0, 9, 10, 99, 100, u64::MAX].map(|service| order.level(service));
        assert_eq!(levels, [0, 0, 1, 1, 2, 2]);
    }

    #[test]
    fn jobs_are_ordered_by_service_and_then_by_submission() {
        let order = QueueOrder::default();
        let rank = |seen: QueueInputs| order.rank(&seen, 100);
        assert!(rank(job(1, 0, 50)) < rank(job(8, 3_000, 10)));
        assert!(rank(job(8, 0, 40)) < rank(job(1, 0, 50)));
    }

    #[test]
    fn only_higher_levels_are_evicted() {
        let order = QueueOrder::default();
        assert!(order.may_evict(&job(8, 0, 0), &job(1, 400, 0), 10));
        assert!(!order.may_evict(&job(8, 0, 0), &job(1, 200, 0), 10));
        assert!(!order.may_evict(&job(1, 400, 0), &job(1, 500, 0), 10));
    }

    #[test]
    fn a_starved_job_is_served_first_and_protected_for_a_turn() {
        let order = QueueOrder::default();
        let now = order.starved_after;
        let starved = job(64, 1_000_000, 0);
        assert!(order.rank(&starved, now) < order.rank(&job(1, 0, now), now));
        assert!(order.may_evict(&starved, &job(1, 0, now), now));
        let running = QueueInputs { was_starved: true, since: now, ..starved };
        assert!(!order.may_evict(&job(1, 0, now), &running, now + order.turn - 1));
        assert!(order.may_evict(&job(1, 0, now), &running, now + order.turn));
    }

    #[test]
    fn a_job_rises_at_the_end_of_its_level() {
        let order = QueueOrder::default();
        assert_eq!(order.rises_after(&job(8, 0, 0)), Some(38));
        assert_eq!(order.rises_after(&job(1, 299, 0)), Some(1));
        assert_eq!(order.rises_after(&job(1, u64::MAX, 0)), None);
    }

    #[test]
    fn extreme_settings_do_not_panic() {
        let order = QueueOrder { first: 0, factor: 0, levels: 0, starved_after: 0, turn: u64::MAX };
        assert_eq!(order.level(u64::MAX), 0);
        assert_eq!(order.rises_after(&job(0, 0, 0)), None);
    }
}
