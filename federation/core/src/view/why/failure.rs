//! Explains the failure of a job's last attempt.

use alloc::string::String;

use federation_state::state::Job;
use specs::id::Epoch;
use specs::released::first_exit::first_in;
use specs::wire::agent::{Cause, Outcome};
use specs::wire::failure::JobFailure;

use crate::view::client::last_outcome;
use crate::view::endings::in_words;

/// None if the last attempt that has ended did not fail. The caller adds the standard error.
#[must_use]
pub fn last_failure(job: &Job) -> Option<JobFailure> {
    let outcome = last_outcome(job)?;
    let attempt = job.attempts.iter().rfind(|it| it.outcome.as_ref() == Some(outcome))?;
    let cause = outcome.cause()?;
    let is_own = matches!(cause, Cause::Exit | Cause::Setup) || cause.is_exceeded_limit();
    if !is_own && !matches!(cause, Cause::Node | Cause::Lease | Cause::Gpu | Cause::Stalled) {
        return None;
    }
    let task = failed_task(job, attempt.epoch, outcome).filter(|_| is_own);
    let rank = outcome.failed_rank.or_else(|| task?.checked_div(job.spec().tasks_per_node));
    Some(JobFailure {
        epoch: attempt.epoch,
        host: attempt.host.clone(),
        cause_number: cause.number(),
        description: in_words(outcome),
        node: rank.and_then(|rank| attempt.nodes.get(usize::try_from(rank).ok()?)).cloned(),
        task,
        stderr: String::new(),
    })
}

fn failed_task(job: &Job, epoch: Epoch, outcome: &Outcome) -> Option<u32> {
    let spec = job.spec();
    let nodes = job.attempt_size(epoch).unwrap_or(spec.nodes);
    let has_one_task = nodes == 1 && spec.tasks_per_node == 1;
    let is_driver = spec.launch.starts_on_first && outcome.cause() != Some(Cause::Setup);
    if has_one_task || is_driver {
        return Some(0);
    }
    first_in(&outcome.detail)
}
