//! `spec.progress`: how long an attempt may go without progress.

use super::{JobSpecError, TIME_LIMIT_MAX};
use crate::unit::Millis;

/// Agents look for progress about this often.
pub const PROGRESS_RESOLUTION: Millis = Millis(1_000);

crate::message! {
    /// The limits after which an attempt counts as stalled.
    #[derive(Copy)]
    pub struct ProgressPolicy {
        /// Counts from the last progress on any node.
        1 => within: Millis,
        /// Counts from the start of the tasks, until their first progress.
        2 => start_within: Millis,
        /// Output is no progress, even before a task has touched its progress file.
        3 => ignores_output: bool,
    }
}

impl ProgressPolicy {
    pub(super) fn check(self) -> Result<(), JobSpecError> {
        check_span("spec.progress.within", self.within)?;
        check_span("spec.progress.startWithin", self.start_within)
    }
}

fn check_span(path: &'static str, span: Millis) -> Result<(), JobSpecError> {
    if (PROGRESS_RESOLUTION..=TIME_LIMIT_MAX).contains(&span) {
        return Ok(());
    }
    Err(JobSpecError { path, reason: "must be between a second and a year".into() })
}
