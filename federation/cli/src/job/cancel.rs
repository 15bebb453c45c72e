//! `federation job cancel`.

use specs::codec::OrDefault;
use specs::fault::FaultCode;
use specs::wire::client::{JobCancelled, JobView};
use specs::wire::listing::{JobCancel, JobFilter, StateCount};
use specs::wire::method::Method;

use super::args::JobCancelArgs;
use super::lookup;
use super::view::{name, state_text};
use crate::app::App;
use crate::client::Client;
use crate::error::{Failure, Outcome};
use crate::options::Format;
use crate::output::{self, Output, note};

/// A table lists at most this many jobs. More are summarised.
const LISTED_MAX: usize = 20;

pub(crate) async fn run(app: &App, args: JobCancelArgs) -> Outcome<()> {
    let mut client = app.client()?;
    let filter = args.filter.into_filter();
    let mut faults = Vec::new();
    let done = match cancel(&mut client, args.jobs.clone(), &filter).await {
        Ok(done) => Some(done),
        Err(failure) if args.jobs.len() < 2 => return Err(failure),
        // A controller cancels all or nothing, so the request is repeated with the jobs that exist.
        Err(failure) => {
            lookup::lookup_fault(failure)?;
            let matches = lookup::read(&mut client, &args.jobs).await?;
            let mut known = Vec::new();
            for (text, found) in args.jobs.into_iter().zip(matches) {
                match found.fault {
                    Some(fault) => faults.push(fault),
                    None => known.push(text),
                }
            }
            // Without jobs, the filter alone would select what to cancel.
            if known.is_empty() { None } else { Some(cancel(&mut client, known, &filter).await?) }
        }
    };
    client.close().await;
    if let Some(done) = done {
        print(app.output(args.format), &done)?;
    }
    lookup::report(faults, app.terminal())
}

async fn cancel(
    client: &mut Client,
    texts: Vec<String>,
    filter: &JobFilter,
) -> Outcome<JobCancelled> {
    let filter = OrDefault(filter.clone());
    let request = match texts.as_slice() {
        [job] if *filter == JobFilter::default() => {
            JobCancel { text: job.clone(), texts: Vec::new(), filter }
        }
        _ => JobCancel { text: String::new(), texts, filter },
    };
    let is_plain = !request.text.is_empty();
    let answer: Outcome<JobCancelled> = client.change(Method::JobCancel, &request).await;
    answer.map_err(|failure| {
        // An older controller reads only the text, which is empty.
        if is_plain || failure.message() != "there is no job ``" {
            return failure;
        }
        let message = "the site's controllers are of an older release, which cancels one job at a \
                       time; nothing was cancelled";
        Failure::new(FaultCode::VersionMismatch, message).with_hint("name one job, without filters")
    })
}

fn print(output: Output, done: &JobCancelled) -> Outcome<()> {
    let count: u32 = done.states.iter().map(|it| it.jobs).sum();
    if output.format() == Format::Table && done.jobs.len() > LISTED_MAX {
        output::line(&format!("{count} jobs: {}", by_state(&done.states)), "\n")?;
    } else {
        output.list(&done.jobs, None)?;
    }
    match (done.jobs.as_slice(), done.ended_before) {
        ([], _) => note("no active job matches; nothing was cancelled"),
        ([job], 1) => {
            let name = name(job);
            let state = state_text(job);
            note(&format!("{name} had already ended, as {state}; nothing was cancelled"));
        }
        (_, 0) => {}
        (_, ended) if ended >= count => {
            note("all of them had already ended; nothing was cancelled");
        }
        (_, ended) => note(&format!("{ended} of them had already ended")),
    }
    if done.jobs.iter().any(|job| !job.state.is_terminal()) {
        note("the cancellation is recorded; a running job is stopped within one lease");
    }
    Ok(())
}

/// Counts jobs by state, as a controller of this release does.
pub(crate) fn count(jobs: &[JobView]) -> Vec<StateCount> {
    let mut counts: Vec<StateCount> = Vec::new();
    for job in jobs {
        match counts.iter_mut().find(|it| it.state == job.state.as_str()) {
            Some(count) => count.jobs += 1,
            None => counts.push(StateCount { state: job.state.to_string(), jobs: 1 }),
        }
    }
    counts
}

/// `12 running, 3 queued`
pub(crate) fn by_state(states: &[StateCount]) -> String {
    let counts = states.iter().map(|count| format!("{} {}", count.jobs, count.state));
    counts.collect::<Vec<_>>().join(", ")
}
