//! Waits for jobs to end, and derives the command's exit code from their outcomes.

use federation_client::documents::job;
use federation_client::documents::job::state_word;
use federation_client::jobs::wait::{CompletedJobs, all_complete, find};
use federation_client::{ClientError, display};
use federation_terminal::app::{App, unless_interrupted};
use federation_terminal::error::{EXIT_NOT_THE_JOB, EXIT_TIMED_OUT, Failure, Outcome};
use federation_terminal::output::{self, Output, note};
use specs::fault::FaultCode;
use specs::id::JobId;
use specs::released::reason;
use specs::unit::Instant;
use specs::wire::agent::Cause;
use specs::wire::client::{JobState, JobView};
use specs::wire::method::Method;

use super::show::details;
use crate::access::refusal::name_method;

pub(crate) async fn run(app: &App, text: &str, output: Output) -> Outcome<()> {
    let begun = app.env().clock.now();
    let mut client = app.client_for_waiting()?;
    let resume = format!("federation job wait {text}");
    let work = async {
        let found = find(&mut client, text)
            .await
            .map_err(|failure| no_job(app, failure, Method::JobWait))?;
        let ids: Vec<JobId> = found.iter().map(|job| job.id).collect();
        let all = all_complete(&mut client, &ids).await;
        all.map_err(|failure| abort(app, failure, &resume))
    };
    let ends = with_deadline(app, begun, &resume, work).await?;
    let output = output.at(client.env().clock.wall());
    client.close().await;
    conclude(output, &ends)
}

/// Runs a wait until it completes, until Ctrl-C, or until `--timeout` has passed since `begun`.
/// `resume` is the command that resumes the wait.
pub(crate) async fn with_deadline<T>(
    app: &App,
    begun: Instant,
    resume: &str,
    work: impl Future<Output = Outcome<T>>,
) -> Outcome<T> {
    let work = unless_interrupted(work, || {
        format!("stopped waiting; the job is not affected; continue with: {resume}")
    });
    let Some(span) = app.timeout() else { return work.await };
    let left = begun.after(span).since(app.env().clock.now());
    app.env().timeout(left, work).await.unwrap_or_else(|_| {
        let code = EXIT_TIMED_OUT;
        note(&format!(
            "stopped waiting for the job after {}: exit code {code} is not the job's own",
            display::span(span)
        ));
        note(&format!("continue with: {resume}"));
        Err(Failure::Exit(code))
    })
}

/// Aborts the wait for an existing job. Prints the reason, and that the exit code is not the job's.
/// `resume` is the command that resumes the wait.
pub(crate) fn abort(app: &App, failure: impl Into<Failure>, resume: &str) -> Failure {
    let failure = failure.into();
    match failure {
        Failure::Exit(_) | Failure::Closed => failure,
        Failure::Fault { .. } | Failure::JobFile(_) => {
            let hint = format!("the job is not affected; continue with: {resume}");
            // The job of a removed user may have been cancelled, and the user cannot go on.
            let is_revoked =
                matches!(failure.code(), Some(FaultCode::TokenInvalid | FaultCode::TokenExpired));
            let failure = if is_revoked { failure } else { failure.with_hint(hint) };
            output::failure(&failure, app.terminal());
            note_foreign_exit_code("the job's result is unknown");
            Failure::Exit(EXIT_NOT_THE_JOB)
        }
    }
}

/// Reports that the results of a job that has ended could not be copied.
pub(crate) fn abort_copy(app: &App, failure: ClientError, resume: &str) -> Failure {
    output::failure(&failure.into(), app.terminal());
    note_foreign_exit_code(&format!("the results are not copied; continue with: {resume}"));
    Failure::Exit(EXIT_NOT_THE_JOB)
}

/// Reports that no job was found, and that the exit code is therefore not a job's.
pub(crate) fn no_job(app: &App, failure: ClientError, method: Method) -> Failure {
    let failure = Failure::from(failure);
    let code = failure.exit_code();
    output::failure(&name_method(failure, method), app.terminal());
    note(&format!("there is no job to wait for; exit code {code} is not a job's own"));
    Failure::Exit(code)
}

fn note_foreign_exit_code(why: &str) {
    note(&format!("{why}; exit code {EXIT_NOT_THE_JOB} is not the job's own"));
}

/// Prints how the jobs ended, and exits with the code of the first that failed.
pub(crate) fn conclude(output: Output, ends: &CompletedJobs) -> Outcome<()> {
    match ends.jobs.as_slice() {
        [job] if !output.is_interactive() => output.one(job, None, || details(job))?,
        jobs => output.list(jobs, None)?,
    }
    exit_as(ends)
}

/// Exits with the code of the first job that failed, unless results are missing.
pub(crate) fn exit_as(ends: &CompletedJobs) -> Outcome<()> {
    let codes: Vec<u8> = ends.jobs.iter().map(exit_code_of).collect();
    if !ends.result_problems.is_empty() {
        ends.result_problems.iter().for_each(|problem| note_foreign_exit_code(problem));
        return Err(Failure::Exit(EXIT_NOT_THE_JOB));
    }
    match codes.into_iter().find(|code| *code != 0) {
        None => Ok(()),
        Some(code) => Err(Failure::Exit(code)),
    }
}

/// The exit code for a job that has ended. Prints on stderr why the job failed, and whether the
/// code is not the job's own.
fn exit_code_of(job: &JobView) -> u8 {
    let name = job::name(job);
    let because = if job.reason.is_empty() { String::new() } else { format!(": {}", job.reason) };
    match (job.state, job.exit_code) {
        (JobState::Finished, Some(code)) => {
            for line in describe_exit(job, code) {
                note(&line);
            }
            // Truncated to eight bits, as a shell would see it.
            return u8::try_from(code & 0xff).unwrap_or(u8::MAX);
        }
        (JobState::Cancelled, _) if state_word(job) == "timeout" => {
            note_foreign_exit_code(&format!("{name} reached its time limit{because}"));
        }
        (JobState::Cancelled, _) => {
            note_foreign_exit_code(&format!("{name} was cancelled{because}"))
        }
        (JobState::Lost, _)
            if matches!(
                Cause::from_number(job.cause_number),
                Some(Cause::Gpu | Cause::Stalled)
            ) =>
        {
            note_foreign_exit_code(&format!("{name} failed, and has no retry left{because}"));
        }
        (JobState::Lost, _) => {
            note_foreign_exit_code(&format!(
                "{name} was lost, and how it ended is unknown{because}"
            ));
        }
        (JobState::Refused, _) => {
            let because = job.reason.strip_prefix(reason::REFUSED).unwrap_or(&because);
            note_foreign_exit_code(&format!("{name} was refused{because}"));
        }
        (
            JobState::Finished
            | JobState::Queued
            | JobState::Starting
            | JobState::Running
            | JobState::Stopping,
            _,
        ) => note_foreign_exit_code(&format!(
            "{name} is {}, and its exit code is not known",
            job.state
        )),
    }
    EXIT_NOT_THE_JOB
}

/// Describes how a job exited, and which task exited first. Empty if there is nothing to report.
fn describe_exit(job: &JobView, code: i32) -> Vec<String> {
    let name = job::name(job);
    let last = job.attempts.iter().rfind(|attempt| attempt.epoch == job.epoch);
    let last = last.or(job.attempts.last());
    let outcome = last.map(|it| it.outcome.as_str()).filter(|it| !it.is_empty());
    let mut lines = Vec::new();
    if code != 0 {
        let outcome = outcome.map_or_else(|| format!("exited with {code}"), str::to_owned);
        lines.push(format!("{name} {outcome}"));
    }
    if !job.reason.is_empty() && outcome != Some(job.reason.as_str()) {
        lines.push(format!("{name}: {}", job.reason));
    }
    lines
}
