//! Calls jobs back from peers.
//!
//! # Invariants
//! * A call-back is the ordinary stop of a loan. The job is queued again only once the host has
//!   reported the end of the attempt, or the loan has expired.
//! * A command names exact attempts, and each is checked again. A late command does nothing.
//! * A yield costs no retry.

use specs::unit::Timestamp;
use specs::wire::agent::{Cause, Ending};

use super::attempt_end::AttemptEnd;
use super::effect::Effects;
use super::job;
use crate::command::{AttemptKey, CallBackJobs, Reply};
use crate::rules::yielding::{SINCE, may_call_back, may_defer};
use crate::state::yielding::YieldReason;
use crate::state::{Attempt, State, StopReason};

pub(crate) fn call_back(state: &mut State, fx: &mut Effects, command: &CallBackJobs) -> Reply {
    if state.version < SINCE {
        return Reply::NoOp("the site's version calls no job back");
    }
    let returning = command.returning.iter().map(|key| (key, YieldReason::Returning));
    let deferred = command.deferred.iter().map(|key| (key, YieldReason::Deferred));
    let mut reply = Reply::NoOp("none of the attempts may be called back");
    for (key, reason) in returning.chain(deferred) {
        if !is_allowed(state, key, reason, command.at) {
            continue;
        }
        let job = state.agreed.jobs.get_mut(&key.job);
        if let Some(attempt) = job.and_then(|job| job.attempt_mut(key.epoch)) {
            attempt.yielded = Some(reason);
        }
        job::stop_current(state, fx, key.job, StopReason::Preempted);
        reply = Reply::Done;
    }
    reply
}

fn is_allowed(state: &State, key: &AttemptKey, reason: YieldReason, at: Timestamp) -> bool {
    let Some(job) = state.jobs.get(&key.job).filter(|job| job.epoch == key.epoch) else {
        return false;
    };
    let spec = job.spec();
    may_call_back(state, job, &spec, at)
        && (reason != YieldReason::Deferred || may_defer(state, job, &spec, at))
}

/// The nodes of a gang are not stopped at the same instant, so the tasks on the later ones may
/// fail. A host attributes that to the job, because it does not know the reason for the stop.
pub(super) fn excuse_gang_failure(attempt: &Attempt, end: &mut AttemptEnd) {
    let has_failed = end.outcome.ending == Ending::Exited && !end.outcome.is_success();
    if has_failed && attempt.is_preempted() && attempt.nodes.len() > 1 {
        end.outcome.cause_number = Cause::Evicted.number();
        end.outcome.detail = "a task failed while its gang was being called back".into();
    }
}
