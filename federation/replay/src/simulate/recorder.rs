//! Records the load of each site and the history of each job during a simulation.

use std::collections::BTreeMap;

use crate::simulate::scenario::SimulatedJob;
use crate::simulate::time::Time;
use crate::simulate::work::SpentTime;
use crate::trace::WHOLE;

/// The load of a site from one instant until the next change. GPUs are in thousandths.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct SiteLoad {
    pub(super) at: Time,
    /// GPUs that attempts hold.
    pub(super) busy: u64,
    /// The part of `busy` that jobs of other sites hold.
    pub(super) guests: u64,
    /// Waiting jobs of this home.
    pub(super) queued: u64,
    /// GPUs that these jobs request.
    pub(super) queued_gpus: u64,
    /// GPUs that jobs of this home hold at other sites.
    pub(super) remote: u64,
}

/// The unused GPUs of a site at one instant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Sample {
    pub(super) at: Time,
    /// Free GPUs on nodes that are in use.
    pub(super) stranded: u64,
    /// GPUs that are granted to other sites and idle.
    pub(super) idle: u64,
}

#[derive(Debug, Clone, Default)]
pub(super) struct SiteHistory {
    pub(super) loads: Vec<SiteLoad>,
    pub(super) samples: Vec<Sample>,
}

impl SiteHistory {
    /// The entry for `now`, which starts as a copy of the previous entry.
    fn load_mut(&mut self, now: Time) -> &mut SiteLoad {
        let last = self.current();
        if self.loads.is_empty() || last.at != now {
            self.loads.push(SiteLoad { at: now, ..last });
        }
        let end = self.loads.len() - 1;
        &mut self.loads[end]
    }

    pub(super) fn current(&self) -> SiteLoad {
        self.loads.last().copied().unwrap_or_default()
    }

    /// The mean of a value, in whole GPUs, from the beginning until `end`.
    pub(super) fn mean_until(&self, end: Time, value: fn(&SiteLoad) -> u64) -> f64 {
        means(&self.loads, end.max(1), 1, value).first().copied().unwrap_or(0.0)
    }
}

/// The history of one job.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct JobRecord {
    home: usize,
    requested: u64,
    /// By its last attempt.
    held: u64,
    is_background: bool,
    waiting_since: Option<Time>,
    started_at: Option<Time>,
    /// From submission to the first start.
    pub(super) first_wait: Option<Time>,
    /// The longest uninterrupted wait that has ended.
    pub(super) longest_wait: Time,
    pub(super) ended: Option<Time>,
    pub(super) stops: u32,
    /// The stops at other sites.
    pub(super) remote_stops: u32,
    /// The starts at home that followed such a stop.
    pub(super) returns: u32,
    was_stopped_remotely: bool,
    /// Usage at other sites, in thousandths of GPU-milliseconds.
    pub(super) remote_usage: u128,
    pub(super) spent: SpentTime,
    /// The part of its kept work that it did before the last submission.
    pub(super) done: Time,
    /// A node's failure has ended its last attempt.
    has_failed: bool,
}

impl JobRecord {
    /// Counts a wait that has followed an attempt.
    fn add_wait(&mut self, wait: Time) {
        if self.has_failed {
            self.spent.recovery += wait;
        } else if self.first_wait.is_some() {
            self.spent.preempted += wait;
        }
    }
}

/// The use of one host by one home.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct SpillTotals {
    pub(super) attempts: u64,
    /// Thousandths of GPU-milliseconds.
    pub(super) usage: u128,
}

pub(super) struct Recorder {
    pub(super) sites: Vec<SiteHistory>,
    pub(super) jobs: Vec<JobRecord>,
    /// By home and host.
    pub(super) spills: BTreeMap<(usize, usize), SpillTotals>,
    pub(super) last_submit: Time,
    pub(super) submitted: u64,
    pub(super) ended: u64,
    /// The end of the simulation; zero until then.
    pub(super) end: Time,
}

impl Recorder {
    pub(super) fn new(sites: usize, jobs: &[SimulatedJob], last_submit: Time) -> Self {
        let records = jobs.iter().map(|job| JobRecord {
            home: job.home,
            requested: job.held(),
            is_background: job.is_background,
            ..JobRecord::default()
        });
        Self {
            sites: vec![SiteHistory::default(); sites],
            jobs: records.collect(),
            spills: BTreeMap::new(),
            last_submit,
            submitted: 0,
            ended: 0,
            end: 0,
        }
    }

    pub(super) fn job_submitted(&mut self, nth: usize, now: Time) {
        self.submitted += 1;
        self.enqueue(nth, now);
    }

    pub(super) fn job_requeued(&mut self, nth: usize, site: usize, now: Time) {
        let job = &mut self.jobs[nth];
        job.stops += 1;
        job.was_stopped_remotely = site != job.home;
        job.remote_stops += u32::from(job.was_stopped_remotely);
        self.enqueue(nth, now);
    }

    pub(super) fn enqueue(&mut self, nth: usize, now: Time) {
        let job = &mut self.jobs[nth];
        job.waiting_since = Some(now);
        let load = self.sites[job.home].load_mut(now);
        load.queued += 1;
        load.queued_gpus += job.requested;
    }

    pub(super) fn attempt_started(&mut self, nth: usize, site: usize, held: u64, now: Time) {
        let job = &mut self.jobs[nth];
        job.started_at = Some(now);
        job.held = held;
        job.returns += u32::from(job.was_stopped_remotely && site == job.home);
        if let Some(since) = job.waiting_since.take() {
            job.add_wait(now - since);
            job.first_wait.get_or_insert(now - since);
            job.longest_wait = job.longest_wait.max(now - since);
            let load = self.sites[job.home].load_mut(now);
            load.queued -= 1;
            load.queued_gpus -= job.requested;
        }
        let load = self.sites[site].load_mut(now);
        load.busy += job.held;
        if site != job.home {
            load.guests += job.held;
            self.sites[job.home].load_mut(now).remote += job.held;
            self.spills.entry((job.home, site)).or_default().attempts += 1;
        }
    }

    pub(super) fn attempt_ended(&mut self, nth: usize, site: usize, now: Time, spent: SpentTime) {
        let job = &mut self.jobs[nth];
        let Some(started_at) = job.started_at.take() else { return };
        job.spent.add_attempt(spent);
        job.has_failed = spent.failures > 0;
        let load = self.sites[site].load_mut(now);
        load.busy -= job.held;
        if site != job.home {
            let usage = u128::from(job.held) * u128::from(now - started_at);
            load.guests -= job.held;
            self.sites[job.home].load_mut(now).remote -= job.held;
            job.remote_usage += usage;
            self.spills.entry((job.home, site)).or_default().usage += usage;
        }
    }

    pub(super) fn job_finished(&mut self, nth: usize, now: Time) {
        self.jobs[nth].ended = Some(now);
        self.ended += 1;
    }

    pub(super) fn finish(&mut self, now: Time) {
        self.end = now;
        for job in &mut self.jobs {
            job.add_wait(now - job.waiting_since.unwrap_or(now));
        }
    }

    pub(super) fn has_queued_jobs(&self, home: usize) -> bool {
        self.sites[home].current().queued > 0
    }

    pub(super) fn is_all_started(&self) -> bool {
        (0..self.sites.len()).all(|home| !self.has_queued_jobs(home))
    }

    /// The jobs of a home with their indexes, without the background jobs.
    pub(super) fn jobs_of(&self, home: usize) -> impl Iterator<Item = (usize, &JobRecord)> {
        let jobs = self.jobs.iter().enumerate();
        jobs.filter(move |(_, job)| job.home == home && !job.is_background)
    }
}

/// The mean of a value, divided by [`WHOLE`], in each of `steps` intervals from the beginning.
pub(super) fn means(
    loads: &[SiteLoad],
    step: Time,
    steps: usize,
    value: fn(&SiteLoad) -> u64,
) -> Vec<f64> {
    let mut sums = vec![0u128; steps];
    let end = step * steps as u64;
    for (nth, load) in loads.iter().enumerate() {
        let until = loads.get(nth + 1).map_or(end, |next| next.at).min(end);
        let mut at = load.at;
        let value = u128::from(value(load));
        while at < until {
            let bucket = at / step;
            let to = ((bucket + 1) * step).min(until);
            if let Some(sum) = usize::try_from(bucket).ok().and_then(|index| sums.get_mut(index)) {
                *sum += value * u128::from(to - at);
            }
            at = to;
        }
    }
    let scale = step as f64 * f64::from(WHOLE);
    sums.into_iter().map(|sum| sum as f64 / scale).collect()
}

/// Converts thousandths of GPU-milliseconds to GPU-hours.
pub(super) fn gpu_hours(usage: u128) -> f64 {
    usage as f64 / (f64::from(WHOLE) * 3_600_000.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_load_is_weighted_by_its_duration() {
        let loads = [(0, 1_000), (150, 3_000), (250, 0)].map(|(at, busy)| SiteLoad {
            at,
            busy,
            ..SiteLoad::default()
        });
        assert_eq!(means(&loads, 100, 4, |load| load.busy), [1.0, 2.0, 1.5, 0.0]);
    }
}
