//! Definitions that the queueing protocol, the spilling protocol and simulations share.

use crate::trace::WHOLE;

/// A job of a protocol. Times are seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ProtocolJob {
    pub(crate) submit: u64,
    pub(crate) gpus: u32,
    /// Thousandths of each GPU. Only a job with one GPU has less than [`WHOLE`].
    pub(crate) milli: u32,
    pub(crate) duration: u64,
}

impl ProtocolJob {
    /// The GPUs that the job holds; a share counts as a fraction.
    pub(crate) fn held_gpus(&self) -> f64 {
        f64::from(self.gpus) * f64::from(self.milli) / f64::from(WHOLE)
    }

    pub(crate) fn gpu_seconds(&self) -> f64 {
        self.held_gpus() * self.duration as f64
    }
}

/// An event of a modelled job. It is obsolete if the job's run number has changed since.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct JobEvent {
    pub(crate) at: u64,
    pub(crate) id: u32,
    pub(crate) run: u32,
}

/// The result of one job, in seconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct FinishedJob {
    /// The job completion time: from submission to end.
    pub(crate) jct: u64,
    /// The part of `jct` in which the job made no progress: its waits and its restarts.
    pub(crate) wait: u64,
    /// The longest uninterrupted wait.
    pub(crate) longest_wait: u64,
}

/// Seconds that a stopped job needs to start again, as in the published preemptive policy.
pub(crate) fn restart_cost(gpus: u32) -> u64 {
    match gpus {
        0..=1 => 7,
        2..=8 => 30,
        _ => 60,
    }
}

/// The nearest-rank percentile; zero if there are no values.
pub(crate) fn percentile(sorted: &[u64], percent: usize) -> u64 {
    let rank = (sorted.len() * percent).div_ceil(100).max(1);
    sorted.get(rank - 1).copied().unwrap_or(0)
}

/// Statistics of the jobs of one run, in seconds. All are zero if there are no jobs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct JobStatistics {
    pub(crate) mean_jct: f64,
    pub(crate) mean_wait: f64,
    pub(crate) p95_wait: u64,
    pub(crate) max_wait: u64,
    pub(crate) longest_wait: u64,
}

impl JobStatistics {
    pub(crate) fn of(jobs: &[FinishedJob]) -> Self {
        let mut waits: Vec<u64> = jobs.iter().map(|job| job.wait).collect();
        waits.sort_unstable();
        Self {
            mean_jct: jobs.iter().map(|job| job.jct).sum::<u64>() as f64 / jobs.len().max(1) as f64,
            mean_wait: mean_wait(jobs),
            p95_wait: percentile(&waits, 95),
            max_wait: waits.last().copied().unwrap_or(0),
            longest_wait: jobs.iter().map(|job| job.longest_wait).max().unwrap_or(0),
        }
    }
}

pub(crate) fn mean_wait(jobs: &[FinishedJob]) -> f64 {
    jobs.iter().map(|job| job.wait).sum::<u64>() as f64 / jobs.len().max(1) as f64
}

/// The result of running all jobs under one policy. Times are seconds, work is GPU-seconds.
/// Counts of events that a policy does not have are zero.
#[derive(Debug, Clone, Default)]
pub(crate) struct ProtocolOutcome {
    pub(crate) jobs: Vec<FinishedJob>,
    pub(crate) longest_first_wait: u64,
    /// How often a running job was stopped for another job.
    pub(crate) evictions: u64,
    /// Work at home until the last submission. Afterwards the home drains under any policy.
    pub(crate) home_work: f64,
    /// Work at the remote site until the last submission.
    pub(crate) remote_work: f64,
    /// Work at the remote site until the last job has ended.
    pub(crate) remote_work_all: f64,
    /// Jobs that ran at the remote site.
    pub(crate) spilled: u64,
    /// Spills after which the home had room for the job within the transfer time.
    pub(crate) wrong_way: u64,
    /// How often a job was stopped at the remote site.
    pub(crate) called_back: u64,
    /// How often such a job continued at home.
    pub(crate) returned: u64,
}
