//! Calls jobs back from peers, and records the service of jobs with `spec.resume`.
//!
//! # Invariants
//! * A call-back is the ordinary stop of a loan. The job is queued again only once the host has
//!   reported the end of the attempt, or the loan has expired.
//! * A command names exact attempts, and each is checked again. A late command does nothing.
//! * A yield costs no retry.

use specs::unit::{Millis, Timestamp};
use specs::wire::agent::{Cause, Ending};

use super::effect::Effects;
use super::job::{self, AttemptEnd};
use crate::command::{AttemptKey, CallBackJobs, Reply};
use crate::rules::yielding::{SINCE, gpu_seconds, may_call_back, may_defer};
use crate::state::yielding::YieldReason;
use crate::state::{Attempt, Job, State, StopReason};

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
    if has_failed && attempt.yielded.is_some() && attempt.nodes.len() > 1 {
        end.outcome.cause_number = Cause::Evicted.number();
        end.outcome.detail = "a task failed while its gang was being called back".into();
    }
}

/// Starts the minimum run time of a job with `spec.resume`.
pub(super) fn record_placement(state: &State, job: &mut Job, at: Timestamp) {
    if state.version >= SINCE && job.spec.resume().is_some() {
        job.service.get_or_insert_default().placed_at = at;
    }
}

/// Adds an ended attempt to the service of a job with `spec.resume`. The job must not be queued.
pub(super) fn record_service(job: &mut Job, end: &AttemptEnd, at: Timestamp) {
    let has_yielded = job.last_yield().is_some();
    let Some(service) = &mut job.service else { return };
    let spec = job.spec.outline();
    let min_run = spec.resume.map_or(Millis::ZERO, |resume| resume.min_run);
    service.ended_at = at;
    service.is_requeued = has_yielded;
    if end.started_at != Timestamp(0) {
        let ran = Millis(end.ended_at.0.saturating_sub(end.started_at.0));
        service.gpu_seconds = service.gpu_seconds.saturating_add(gpu_seconds(&spec, ran));
    }
    if has_yielded {
        let saved_at = end.outcome.saved_at;
        let unsaved = Millis(end.ended_at.0.saturating_sub(saved_at.0));
        service.yields = service.yields.saturating_add(1);
        service.has_lost_work |= saved_at == Timestamp(0) || unsaved > spec.grace.plus(min_run);
    }
}
