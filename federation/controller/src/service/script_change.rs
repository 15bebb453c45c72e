//! Cancels, signals, requeues, holds and extends batch scripts for `scancel` and `scontrol`.

use federation_core::{
    CancelJobs, Command, HoldJobs, Reply, RequeueJob, SetTimeLimit, SignalJob, State,
};
use specs::fault::{Fault, FaultCode};
use specs::id::JobId;
use specs::job::user_signal::SIGNAL_NUMBER_MAX;
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::client::JobAttempt;
use specs::wire::script_jobs::{
    CHANGED_JOBS_MAX, ScriptAction, ScriptChange, ScriptRefusal, ScriptsChanged,
};

use crate::access::audited;
use crate::request::ClientRequest;
use crate::service::job::{check_time_limit, old_limit_remarks};
use crate::service::lookup;
use crate::shared::Shared;

pub(crate) async fn change(
    shared: &Shared,
    request: &ClientRequest,
    mut args: ScriptChange,
) -> Result<ScriptsChanged, Fault> {
    check(&args)?;
    let state = shared.confirm().await?;
    state.version.require(ClusterVersion::SLURM_COMMANDS, "`scancel` or `scontrol`")?;
    let mut answer = ScriptsChanged { refusals: Vec::new(), remarks: Vec::new() };
    for attempt in std::mem::take(&mut args.attempts) {
        match is_affected(shared, request, &state, attempt.job, &args.action).await {
            Ok(true) => args.attempts.push(attempt),
            Ok(false) => {}
            Err(fault) if fault.code.is_retryable() => return Err(fault),
            Err(fault) => answer.refusals.push(ScriptRefusal { job: attempt.job, fault }),
        }
    }
    let jobs: Vec<JobId> = args.attempts.iter().map(|attempt| attempt.job).collect();
    if jobs.is_empty() {
        return Ok(answer);
    }
    if let ScriptAction::TimeLimit(_) = args.action {
        answer.remarks = old_limit_remarks(shared, &state, &jobs)?;
    }
    let commands = commands(&args, jobs.clone(), shared.env.clock.wall());
    let outcomes = audited::agree(shared, request, commands).await?;
    // A single outcome holds for all jobs.
    for (job, outcome) in jobs.into_iter().zip(outcomes.iter().cycle()) {
        if let Reply::Refused(fault) = &outcome.reply {
            answer.refusals.push(ScriptRefusal { job, fault: fault.clone() });
        }
    }
    Ok(answer)
}

fn check(args: &ScriptChange) -> Result<(), Fault> {
    if args.attempts.len() > CHANGED_JOBS_MAX {
        let message = format!("a request changes at most {CHANGED_JOBS_MAX} jobs");
        return Err(Fault::new(FaultCode::InvalidArgument, message));
    }
    if let ScriptAction::TimeLimit(limit) = args.action {
        return check_time_limit(limit);
    }
    if matches!(args.action, ScriptAction::Signal(signal) if !signal.is_valid()) {
        let message = format!("a signal has receivers, and a number from 1 to {SIGNAL_NUMBER_MAX}");
        return Err(Fault::new(FaultCode::InvalidArgument, message));
    }
    Ok(())
}

/// Returns false for the cancellation of a job that has ended.
async fn is_affected(
    shared: &Shared,
    request: &ClientRequest,
    state: &State,
    id: JobId,
    action: &ScriptAction,
) -> Result<bool, Fault> {
    let job = lookup::find_by_id(shared, request, state, id).await?.job;
    if !job.spec.has_script() {
        return Err(Fault::new(FaultCode::InvalidArgument, format!("{id} is not a batch script")));
    }
    if matches!(action, ScriptAction::Cancel(_)) {
        return Ok(!job.has_ended());
    }
    if job.has_ended() {
        return Err(Fault::new(FaultCode::Conflict, format!("{id} has ended")));
    }
    if matches!(action, ScriptAction::Signal(_))
        && shared.with_leader(|leader, _| leader.ignores_signals(state, &job))?
    {
        let message = format!("the agent or the site that runs {id} is too old to send signals");
        return Err(Fault::new(FaultCode::Conflict, message)
            .with_hint("use `kill` in `federation job exec`"));
    }
    Ok(true)
}

/// One command for all jobs, or one for each.
fn commands(args: &ScriptChange, jobs: Vec<JobId>, at: Timestamp) -> Vec<Command> {
    let attempts = args.attempts.iter();
    let listed = args.listed;
    match args.action {
        ScriptAction::Cancel(_) => vec![Command::CancelJobs(CancelJobs { jobs, at })],
        ScriptAction::TimeLimit(time_limit) => {
            vec![Command::SetTimeLimit(SetTimeLimit { jobs, time_limit })]
        }
        ScriptAction::Hold(_) => vec![Command::HoldJobs(HoldJobs { jobs, is_held: true })],
        ScriptAction::Release(_) => vec![Command::HoldJobs(HoldJobs { jobs, is_held: false })],
        ScriptAction::Requeue(_) => attempts
            .map(|&JobAttempt { job, epoch }| Command::RequeueJob(RequeueJob { job, epoch }))
            .collect(),
        ScriptAction::Signal(signal) => attempts
            .map(|&JobAttempt { job, epoch }| SignalJob { job, epoch, signal, listed })
            .map(Command::SignalJob)
            .collect(),
    }
}
