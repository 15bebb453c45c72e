//! What an agent measures for an attempt.

use crate::id::LeaseId;
use crate::unit::Millis;

crate::message! {
    /// Counters that add up over GPUs and time. Times are in microseconds of one whole GPU, which
    /// equal milliseconds times thousandths of a GPU.
    #[derive(Copy, Default)]
    pub struct Consumption {
        1 => gpu_micros: u64,
        /// The part of `gpu_micros` for which an energy counter was read.
        2 => metered_micros: u64,
        /// The energy of that part, without PUE.
        3 => millijoules: u64,
        /// The part of `gpu_micros` whose utilization is known.
        4 => sampled_micros: u64,
        /// That part times its utilization.
        5 => busy_micros: u64,
        /// The part of `gpu_micros` that was only kept from others. Agents do not set it.
        1500 => unused_micros: u64,
    }

    /// Figures for an attempt since its start. A figure that was not measured is absent.
    #[derive(Copy, Default)]
    pub struct Efficiency {
        1 => idle_gpus: Option<u32>,
        /// The peak of one GPU.
        2 => gpu_memory_peak_mib: Option<u64>,
        /// The peak of one node.
        3 => memory_peak_mib: Option<u64>,
    }

    /// The totals of an attempt on one node. A later reading replaces an earlier one.
    #[derive(Copy, Default)]
    pub struct MeterReading {
        1 => lease: LeaseId,
        /// How long its tasks have run, on the node's monotonic clock.
        2 => ran: Millis,
        /// The time since they ended; zero while they run.
        3 => age: Millis,
        /// The run time at which `consumption` was zero. It changes when the agent restarts.
        4 => counted_from: Millis,
        /// Without `gpu_micros`, which the controllers derive from `ran`.
        5 => consumption: Consumption,
        6 => efficiency: Efficiency,
    }

    /// The newest samples of an attempt's GPUs. No log or record contains it.
    #[derive(Copy, Default)]
    pub struct GpuLoad {
        /// The GPUs that have a sample.
        1 => gpus: u32,
        /// The sum of their utilizations.
        2 => percent_sum: u32,
        /// The used memory of the fullest.
        3 => memory_mib: u32,
    }
}

/// `value * numerator / denominator`, saturating; zero if the denominator is zero.
#[must_use]
pub fn scale(value: u64, numerator: u64, denominator: u64) -> u64 {
    let product = u128::from(value) * u128::from(numerator);
    u64::try_from(product.checked_div(denominator.into()).unwrap_or(0)).unwrap_or(u64::MAX)
}

impl Consumption {
    /// Combines each counter with its counterpart.
    #[must_use]
    pub fn combine(self, other: Self, operation: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            gpu_micros: operation(self.gpu_micros, other.gpu_micros),
            metered_micros: operation(self.metered_micros, other.metered_micros),
            millijoules: operation(self.millijoules, other.millijoules),
            sampled_micros: operation(self.sampled_micros, other.sampled_micros),
            busy_micros: operation(self.busy_micros, other.busy_micros),
            unused_micros: operation(self.unused_micros, other.unused_micros),
        }
    }

    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    #[must_use]
    pub fn scaled(self, numerator: u64, denominator: u64) -> Self {
        self.combine(self, |value, _| scale(value, numerator, denominator))
    }

    /// The consumption of that GPU time at the same power and utilization.
    #[must_use]
    pub fn over(self, gpu_micros: u64) -> Self {
        Self { gpu_micros, ..self.scaled(gpu_micros, self.gpu_micros) }
    }
}

impl GpuLoad {
    /// Adds other samples.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            gpus: self.gpus.saturating_add(other.gpus),
            percent_sum: self.percent_sum.saturating_add(other.percent_sum),
            memory_mib: self.memory_mib.max(other.memory_mib),
        }
    }
}

impl Efficiency {
    /// Adds later figures of the same GPUs.
    #[must_use]
    pub fn followed_by(self, later: Self) -> Self {
        Self {
            idle_gpus: later.idle_gpus.or(self.idle_gpus),
            gpu_memory_peak_mib: self.gpu_memory_peak_mib.max(later.gpu_memory_peak_mib),
            memory_peak_mib: self.memory_peak_mib.max(later.memory_peak_mib),
        }
    }

    /// Adds the figures of other GPUs.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        let idle_gpus = self.idle_gpus.into_iter().chain(other.idle_gpus);
        Self { idle_gpus: idle_gpus.reduce(u32::saturating_add), ..self.followed_by(other) }
    }
}
