//! A table of jobs, in which an array is one row.

use askama::Template;
use askama::filters::HtmlSafe;
use federation_client::documents::job;
use specs::unit::Timestamp;
use specs::wire::client::{JobGroup, JobSummary, JobView};

use super::bar::Bar;
use super::prose::{Prose, prose};
use super::state::{Badge, job_badge, job_group};
use super::text::{duration, link, number};

#[derive(Template)]
#[template(path = "widgets/job_table.html")]
pub(crate) struct JobTable {
    rows: Vec<JobRow>,
}

impl HtmlSafe for JobTable {}

struct JobRow {
    key: u64,
    link: String,
    name: String,
    /// Present for an array, which has no single state.
    progress: Option<Bar>,
    badge: Badge,
    time: String,
    reason: Prose,
    gpus: String,
    host: String,
    account: String,
    account_link: String,
    submitter: String,
    submitter_link: String,
}

impl JobTable {
    pub(crate) fn new(rows: &[JobSummary], now: Timestamp) -> Self {
        Self { rows: rows.iter().map(|row| job_row(row, now)).collect() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }
}

fn job_row(summary: &JobSummary, now: Timestamp) -> JobRow {
    let view = &summary.job;
    let elements = summary.elements.total();
    let is_array = elements > 1;
    let gpus = number(view.spec.gpus().0);
    let is_shown = !is_array || job_group(view) == JobGroup::Queued;
    JobRow {
        key: summary.position,
        link: format!("/jobs/{}{}", view.id, if is_array { "%5B*%5D" } else { "" }),
        name: if is_array { view.spec.name().to_owned() } else { job::name(view) },
        progress: is_array.then(|| Bar::of_elements(summary.elements)),
        badge: job_badge(view),
        time: if is_shown { time_text(view, now) } else { String::new() },
        reason: prose(&if is_shown {
            job::with_gaps(&without_last_outcome(view), &view.gaps)
        } else {
            String::new()
        }),
        gpus: if is_array { format!("{} × {gpus}", number(elements)) } else { gpus },
        host: if is_array || view.host.is_none() { String::new() } else { job::host_text(view) },
        account: job::account(view).to_owned(),
        account_link: link("/accounts", &[("account", job::account(view))]),
        submitter: view.submitter.clone(),
        submitter_link: link("/jobs", &[("submitter", &view.submitter)]),
    }
}

/// When the present wait of a queued job began.
pub(crate) fn waiting_since(job: &JobView) -> Timestamp {
    job.attempts.last().map(|attempt| attempt.ended_at).unwrap_or_default().max(job.submitted_at)
}

/// For a queued job: `; attempt 5: exited with 127`. Without it, a job that fails again and again
/// would seem only to wait.
pub(crate) fn last_outcome(job: &JobView) -> String {
    let ended = job.attempts.last().filter(|attempt| !attempt.outcome.is_empty());
    ended.map(|it| format!("; attempt {}: {}", it.epoch, it.outcome)).unwrap_or_default()
}

/// The row of a queued job has the outcome of its last attempt already.
fn without_last_outcome(job: &JobView) -> String {
    let reason = reason(job);
    let ended = job
        .attempts
        .last()
        .filter(|it| !it.outcome.is_empty() && job_group(job) == JobGroup::Queued);
    let Some(ended) = ended else { return reason };
    Vec::from_iter(reason.split("; ").filter(|part| !part.contains(&ended.outcome))).join("; ")
}

fn time_text(job: &JobView, now: Timestamp) -> String {
    match job_group(job) {
        JobGroup::Queued => {
            format!("has waited {}{}", duration(now.since(waiting_since(job))), last_outcome(job))
        }
        JobGroup::Running if job.started_at == Timestamp::ZERO => String::new(),
        JobGroup::Running => format!("for {}", duration(now.since(job.started_at))),
        JobGroup::Finished | JobGroup::Failed | JobGroup::Cancelled => {
            format!("{} ago", duration(now.since(job.finished_at)))
        }
    }
}

/// The site gives no reason for a job that has ended by itself.
pub(crate) fn reason(job: &JobView) -> String {
    let ending = match job.exit_code {
        Some(_) if job.signal != 0 => format!("ended by signal {}", job.signal),
        Some(code) if code != 0 => format!("exited with {code}"),
        Some(_) | None => String::new(),
    };
    if job.reason.is_empty() { ending } else { job.reason.clone() }
}
