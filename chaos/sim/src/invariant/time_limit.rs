//! A time limit ends its job: no attempt follows one that is known to have reached the limit.
//! Source: a bug that ran a job with a two-day limit eleven times, each time from the beginning.

use federation_core::{Command, State};
use specs::wire::agent::Cause;

use super::BrokenProperties;

pub(crate) fn on_commit(command: &Command, before: &State, after: &State) -> BrokenProperties {
    let Command::CommitPlan(_) = command else { return BrokenProperties::new() };
    let mut found = BrokenProperties::new();
    for job in after.jobs.values() {
        let has_begun = before.jobs.get(&job.id).is_some_and(|before| before.epoch != job.epoch);
        let mut outcomes = job.attempts.iter().filter_map(|attempt| attempt.outcome.as_ref());
        if has_begun && outcomes.any(|outcome| outcome.cause() == Some(Cause::TimeLimit)) {
            let detail =
                format!("epoch {} of {} follows one that reached its limit", job.epoch, job.id);
            found.push(("a time limit ends its job", detail));
        }
    }
    found
}
