//! The text of `federation status`. Every line is cut to the terminal's width, and free of control
//! characters.

use std::cmp::Reverse;

use federation_client::display::span;
use federation_client::documents::capacity::{self, CapacityRow};
use federation_client::documents::job::{self, run_time, with_gaps, with_numbers};
use federation_client::documents::quota::{max_text, used_text};
use federation_terminal::output::{TerminalSize, clean_lines};
use federation_terminal::table::{aligned, shortened_name};
use specs::unit::Timestamp;
use specs::wire::client::{JobCounts, JobSummary, QuotaView};
use unicode_truncate::UnicodeTruncateStr;

use super::report::Report;

const JOB_HEADERS: [&str; 5] = ["JOB", "NAME", "GPUS", "STATE", "DETAILS"];
/// The jobs keep this many rows on any screen.
const JOB_ROWS_MIN: usize = 3;

/// The screen around the rows of the jobs, which the live view scrolls.
pub(super) struct Screen {
    pub above: Vec<String>,
    /// One line for each of [`Report::jobs`].
    pub jobs: Vec<String>,
    /// How many of `jobs` fit.
    pub job_rows: usize,
    pub below: Vec<String>,
}

pub(super) fn text(report: &Report, size: TerminalSize) -> String {
    let Screen { above, jobs, job_rows, below } = Screen::new(report, size);
    let lines = [above, shortened(jobs, job_rows, "ls --all"), below].concat();
    Vec::from_iter(lines.iter().map(|line| cut(line, size.columns.into()))).join("\n")
}

impl Screen {
    pub(super) fn new(report: &Report, size: TerminalSize) -> Self {
        let rows = usize::from(size.rows);
        let mut below = vec![String::new()];
        below.extend(gpu_lines(report, (rows / 4).max(3)));
        if !report.accounts.is_empty() {
            let accounts = report.accounts.iter().map(account_line).collect();
            below.push(String::new());
            below.extend(shortened(accounts, (rows / 10).max(2), "account ls"));
        }
        if !report.attention.is_empty() {
            let problems = report.attention.iter().map(|problem| format!("! {problem}")).collect();
            below.push(String::new());
            below.extend(shortened(problems, (rows / 7).max(2), "status -o wide"));
        }
        let mut above = vec![headline(report)];
        let mut jobs =
            table(JOB_HEADERS, report.jobs.iter().map(|row| job_cells(row, report.at, size)));
        let header = jobs.remove(0);
        if !jobs.is_empty() {
            above.extend([String::new(), header]);
        }
        let room = rows.saturating_sub(above.len() + below.len()).max(JOB_ROWS_MIN);
        Self { above, job_rows: room.min(jobs.len()), jobs, below }
    }
}

/// A line without control characters, which ends with `…` if it was wider.
pub(super) fn cut(line: &str, width: usize) -> String {
    let line = clean_lines(line).replace('\n', " ");
    if line.unicode_truncate(width).0.len() == line.len() {
        return line;
    }
    format!("{}…", line.unicode_truncate(width.saturating_sub(1)).0)
}

/// Replaces the lines that exceed `rows` with the command that shows them.
fn shortened(mut lines: Vec<String>, rows: usize, command: &str) -> Vec<String> {
    if lines.len() > rows {
        let more = lines.drain(rows.saturating_sub(1)..).count();
        lines.push(format!("… and {more} more; see `federation {command}`"));
    }
    lines
}

fn table<const N: usize>(
    headers: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> Vec<String> {
    let rows = rows.map(|cells| cells.map(|cell| cut(&cell, usize::MAX)));
    aligned([headers.map(String::from)].into_iter().chain(rows)).lines().map(String::from).collect()
}

fn headline(report: &Report) -> String {
    let site = report.sites.first().map_or("", |view| view.site.as_str());
    let jobs = match counts_text(report.counts) {
        text if text.is_empty() => "no jobs; submit one with `federation run`".into(),
        text => text,
    };
    format!("{} at {site}: {jobs}", report.user)
}

fn counts_text(counts: JobCounts) -> String {
    let JobCounts { running, queued, finished, failed, cancelled } = counts;
    let named = [
        (running, "running"),
        (queued, "queued"),
        (finished, "finished"),
        (failed, "failed"),
        (cancelled, "cancelled"),
    ];
    let present = named.iter().filter(|(count, _)| *count > 0);
    Vec::from_iter(present.map(|(count, word)| format!("{count} {word}"))).join(", ")
}

/// An array has one row, which counts its elements.
fn job_cells(row: &JobSummary, at: Timestamp, size: TerminalSize) -> [String; 5] {
    let job = &row.job;
    let is_array = job.spec.array > 1;
    let progress = match run_time(job, at) {
        _ if is_array => counts_text(row.elements),
        Some(time) => format!("{} at {}", span(time), job::host_text(job)),
        None => String::new(),
    };
    let details = [progress, with_numbers(&with_gaps(&job.reason, &job.gaps), job)];
    [
        job::number(job).map_or_else(|| job.id.to_string(), |number| number.to_string()),
        shortened_name(job.spec.name(), usize::from(size.columns) / 5),
        job.spec.gpus().to_string(),
        if is_array { "array".into() } else { job::state_text(job) },
        Vec::from_iter(details.into_iter().filter(|text| !text.is_empty())).join("; "),
    ]
}

/// This site comes first, and then the peers that offer the most.
fn gpu_lines(report: &Report, rows: usize) -> Vec<String> {
    let mut classes = capacity::rows(&report.sites);
    classes.retain(|row| row.class.total.0 > 0);
    if classes.is_empty() {
        return vec!["No site has GPUs in service; see `federation node ls`".into()];
    }
    classes.sort_by_key(|row| {
        (!row.site.own, Reverse(row.offer().map(|it| it.idle.plus(it.lendable))))
    });
    let cells = classes
        .iter()
        .map(|row| [row.site.site.to_string(), row.class.class.to_string(), available_text(row)]);
    shortened(table(["SITE", "MODEL", "GPUS"], cells), rows, "capacity")
}

fn available_text(row: &CapacityRow<'_>) -> String {
    let free = format!("{} of {} free", row.class.free, row.class.total);
    match row.offer_text() {
        Some(offer) => format!("offers {offer}"),
        None if row.site.own => free,
        None if row.site.connected => format!("no offer; {free}"),
        None => "not connected".into(),
    }
}

fn account_line(view: &QuotaView) -> String {
    let budget = view.budget.map(|budget| format!("has spent {}", budget.summary()));
    let limit = max_text(view).map(|limit| format!(" (limit: {})", limit.replace(" all", " GPUs")));
    let used = format!("uses {}{}", used_text(view), limit.unwrap_or_default());
    format!(
        "Account {} {}",
        view.account,
        Vec::from_iter(budget.into_iter().chain([used])).join("; ")
    )
}
