//! The commands that a running job may send for its submitter (`specs/decisions/batch-scripts.md`).

use specs::fault::{Fault, FaultCode};
use specs::id::JobId;

use crate::command::{AdmitJobs, Command};
use crate::rules::access::{CallingAttempt, Principal};
use crate::state::State;

/// Checks a command that changes those jobs. A principal without an attempt passes.
pub(super) fn check(
    state: &State,
    principal: &Principal,
    command: &Command,
    changed: &[JobId],
) -> Result<(), Fault> {
    let Some(caller) = &principal.attempt else { return Ok(()) };
    let is_stop =
        matches!(command, Command::CancelJob(_) | Command::CancelJobs(_) | Command::RequeueJob(_));
    if caller.peer.is_some() && !(is_stop && changed.iter().all(|job| *job == caller.job)) {
        return forbid("at a peer, a job can only show, cancel and requeue itself");
    }
    if changed.iter().filter_map(|id| state.jobs.get(id)).any(|job| !principal.owns(job)) {
        return forbid("a job changes only the jobs of its submitter");
    }
    let is_new = admission(command).is_some_and(|admit| !state.requests.contains(&admit.request));
    if is_new && caller.is_of_former_member {
        return forbid("this job's submitter has lost its account, so it submits no further jobs");
    }
    let parent = state.jobs.get(&caller.job);
    if is_new && parent.is_some_and(|job| job.cancel || job.kept.is_some()) {
        return forbid("this job was cancelled, so it submits no further jobs");
    }
    Ok(())
}

/// Records that the caller has cancelled its own job. Its script may exit before it is stopped.
pub(super) fn record_own_cancel(state: &mut State, caller: &CallingAttempt, changed: &[JobId]) {
    if !changed.contains(&caller.job) {
        return;
    }
    let job = state.agreed.jobs.get_mut(&caller.job).filter(|job| job.cancel);
    if let Some(attempt) = job.and_then(|job| job.attempt_mut(caller.epoch)) {
        attempt.has_cancelled_itself = true;
    }
}

fn admission(command: &Command) -> Option<&AdmitJobs> {
    if let Command::AdmitDependentJobs(dependent) = command {
        return Some(&dependent.admit);
    }
    let Command::AdmitJobs(admit) = command else { return None };
    Some(admit)
}

fn forbid(message: &str) -> Result<(), Fault> {
    Err(Fault::new(FaultCode::Forbidden, message))
}
