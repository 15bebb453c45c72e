//! The utilization and the memory of jobs' GPUs over time. The size of a series depends neither on
//! the job's GPUs nor on its duration: when it is full, its intervals are joined in pairs.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use specs::id::{AccountId, JobId};
use specs::unit::{Millis, Timestamp};
use specs::usage::{GpuLoad, scale};
use specs::wire::client::{HistorySeries, HistoryView, series};

use super::samples::SAMPLE_INTERVAL;

const POINTS_MAX: u64 = 120;
/// If more jobs run, those with the most GPUs are sampled.
const SAMPLED_JOBS_MAX: usize = 10_000;
/// The number of series that a deletion leaves.
const KEPT_JOBS: usize = 20_000;
/// Further series are deleted once there are this many.
const DELETED_JOBS: usize = 1_000;

specs::message! {
    pub struct JobSamples {
        1 => at: Timestamp,
        /// Each is reduced to one GPU, so that the sums of a large job do not overflow.
        2 => loads: BTreeMap<JobId, GpuLoad>,
        /// By top-level account. A name for each job could exceed the limit of the message.
        1900 => tenants: BTreeMap<AccountId, TenantJobs>,
    }

    #[derive(Default)]
    pub struct TenantJobs {
        1 => jobs: Vec<JobId>,
    }

    #[derive(Default)]
    pub struct JobHistories {
        1 => jobs: BTreeMap<JobId, LoadSeries>,
        /// The top-level account of each job, unless an earlier release has sampled it.
        1900 => tenants: BTreeMap<JobId, AccountId>,
    }

    pub struct LoadSeries {
        /// The interval of samples times a power of two, so that the points of all series align.
        1 => step: Millis,
        /// The start of the first point, in steps since 1970.
        2 => first: u64,
        /// The sum of each interval's samples.
        3 => points: Vec<GpuLoad>,
    }
}

impl JobSamples {
    /// A job may have several parts.
    pub(super) fn new(at: Timestamp, parts: Vec<(JobId, GpuLoad)>) -> Self {
        let mut sums: BTreeMap<JobId, GpuLoad> = BTreeMap::new();
        for (job, load) in parts.into_iter().filter(|(_, load)| load.gpus > 0) {
            let sum = sums.entry(job).or_default();
            *sum = sum.plus(load);
        }
        let mut ranked = Vec::from_iter(sums);
        ranked.sort_by_key(|(_, load)| Reverse(load.gpus));
        let loads = ranked.into_iter().take(SAMPLED_JOBS_MAX).map(|(job, load)| {
            let mean = load.percent_sum.saturating_add(load.gpus / 2) / load.gpus;
            (job, GpuLoad { gpus: 1, percent_sum: mean.min(100), ..load })
        });
        Self { at, loads: loads.collect(), tenants: BTreeMap::new() }
    }
}

impl JobHistories {
    pub(super) fn record(&mut self, samples: &JobSamples) {
        for (job, load) in &samples.loads {
            let series = self.jobs.entry(*job).or_insert_with(|| LoadSeries::new(SAMPLE_INTERVAL));
            series.add(samples.at, *load);
        }
        for (tenant, TenantJobs { jobs }) in &samples.tenants {
            self.tenants.extend(jobs.iter().map(|job| (*job, tenant.clone())));
        }
        if self.jobs.len() >= KEPT_JOBS + DELETED_JOBS {
            self.delete_surplus(samples);
        }
    }

    /// The tenants with the most series lose their oldest. Those of running jobs stay.
    fn delete_surplus(&mut self, running: &JobSamples) {
        let mut ends = Vec::from_iter(self.jobs.iter().map(|(job, series)| (series.end(), *job)));
        ends.sort_unstable();
        let mut counts: BTreeMap<Option<&AccountId>, usize> = BTreeMap::new();
        let mut ranked = Vec::new();
        for (_, job) in ends.into_iter().rev() {
            let count = counts.entry(self.tenants.get(&job)).or_default();
            *count += 1;
            let rank = if running.loads.contains_key(&job) { 0 } else { *count };
            ranked.push((rank, job));
        }
        ranked.sort_unstable();
        for (_, job) in ranked.iter().skip(KEPT_JOBS) {
            self.jobs.remove(job);
            self.tenants.remove(job);
        }
    }

    /// The series of a job, or the combined series of an array's elements.
    pub(super) fn view(&self, ids: &[JobId]) -> HistoryView {
        let found: Vec<&LoadSeries> = ids.iter().filter_map(|id| self.jobs.get(id)).collect();
        let step = found.iter().map(|it| it.step).max().unwrap_or(SAMPLE_INTERVAL);
        let mut sum = LoadSeries::new(step);
        found.iter().for_each(|other| sum.add_series(other));
        let percent =
            sum.points.iter().map(|it| scale(it.percent_sum.into(), 1_000, it.gpus.into()));
        let memory = sum.points.iter().map(|it| u64::from(it.memory_mib) * 1_000);
        HistoryView {
            start: sum.start_of(sum.first),
            step: sum.step,
            is_sampled: sum.points.iter().map(|point| point.gpus > 0).collect(),
            series: vec![
                HistorySeries { name: series::UTILIZATION.into(), milli: percent.collect() },
                HistorySeries { name: series::MEMORY_MIB.into(), milli: memory.collect() },
            ],
        }
    }
}

impl LoadSeries {
    fn new(step: Millis) -> Self {
        Self { step, first: 0, points: Vec::new() }
    }

    fn start_of(&self, interval: u64) -> Timestamp {
        Timestamp(self.step.times(interval).0)
    }

    fn end(&self) -> Timestamp {
        self.start_of(self.first + self.points.len() as u64)
    }

    fn add_series(&mut self, other: &Self) {
        for (interval, point) in (other.first..).zip(&other.points) {
            self.add(other.start_of(interval), *point);
        }
    }

    /// `at` may precede the series.
    fn add(&mut self, at: Timestamp, load: GpuLoad) {
        let interval = at.0 / self.step.0;
        if self.points.is_empty() {
            self.first = interval;
        }
        let end = (self.first + self.points.len() as u64).max(interval + 1);
        if end - self.first.min(interval) > POINTS_MAX {
            let mut coarser = Self::new(self.step.times(2));
            coarser.add_series(self);
            *self = coarser;
            return self.add(at, load);
        }
        while interval < self.first {
            self.points.insert(0, GpuLoad::default());
            self.first -= 1;
        }
        let index = usize::try_from(interval - self.first).expect("a series has few points");
        self.points.resize(self.points.len().max(index + 1), GpuLoad::default());
        self.points[index] = self.points[index].plus(load);
    }
}

#[cfg(test)]
mod tests {
    use specs::codec::Message;

    use super::*;

    fn load(gpus: u32, percent: u32, memory_mib: u32) -> GpuLoad {
        GpuLoad { gpus, percent_sum: gpus * percent, memory_mib }
    }

    fn samples(interval: u64, parts: Vec<(JobId, GpuLoad)>) -> JobSamples {
        JobSamples::new(Timestamp(1_800_000_000_000 + interval * SAMPLE_INTERVAL.0), parts)
    }

    #[test]
    fn a_week_on_many_gpus_stays_small_and_keeps_its_mean_and_its_peak() {
        let mut histories = JobHistories::default();
        for interval in 0..60_480 {
            let memory_mib = if interval == 777 { 80_000 } else { 10 };
            let parts = [load(12_000, 100, 5), load(4_000, 20, memory_mib)];
            histories.record(&samples(interval, parts.map(|it| (JobId(1), it)).into()));
        }
        assert!(histories.encode().len() < 2_000);
        let view = histories.view(&[JobId(1)]);
        assert!((60..=120).contains(&view.is_sampled.len()));
        assert!(view.series[0].milli.iter().all(|milli| *milli == 80_000));
        assert_eq!(view.series[1].milli.iter().filter(|milli| **milli == 80_000_000).count(), 1);
    }

    #[test]
    fn an_array_combines_only_its_elements_and_keeps_gaps_in_its_file() {
        let mut histories = JobHistories::default();
        histories.record(&samples(0, vec![(JobId(2), load(1, 10, 1))]));
        histories.record(&samples(1, vec![(JobId(3), load(1, 99, 9))]));
        histories.record(&samples(2, vec![(JobId(1), load(1, 30, 4)), (JobId(2), load(1, 50, 2))]));
        let view = JobHistories::decode(&histories.encode()).unwrap().view(&[JobId(1), JobId(2)]);
        assert_eq!(view.is_sampled, [true, false, true]);
        assert_eq!(view.series[0].milli, [10_000, 0, 40_000]);
        assert_eq!(view.series[1].milli, [1_000, 0, 4_000]);
        assert!(histories.view(&[JobId(4)]).is_sampled.is_empty());
    }

    #[test]
    fn impossible_loads_and_times_stay_within_bounds() {
        let mut histories = JobHistories::default();
        let excessive = GpuLoad { gpus: 1, percent_sum: u32::MAX, memory_mib: u32::MAX };
        for at in [1_800_000_000_000, 0, u64::MAX] {
            let parts = vec![(JobId(1), excessive), (JobId(2), GpuLoad::default())];
            histories.record(&JobSamples::new(Timestamp(at), parts));
        }
        let view = histories.view(&[JobId(1), JobId(2)]);
        assert!(view.is_sampled.len() <= 120);
        assert_eq!(view.series[0].milli.iter().max(), Some(&100_000));
    }

    #[test]
    fn a_tenant_displaces_only_its_own_plots() {
        let mut histories = JobHistories::default();
        for (round, name) in (0_u32..).zip(["quiet", "busy", "busy", "busy"]) {
            let count = if name == "busy" { 10_000 } else { 1 };
            let jobs = (0..count).map(|it| JobId((round * 10_000 + it).into()));
            let mut new =
                samples(round.into(), jobs.clone().map(|it| (it, load(1, 1, 1))).collect());
            new.tenants.insert(name.parse().unwrap(), TenantJobs { jobs: jobs.collect() });
            histories.record(&new);
        }
        assert_eq!(histories.tenants.len(), KEPT_JOBS);
        assert!(histories.jobs.contains_key(&JobId(0)));
    }

    #[test]
    fn many_small_jobs_do_not_displace_a_large_running_one() {
        let mut histories = JobHistories::default();
        let large = JobId(u128::MAX);
        for round in 0..3_u32 {
            let small = (0..12_000).map(|it| (JobId((round * 12_000 + it).into()), load(1, 1, 1)));
            let parts = small.chain([(large, load(8, 1, 1))]).collect();
            histories.record(&samples(round.into(), parts));
        }
        assert_eq!(histories.jobs.len(), KEPT_JOBS);
        assert_eq!(histories.view(&[large]).is_sampled, [true; 3]);
        assert!(!histories.jobs.contains_key(&JobId(0)));
    }
}
