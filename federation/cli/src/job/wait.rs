//! Waiting for jobs to end, and the exit code that their ends give.

use specs::fault::FaultCode;
use specs::id::{Epoch, JobId};
use specs::unit::{Instant, Millis};
use specs::wire::client::{JobState, JobView, JobWait};
use specs::wire::method::Method;

use crate::app::{App, unless_interrupted};
use crate::client::Client;
use crate::error::{EXIT_NOT_THE_JOB, EXIT_WAITED_ENOUGH, Failure, Outcome};
use crate::job::show::{details, select};
use crate::job::view::{self, state_word};
use crate::output::{self, Output, note};

/// How long a controller may hold back the answer of one question about a change. One that dies
/// meanwhile is noticed after this.
pub(crate) const WAIT_SPAN: Millis = Millis(5_000);
/// How long a site may be silent before someone who waits gives up.
const SILENCE_MAX: Millis = Millis(3_600_000);

pub(crate) async fn run(app: &App, text: &str, output: Output) -> Outcome<()> {
    let begun = app.env().clock.now();
    let mut client = app.patient_client()?;
    let resume = format!("federation job wait {text}");
    let work = async {
        let found = find(&mut client, text).await.map_err(|failure| no_job(app, &failure))?;
        let ids: Vec<JobId> = found.iter().map(|job| job.id).collect();
        let all = all_ended(&mut client, &ids).await;
        all.map_err(|failure| not_the_jobs(app, failure, &resume))
    };
    let ends = in_time(app, begun, &resume, work).await?;
    let output = output.at(client.env().clock.wall());
    client.close().await;
    conclude(output, &ends)
}

/// Runs work that waits for a job until it is done, Ctrl-C, or the end of `--timeout`, which counts
/// from `begun`. `resume` is the command that goes on waiting.
pub(crate) async fn in_time<T>(
    app: &App,
    begun: Instant,
    resume: &str,
    work: impl Future<Output = Outcome<T>>,
) -> Outcome<T> {
    let advice = || format!("stopped waiting; the job is not affected; go on with: {resume}");
    let work = unless_interrupted(work, advice);
    let Some(span) = app.timeout() else { return work.await };
    let left = begun.after(span).since(app.env().clock.now());
    app.env().timeout(left, work).await.unwrap_or_else(|_| {
        let code = EXIT_WAITED_ENOUGH;
        note(&format!(
            "the job has not ended in {}: exit code {code} is not its own",
            output::span(span)
        ));
        note(&format!("go on with: {resume}"));
        Err(Failure::Exit(code))
    })
}

/// Ends a wait that cannot go on although there is a job: says why, and that the exit code is not
/// the job's. `resume` is the command that waits on.
pub(crate) fn not_the_jobs(app: &App, failure: Failure, resume: &str) -> Failure {
    match failure {
        Failure::Exit(_) | Failure::Closed => failure,
        Failure::Fault { .. } | Failure::JobFile(_) => {
            let hint = format!("the job is not affected; go on with: {resume}");
            output::failure(&failure.with_hint(hint), app.terminal());
            not_its_own("how the job ends is not known here");
            Failure::Exit(EXIT_NOT_THE_JOB)
        }
    }
}

/// Says of a wait for which no job was found that its exit code is not that of a job.
pub(crate) fn no_job(app: &App, failure: &Failure) -> Failure {
    let code = failure.exit_code();
    output::failure(failure, app.terminal());
    note(&format!("no job is waited for; exit code {code} is not a job's own"));
    Failure::Exit(code)
}

fn not_its_own(why: &str) {
    note(&format!("{why}; exit code {EXIT_NOT_THE_JOB} is not the job's own"));
}

/// Asks until there is an answer or a refusal: a job outlives the silence of its controllers, and so
/// does whoever waits for it. Tells people of a silence that lasts.
pub(crate) async fn patiently<T>(
    client: &mut Client,
    mut ask: impl AsyncFnMut(&mut Client) -> Outcome<T>,
) -> Outcome<T> {
    let begun = client.env().clock.now();
    let mut is_told = false;
    loop {
        let failure = match ask(client).await {
            Err(failure) if failure.code().is_some_and(FaultCode::is_retryable) => failure,
            outcome => {
                if is_told && outcome.is_ok() {
                    note(&format!("{} answers again", client.site()));
                }
                return outcome;
            }
        };
        if client.env().clock.now().since(begun) >= SILENCE_MAX {
            return Err(failure);
        }
        if !is_told {
            note(&format!("{}; still trying", failure.message()));
            is_told = true;
        }
    }
}

/// The jobs that a text names; at least one.
pub(crate) async fn find(client: &mut Client, text: &str) -> Outcome<Vec<JobView>> {
    patiently(client, async |client| select(client, text).await).await
}

/// Waits for all, in turn.
pub(crate) async fn all_ended(client: &mut Client, ids: &[JobId]) -> Outcome<Vec<JobView>> {
    let mut ends = Vec::new();
    for id in ids {
        let mut view = current(client, *id).await?;
        while !view.state.is_terminal() {
            view = changed(client, &view, WAIT_SPAN).await?;
        }
        ends.push(view);
    }
    Ok(ends)
}

pub(crate) async fn current(client: &mut Client, id: JobId) -> Outcome<JobView> {
    let question = JobWait { job: id, state: None, wait: Millis::ZERO, epoch: Epoch(0) };
    patiently(client, async |client| client.poll(Method::JobWait, &question, Millis::ZERO).await)
        .await
}

/// The job once its state or epoch differs from what is known, or after a while.
pub(crate) async fn changed(
    client: &mut Client,
    known: &JobView,
    wait: Millis,
) -> Outcome<JobView> {
    let question = JobWait { job: known.id, state: Some(known.state), wait, epoch: known.epoch };
    patiently(client, async |client| client.poll(Method::JobWait, &question, wait).await).await
}

/// Prints how jobs ended, and ends as the first that did not end well.
pub(crate) fn conclude(output: Output, ends: &[JobView]) -> Outcome<()> {
    match ends {
        [job] => output.one(job, None, || details(job))?,
        jobs => output.list(jobs, None)?,
    }
    let codes: Vec<u8> = ends.iter().map(verdict).collect();
    match codes.into_iter().find(|code| *code != 0) {
        None => Ok(()),
        Some(code) => Err(Failure::Exit(code)),
    }
}

/// The exit code that stands for a job that has ended. Says on stderr how a job ended badly, and if
/// the code is not the job's own.
pub(crate) fn verdict(job: &JobView) -> u8 {
    let name = view::name(job);
    let because = if job.reason.is_empty() { String::new() } else { format!(": {}", job.reason) };
    match (job.state, job.exit_code) {
        (JobState::Finished, Some(code)) => {
            for line in end_in_words(job, code) {
                note(&line);
            }
            // As a shell sees it.
            return u8::try_from(code & 0xff).unwrap_or(u8::MAX);
        }
        (JobState::Cancelled, _) if state_word(job) == "timeout" => {
            not_its_own(&format!("{name} reached its time limit{because}"));
        }
        (JobState::Cancelled, _) => not_its_own(&format!("{name} was cancelled{because}")),
        (JobState::Lost, _) => {
            not_its_own(&format!("{name} was lost, and how it ended is unknown{because}"));
        }
        (JobState::Refused, _) => not_its_own(&format!("{name} was refused{because}")),
        (
            JobState::Finished
            | JobState::Queued
            | JobState::Starting
            | JobState::Running
            | JobState::Stopping,
            _,
        ) => not_its_own(&format!("{name} is {}, and its exit code is not known", job.state)),
    }
    EXIT_NOT_THE_JOB
}

/// What there is to say of a job that exited: how, and which task was the first, unless all went
/// well.
fn end_in_words(job: &JobView, code: i32) -> Vec<String> {
    let name = view::name(job);
    let attempts = || job.attempts.iter().rev();
    let last = attempts().find(|it| it.epoch == job.epoch).or_else(|| attempts().next());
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
