//! How an attempt spends its time: it starts up, and then works and saves in turns.

use serde::Serialize;
use specs::unit::Millis;

use crate::simulate::time::Time;

/// The periodic checkpoints of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckpointCycle {
    /// The work between two checkpoints.
    pub every: Millis,
    /// How long each interrupts the work.
    pub save: Millis,
}

/// The shares of the GPU time of jobs, from their first starts. They add up to one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
pub struct GoodputShares {
    /// Attempts that a node's failure has ended.
    pub failures: u64,
    /// Work that was kept: the goodput.
    pub kept: f64,
    pub saving: f64,
    pub start_up: f64,
    /// Work that failures have destroyed.
    pub unsaved: f64,
    /// From a failure to the next start.
    pub recovery: f64,
    /// From a stop for another job to the next start.
    pub preempted: f64,
    /// The GPUs that elastic jobs lacked while they ran.
    pub shrunk: f64,
}

/// The time of one attempt or job, divided as in [`GoodputShares`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct SpentTime {
    pub(super) failures: u64,
    pub(super) kept: Time,
    pub(super) saving: Time,
    pub(super) start_up: Time,
    pub(super) unsaved: Time,
    pub(super) recovery: Time,
    pub(super) preempted: Time,
    pub(super) shrunk: Time,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct AttemptTiming {
    pub(super) start_up: Time,
    pub(super) cycle: Option<CheckpointCycle>,
}

impl CheckpointCycle {
    fn work(self) -> Time {
        self.every.0.max(1)
    }

    fn length(self) -> Time {
        self.work().saturating_add(self.save.0)
    }
}

impl AttemptTiming {
    /// How long the attempt needs for that much work.
    pub(super) fn duration(self, work: Time) -> Time {
        let saving =
            self.cycle.map(|cycle| cycle.save.times(work.saturating_sub(1) / cycle.work()));
        work.saturating_add(self.start_up).saturating_add(saving.unwrap_or_default().0)
    }

    /// When, since its start, an attempt that has run that long completed its last checkpoint.
    pub(super) fn last_checkpoint(self, ran: Time) -> Option<Time> {
        let length = self.cycle?.length();
        let cycles = ran.checked_sub(self.start_up)? / length;
        (cycles > 0).then_some(self.start_up + cycles * length)
    }

    /// The time of an attempt that fails after it has run that long.
    pub(super) fn until_failure(self, ran: Time) -> SpentTime {
        let start_up = ran.min(self.start_up);
        let rest = ran - start_up;
        let kept = self.cycle.map_or(0, |cycle| rest / cycle.length() * cycle.work());
        let unsaved = self.cycle.map_or(rest, |cycle| (rest % cycle.length()).min(cycle.work()));
        let saving = rest - kept - unsaved;
        SpentTime { failures: 1, kept, saving, start_up, unsaved, ..SpentTime::default() }
    }

    /// The same for an attempt that finishes or is stopped with notice, and so keeps all its work.
    pub(super) fn until_stop(self, ran: Time) -> SpentTime {
        let spent = self.until_failure(ran);
        SpentTime { failures: 0, kept: spent.kept + spent.unsaved, unsaved: 0, ..spent }
    }
}

impl SpentTime {
    /// The time of an attempt on `nodes`, as the time of a job whose full size is `full`.
    pub(super) fn at_size(self, nodes: u32, full: u32) -> Self {
        let [kept, saving, start_up, unsaved] =
            [self.kept, self.saving, self.start_up, self.unsaved].map(|it| scale(it, nodes, full));
        let scaled = Self { kept, saving, start_up, unsaved, ..self };
        Self { shrunk: self.total() - scaled.total(), ..scaled }
    }

    pub(super) fn add_attempt(&mut self, attempt: Self) {
        self.failures += attempt.failures;
        self.kept += attempt.kept;
        self.saving += attempt.saving;
        self.start_up += attempt.start_up;
        self.unsaved += attempt.unsaved;
        self.shrunk += attempt.shrunk;
    }

    pub(super) fn total(self) -> Time {
        let running = self.kept + self.saving + self.start_up + self.unsaved + self.shrunk;
        running + self.recovery + self.preempted
    }
}

impl GoodputShares {
    /// Adds a job, of whose time each millisecond is the share `weight`.
    pub(super) fn add(&mut self, spent: SpentTime, weight: f64) {
        self.failures += spent.failures;
        self.kept += weight * spent.kept as f64;
        self.saving += weight * spent.saving as f64;
        self.start_up += weight * spent.start_up as f64;
        self.unsaved += weight * spent.unsaved as f64;
        self.recovery += weight * spent.recovery as f64;
        self.preempted += weight * spent.preempted as f64;
        self.shrunk += weight * spent.shrunk as f64;
    }
}

pub(super) fn scale(time: Time, numerator: u32, denominator: u32) -> Time {
    let scaled = u128::from(time) * u128::from(numerator) / u128::from(denominator);
    Time::try_from(scaled).unwrap_or(Time::MAX)
}
