//! Searches for the setting of a policy at which the mean wait is just within a budget.
//!
//! Both searches return the trial with the setting zero if no other setting is within the budget.

use crate::protocol::{ProtocolJob, ProtocolOutcome, mean_wait, percentile};
use crate::spill::engine::whole_seconds;

/// Each search ends once the mean wait is within this fraction below the budget.
const TOLERANCE: f64 = 0.01;
const REFINE_TOLERANCE: f64 = 1.0 / 3.0;
/// Most trials of each search, besides that of the setting zero.
const BISECT_TRIALS_MAX: u32 = 24;
pub(super) const REFINE_TRIALS_MAX: u32 = 4;
/// The largest setting that is tried: four years.
const KNOB_MAX: f64 = 126_230_400.0;
/// A smaller setting makes no difference.
const KNOB_MIN: f64 = 1e-6;
/// The largest factor by which one step of [`refine`] changes the setting.
const STEP_MAX: f64 = 4.0;

/// One run of a policy with one setting.
pub(super) struct SpillTrial {
    pub(super) knob: f64,
    pub(super) outcome: ProtocolOutcome,
}

/// Bisects on a logarithmic scale, starting at `knob`.
pub(super) fn bisect<E>(
    budget: f64,
    mut knob: f64,
    mut run: impl FnMut(f64) -> Result<SpillTrial, E>,
) -> Result<SpillTrial, E> {
    let mut low = KNOB_MIN;
    let mut high = KNOB_MAX;
    let mut best = None;
    for _ in 0..BISECT_TRIALS_MAX {
        let trial = run(knob)?;
        let wait = mean_wait(&trial.outcome.jobs);
        if wait > budget {
            high = knob;
        } else if wait >= budget * (1.0 - TOLERANCE) {
            return Ok(trial);
        } else {
            low = knob;
            best = Some(trial);
        }
        // The budget may be out of reach: settings that no job's wait reaches have equal results.
        if high / low < 1.0 + TOLERANCE / 10.0 {
            break;
        }
        knob = (low * high).sqrt();
    }
    best.map_or_else(|| run(0.0), Ok)
}

/// The first work rate to try: one job in a hundred does enough work to wait for a day.
pub(super) fn estimate_work_rate(jobs: &[ProtocolJob]) -> f64 {
    let mut work: Vec<u64> = jobs.iter().map(|job| whole_seconds(job.gpu_seconds())).collect();
    work.sort_unstable();
    3_600.0 / percentile(&work, 99).max(3_600) as f64
}

/// Corrects an estimate of a work rate in few trials, because each runs the planner. It assumes
/// that the mean wait is roughly proportional to the rate.
pub(super) fn refine<E>(
    budget: f64,
    mut knob: f64,
    mut run: impl FnMut(f64) -> Result<SpillTrial, E>,
) -> Result<SpillTrial, E> {
    // Invariant: the rate `low` is within the budget or zero, and `high` exceeds it.
    let mut low = 0.0;
    let mut high = f64::INFINITY;
    let mut best = None;
    for _ in 0..REFINE_TRIALS_MAX {
        // A site stores its work rate in millionths.
        knob = (knob * 1e6).round() / 1e6;
        if knob <= low || knob >= high {
            break;
        }
        let trial = run(knob)?;
        let wait = mean_wait(&trial.outcome.jobs);
        if wait > budget {
            high = knob;
        } else if wait >= budget * (1.0 - REFINE_TOLERANCE) {
            return Ok(trial);
        } else {
            low = knob;
            best = Some(trial);
        }
        let target = budget * (1.0 - REFINE_TOLERANCE / 2.0);
        knob *= (target / wait).clamp(1.0 / STEP_MAX, STEP_MAX);
        if knob <= low || knob >= high {
            knob = (low * high).sqrt();
        }
    }
    best.map_or_else(|| run(0.0), Ok)
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;
    use crate::protocol::FinishedJob;

    /// The rate that [`refine`] finds for a budget of 100 s, and the number of its trials.
    fn refined(estimate: f64, wait_at: fn(f64) -> f64) -> (f64, u32) {
        let mut trials = 0;
        let Ok(found) = refine::<Infallible>(100.0, estimate, |knob| {
            trials += 1;
            let job = FinishedJob { wait: whole_seconds(wait_at(knob)), ..FinishedJob::default() };
            let outcome = ProtocolOutcome { jobs: vec![job], ..ProtocolOutcome::default() };
            Ok(SpillTrial { knob, outcome })
        });
        (found.knob, trials)
    }

    #[test]
    fn a_proportional_wait_needs_one_correction() {
        assert_eq!(refined(1.0, |rate| rate * 100.0), (1.0, 1));
        assert_eq!(refined(2.0, |rate| rate * 100.0), (0.833_333, 2));
    }

    #[test]
    fn a_steep_wait_ends_within_the_budget() {
        let (rate, _) = refined(0.5, |rate| rate.powi(4) * 100.0);
        assert!((0.7..=1.0).contains(&rate), "{rate}");
    }

    #[test]
    fn an_unreachable_budget_yields_no_rate() {
        assert_eq!(refined(1.0, |rate| 500.0 + rate), (0.0, REFINE_TRIALS_MAX + 1));
    }
}
