//! `federation job ls`.

use clap::Args;
use federation_client::Client;
use federation_client::documents::job::with_numbers;
use federation_client::documents::to_json;
use federation_client::jobs::cursor::Cursor;
use federation_client::jobs::list::{ListQuery, cursor, document, read};
use federation_terminal::app::{App, unless_interrupted};
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::{Format, FormatArgs};
use federation_terminal::output::{self, Output, TerminalSize, note};
use specs::unit::Millis;
use specs::wire::client::{Empty, JobView, JobViews};
use specs::wire::listing::JobFilter;
use specs::wire::method::rpc;

use super::args::FilterArgs;

/// The poll interval of `--watch`.
const WATCH_SPAN: Millis = Millis(1_000);
const CURSOR_HOME: &str = "\u{1b}[H";
const ERASE_BELOW: &str = "\u{1b}[J";
/// The default number of jobs in a table on a terminal.
const TERMINAL_LIMIT: u32 = 500;

pub(crate) async fn run(app: &App, args: JobListArgs) -> Outcome<()> {
    let mut client = app.client()?;
    let mut filter = args.filter.into_filter();
    if args.me {
        filter.submitter = client.call(rpc::UserWhoami, &Empty {}).await?.user.to_string();
    }
    let is_filtered = filter != JobFilter::default();
    // Some states apply only to jobs that have ended.
    let active_only = !args.all && filter.states.is_empty();
    let output = app.output(args.format);
    let is_interactive = output.is_interactive();
    let folded = !args.each && is_interactive;
    // Scripts assume that a job missing from the list has ended, so their default is no limit.
    let limit = args.limit.unwrap_or(if is_interactive { TERMINAL_LIMIT } else { 0 });
    if args.cursor.as_ref().is_some_and(|cursor| cursor.archived != args.archived) {
        let failure = Failure::usage("the cursor belongs to another listing");
        return Err(failure.with_hint("repeat the flags of the command that printed it"));
    }
    let after = args.cursor.map(|cursor| cursor.position).unwrap_or_default();
    let query = ListQuery { active_only, archived: args.archived, filter, folded, limit, after };
    if args.watch {
        let watching = watch(&mut client, &query, output);
        return match unless_interrupted(watching, String::new).await {
            // Ctrl-C is the normal way to stop watching.
            Err(Failure::Exit(_)) => Ok(()),
            outcome => outcome,
        };
    }
    let views = read_for(output, &mut client, &query).await?;
    if output.format() == Format::Json {
        let body = to_json(document(&mut client, &query, &views).await?);
        output.as_of(client.close().await).document_as_of("JobList", body, Some(views.revision))?;
    } else {
        output.as_of(client.close().await).list(&views.jobs, Some(views.revision))?;
    }
    if views.jobs.is_empty() && output.format() == Format::Table {
        match (args.archived, is_filtered, active_only) {
            (_, true, true) => note("no active job matches; --all searches ended jobs too"),
            (_, true, false) => note("no job matches"),
            (true, false, _) => {
                note("no job is in the archive; `federation doctor` tells whether some are missing")
            }
            (false, false, true) => {
                note("no job is active; --all shows those that have ended too");
            }
            (false, false, false) => {}
        }
    }
    if let Some(cursor) = cursor(&query, &views) {
        let shown = views.jobs.len();
        note(&format!(
            "only the latest {shown} are shown; see --limit, or continue with --cursor {cursor}"
        ));
    }
    Ok(())
}

/// On a terminal, reasons name other jobs by their numbers.
async fn read_for(output: Output, client: &mut Client, query: &ListQuery) -> Outcome<JobViews> {
    let mut views = read(client, query).await?;
    for job in views.jobs.iter_mut().filter(|_| output.is_interactive()) {
        job.reason = with_numbers(&job.reason, job);
    }
    Ok(views)
}

/// Prints the listing whenever it changes: in place on a terminal, otherwise as one line of JSON or
/// as another table.
async fn watch(client: &mut Client, query: &ListQuery, output: Output) -> Outcome<()> {
    let mut last: Option<Vec<JobView>> = None;
    let redraws = output.is_interactive();
    loop {
        let views = read_for(output, client, query).await?;
        let is_changed = last.as_ref().is_none_or(|before| *before != views.jobs);
        let now = client.env().clock.wall();
        match output.format() {
            Format::Json if is_changed => {
                let mut body = to_json(document(client, query, &views).await?);
                body["revision"] = views.revision.0.into();
                output.document_line("JobList", body)?;
            }
            Format::Table if redraws => {
                let table = output.at(now).table_text(&views.jobs);
                output::line(&screen(&table, output.terminal().size()), "")?;
            }
            Format::Table | Format::Name if is_changed => {
                output.at(now).list(&views.jobs, None)?;
            }
            Format::Table | Format::Json | Format::Name => {}
        }
        last = Some(views.jobs);
        client.env().sleep(WATCH_SPAN).await;
    }
}

/// Replaces the screen's content with the header and the newest rows, as `watch` would. Lines that the
/// terminal has wrapped or scrolled away could not be erased by their count.
fn screen(table: &str, size: Option<TerminalSize>) -> String {
    let mut lines: Vec<&str> = table.lines().collect();
    // The cursor needs the last row.
    let room = size.map_or(usize::MAX, |size| usize::from(size.rows).max(4) - 1);
    if lines.len() > room {
        lines.splice(1..lines.len() - room + 2, ["…"]);
    }
    format!("{CURSOR_HOME}{ERASE_BELOW}{}\n", lines.join("\n"))
}

#[derive(Debug, Args)]
pub(crate) struct JobListArgs {
    /// Include jobs that have ended
    #[arg(long, short)]
    pub(crate) all: bool,
    /// Only your own jobs
    #[arg(long, conflicts_with = "submitter")]
    pub(crate) me: bool,
    /// List archived jobs, newest first
    #[arg(long, conflicts_with_all = ["all", "watch"])]
    pub(crate) archived: bool,
    /// Keep running, and print changes
    #[arg(long, short)]
    pub(crate) watch: bool,
    /// Print a row for each element of an array; by default, waiting elements share one row on a
    /// terminal
    #[arg(long)]
    pub(crate) each: bool,
    /// List only the newest N jobs [default: all, or 500 in a table on a terminal]
    #[arg(long)]
    pub(crate) limit: Option<u32>,
    /// List the next page of older jobs, with the cursor that --limit printed
    #[arg(long, conflicts_with = "watch")]
    pub(crate) cursor: Option<Cursor>,
    #[command(flatten)]
    pub(crate) filter: FilterArgs,
    #[command(flatten)]
    pub(crate) format: FormatArgs,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watched_table_keeps_its_header_and_its_newest_rows() {
        let size = Some(TerminalSize { columns: 80, rows: 5 });
        assert!(screen("NAME\n1\n2\n3\n", size).ends_with("JNAME\n1\n2\n3\n"));
        assert!(screen("NAME\n1\n2\n3\n4\n", size).ends_with("JNAME\n…\n3\n4\n"));
    }
}
