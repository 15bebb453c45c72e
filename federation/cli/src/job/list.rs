//! `federation job ls`.

use clap::Args;
use serde_json::{Value, json};
use specs::codec::{Blob, OrDefault};
use specs::fault::FaultCode;
use specs::unit::Millis;
use specs::wire::client::{JobList, JobView, JobViews};
use specs::wire::listing::{JobCount, JobFilter, Page};
use specs::wire::method::Method;

use super::args::FilterArgs;
use super::cursor::Cursor;
use super::lookup::is_unsupported;
use crate::app::{App, unless_interrupted};
use crate::client::Client;
use crate::error::{Failure, Outcome};
use crate::options::{Format, FormatArgs};
use crate::output::{self, Listed, Output, note};

/// The poll interval of `--watch`.
const WATCH_SPAN: Millis = Millis(1_000);

/// The default number of jobs in a table on a terminal.
const TERMINAL_LIMIT: u32 = 500;

/// Which jobs are listed.
#[derive(Debug, Clone, Default)]
pub(crate) struct ListQuery {
    pub(crate) active_only: bool,
    pub(crate) archived: bool,
    pub(crate) filter: JobFilter,
    /// Queued elements of an array share a line.
    pub(crate) folded: bool,
    /// At most this many, the latest; zero for all.
    pub(crate) limit: u32,
    /// Where to continue; empty to begin with the latest job.
    pub(crate) after: Blob,
}

pub(crate) async fn run(app: &App, args: JobListArgs) -> Outcome<()> {
    let mut client = app.client()?;
    let filter = args.filter.into_filter();
    let is_filtered = filter != JobFilter::default();
    // Some states apply only to jobs that have ended.
    let active_only = !args.all && filter.states.is_empty();
    let output = app.output(args.format);
    let is_interactive = output.terminal().is_stdout && output.format() == Format::Table;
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
    let views = read(&mut client, &query).await?;
    if output.format() == Format::Json {
        let body = document(&mut client, &query, &views).await?;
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

/// The body of the JSON document. Its `cursor` is null if no more jobs follow.
async fn document(client: &mut Client, query: &ListQuery, views: &JobViews) -> Outcome<Value> {
    let items: Vec<Value> = views.jobs.iter().map(Listed::json).collect();
    let cursor = cursor(query, views);
    let mut total = items.len() as u64;
    if cursor.is_some() || !query.after.0.is_empty() {
        total = total.max(count(client, query).await?);
    }
    Ok(json!({ "items": items, "total": total, "cursor": cursor }))
}

fn cursor(query: &ListQuery, views: &JobViews) -> Option<String> {
    views.cut.then(|| Cursor { archived: query.archived, position: views.next.clone() }.to_string())
}

/// The number of jobs on all pages. If the controller cannot count them, this reads them.
async fn count(client: &mut Client, query: &ListQuery) -> Outcome<u64> {
    let all = ListQuery { limit: 0, after: Blob::default(), ..query.clone() };
    match client.read(Method::JobCount, &list_request(&all, 0, Blob::default())).await {
        Ok(JobCount { total: Some(total) }) => return Ok(total),
        Err(failure) if !is_unsupported(&failure) => return Err(failure),
        Ok(_) | Err(_) => {}
    }
    Ok(read(client, &all).await?.jobs.len() as u64)
}

fn list_request(query: &ListQuery, limit: u32, after: Blob) -> JobList {
    JobList {
        active_only: query.active_only,
        limit,
        archived: query.archived,
        page: OrDefault(Page { is_paged: true, after }),
        filter: OrDefault(query.filter.clone()),
        folded: query.folded,
    }
}

/// Reads a listing page by page, up to the limit. Jobs in the state are returned in the order of
/// admission, archived jobs newest first.
pub(crate) async fn read(client: &mut Client, query: &ListQuery) -> Outcome<JobViews> {
    let mut after = query.after.clone();
    let mut pages: Vec<Vec<JobView>> = Vec::new();
    let mut left = query.limit;
    let mut revision = None;
    loop {
        let request = list_request(query, left, after.clone());
        let mut views: JobViews = client.read(Method::JobList, &request).await?;
        if query.filter != JobFilter::default() && !views.is_filtered {
            let message = "the site's controllers are of an older release, which cannot filter";
            return Err(Failure::new(FaultCode::VersionMismatch, message)
                .with_hint("leave out --state, --label, --account and --submitter"));
        }
        revision = revision.or(Some(views.revision));
        left = left.saturating_sub(u32::try_from(views.jobs.len()).unwrap_or(u32::MAX));
        pages.push(std::mem::take(&mut views.jobs));
        let is_last = views.next.0.is_empty() || views.next == after;
        if !is_last && (left > 0 || query.limit == 0) {
            after = views.next;
            continue;
        }
        if !query.archived {
            pages.reverse();
        }
        views.jobs = pages.into_iter().flatten().collect();
        views.revision = revision.unwrap_or(views.revision);
        return Ok(views);
    }
}

/// Prints the listing whenever it changes: in place on a terminal, otherwise as one line of JSON or
/// as another table.
async fn watch(client: &mut Client, query: &ListQuery, output: Output) -> Outcome<()> {
    let mut last: Option<(Vec<JobView>, usize)> = None;
    let redraws = output.terminal().is_stdout && output.format() == Format::Table;
    loop {
        let views = read(client, query).await?;
        let is_changed = last.as_ref().is_none_or(|(before, _)| *before != views.jobs);
        let now = client.env().clock.wall();
        match output.format() {
            Format::Json if is_changed => {
                let mut body = document(client, query, &views).await?;
                body["revision"] = views.revision.0.into();
                output.document_line("JobList", body)?;
            }
            Format::Table if redraws => {
                let text = output.at(now).table_text(&views.jobs);
                let up = last.as_ref().map_or(0, |(_, lines)| *lines);
                let back = if up > 0 { format!("\u{1b}[{up}A\u{1b}[J") } else { String::new() };
                output::line(&format!("{back}{text}"), "")?;
                last = Some((views.jobs, text.lines().count()));
                client.env().sleep(WATCH_SPAN).await;
                continue;
            }
            Format::Table | Format::Name if is_changed => {
                output.at(now).list(&views.jobs, None)?;
            }
            Format::Table | Format::Json | Format::Name => {}
        }
        last = Some((views.jobs, 0));
        client.env().sleep(WATCH_SPAN).await;
    }
}

#[derive(Debug, Args)]
pub(crate) struct JobListArgs {
    /// Include jobs that have ended
    #[arg(long, short)]
    pub(crate) all: bool,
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
