//! `federation job state`.

use clap::Args;
use federation_client::documents::job::{cause_text, status_word};
use federation_client::jobs::lookup::read;
use federation_client::jobs::wait::states;
use federation_terminal::app::App;
use federation_terminal::error::Outcome;
use federation_terminal::options::{Format, FormatArgs};
use federation_terminal::output::{self, Output};
use serde_json::{Value, json};
use specs::fault::Fault;
use specs::unit::Millis;
use specs::wire::listing::{JobMatch, JobStatus};

use super::{lookup, wait};

/// The interval between the requests of `--watch`.
const WATCH_INTERVAL: Millis = Millis(500);

#[derive(Debug, Args)]
pub(crate) struct JobStateArgs {
    /// Job names, numbers, ids or id prefixes; `sweep[3]` for an element of an array
    #[arg(required = true, value_name = "JOB")]
    jobs: Vec<String>,
    /// Print the states, then each change, until all jobs have ended
    #[arg(long, short)]
    watch: bool,
    #[command(flatten)]
    format: FormatArgs,
}

/// A job, and the argument that named it.
struct Row<'a> {
    query: &'a str,
    status: JobStatus,
}

/// An argument that names no job, or several.
struct Unresolved<'a> {
    query: &'a str,
    fault: Fault,
}

pub(crate) async fn run(app: &App, args: JobStateArgs) -> Outcome<()> {
    if args.watch {
        let begun = app.env().clock.now();
        let resume = "federation job state --watch JOB...";
        return wait::with_deadline(app, begun, resume, watch(app, &args)).await;
    }
    let mut client = app.client()?;
    let matches = match app.timeout() {
        Some(_) => read(&mut client, &args.jobs).await?,
        None => states(&mut client, &args.jobs).await?,
    };
    client.close().await;
    let (rows, unresolved) = split(&args.jobs, matches);
    let output = app.output(args.format);
    if output.format() == Format::Json {
        let items: Vec<Value> = rows.iter().map(Row::json).collect();
        let errors: Vec<Value> = unresolved.iter().map(Unresolved::json).collect();
        output.document("JobStateList", json!({ "items": items, "errors": errors }))?;
    } else {
        print_header(args.format)?;
        print_lines(output, &rows)?;
    }
    lookup::report(unresolved.into_iter().map(|it| it.fault).collect(), app.terminal())
}

async fn watch(app: &App, args: &JobStateArgs) -> Outcome<()> {
    let mut client = app.client_for_waiting()?;
    let output = app.output(args.format);
    let (mut rows, unresolved) = split(&args.jobs, states(&mut client, &args.jobs).await?);
    print_header(args.format)?;
    print_lines(output, &rows)?;
    let faults = unresolved.into_iter().map(|it| it.fault).collect();
    let mut outcome = lookup::report(faults, app.terminal());
    loop {
        rows.retain(|row| !row.status.state.is_terminal());
        if rows.is_empty() {
            client.close().await;
            return outcome;
        }
        client.env().sleep(WATCH_INTERVAL).await;
        // By id, since a name can come to mean another job.
        let ids: Vec<String> = rows.iter().map(|row| row.status.id.to_string()).collect();
        let matches = states(&mut client, &ids).await?;
        let mut current = Vec::new();
        for (before, JobMatch { jobs, fault }) in rows.into_iter().zip(matches) {
            outcome = outcome.and(lookup::report(Vec::from_iter(fault), app.terminal()));
            let Some(status) = jobs.into_iter().next() else { continue };
            let row = Row { query: before.query, status };
            if status_word(&status) != status_word(&before.status) {
                print_lines(output, std::slice::from_ref(&row))?;
            }
            current.push(row);
        }
        rows = current;
    }
}

fn split(queries: &[String], matches: Vec<JobMatch>) -> (Vec<Row<'_>>, Vec<Unresolved<'_>>) {
    let mut rows = Vec::new();
    let mut unresolved = Vec::new();
    for (query, JobMatch { jobs, fault }) in queries.iter().zip(matches) {
        rows.extend(jobs.into_iter().map(|status| Row { query, status }));
        unresolved.extend(fault.map(|fault| Unresolved { query, fault }));
    }
    (rows, unresolved)
}

fn print_header(format: FormatArgs) -> Outcome<()> {
    if format.format != Format::Table || format.no_headers {
        return Ok(());
    }
    output::line(&format!("{:36}  {:9}  EXIT", "ID", "STATE"), "\n")
}

/// Prints one line for each job. The columns have fixed widths, so the lines of `--watch` align.
fn print_lines(output: Output, rows: &[Row<'_>]) -> Outcome<()> {
    let mut lines = String::new();
    for row in rows {
        let JobStatus { id, exit_code, .. } = row.status;
        match output.format() {
            Format::Json => output.document_line("JobState", row.json())?,
            Format::Name => lines.push_str(&format!("{id}\n")),
            Format::Table => {
                let exit_code = exit_code.map_or_else(|| "-".to_owned(), |code| code.to_string());
                lines.push_str(&format!("{id}  {:9}  {exit_code}\n", status_word(&row.status)));
            }
        }
    }
    output::line(&lines, "")
}

impl Row<'_> {
    fn json(&self) -> Value {
        let status = &self.status;
        json!({
            "query": self.query,
            "id": status.id.to_string(),
            "state": status_word(status),
            "ended": status.state.is_terminal(),
            "exit_code": status.exit_code,
            "signal": (status.signal != 0).then_some(status.signal),
            "cause": cause_text(status.cause_number),
        })
    }
}

impl Unresolved<'_> {
    fn json(&self) -> Value {
        json!({ "query": self.query, "code": self.fault.code.to_string(), "message": self.fault.message })
    }
}
