//! Grades one value against those of its comparison group.
//!
//! It uses robust statistics, which a few outliers do not move: the median, and the median absolute
//! deviation (MAD). For a normal distribution, 1.4826 MADs are one standard deviation.

use specs::gpu::measure::OutlierSeverity;

/// The least number of other GPUs for a comparison.
pub(crate) const PEERS_MIN: usize = 8;
/// A slightly slow metric is a fault after this many burn-ins in a row.
pub(crate) const RUNS: usize = 3;

/// Four standard deviations in MADs, in ten-thousandths: 4 × 1.4826.
const FAR: u128 = 59_304;
/// The MAD counts as at least the median divided by this, so that a tiny difference in a uniform
/// group is no outlier.
const MAD_MIN: u128 = 200;
/// The deficits, in per cent of the median, for a warning and for an immediate fault.
const WARNING: u128 = 2;
const FAULT: u128 = 8;

/// Median and spread of the numbers of a comparison group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Spread {
    /// The number of values, including the one that is graded.
    pub count: usize,
    pub median: u64,
    /// The median of the distances from the median.
    pub mad: u64,
}

/// How a value compares with its group. Ordered by severity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Grade {
    Sound,
    Low,
    VeryLow,
}

impl Spread {
    /// How much worse than the median the value is. Zero if it is better.
    fn deficit(&self, is_more_better: bool, value: u64) -> u64 {
        if is_more_better {
            self.median.saturating_sub(value)
        } else {
            value.saturating_sub(self.median)
        }
    }

    /// How much worse, in thousandths of the median.
    pub(crate) fn permille(&self, is_more_better: bool, value: u64) -> u32 {
        let deficit = u128::from(self.deficit(is_more_better, value)) * 1_000;
        u32::try_from(deficit / u128::from(self.median.max(1))).unwrap_or(u32::MAX)
    }

    /// A value within the group's spread is sound even if it is low: a metric that varies that much
    /// between GPUs is no evidence against one.
    pub(crate) fn grade(&self, is_more_better: bool, value: u64) -> Grade {
        if self.count <= PEERS_MIN || self.median == 0 {
            return Grade::Sound;
        }
        let deficit = u128::from(self.deficit(is_more_better, value));
        let median = u128::from(self.median);
        let scaled_mad = (u128::from(self.mad) * MAD_MIN).max(median);
        let is_far = deficit * 10_000 * MAD_MIN > FAR * scaled_mad;
        if !is_far || deficit * 100 <= median * WARNING {
            return Grade::Sound;
        }
        if deficit * 100 > median * FAULT { Grade::VeryLow } else { Grade::Low }
    }
}

/// The severity of a metric, and for how many runs it has been low. `grades` has the latest run
/// first, each with whether a power cap explains it. A metric of a shared resource is never a fault
/// after a single run.
pub(crate) fn lag(grades: &[(Grade, bool)], is_shared: bool) -> Option<(OutlierSeverity, usize)> {
    let (last, is_explained) = *grades.first()?;
    let low = grades.iter().take_while(|(grade, _)| *grade > Grade::Sound);
    let runs = low.clone().take(RUNS).count();
    let is_persistent = low.take_while(|(_, is_explained)| !is_explained).count() >= RUNS;
    match last {
        Grade::Sound => None,
        Grade::VeryLow if !is_explained && !is_shared => Some((OutlierSeverity::Fault, runs)),
        Grade::Low | Grade::VeryLow if is_persistent => Some((OutlierSeverity::Fault, runs)),
        Grade::Low | Grade::VeryLow => Some((OutlierSeverity::Warning, runs)),
    }
}

/// A count as it is reported.
pub(crate) fn saturate(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests;
