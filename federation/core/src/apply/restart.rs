//! Restarts and requeues jobs at the request of a user.
//!
//! # Invariants
//! * A restart is an ordinary stop. The job is queued again only once its attempt has ended.
//! * A command names one attempt, so its repetition stops no later attempt.
//! * A restart costs no retry, also if a node or the host is lost during the stop.

use alloc::format;

use specs::fault::{Fault, FaultCode};
use specs::version::ClusterVersion;

use super::effect::Effects;
use super::job::stop_current;
use crate::command::{Reply, RequeueJob, RestartJob};
use crate::rules::restart::{check_requeue, check_restart};
use crate::state::{State, StopReason};

pub(super) fn restart(state: &mut State, fx: &mut Effects, command: &RestartJob) -> Reply {
    let RestartJob { job: id, epoch } = *command;
    if state.version < ClusterVersion::REPAIRS {
        return Reply::NoOp("the site's version restarts no job");
    }
    let Some(job) = state.jobs.get(&id) else {
        return Reply::Refused(Fault::new(FaultCode::NotFound, format!("there is no job {id}")));
    };
    let is_last = epoch == job.epoch && (job.cancel || job.has_ended());
    if !is_last && job.attempt(epoch).is_some_and(|attempt| attempt.is_restarted) {
        return Reply::NoOp("the attempt was restarted before");
    }
    if let Err(fault) = check_restart(state, job, epoch) {
        return Reply::Refused(fault);
    }
    if let Some(attempt) = state.agreed.jobs.get_mut(&id).and_then(|job| job.attempt_mut(epoch)) {
        attempt.is_restarted = true;
    }
    stop_current(state, fx, id, StopReason::Restart);
    Reply::Done
}

pub(super) fn requeue(state: &mut State, fx: &mut Effects, command: &RequeueJob) -> Reply {
    let RequeueJob { job: id, epoch } = *command;
    if state.version < ClusterVersion::SLURM_COMMANDS {
        return Reply::NoOp("the site's version requeues no job");
    }
    let Some(job) = state.jobs.get(&id) else {
        return Reply::Refused(Fault::new(FaultCode::NotFound, format!("there is no job {id}")));
    };
    let is_over = job.cancel || job.has_ended();
    if !is_over && job.attempt(epoch).is_some_and(|attempt| attempt.is_requeued) {
        return Reply::NoOp("the attempt was requeued before");
    }
    if let Err(fault) = check_requeue(state, job, epoch) {
        return Reply::Refused(fault);
    }
    if let Some(attempt) = state.agreed.jobs.get_mut(&id).and_then(|job| job.attempt_mut(epoch)) {
        attempt.is_requeued = true;
    }
    stop_current(state, fx, id, StopReason::Restart);
    Reply::Done
}
