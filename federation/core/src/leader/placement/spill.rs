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
//! A leader adds this wait only if the site has a work rate. It counts earlier attempts.

use specs::signals::Weights;
use specs::unit::Millis;

const DAY_SECONDS: f64 = 86_400.0;

/// The wait at home of a job that has used that many GPU-seconds, in whole seconds. A job that has
/// used `1 / rate` GPU-hours waits one day; with twice as many, sixteen days.
pub(crate) fn work_patience(weights: &Weights, gpu_seconds: u64) -> Millis {
    let work = f64::from(weights.work_rate_micro) / 1e6 * (gpu_seconds as f64 / 3_600.0);
    let square = work * work;
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "it is not negative, and the cast saturates"
    )]
    let seconds = (DAY_SECONDS * square * square) as u64;
    Millis(seconds.min(weights.patience_max.0 / 1_000) * 1_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400_000;

    fn weights(work_rate_micro: u32) -> Weights {
        Weights { work_rate_micro, patience_max: Millis(20 * DAY), ..Weights::default() }
    }

    #[test]
    fn patience_grows_with_the_fourth_power_of_the_work_up_to_its_bound() {
        let waits = [0, 4, 8, 16, 200].map(|hours| work_patience(&weights(125_000), hours * 3_600));
        assert_eq!(waits, [0, DAY / 16, DAY, 16 * DAY, 20 * DAY].map(Millis));
    }

    #[test]
    fn extreme_inputs_yield_a_bound() {
        assert_eq!(work_patience(&weights(0), u64::MAX), Millis::ZERO);
        assert_eq!(work_patience(&weights(u32::MAX), u64::MAX), Millis(20 * DAY));
    }
}
