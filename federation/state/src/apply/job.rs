//! The lifecycle of a job at its home: admission, cancellation, and the end of an attempt.

use alloc::boxed::Box;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::{Epoch, JobId, LeaseId, NodeId, SiteId, UserId};
use specs::released::reason;
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::agent::{Cause, Ending, Outcome};
use specs::wire::client::JobState;

use super::access::shares;
use super::attempt_end::AttemptEnd;
use super::effect::{Effect, Effects};
use super::files::waits;
use super::retry::{self, RetryDecision};
use super::{buckets, dependency, lease, quota, script_number, service, start_wait, usage};
use crate::command::{AdmitJobs, CancelJobs, Reply};
use crate::rules;
use crate::state::charge::account_of;
use crate::state::index::{EndKey, ExposedKey};
use crate::state::{
    ATTEMPTS_MAX, Attempt, Ended, Job, JobPhase, Queued, RequestRecord, State, StopReason,
};

pub(crate) fn admit(state: &mut State, fx: &mut Effects, command: &AdmitJobs) -> Reply {
    if let Some(record) = state.requests.get(&command.request) {
        let same = record.jobs.as_slice().iter().find_map(|id| state.jobs.get(id));
        if same.is_some_and(|job| is_same_request(job, command)) {
            return Reply::Jobs { jobs: record.jobs.as_slice().to_vec(), repeated: true };
        }
        let is_known = same.is_some();
        let what = if is_known { "another job" } else { "jobs that are in the archive" };
        let message = alloc::format!("request `{}` was used for {what}", command.request);
        let hint = "give each new job a request id of its own";
        return Reply::Refused(Fault::new(FaultCode::Conflict, message).with_hint(hint));
    }
    let account = command.spec.account();
    let priority = command.spec.priority();
    if let Some(fault) =
        rules::quota::refuses(state, account.as_ref(), &command.submitter, priority)
    {
        return Reply::Refused(fault);
    }
    if let Err(fault) = rules::reservation::check_named(state, &command.spec, &command.submitter) {
        return Reply::Refused(fault);
    }
    if let Err(fault) = rules::credentials::check_secrets(state, &command.spec, &command.submitter)
    {
        return Reply::Refused(fault);
    }
    let files = command.spec.files();
    if let Some(files) = &files {
        let account = account.unwrap_or_else(|| account_of(&command.submitter));
        let checked =
            rules::files::notebooks::check_admission(state, &command.spec, &command.submitter);
        if let Err(fault) =
            checked.and(rules::files::inputs::check_admission(state, files, &account))
        {
            return Reply::Refused(fault);
        }
    }
    if command.jobs.iter().any(|id| state.jobs.contains(id)) {
        return Reply::Refused(Fault::new(FaultCode::Internal, "the stamped job id is taken"));
    }
    let user = UserId::new(&command.submitter).ok().and_then(|name| state.users.get(&name));
    let unix_name = user.and_then(|user| user.unix_name.clone()).map(Box::new);
    let script_number::Numbered { spec, first_number } =
        script_number::assign(state, &command.spec.at_min_size(), command.jobs.len());
    for (array_index, &id) in (0..).zip(&command.jobs) {
        let new = Job::queued(id, spec.clone(), &command.submitter, command.at, state.revision);
        let job = Job { array_index, first_number, unix_name: unix_name.clone(), ..new };
        state.queue.insert(job.queue_key(), job.queue_entry());
        state.scripts.insert(&job);
        if let Some(key) = ExposedKey::of(&job) {
            shares::forget_ended(state, &key.label);
            state.exposed.insert(key, ());
        }
        state.agreed.jobs.insert(id, job);
    }
    start_wait::handle_admission(state, command);
    if let Some(files) = &files {
        buckets::tasks::handle_admission(state, command, files);
        waits::handle_admission(state, command, files);
        super::pushed_sets::handle_admission(state, command);
    }
    let record = RequestRecord { jobs: command.jobs.as_slice().into() };
    state.agreed.requests.insert(command.request.clone(), record);
    fx.insert(Effect::Plan);
    Reply::Jobs { jobs: command.jobs.clone(), repeated: false }
}

/// True if the job was admitted by an equal request. A later change of its time limit, priority or
/// shape is ignored.
fn is_same_request(job: &Job, command: &AdmitJobs) -> bool {
    let admitted = super::reshape::like(&job.spec, &job.spec).with_script_number(0);
    let requested = super::reshape::like(&command.spec, &job.spec).with_script_number(0);
    let admitted = super::folder_sync::as_requested(rules::pod_secrets::as_submitted(&admitted));
    let requested = super::folder_sync::as_requested(rules::pod_secrets::as_submitted(&requested));
    let requested = if job.is_priority_changed {
        requested.with_priority(job.spec.priority())
    } else {
        requested
    };
    let is_same = admitted == requested
        || (job.is_limit_changed && admitted == requested.with_time_limit(job.spec.time_limit()));
    is_same && job.submitter == command.submitter
}

/// Cancels each job that has not ended.
pub(crate) fn cancel_all(state: &mut State, fx: &mut Effects, command: &CancelJobs) -> Reply {
    let mut cancelled = 0;
    for id in &command.jobs {
        cancelled += u32::from(cancel(state, fx, *id, command.at) == Reply::Done);
    }
    if cancelled == 0 { Reply::NoOp("all of them have ended") } else { Reply::Done }
}

pub fn cancel(state: &mut State, fx: &mut Effects, id: JobId, at: Timestamp) -> Reply {
    let reports_retries = state.version >= ClusterVersion::ENDINGS;
    let Some(job) = state.agreed.jobs.get_mut(&id) else {
        return Reply::NoOp("there is no such job");
    };
    if job.has_ended() {
        return Reply::NoOp("the job has ended");
    }
    job.cancel = true;
    if let JobPhase::Queued(_) = job.phase {
        let has_run = reports_retries && !job.attempts.is_empty();
        let when =
            if has_run { reason::CANCELLED_BEFORE_RETRY } else { "cancelled before it started" };
        let outcome = Outcome::of(Ending::Stopped, when);
        end_job(state, fx, id, JobState::Cancelled, outcome, at);
    } else {
        stop_current(state, fx, id, StopReason::Cancel);
    }
    Reply::Done
}

/// Requests a stop of the current attempt, here or at a peer.
pub(super) fn stop_current(state: &mut State, fx: &mut Effects, id: JobId, reason: StopReason) {
    let Some(job) = state.agreed.jobs.get_mut(&id) else { return };
    match &mut job.phase {
        JobPhase::Leased(leased) => {
            let id = leased.lease;
            stop_lease(state, fx, id, reason);
        }
        JobPhase::Loaned(loan) => {
            loan.stop.get_or_insert(reason);
            fx.insert(Effect::SyncPeer(loan.peer.clone()));
        }
        JobPhase::Queued(_) | JobPhase::Ended(_) => {}
    }
}

/// Marks a lease as to be stopped; the first reason stays.
pub(crate) fn stop_lease(state: &mut State, fx: &mut Effects, id: LeaseId, reason: StopReason) {
    let Some(lease) = state.agreed.leases.get_mut(&id) else { return };
    // Otherwise each part that ends would wake all other nodes of its gang again.
    if lease.stop.is_some() && state.agreed.version >= ClusterVersion::REPAIRS {
        return;
    }
    lease.stop.get_or_insert(reason);
    for part in lease.parts.iter().filter(|part| part.outcome.is_none()) {
        fx.insert(Effect::SyncNode(part.node.clone()));
    }
}

/// Ends the job permanently.
pub(super) fn end_job(
    state: &mut State,
    fx: &mut Effects,
    id: JobId,
    end: JobState,
    outcome: Outcome,
    at: Timestamp,
) {
    mark_ended(state, id, end, outcome, at);
    dependency::handle_end(state, fx, id, at);
}

/// Ends a queued job if the reservation that it names no longer exists.
pub(crate) fn end_if_reservation_ended(
    state: &mut State,
    fx: &mut Effects,
    id: JobId,
    at: Timestamp,
) {
    let job = state.jobs.get(&id).filter(|job| job.is_queued());
    let Some(name) = job.and_then(|job| job.spec.reservation()) else { return };
    if state.reservations.contains(&name) {
        return;
    }
    let detail = alloc::format!("its reservation {name} has ended");
    let outcome = Outcome::of(Ending::Stopped, detail).by(Cause::Reservation);
    end_job(state, fx, id, JobState::Cancelled, outcome, at);
}

/// Records the end of the job. The caller updates the jobs that depend on it.
pub(super) fn mark_ended(
    state: &mut State,
    id: JobId,
    end: JobState,
    outcome: Outcome,
    at: Timestamp,
) {
    let Some(job) = state.agreed.jobs.get_mut(&id) else { return };
    let key = job.queue_key();
    job.phase = JobPhase::Ended(Box::new(Ended { state: end, outcome, at }));
    state.ended.insert(EndKey { at, job: id }, ());
    state.scripts.deactivate(job);
    let leases: Vec<LeaseId> = job.attempts.iter().map(|attempt| attempt.lease).collect();
    state.queue.remove(&key);
    state.agreed.repairs.remove(&id);
    state.agreed.secret_waits.remove(&id);
    for lease in leases {
        lease::forget_lapsed(state, lease);
    }
    waits::handle_job_end(state, id, at);
    buckets::tasks::handle_job_end(state, id, at);
}

/// Begins a new attempt with the next epoch.
pub(crate) fn begin_attempt(job: &mut Job, host: SiteId, nodes: Vec<NodeId>, lease: LeaseId) {
    job.epoch = Epoch(job.epoch.0 + 1);
    if job.attempts.len() >= ATTEMPTS_MAX {
        job.attempts.remove(0);
    }
    // Most jobs never have a second attempt.
    job.attempts.reserve_exact(1);
    job.attempts.push(Attempt {
        epoch: job.epoch,
        host,
        nodes,
        started_at: Timestamp(0),
        ended_at: Timestamp(0),
        outcome: None,
        lease,
        preempted: None,
        yielded: None,
        image: None,
        is_recalled: false,
        has_own_work_folder: false,
        is_restarted: false,
        is_requeued: false,
        has_cancelled_itself: false,
        grows_to: 0,
        is_over_budget: false,
    });
}

/// Releases the attempt's charge, and records its usage.
fn count_end(state: &mut State, end: &AttemptEnd, at: Timestamp) {
    let Some(charge) = quota::discharge(state, end.job) else { return };
    if state.version < ClusterVersion::QUEUEING {
        return;
    }
    let Some(job) = state.jobs.get(&end.job) else { return };
    let class = job.spec().class;
    let submitted_at = job.submitted_at;
    usage::record(state, &charge, class, end, submitted_at, at);
}

fn record_end(job: &mut Job, end: &AttemptEnd) {
    if let Some(attempt) = job.attempt_mut(end.epoch) {
        attempt.outcome = Some(end.outcome.clone());
        attempt.ended_at = end.ended_at;
        if end.started_at != Timestamp(0) {
            attempt.started_at = end.started_at;
        }
    }
}

/// Ends the current attempt: the job ends, or is queued for a retry. The caller has removed the job
/// from the indexes of its phase.
pub(crate) fn end_attempt(state: &mut State, fx: &mut Effects, end: &AttemptEnd, at: Timestamp) {
    let replaced = end.as_requested_stop(state).or_else(|| end.as_budget_stop(state));
    let end = replaced.as_ref().unwrap_or(end);
    fx.insert(Effect::Plan);
    count_end(state, end, at);
    let unplaced = super::platform::exclude_architecture(state, end);
    let end = unplaced.as_ref().unwrap_or(end);
    retry::reset_after_checkpoint(state, end);
    let Some(job) = state.agreed.jobs.get_mut(&end.job) else { return };
    record_end(job, end);
    if let Some(kept) = job.kept.take() {
        end_job(state, fx, end.job, retry::last_state(&kept), *kept, at);
        return;
    }
    service::record_service(job, end, at);
    let is_requeued = job.attempt(end.epoch).is_some_and(|attempt| attempt.is_requeued);
    let preempted = job.attempt(end.epoch).is_some_and(|it| it.is_preempted() || it.is_restarted)
        || is_requeued
        || is_recalled(job, end)
        || awaits_budget(job, end);
    let next = state.jobs.get(&end.job).map(|job| retry::next(state, job, end, preempted));
    let is_loss = match next {
        Some(RetryDecision::End(last)) => {
            waits::choose_results(state, end, at);
            return end_job(state, fx, end.job, last, end.outcome.clone(), at);
        }
        Some(RetryDecision::Again { is_loss }) => is_loss,
        None => return,
    };
    super::repair::handle_retry(state, end, at);
    let version = state.version;
    let Some(job) = state.agreed.jobs.get_mut(&end.job) else { return };
    job.losses += u32::from(is_loss);
    job.own_failures += u32::from(is_loss && retry::is_own_failure(version, &end.outcome));
    if version >= ClusterVersion::ENDINGS && !preempted {
        retry::record_attempt(version, job, end, is_loss, at);
    }
    if is_requeued {
        retry::delay_requeue(job, end, at);
    }
    super::elastic::handle_retry(job, at);
    job.phase = JobPhase::Queued(Queued {});
    state.queue.insert(job.queue_key(), job.queue_entry());
    waits::handle_retry(state, end);
    super::credentials::update_wait(state, end.job);
    start_wait::handle_retry(state, end.job);
    end_if_reservation_ended(state, fx, end.job, at);
}

/// A recall restarts a job as a preemption does. For a job that is not preemptible, it is an
/// eviction.
fn is_recalled(job: &Job, end: &AttemptEnd) -> bool {
    end.outcome.cause() == Some(Cause::Evicted)
        && job.attempt(end.epoch).is_some_and(|attempt| attempt.is_recalled)
        && job.spec().is_preemptible()
}

/// A hard budget restarts a job as a preemption does, unless the job must not run twice. For such a
/// job, it is an eviction.
fn awaits_budget(job: &Job, end: &AttemptEnd) -> bool {
    if !job.attempt(end.epoch).is_some_and(|attempt| attempt.is_over_budget) {
        return false;
    }
    let spec = job.spec();
    let mut outcomes = job.attempts.iter().filter_map(|attempt| attempt.outcome.as_ref());
    let has_checkpoints = outcomes.any(|outcome| outcome.saved_at > Timestamp::ZERO)
        || job.spec.files().is_some_and(|files| files.checkpoint.is_some());
    !spec.launch.is_interactive && (spec.retries > 0 || spec.is_preemptible() || has_checkpoints)
}

/// Records the late result of an earlier attempt. The job ends with it as soon as the current
/// attempt, if there is one, has stopped.
pub(crate) fn record_late_result(
    state: &mut State,
    fx: &mut Effects,
    end: &AttemptEnd,
    at: Timestamp,
) {
    if end.as_budget_stop(state).is_some() {
        return;
    }
    let version = state.version;
    let cause = end.outcome.cause_at(version);
    let Some(job) = state.agreed.jobs.get_mut(&end.job) else { return };
    if job.has_ended() || !end.outcome.is_own() {
        return;
    }
    if job.attempt(end.epoch).is_some_and(Attempt::is_result_ignored) {
        return;
    }
    // The job is retried after such a result, and the retry is already under way.
    let is_retried =
        cause.is_some_and(|it| rules::setup::is_retried(version, job, &job.spec(), it));
    if is_retried {
        return;
    }
    record_end(job, end);
    waits::choose_results(state, end, at);
    let Some(job) = state.agreed.jobs.get_mut(&end.job) else { return };
    if let JobPhase::Queued(_) = job.phase {
        end_job(state, fx, end.job, retry::last_state(&end.outcome), end.outcome.clone(), at);
        return;
    }
    job.kept.get_or_insert_with(|| Box::new(end.outcome.clone()));
    stop_current(state, fx, end.job, StopReason::Superseded);
}
