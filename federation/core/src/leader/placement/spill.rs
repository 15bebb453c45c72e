//! How long a job waits at home before it may spill, given the work that it has already done.
//!
//! A home saves remote GPU-hours only by never being idle. A queue at home provides work for idle
//! moments, at the cost of waiting time (Luo et al., *Starburst*, USENIX ATC 2024). Every job
//! counts equally in the mean wait, so that queue should hold few jobs with much work.
//!
//! Durations are unknown. But where a few jobs use most of the GPU time, a job that has run long is
//! likely to run longer still (Harchol-Balter and Downey, ACM TOCS 1997). So the wait grows with
//! the fourth power of the work done, steeply enough that only the largest jobs wait.
//!
//! A leader adds this wait only if the site has a work rate. It counts the work of earlier
//! attempts, and it never stops a job at a peer to make it wait at home.

const DAY: u64 = 86_400;

/// The wait at home as a function of the work done. Times are seconds.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct WorkPatience {
    /// A job that has used `1 / rate` GPU-hours waits one day; with twice as many, sixteen days.
    pub rate: f64,
    /// The shortest wait. `max` takes precedence.
    pub min: u64,
    /// The longest wait.
    pub max: u64,
}

impl WorkPatience {
    /// The wait of a job that has run for `attained` seconds on `gpus` GPUs.
    #[must_use]
    pub fn seconds(&self, gpus: u32, attained: u64) -> u64 {
        let gpu_hours = f64::from(gpus) * attained as f64 / 3_600.0;
        let square = (self.rate * gpu_hours) * (self.rate * gpu_hours);
        let seconds = DAY as f64 * square * square;
        if seconds.is_nan() || seconds <= self.min as f64 {
            return self.min.min(self.max);
        }
        if seconds >= self.max as f64 {
            return self.max;
        }
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "it lies between 0 and the bound"
        )]
        let seconds = seconds as u64;
        seconds
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patience_grows_with_the_fourth_power_of_the_work_between_its_bounds() {
        let patience = WorkPatience { rate: 0.1, min: 60, max: 20 * DAY };
        let waits = [0, 1, 5, 10, 20, 200].map(|gpus| patience.seconds(gpus, 3_600));
        assert_eq!(waits, [60, 60, DAY / 16, DAY, 16 * DAY, 20 * DAY]);
        assert_eq!(patience.seconds(1, 36_000), patience.seconds(10, 3_600));
    }

    #[test]
    fn extreme_settings_yield_a_bound() {
        for (rate, wait) in [(f64::NAN, 600), (0.0, 600), (f64::INFINITY, 30 * DAY)] {
            assert_eq!(WorkPatience { rate, min: 600, max: 30 * DAY }.seconds(8, 1), wait);
        }
        assert_eq!(WorkPatience { rate: 0.001, min: 5, max: 3 }.seconds(8, 1), 3);
    }
}
