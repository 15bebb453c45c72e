//! Attributes the periodic samples of GPUs to the attempts that use them. Nothing waits for a
//! sample: energy is interpolated between two, and continues at the last power after the newest.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use specs::id::{GpuIndex, LeaseId};
use specs::job::GPU_MILLI;
use specs::unit::{Instant, Millis};
use specs::usage::{Consumption, Efficiency, GpuLoad, MeterReading, scale};

/// A GPU whose mean utilization is lower counts as idle.
const IDLE_PERCENT: u64 = 5;
/// A power or a utilization says nothing about times further from its sample.
const SAMPLE_REACH: Millis = Millis(30_000);
/// A sample may cover this much time before its arrival, in which a GPU had another user.
const SAMPLE_DELAY: Millis = Millis(2_000);

/// What the driver has reported for one GPU.
#[derive(Debug, Clone, Copy, Default)]
pub struct GpuSample {
    /// The energy counter, which restarts with the driver.
    pub millijoules: Option<u64>,
    pub milliwatts: Option<u64>,
    pub utilization_percent: Option<u64>,
    pub memory_mib: Option<u64>,
}

/// The GPUs of an attempt.
#[derive(Debug, Clone, Copy)]
pub struct MeteredGpus<'a> {
    pub indexes: &'a [GpuIndex],
    /// Its share of each, in thousandths; zero for whole GPUs.
    pub milli: u32,
}

#[derive(Debug, Clone, Default)]
pub struct UsageMeter {
    gpus: BTreeMap<GpuIndex, LastSample>,
    attempts: BTreeMap<LeaseId, MeteredAttempt>,
}

specs::collections!(UsageMeter: attempts);

#[derive(Debug, Clone, Copy)]
struct LastSample {
    at: Instant,
    millijoules: Option<u64>,
    /// None without an energy counter.
    milliwatts: Option<u64>,
    load: Option<GpuLoad>,
    /// The attempt that had the GPU to itself. The driver's figures cover all users of a GPU.
    only_user: Option<LeaseId>,
}

#[derive(Debug, Clone, Default)]
struct MeteredAttempt {
    /// When this process learned of the attempt. An earlier process has counted the time before.
    known_at: Instant,
    started_at: Option<Instant>,
    ended_at: Option<Instant>,
    /// The run time according to its supervisor, once it has ended.
    ran: Option<Millis>,
    milli: u64,
    /// Up to each GPU's last sample.
    gpus: BTreeMap<GpuIndex, Consumption>,
    peaks: Efficiency,
}

impl UsageMeter {
    /// Adds an attempt that is about to start, or was adopted.
    pub fn add(&mut self, now: Instant, lease: LeaseId, gpus: MeteredGpus<'_>) {
        let milli = if gpus.milli == 0 { GPU_MILLI } else { gpus.milli }.into();
        let gpus = gpus.indexes.iter().map(|gpu| (*gpu, Consumption::default())).collect();
        self.attempts.insert(
            lease,
            MeteredAttempt { known_at: now, milli, gpus, ..MeteredAttempt::default() },
        );
    }

    pub fn handle_start(&mut self, lease: LeaseId, at: Instant) {
        if let Some(attempt) = self.attempts.get_mut(&lease) {
            attempt.started_at = Some(at);
        }
    }

    pub fn handle_memory(&mut self, lease: LeaseId, peak_mib: Option<u64>) {
        if let Some(attempt) = self.attempts.get_mut(&lease) {
            attempt.peaks.memory_peak_mib = attempt.peaks.memory_peak_mib.max(peak_mib);
        }
    }

    /// `ran` is none if the supervisor has not measured it. The attempt may be one of an earlier
    /// process.
    pub fn handle_end(&mut self, now: Instant, lease: LeaseId, ran: Option<Millis>) {
        let attempt = self.attempts.entry(lease).or_default();
        attempt.ran = ran;
        attempt.ended_at = Some(attempt.started_at.zip(ran).map_or(now, |(at, ran)| at.after(ran)));
    }

    pub fn handle_sample(&mut self, now: Instant, gpu: GpuIndex, sample: GpuSample) {
        let last = self.gpus.get(&gpu);
        let last_at = last.map_or(Instant::ZERO, |last| last.at);
        let recently = Instant(now.0.saturating_sub(SAMPLE_REACH.0)).max(last_at);
        let added = last.and_then(|last| sample.millijoules?.checked_sub(last.millijoules?));
        let mean = added.map(|added| scale(added, 1_000, now.since(last_at).0));
        let milliwatts = sample.millijoules.and(sample.milliwatts.or(mean));
        for attempt in self.attempts.values_mut() {
            let Some(before) = attempt.gpus.get(&gpu) else { continue };
            let mut sum = before.plus(match mean {
                Some(_) => attempt.energy(last_at, now, mean),
                None => attempt.energy(recently, now, milliwatts),
            });
            if attempt.started_at.is_some() && attempt.ended_at.is_none() {
                let sampled =
                    sample.utilization_percent.map_or(0, |_| attempt.gpu_micros(recently, now));
                sum.sampled_micros += sampled;
                sum.busy_micros +=
                    scale(sampled, sample.utilization_percent.unwrap_or(0).min(100), 100);
                attempt.peaks.gpu_memory_peak_mib =
                    attempt.peaks.gpu_memory_peak_mib.max(sample.memory_mib);
            }
            attempt.gpus.insert(gpu, sum);
        }
        let last = LastSample {
            at: now,
            millijoules: sample.millijoules,
            milliwatts,
            load: sample.load(),
            only_user: self.only_user(now, gpu),
        };
        self.gpus.insert(gpu, last);
    }

    fn only_user(&self, now: Instant, gpu: GpuIndex) -> Option<LeaseId> {
        let mut users = self.attempts.iter().filter(|(_, attempt)| {
            attempt.gpus.contains_key(&gpu)
                && attempt.ended_at.is_none_or(|at| now.since(at) < SAMPLE_DELAY)
        });
        let (lease, attempt) = users.next()?;
        let has_run = attempt.ended_at.is_none() && now.since(attempt.started_at?) >= SAMPLE_DELAY;
        (has_run && users.next().is_none()).then_some(*lease)
    }

    /// The recent samples of the attempts that run.
    pub(crate) fn loads(&self, now: Instant) -> BTreeMap<LeaseId, GpuLoad> {
        let mut loads: BTreeMap<LeaseId, GpuLoad> = BTreeMap::new();
        for sample in self.gpus.values().filter(|it| now.since(it.at) <= SAMPLE_REACH) {
            let Some((lease, load)) = sample.only_user.zip(sample.load) else { continue };
            if self.attempts.get(&lease).is_some_and(|attempt| attempt.ended_at.is_none()) {
                let sum = loads.entry(lease).or_default();
                *sum = sum.plus(load);
            }
        }
        loads
    }

    pub(crate) fn remove(&mut self, lease: LeaseId) {
        self.attempts.remove(&lease);
    }

    pub(crate) fn readings(&self, now: Instant) -> Vec<MeterReading> {
        self.attempts
            .iter()
            .filter_map(|(lease, attempt)| self.reading(now, *lease, attempt))
            .collect()
    }

    fn reading(
        &self,
        now: Instant,
        lease: LeaseId,
        attempt: &MeteredAttempt,
    ) -> Option<MeterReading> {
        let until = attempt.ended_at.unwrap_or(now);
        let ran = attempt.ran.or_else(|| Some(until.since(attempt.started_at?)))?;
        let latest = attempt.gpus.keys().filter_map(|gpu| self.gpus.get(gpu));
        let since_samples = latest
            .map(|it| attempt.energy(it.at, now.min(it.at.after(SAMPLE_REACH)), it.milliwatts));
        let sampled = attempt.gpus.values().filter(|gpu| gpu.sampled_micros > 0);
        let idle = sampled
            .map(|gpu| u32::from(scale(gpu.busy_micros, 100, gpu.sampled_micros) < IDLE_PERCENT));
        Some(MeterReading {
            lease,
            ran,
            age: now.since(until),
            counted_from: attempt.started_at.map_or(ran, |at| attempt.known_at.since(at)),
            consumption: attempt
                .gpus
                .values()
                .copied()
                .chain(since_samples)
                .fold(Consumption::default(), Consumption::plus),
            efficiency: Efficiency { idle_gpus: idle.reduce(u32::saturating_add), ..attempt.peaks },
        })
    }
}

impl GpuSample {
    fn load(&self) -> Option<GpuLoad> {
        Some(GpuLoad {
            gpus: 1,
            percent_sum: self.utilization_percent?.min(100).try_into().ok()?,
            memory_mib: self.memory_mib?.try_into().ok()?,
        })
    }
}

impl MeteredAttempt {
    /// Its use of one GPU between two instants.
    fn gpu_micros(&self, from: Instant, to: Instant) -> u64 {
        let from = self.started_at.unwrap_or(to).max(self.known_at).max(from);
        self.ended_at.unwrap_or(to).min(to).since(from).0 * self.milli
    }

    fn energy(&self, from: Instant, to: Instant, milliwatts: Option<u64>) -> Consumption {
        let Some(milliwatts) = milliwatts else { return Consumption::default() };
        let metered_micros = self.gpu_micros(from, to);
        Consumption {
            metered_micros,
            millijoules: scale(metered_micros, milliwatts, 1_000_000),
            ..Consumption::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: LeaseId = LeaseId(1);

    /// An attempt that has started after 5 s, and that this process has known since `known_at`.
    fn meter(milli: u32, known_at: u64) -> UsageMeter {
        let mut meter = UsageMeter::default();
        meter.add(Instant(known_at), LEASE, MeteredGpus { indexes: &[GpuIndex(0)], milli });
        meter.handle_start(LEASE, Instant(5_000));
        meter
    }

    fn sample(meter: &mut UsageMeter, seconds: u64, joules: Option<u64>, watts: u64) {
        let sample = GpuSample {
            millijoules: joules.map(|joules| joules * 1_000),
            milliwatts: Some(watts * 1_000),
            ..GpuSample::default()
        };
        meter.handle_sample(Instant(seconds * 1_000), GpuIndex(0), sample);
    }

    fn joules(meter: &UsageMeter, seconds: u64) -> u64 {
        meter.readings(Instant(seconds * 1_000))[0].consumption.millijoules / 1_000
    }

    fn loads_after_sample(meter: &mut UsageMeter, seconds: u64) -> BTreeMap<LeaseId, GpuLoad> {
        let sample = GpuSample {
            utilization_percent: Some(70),
            memory_mib: Some(9),
            ..GpuSample::default()
        };
        meter.handle_sample(Instant(seconds * 1_000), GpuIndex(0), sample);
        meter.loads(Instant(seconds * 1_000))
    }

    #[test]
    fn a_load_never_includes_another_user_of_the_gpu() {
        let mut meter = meter(500, 0);
        let own = BTreeMap::from([(LEASE, GpuLoad { gpus: 1, percent_sum: 70, memory_mib: 9 })]);
        assert!(loads_after_sample(&mut meter, 6).is_empty());
        assert_eq!(loads_after_sample(&mut meter, 10), own);
        meter.add(Instant(11_000), LeaseId(2), MeteredGpus { indexes: &[GpuIndex(0)], milli: 500 });
        meter.handle_start(LeaseId(2), Instant(11_000));
        assert_eq!(meter.loads(Instant(19_000)), own);
        assert!(loads_after_sample(&mut meter, 20).is_empty());
        meter.handle_end(Instant(29_000), LeaseId(2), None);
        assert!(loads_after_sample(&mut meter, 30).is_empty());
        assert_eq!(loads_after_sample(&mut meter, 40), own);
        assert!(meter.loads(Instant(80_000)).is_empty());
    }

    #[test]
    fn energy_is_interpolated_and_shared() {
        let mut meter = meter(500, 0);
        sample(&mut meter, 0, Some(7_000), 80);
        sample(&mut meter, 10, Some(9_000), 400);
        meter.handle_end(Instant(13_000), LEASE, Some(Millis(7_000)));
        assert_eq!(joules(&meter, 14), (5 * 200 + 2 * 400) / 2);
    }

    #[test]
    fn restarted_counter_is_bridged_with_the_power() {
        let mut meter = meter(0, 0);
        sample(&mut meter, 0, Some(7_000), 80);
        sample(&mut meter, 10, Some(3), 400);
        assert_eq!(joules(&meter, 10), 5 * 400);
    }

    #[test]
    fn nothing_is_metered_without_a_counter_or_long_after_a_sample() {
        let mut meter = meter(0, 0);
        sample(&mut meter, 10, None, 400);
        assert_eq!(joules(&meter, 20), 0);
        sample(&mut meter, 20, Some(1), 400);
        assert_eq!(joules(&meter, 1_000), (10 + 30) * 400);
    }

    #[test]
    fn adopted_attempt_has_all_its_time_and_only_new_energy() {
        let mut meter = meter(0, 9_000);
        sample(&mut meter, 10, Some(1), 400);
        let reading = meter.readings(Instant(10_000))[0];
        assert_eq!([reading.ran, reading.counted_from], [Millis(5_000), Millis(4_000)]);
        assert_eq!(joules(&meter, 10), 400);
    }
}
