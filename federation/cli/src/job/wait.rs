//! Waits for jobs to end, and derives the command's exit code from their outcomes.

use specs::fault::FaultCode;
use specs::id::{Epoch, JobId};
use specs::unit::{Instant, Millis};
use specs::wire::client::{JobState, JobView, JobWait};
use specs::wire::method::Method;

use super::files::notices::FileNotices;
use super::files::results;
use super::show::{details, select};
use super::view::{self, state_word};
use crate::access::refusal::name_method;
use crate::app::{App, unless_interrupted};
use crate::client::Client;
use crate::error::{EXIT_NOT_THE_JOB, EXIT_TIMED_OUT, Failure, Outcome};
use crate::output::{self, Output, note};

/// The duration of one long poll. The loss of a controller is noticed after this long.
pub(crate) const WAIT_SPAN: Millis = Millis(5_000);
/// How long a site may be unreachable before a wait fails.
const SILENCE_MAX: Millis = Millis(3_600_000);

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
            output::span(span)
        ));
        note(&format!("continue with: {resume}"));
        Err(Failure::Exit(code))
    })
}

/// Aborts the wait for an existing job. Prints the reason, and that the exit code is not the job's.
/// `resume` is the command that resumes the wait.
pub(crate) fn abort(app: &App, failure: Failure, resume: &str) -> Failure {
    match failure {
        Failure::Exit(_) | Failure::Closed => failure,
        Failure::Fault { .. } | Failure::JobFile(_) => {
            let hint = format!("the job is not affected; continue with: {resume}");
            // The job of a removed user may have been cancelled, and the user cannot go on.
            let is_revoked = failure.code() == Some(FaultCode::TokenInvalid);
            let failure = if is_revoked { failure } else { failure.with_hint(hint) };
            output::failure(&failure, app.terminal());
            note_foreign_exit_code("the job's result is unknown");
            Failure::Exit(EXIT_NOT_THE_JOB)
        }
    }
}

/// Reports that no job was found, and that the exit code is therefore not a job's.
pub(crate) fn no_job(app: &App, failure: Failure, method: Method) -> Failure {
    let code = failure.exit_code();
    output::failure(&name_method(failure, method), app.terminal());
    note(&format!("there is no job to wait for; exit code {code} is not a job's own"));
    Failure::Exit(code)
}

fn note_foreign_exit_code(why: &str) {
    note(&format!("{why}; exit code {EXIT_NOT_THE_JOB} is not the job's own"));
}

/// Retries until a response or a final fault, for up to [`SILENCE_MAX`]. A job survives an outage
/// of its controllers, and so should a wait for it. Prints a note if the outage lasts.
pub(crate) async fn with_retries<T>(
    client: &mut Client,
    mut send: impl AsyncFnMut(&mut Client) -> Outcome<T>,
) -> Outcome<T> {
    let begun = client.env().clock.now();
    let mut is_reported = false;
    loop {
        let failure = match send(client).await {
            Err(failure) if failure.code().is_some_and(FaultCode::is_retryable) => failure,
            outcome => {
                if is_reported && outcome.is_ok() {
                    note(&format!("{} answers again", client.site()));
                }
                return outcome;
            }
        };
        if client.env().clock.now().since(begun) >= SILENCE_MAX {
            return Err(failure);
        }
        if !is_reported {
            note(&format!("{}; still trying", failure.message()));
            is_reported = true;
        }
    }
}

/// The jobs that a text names; at least one.
pub(crate) async fn find(client: &mut Client, text: &str) -> Outcome<Vec<JobView>> {
    with_retries(client, async |client| select(client, text).await).await
}

/// Jobs that have ended.
pub(crate) struct CompletedJobs {
    pub(crate) jobs: Vec<JobView>,
    /// Why results cannot be used; usually empty.
    pub(crate) result_problems: Vec<String>,
}

/// Waits until the jobs have ended, and their results are at home or cannot arrive at present.
pub(crate) async fn all_complete(client: &mut Client, ids: &[JobId]) -> Outcome<CompletedJobs> {
    let mut notices = FileNotices::default();
    let mut jobs = Vec::new();
    for id in ids {
        let view = current(client, *id).await?;
        jobs.push(
            Box::pin(notices.during(client.clone(), &view, ended(client, view.clone()))).await?,
        );
    }
    let result_problems = Box::pin(results::wait_for(client, &jobs, &mut notices)).await?;
    Ok(CompletedJobs { jobs, result_problems })
}

async fn ended(client: &mut Client, mut view: JobView) -> Outcome<JobView> {
    while !view.state.is_terminal() {
        view = changed(client, &view, WAIT_SPAN).await?;
    }
    Ok(view)
}

pub(crate) async fn current(client: &mut Client, id: JobId) -> Outcome<JobView> {
    let request = JobWait { job: id, state: None, wait: Millis::ZERO, epoch: Epoch(0) };
    with_retries(client, async |client| client.poll(Method::JobWait, &request, Millis::ZERO).await)
        .await
}

/// Returns the job once its state or epoch differs from `known`, or after `wait`.
pub(crate) async fn changed(
    client: &mut Client,
    known: &JobView,
    wait: Millis,
) -> Outcome<JobView> {
    let request = JobWait { job: known.id, state: Some(known.state), wait, epoch: known.epoch };
    with_retries(client, async |client| client.poll(Method::JobWait, &request, wait).await).await
}

/// Prints how the jobs ended, and exits with the code of the first that failed.
pub(crate) fn conclude(output: Output, ends: &CompletedJobs) -> Outcome<()> {
    match ends.jobs.as_slice() {
        [job] => output.one(job, None, || details(job))?,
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
    let name = view::name(job);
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
        (JobState::Lost, _) => {
            note_foreign_exit_code(&format!(
                "{name} was lost, and how it ended is unknown{because}"
            ));
        }
        (JobState::Refused, _) => {
            let because = because.strip_prefix(": refused").unwrap_or(&because);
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
    let name = view::name(job);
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
