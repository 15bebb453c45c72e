//! Prints the highest cost of jobs.

use federation_terminal::output::note;
use specs::usage::HighestCost;

/// The cost goes to stderr, because scripts read the ids from stdout.
pub(super) fn note_highest(cost: Option<HighestCost>) {
    if let Some(cost) = cost {
        note(&format!("highest cost: {}", cost.text()));
    }
}

/// The sum for several files.
pub(super) fn note_total(costs: &[HighestCost], files: usize) {
    if let Some(total) = costs.iter().copied().reduce(HighestCost::plus) {
        note(&format!("highest cost: {}, for {} of {files} files", total.text(), costs.len()));
    }
}
