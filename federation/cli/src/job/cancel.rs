//! `federation job cancel`.

use federation_client::documents::job::{name, state_text};
use federation_client::jobs::cancel::cancel;
use federation_client::jobs::lookup::{lookup_fault, read};
use federation_terminal::app::App;
use federation_terminal::error::Outcome;
use federation_terminal::options::Format;
use federation_terminal::output::{self, Output, note};
use specs::wire::client::JobCancelled;
use specs::wire::listing::StateCount;

use super::args::JobCancelArgs;
use super::lookup;

/// A table lists at most this many jobs. More are summarised.
const LISTED_MAX: usize = 20;

pub(crate) async fn run(app: &App, args: JobCancelArgs) -> Outcome<()> {
    let mut client = app.client()?;
    let filter = args.filter.into_filter();
    let mut faults = Vec::new();
    let done = match cancel(&mut client, args.jobs.clone(), &filter).await {
        Ok(done) => Some(done),
        Err(failure) if args.jobs.len() < 2 => return Err(failure.into()),
        // A controller cancels all or nothing, so the request is repeated with the jobs that exist.
        Err(failure) => {
            lookup_fault(failure)?;
            let matches = read(&mut client, &args.jobs).await?;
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

/// `12 running, 3 queued`
pub(crate) fn by_state(states: &[StateCount]) -> String {
    let counts = states.iter().map(|count| format!("{} {}", count.jobs, count.state));
    counts.collect::<Vec<_>>().join(", ")
}
