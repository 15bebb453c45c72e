//! Each account's recent usage and the run times of its jobs. This is agreed state, so it survives
//! a change of leader.
//!
//! Usage decays with a half-life of [`HALF_LIFE`]. It decays in whole steps counted from 1970, so
//! the result does not depend on how often it is written.

use alloc::vec::Vec;

use specs::id::GpuClass;
use specs::job::JobClass;
use specs::unit::{GpuCount, Millis, Timestamp};

/// The half-life of usage.
pub(crate) const HALF_LIFE: Millis = Millis(7 * 86_400_000);
/// Steps of a half-life.
const STEPS: u64 = 64;
pub(crate) const STEP: u64 = HALF_LIFE.0 / STEPS;
/// The factor of one step: 2^(-1/64), in parts of 2^32.
const FADE: u128 = 4_248_701_965;
const ONE: u128 = 1 << 32;
/// Usage older than this many steps counts as zero.
pub(crate) const STEPS_MAX: u64 = STEPS * 20;
/// Fewer runs allow no forecast.
const RUNS_MIN: u32 = 3;
/// A new value has the weight `1 / MEAN_OF` in a running mean.
const MEAN_OF: u32 = 8;

specs::message! {
    /// GPU time, with decay applied.
    pub struct GpuTime {
        1 => class: GpuClass,
        2 => gpu_millis: u64,
        /// The step up to which decay is applied.
        3 => step: u64,
    }

    /// The CPU time of jobs without GPUs, with decay applied.
    #[derive(Copy, Default)]
    pub struct CpuTime {
        1 => cpu_millis: u64,
        /// The step up to which decay is applied.
        2 => step: u64,
    }

    /// The run times of jobs of one class that exited by themselves.
    pub struct RunTimes {
        1 => class: JobClass,
        2 => count: u32,
        /// A moving average that favours recent runs.
        3 => mean: Millis,
        /// The average error of the mean as a forecast.
        4 => error: Millis,
    }

    /// The usage of an account, including its subaccounts.
    #[derive(Default)]
    pub struct RecentUsage {
        1 => spent: Vec<GpuTime>,
        2 => runs: Vec<RunTimes>,
        /// None until a job without GPUs has run.
        120 => cpus: Option<CpuTime>,
    }
}

/// `value` after that many steps of decay.
pub(crate) fn faded(value: u64, steps: u64) -> u64 {
    if steps >= STEPS_MAX {
        return 0;
    }
    let mut left = u128::from(value) >> (steps / STEPS);
    for _ in 0..steps % STEPS {
        left = left * FADE / ONE;
    }
    u64::try_from(left).unwrap_or(u64::MAX)
}

impl RecentUsage {
    pub(crate) fn spend(&mut self, class: &GpuClass, gpu_millis: u64, step: u64) {
        let Some(spent) = self.spent.iter_mut().find(|it| it.class == *class) else {
            self.spent.push(GpuTime { class: class.clone(), gpu_millis, step });
            return;
        };
        // A clock that was set back causes no decay.
        let steps = step.saturating_sub(spent.step);
        spent.gpu_millis = faded(spent.gpu_millis, steps).saturating_add(gpu_millis);
        spent.step = spent.step.max(step);
    }

    pub(crate) fn spend_cpus(&mut self, cpu_millis: u64, step: u64) {
        let spent = self.cpus.get_or_insert_default();
        let steps = step.saturating_sub(spent.step);
        spent.cpu_millis = faded(spent.cpu_millis, steps).saturating_add(cpu_millis);
        spent.step = spent.step.max(step);
    }

    pub(crate) fn learn(&mut self, class: JobClass, ran: Millis) {
        let Some(runs) = self.runs.iter_mut().find(|it| it.class == class) else {
            self.runs.push(RunTimes { class, count: 1, mean: ran, error: Millis::ZERO });
            return;
        };
        let off = Millis(runs.mean.0.abs_diff(ran.0));
        // The first run had no forecast, so errors are counted from the second.
        runs.error = mean(runs.error, off, runs.count);
        runs.count = runs.count.saturating_add(1);
        runs.mean = mean(runs.mean, ran, runs.count);
    }

    /// The expected run time of jobs of the class, plus its average error; none if too few have
    /// ended.
    pub fn usual(&self, class: JobClass) -> Option<Millis> {
        let runs = self.runs.iter().find(|it| it.class == class && it.count >= RUNS_MIN)?;
        Some(Millis(runs.mean.0.saturating_add(runs.error.0)))
    }

    /// The average number of GPUs held in each class, weighted towards recent usage.
    pub fn lately(&self, at: Timestamp) -> impl Iterator<Item = (&GpuClass, GpuCount)> {
        // The usage of one GPU that has always been held.
        let full = u128::from(STEP) * ONE / (ONE - FADE);
        self.spent.iter().map(move |it| {
            let left = faded(it.gpu_millis, (at.0 / STEP).saturating_sub(it.step));
            let gpus = (u128::from(left) + full / 2) / full;
            (&it.class, GpuCount(u32::try_from(gpus).unwrap_or(u32::MAX)))
        })
    }

    /// As [`RecentUsage::lately`], in thousandths of a GPU.
    pub fn lately_milli(&self, class: &GpuClass, at: Timestamp) -> u64 {
        let spent = self.spent.iter().find(|it| it.class == *class);
        spent.map_or(0, |it| average_milli(it.gpu_millis, it.step, at))
    }

    /// Likewise for jobs without GPUs, in thousandths of a CPU.
    pub fn lately_cpu_milli(&self, at: Timestamp) -> u64 {
        self.cpus.map_or(0, |it| average_milli(it.cpu_millis, it.step, at))
    }
}

/// The thousandths of a device that, if always held, amount to a usage as of `step`.
fn average_milli(millis: u64, step: u64, at: Timestamp) -> u64 {
    let full = u128::from(STEP) * ONE / (ONE - FADE);
    let left = faded(millis, (at.0 / STEP).saturating_sub(step));
    u64::try_from(u128::from(left) * 1_000 / full).unwrap_or(u64::MAX)
}

/// Adds a value to a running mean. The first few values have equal weight.
pub(crate) fn mean(before: Millis, value: Millis, count: u32) -> Millis {
    let of = u64::from(count.clamp(1, MEAN_OF));
    let sum = u128::from(before.0) * u128::from(of - 1) + u128::from(value.0);
    Millis(u64::try_from(sum / u128::from(of)).unwrap_or(u64::MAX))
}
