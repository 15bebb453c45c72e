//! Searches for the setting of a policy at which the mean wait is just within a budget.
//!
//! Both searches return the trial with the setting zero if no other setting is within the budget.

use crate::protocol::{ProtocolOutcome, mean_wait};

/// A search ends once the mean wait is within this fraction below the budget.
const TOLERANCE: f64 = 0.01;
/// Most trials of each search, besides that of the setting zero.
const BISECT_TRIALS_MAX: u32 = 24;
const REFINE_TRIALS_MAX: u32 = 6;
/// The largest setting that is tried: four years.
const KNOB_MAX: f64 = 126_230_400.0;
/// A smaller setting makes no difference.
const KNOB_MIN: f64 = 1e-6;
/// The largest factor by which one step of [`refine`] raises the setting.
const GROWTH_MAX: f64 = 16.0;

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

/// Corrects an estimate of a delay in whole seconds, up to `max`, in few trials. It assumes that
/// the mean wait is roughly proportional to the delay.
pub(super) fn refine<E>(
    budget: f64,
    estimate: f64,
    max: f64,
    mut run: impl FnMut(f64) -> Result<SpillTrial, E>,
) -> Result<SpillTrial, E> {
    // Invariant: only delays in `low..=high` are left to try.
    let mut low = 1.0;
    let mut high = max.min(KNOB_MAX).floor();
    let mut knob = estimate.floor().min(high);
    let mut best = None;
    for nth in 0..REFINE_TRIALS_MAX {
        if !(low..=high).contains(&knob) {
            break;
        }
        let trial = run(knob)?;
        let wait = mean_wait(&trial.outcome.jobs);
        if wait > budget {
            high = knob - 1.0;
        } else if wait >= budget * (1.0 - TOLERANCE) {
            return Ok(trial);
        } else {
            low = knob + 1.0;
            best = Some(trial);
        }
        // If a part of the wait does not depend on the delay, proportional corrections approach
        // the budget from above without reaching it. So repeated misses amplify the correction.
        let amplification = if best.is_none() { 1 << nth.saturating_sub(1) } else { 1 };
        let factor = (budget * (1.0 - TOLERANCE / 2.0) / wait).powi(amplification);
        knob = (knob * factor.min(GROWTH_MAX)).floor();
        if !(low..=high).contains(&knob) {
            knob = (low * high).sqrt().floor();
        }
    }
    best.map_or_else(|| run(0.0), Ok)
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;
    use crate::protocol::FinishedJob;
    use crate::spill::engine::whole_seconds;

    /// The delay that [`refine`] finds for a budget of 100 s, and the number of its trials.
    fn refined(estimate: f64, max: f64, wait_at: fn(f64) -> f64) -> (f64, u32) {
        let mut trials = 0;
        let Ok(found) = refine::<Infallible>(100.0, estimate, max, |knob| {
            trials += 1;
            let job = FinishedJob { wait: whole_seconds(wait_at(knob)), ..FinishedJob::default() };
            let outcome = ProtocolOutcome { jobs: vec![job], ..ProtocolOutcome::default() };
            Ok(SpillTrial { knob, outcome })
        });
        (found.knob, trials)
    }

    #[test]
    fn a_proportional_wait_needs_one_correction() {
        assert_eq!(refined(400.0, 1e6, |delay| delay / 4.0), (400.0, 1));
        assert_eq!(refined(800.0, 1e6, |delay| delay / 4.0), (398.0, 2));
    }

    #[test]
    fn a_wait_with_a_constant_part_ends_near_the_budget() {
        // The budget is reached at a delay of 400 s.
        let (delay, _) = refined(2_000.0, 1e6, |delay| 60.0 + delay / 10.0);
        assert!((360.0..410.0).contains(&delay), "{delay}");
    }

    #[test]
    fn the_delay_does_not_exceed_its_maximum() {
        assert_eq!(refined(400.0, 60.0, |delay| delay / 4.0), (60.0, 1));
        assert_eq!(refined(400.0, 0.0, |delay| delay / 4.0), (0.0, 1));
    }

    #[test]
    fn an_unreachable_budget_yields_no_delay() {
        assert_eq!(refined(400.0, 1e6, |delay| 500.0 + delay).0, 0.0);
    }
}
