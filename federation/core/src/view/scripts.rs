//! Batch scripts as `squeue` and `sacct` list them.

use alloc::sync::Arc;
use alloc::vec::Vec;

use federation_state::rules::access::Principal;
use federation_state::rules::node_quota::binding_limit;
use federation_state::rules::quota::QuotaExceeded;
use federation_state::state::{Ended, Job, JobPhase, State};
use specs::job::JobSpec;
use specs::unit::Timestamp;
use specs::wire::agent::{Cause, Ending};
use specs::wire::client::JobState;
use specs::wire::script_jobs::{ScriptGroup, ScriptJob, ScriptQuery, ScriptState};

use super::client::{job_state, job_status};
use super::redaction::Redaction;

/// True if the principal sees the script, and it matches all of the query but its numbers.
#[must_use]
pub fn matches_script(
    state: &State,
    principal: &Principal,
    job: &Job,
    query: &ScriptQuery,
) -> bool {
    let ScriptQuery { names, users, states, .. } = query;
    let end = job.ended_at().filter(|_| state.pending_write_back(job.id).is_none());
    job.spec.has_script()
        && end.is_none_or(|end| query.ended_since.is_some_and(|since| since <= end))
        && query.submitted_until.is_none_or(|until| job.submitted_at <= until)
        && (!query.is_own || principal.owns(job))
        && (users.is_empty()
            || users.iter().any(|it| *it == job.submitter || it == job.unix_user()))
        && (states.is_empty() || states.contains(&script_state(state, job)))
        && (names.is_empty() || job.script_name().is_some_and(|name| names.contains(&name)))
        && principal.sees(state, job)
}

/// The group of the job, still without jobs.
#[must_use]
pub fn script_group(redaction: Redaction<'_>, job: &Job) -> ScriptGroup {
    let mut spec = job.whole_spec();
    redaction.spec(job, &mut spec);
    let listed = Arc::make_mut(&mut spec);
    listed.command.clear();
    listed.env.clear();
    listed.setup = None;
    listed.config_maps.clear();
    ScriptGroup {
        spec,
        submitter: job.submitter.clone(),
        unix_user: job.unix_user().into(),
        account: job.account(),
        submitted_at: job.submitted_at,
        jobs: Vec::new(),
    }
}

/// The row of a job. `spec` and `indexes` are those of its group.
#[must_use]
pub fn script_job(state: &State, job: &Job, spec: &JobSpec, indexes: &[u32]) -> ScriptJob {
    let script = spec.script.as_deref();
    let position = script.and_then(|it| it.repeated).unwrap_or(job.array_index);
    let status = job_status(state, job);
    let attempt = job.attempts.last().filter(|_| !job.is_queued());
    let attempt_end = attempt.map(|it| it.ended_at).filter(|at| *at != Timestamp::ZERO);
    let script_state = script_state(state, job);
    // Tools read `0:0` as a success.
    let lacks_code = script_state == ScriptState::Failed && status.signal == 0;
    ScriptJob {
        id: job.id,
        number: script.map_or(0, |it| it.number(job.array_index)),
        index: indexes.get(position as usize).copied(),
        state: script_state,
        reason: reason(state, job, spec).into(),
        exit_code: status.exit_code.filter(|_| status.signal == 0).unwrap_or(lacks_code.into()),
        signal: status.signal,
        epoch: job.epoch,
        started_at: attempt.map(|it| it.started_at).unwrap_or_default(),
        ended_at: job.ended_at().map(|at| attempt_end.unwrap_or(at)).unwrap_or_default(),
        nodes: attempt.map(|it| it.nodes.clone()).unwrap_or_default(),
    }
}

fn script_state(state: &State, job: &Job) -> ScriptState {
    match &job.phase {
        JobPhase::Queued(_) => ScriptState::Pending,
        JobPhase::Leased(_) | JobPhase::Loaned(_)
            if job_state(state, job) == JobState::Stopping =>
        {
            ScriptState::Completing
        }
        JobPhase::Leased(_) | JobPhase::Loaned(_) => ScriptState::Running,
        JobPhase::Ended(_) if state.pending_write_back(job.id).is_some() => ScriptState::Completing,
        JobPhase::Ended(ended) if lacks_files(state, job, ended) => ScriptState::Failed,
        JobPhase::Ended(ended) => final_state(job, ended),
    }
}

/// Slurm's tools know no gaps, and would take a script without its files for a success.
fn lacks_files(state: &State, job: &Job, ended: &Ended) -> bool {
    let record = state.job_files.get(&job.id);
    ended.outcome.is_success() && record.is_some_and(|it| it.write_back_failure.is_some())
}

fn final_state(job: &Job, ended: &Ended) -> ScriptState {
    if ended.outcome.is_success() {
        return ScriptState::Completed;
    }
    if job.cancel && ended.state == JobState::Cancelled {
        return ScriptState::Cancelled;
    }
    match ended.outcome.cause() {
        Some(Cause::TimeLimit) => ScriptState::Timeout,
        Some(Cause::MemoryLimit) => ScriptState::OutOfMemory,
        Some(Cause::Node | Cause::Lease | Cause::Gpu) => ScriptState::NodeFail,
        Some(Cause::Evicted) => ScriptState::Preempted,
        Some(Cause::Dependency | Cause::Reservation) => ScriptState::Cancelled,
        None if ended.state == JobState::Lost => ScriptState::NodeFail,
        Some(_) | None => ScriptState::Failed,
    }
}

fn reason(state: &State, job: &Job, spec: &JobSpec) -> &'static str {
    let ended = match &job.phase {
        JobPhase::Queued(_) => return pending_reason(state, job, spec),
        JobPhase::Leased(_) | JobPhase::Loaned(_) => return "",
        JobPhase::Ended(ended) => ended,
    };
    if ended.outcome.cause() == Some(Cause::Dependency) {
        return "DependencyNeverSatisfied";
    }
    if lacks_files(state, job, ended) {
        return "WriteBackFailed";
    }
    match final_state(job, ended) {
        ScriptState::Failed if ended.state == JobState::Refused => "JobLaunchFailure",
        ScriptState::Failed if ended.outcome.ending == Ending::Exited => "NonZeroExitCode",
        ScriptState::Timeout => "TimeLimit",
        ScriptState::OutOfMemory => "OutOfMemory",
        ScriptState::NodeFail => "NodeDown",
        ScriptState::Pending
        | ScriptState::Running
        | ScriptState::Completing
        | ScriptState::Completed
        | ScriptState::Failed
        | ScriptState::Cancelled
        | ScriptState::Preempted => "",
    }
}

fn pending_reason(state: &State, job: &Job, spec: &JobSpec) -> &'static str {
    if let Some(wait) = &job.start_wait {
        return if wait.is_held { "JobHeldUser" } else { "BeginTime" };
    }
    if state.blocked.contains(&job.order) {
        return "Dependency";
    }
    match binding_limit(state, job, spec) {
        None if spec.reservation.is_some() => "Reservation",
        None => "Resources",
        Some(QuotaExceeded::Account { .. }) => "AssocGrpGRES",
        Some(QuotaExceeded::Cpus { .. }) => "AssocGrpCpuLimit",
        Some(QuotaExceeded::Array { .. }) => "JobArrayTaskLimit",
        Some(QuotaExceeded::Closed { .. }) => "InvalidAccount",
        Some(QuotaExceeded::Budget { .. }) => "AssocGrpBillingMinutes",
    }
}
