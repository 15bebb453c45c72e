//! A time limit ends its job, once: no attempt follows one that is known to have reached it. Source: a
//! limit of two days that ran eleven times, each time from the beginning.

use federation_core::{Command, State};
use specs::wire::agent::Cause;

use super::BrokenProperties;

pub(crate) fn on_commit(command: &Command, before: &State, after: &State) -> BrokenProperties {
    let Command::CommitPlan(_) = command else { return BrokenProperties::new() };
    let has_begun = |job: &&federation_core::Job| {
        before.jobs.get(&job.id).is_some_and(|before| before.epoch != job.epoch)
    };
    let begun = after.jobs.values().filter(has_begun);
    let again = begun.filter(|job| {
        let outcomes = job.attempts.iter().filter_map(|attempt| attempt.outcome.as_ref());
        outcomes.into_iter().any(|outcome| outcome.cause() == Some(Cause::TimeLimit))
    });
    let detail = |job: &federation_core::Job| {
        format!("epoch {} of {} follows one that reached its limit", job.epoch, job.id)
    };
    again.map(|job| ("a time limit ends its job", detail(job))).collect()
}
