//! Jobs and their attempts.

use std::collections::BTreeMap;
use std::ops::Range;

use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;
use specs::id::RequestId;
use specs::job::elastic::ElasticSize;
use specs::unit::{Millis, Timestamp};
use specs::wire::agent::{Cause, JobEndpoint};
use specs::wire::client::{AttemptView, Gap, JobState, JobSubmitted, JobView, MentionedJob};
use specs::wire::image::PullProgress;
use specs::wire::listing::JobStatus;

use super::job_files::JobFilesDocument;
use super::usage::HighestCostDocument;
use super::{CellStyle, Item, Listed, each, to_json};
use crate::display::{self, age, joined, moment, moment_ms, texts};

/// A loan's status is shown with its age once the last report is older than this.
const STALE_AFTER: Millis = Millis(5_000);

fn state_style(state: JobState) -> CellStyle {
    match state {
        JobState::Queued | JobState::Starting | JobState::Stopping => CellStyle::Busy,
        JobState::Running => CellStyle::Good,
        JobState::Finished | JobState::Cancelled => CellStyle::Plain,
        JobState::Lost | JobState::Refused => CellStyle::Bad,
    }
}

/// The state in tables and JSON. On the wire, a job that reached its time limit has a state that
/// earlier releases know, and so has a job that pulls its image.
pub fn state_word(job: &JobView) -> &'static str {
    if job.pull.is_some() {
        return "pulling";
    }
    status_word(&JobStatus::from(job))
}

pub fn status_word(job: &JobStatus) -> &'static str {
    let is_limited = Cause::from_number(job.cause_number) == Some(Cause::TimeLimit);
    if is_limited && job.state == JobState::Cancelled && !job.cancel_requested {
        return "timeout";
    }
    job.state.as_str()
}

/// The state, and the exit code if there is one.
pub fn state_text(job: &JobView) -> String {
    match job.exit_code {
        Some(code) if job.state == JobState::Finished => format!("finished ({code})"),
        Some(_) | None if job.cancel_requested && !job.state.is_terminal() => {
            format!("{}, to be cancelled", job.state)
        }
        Some(_) | None => state_word(job).to_owned(),
    }
}

/// `None` if there is no cause, or if only a later release knows it.
pub fn cause_text(number: u32) -> Option<&'static str> {
    Cause::from_number(number).map(Cause::as_str)
}

pub fn host_text(job: &JobView) -> String {
    let host = job.host.as_ref().map_or_else(|| "-".to_owned(), ToString::to_string);
    if job.remote_age > STALE_AFTER {
        return format!("{host} (heard {} ago)", display::span(job.remote_age));
    }
    host
}

/// The reason in a list of jobs, with the first gap.
pub fn with_gaps(reason: &str, gaps: &[Gap]) -> String {
    let Some(first) = gaps.first() else { return reason.to_owned() };
    let further =
        if gaps.len() > 1 { format!(" (and {} more)", gaps.len() - 1) } else { String::new() };
    let is_repeated = reason.is_empty() || first.message.starts_with(reason);
    let before = if is_repeated { String::new() } else { format!("{reason}; ") };
    format!("{before}gap: {}{further}", first.message)
}

pub fn gap_warning(name: &str, gap: &Gap) -> String {
    format!("warning: {name} has a gap: {}", gap.message)
}

/// How the attempt ended, and which job preempted it.
pub fn outcome_text(attempt: &AttemptView) -> String {
    let Some(by) = attempt.preempted_by else { return attempt.outcome.clone() };
    let preempted = format!("preempted by {by} at {}", moment(attempt.preempted_at));
    if attempt.outcome.is_empty() {
        return preempted;
    }
    format!("{}; {preempted}", attempt.outcome)
}

/// The name in listings: `sweep[3]` for an element of an array.
pub fn name(job: &JobView) -> String {
    format!("{}{}", job.spec.name(), elements(job))
}

/// Empty outside an array.
fn elements(job: &JobView) -> String {
    if job.further > 0 {
        return format!("[{}-{}]", job.array_index, job.array_index.saturating_add(job.further));
    }
    if job.spec.array > 1 { format!("[{}]", job.array_index) } else { String::new() }
}

/// The number of the job or of its array. An earlier release reports only that of a batch script.
pub fn number(job: &JobView) -> Option<u64> {
    let of_script = job.spec.script.as_ref().map(|script| script.first_number);
    Some(job.number).filter(|number| *number != 0).or(of_script)
}

/// What people type to name the job: `100000031[3]`, or the id of a job without a number.
pub fn short_id(job: &JobView) -> String {
    number(job).map_or_else(|| job.id.to_string(), |number| format!("{number}{}", elements(job)))
}

/// As [`short_id`], for another job.
pub(super) fn mention(job: &MentionedJob) -> String {
    let index = job.array_index.map(|index| format!("[{index}]"));
    format!("{}{}", job.number, index.unwrap_or_default())
}

/// Replaces the ids of other jobs in a text about `job` with their numbers.
pub fn with_numbers(text: &str, job: &JobView) -> String {
    let others = job.mentioned.iter();
    others.fold(text.to_owned(), |text, it| text.replace(&it.id.to_string(), &mention(it)))
}

/// How long the current or last attempt has run; none while the job waits.
pub fn run_time(job: &JobView, now: Timestamp) -> Option<Millis> {
    if job.started_at == Timestamp::ZERO || job.state == JobState::Queued {
        return None;
    }
    let end = if job.state.is_terminal() { job.finished_at } else { now };
    Some(Millis(end.since(job.started_at).0 / 1_000 * 1_000))
}

/// The name, followed by the indexes that Slurm's commands show for these elements.
pub fn listed_name(job: &JobView) -> String {
    let positions = [job.array_index, job.array_index.saturating_add(job.further)];
    match positions.map(|position| job.spec.script.as_ref()?.index(position)) {
        [Some(first), Some(last)] if first < last => {
            format!("{} (tasks {first}-{last})", name(job))
        }
        [Some(index), _] => format!("{} (task {index})", name(job)),
        [None, _] => name(job),
    }
}

/// The sizes at which an elastic job can run.
pub fn sizes_text(size: ElasticSize) -> String {
    let steps = if size.step > 1 { format!(", in steps of {}", size.step) } else { String::new() };
    format!("{} to {} nodes{steps}", size.min, size.max)
}

/// The ports on which the job may listen.
pub fn ports(endpoint: &JobEndpoint) -> Range<u32> {
    endpoint.first_port..endpoint.first_port.saturating_add(endpoint.ports)
}

document! {
    /// A job, or one element of an array.
    pub struct JobDocument(job: &JobView) {
        id: String = job.id.to_string(),
        /// The short number that commands accept; the elements of an array share it. Null for a job
        /// from an earlier release that is no batch script.
        number: Option<u64> = number(job),
        name: String = job.spec.name().to_owned(),
        array_index: u32 = job.array_index,
        /// The number of array elements; 1 for a plain job.
        array: u32 = job.spec.array,
        /// Its `SLURM_JOB_ID`; null unless it is a batch script.
        slurm_job_id: Option<u64> = job.spec.script.as_ref().map(|it| it.number(job.array_index)),
        /// Its `SLURM_ARRAY_TASK_ID`; null unless it is an element of a batch script's array.
        slurm_array_task_id: Option<u32> = job.spec.script.as_ref().and_then(|it| it.index(job.array_index)),
        /// `training`, `simulation`, `service` or `interactive`.
        class: &'static str = job.spec.class.as_str(),
        /// Higher goes first.
        priority: u32 = job.spec.priority,
        /// The GPUs on all of its nodes.
        gpus: u32 = job.spec.gpus().0,
        gpus_per_node: u32 = job.spec.gpus_per_node.0,
        /// The requested number of nodes. An elastic job may have fewer `nodes`.
        max_nodes: u32 = job.spec.max_nodes(),
        /// The fewest nodes on which it runs.
        min_nodes: u32 = job.spec.min_nodes(),
        labels: BTreeMap<String, String> = job.spec.labels.clone(),
        /// The site to which it was submitted.
        home: String = job.home.to_string(),
        /// The site of the current or last attempt.
        host: Option<String> = job.host.as_ref().map(ToString::to_string),
        nodes: Vec<String> = texts(&job.nodes),
        /// The address of its first node; null until it is placed, or if its host reports none.
        address: Option<String> = job.endpoint.as_ref().map(|it| it.address.clone()),
        /// The ports on which it may listen.
        ports: Vec<u32> = job.endpoint.iter().flat_map(ports).collect(),
        /// The name of the endpoint that it serves.
        endpoint: Option<String> = job.spec.expose.as_ref().map(|it| it.name.to_string()),
        /// The address of that endpoint; null unless `federation web` publishes it.
        url: Option<String> = Some(job.url.clone()).filter(|url| !url.is_empty()),
        /// Why its host admits no `job exec` and `job port-forward`; usually null.
        session_obstacle: Option<String> =
            Some(job.session_obstacle.clone()).filter(|text| !text.is_empty()),
        /// `queued`, `starting`, `pulling`, `running` or `stopping`; at the end `finished`,
        /// `cancelled`, `timeout`, `lost` or `refused`.
        state: &'static str = state_word(job),
        /// The reason for the state; may be empty.
        reason: String = job.reason.clone(),
        /// What its stored files lack; usually empty.
        gaps: Vec<GapDocument> = each(&job.gaps),
        /// Why it or its last attempt ended, such as `exit` or `node`; null if none is known.
        cause: Option<&'static str> = cause_text(job.cause_number),
        /// The next step; empty for a job that runs or has ended.
        next: String = job.next.clone(),
        image: Option<String> = job.spec.container.as_ref().map(|it| it.image.clone()),
        /// Null unless its nodes are pulling its image.
        pull: Option<PullDocument> = job.pull.as_ref().map(Into::into),
        /// The number of the current or last attempt.
        epoch: u32 = job.epoch.0,
        /// Null unless the state is `finished`.
        exit_code: Option<i32> = job.exit_code,
        /// The number of the signal that ended it.
        signal: Option<u32> = (job.signal != 0).then_some(job.signal),
        submitter: String = job.submitter.clone(),
        /// The account that is charged.
        account: String = account(job).to_owned(),
        cancel_requested: bool = job.cancel_requested,
        /// Milliseconds since 1970.
        submitted_ms: Option<u64> = moment_ms(job.submitted_at),
        /// The start of the last attempt, in milliseconds since 1970; null if there was none.
        started_ms: Option<u64> = moment_ms(job.started_at),
        /// Milliseconds since 1970; null until it ends.
        finished_ms: Option<u64> = moment_ms(job.finished_at),
        /// Its deadline, in milliseconds since 1970.
        due_ms: Option<u64> = job.due.map(|due| due.0),
        /// The last checkpoint that it reported at its home, in milliseconds since 1970.
        saved_ms: Option<u64> = job.saved_at.map(|at| at.0),
        /// How long its running tasks have made no progress; null if that is unknown.
        silent_ms: Option<u64> = job.silence.map(|span| span.0),
        /// The age of this information if it comes from an unresponsive peer; otherwise zero.
        remote_age_ms: u64 = job.remote_age.0,
        archived: bool = job.archived,
        /// How often it was preempted.
        preemptions: u32 = job.preemptions,
        /// The ids of the most recent jobs that it preempted.
        preempted: Vec<String> = texts(&job.preempted),
        attempts: Vec<AttemptDocument> = each(&job.attempts),
    }
}

document! {
    /// The progress of the pull of a job's image.
    pub struct PullDocument(pull: &PullProgress) {
        /// The bytes on the slowest node that still pulls.
        downloaded_bytes: u64 = pull.downloaded_bytes,
        /// The number of nodes that have the image.
        nodes_ready: u32 = pull.nodes_ready,
    }
}

/// One page of a listing of jobs.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct JobListDocument {
    pub items: Vec<JobDocument>,
    /// The number of jobs on all pages.
    pub total: u64,
    /// Where the next page begins; null if no more jobs follow.
    pub cursor: Option<String>,
}

/// A job with its files and its spec.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct JobDetailsDocument {
    #[serde(flatten)]
    pub job: JobDocument,
    /// Absent for a job without files, and if no leader answers.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "JobFilesDocument")]
    pub files: Option<JobFilesDocument>,
    /// The `spec` of its job file; absent in the items of an array.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "BTreeMap<String, Value>")]
    pub spec: Option<Value>,
}

/// The elements of an array, and the spec that they share.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct JobArrayDocument {
    pub items: Vec<JobDetailsDocument>,
    /// The number of elements in each state.
    pub states: BTreeMap<String, u32>,
    /// The `spec` of the job file.
    #[schemars(with = "BTreeMap<String, Value>")]
    pub spec: Value,
}

/// The answer to a submission.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct JobSubmittedDocument {
    /// The id of the job, or of each element of an array.
    pub jobs: Vec<String>,
    /// The number of the job or the array; null at a site that has not finalized its upgrade.
    pub number: Option<u64>,
    /// The request id. A request takes effect once, however often it is sent.
    pub request: String,
    /// A revision of the site's state that includes the submission.
    pub revision: u64,
    /// The request repeats an admitted one, so no job was created.
    pub repeated: bool,
    /// Absent without a time limit, and if neither a price nor a budget applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub highest_cost: Option<HighestCostDocument>,
    /// The address of an exposed job; absent unless `federation web` publishes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
}

impl JobSubmittedDocument {
    pub fn new(request: &RequestId, done: &JobSubmitted) -> Self {
        Self {
            jobs: texts(&done.jobs),
            number: Some(done.script_number).filter(|number| *number != 0),
            request: request.as_str().to_owned(),
            revision: done.revision.0,
            repeated: done.repeated,
            highest_cost: done.highest_cost.as_ref().map(Into::into),
            url: Some(done.url.clone()).filter(|url| !url.is_empty()),
        }
    }
}

pub fn account(job: &JobView) -> &str {
    job.spec.account.as_ref().map_or(job.submitter.as_str(), |it| it.as_str())
}

impl Listed for JobView {
    const KIND: &'static str = "Job";
    const HEADERS: &'static [&'static str] = &[
        "JOB", "ID", "USER", "NAME", "STATE", "SITE", "NODES", "GPUS", "EPOCH", "AGE", "TIME",
        "REASON",
    ];
    const WIDE_HEADERS: &'static [&'static str] = &["ID", "EPOCH", "NODES", "AGE"];
    const SHORTENED_HEADERS: &'static [&'static str] = &["NAME", "USER"];
    const TERMINAL_HEADERS: &'static [&'static str] = &["JOB", "USER", "TIME"];

    fn row(&self, now: Timestamp) -> Vec<Item> {
        let cell_style = match (self.state, self.exit_code) {
            (JobState::Finished, Some(0)) if !self.gaps.is_empty() => CellStyle::Busy,
            (JobState::Finished, Some(0)) => CellStyle::Good,
            (JobState::Finished, _) => CellStyle::Bad,
            (state, _) => state_style(state),
        };
        vec![
            Item::of(short_id(self)),
            Item::of(self.id),
            Item::of(&self.submitter),
            Item::of(listed_name(self)),
            Item::with(cell_style, state_text(self)),
            Item::of(host_text(self)),
            Item::of(if self.nodes.is_empty() { "-".into() } else { joined(&self.nodes) }),
            Item::of(self.spec.gpus()),
            Item::of(self.epoch),
            Item::of(age(self.submitted_at, now)),
            Item::maybe(run_time(self, now).map(display::span)),
            Item::of(with_gaps(&self.reason, &self.gaps)),
        ]
    }

    fn name(&self) -> String {
        self.id.to_string()
    }

    fn json(&self) -> Value {
        to_json(JobDocument::from(self))
    }
}

document! {
    /// Something that the stored files of a job lack.
    pub struct GapDocument(gap: &Gap) {
        /// `lost-files`, `missing-output`, `unstored-results`, `unstored-checkpoint`,
        /// `failed-export` or `failed-write-back`.
        kind: String = gap.kind.clone(),
        message: String = gap.message.clone(),
    }
}

document! {
    /// One attempt to run a job.
    pub struct AttemptDocument(attempt: &AttemptView) {
        /// The number of the attempt.
        epoch: u32 = attempt.epoch.0,
        /// The site on which it was placed.
        host: String = attempt.host.to_string(),
        nodes: Vec<String> = texts(&attempt.nodes),
        /// Milliseconds since 1970; null if it has not started.
        started_ms: Option<u64> = moment_ms(attempt.started_at),
        /// Milliseconds since 1970; null until it ends.
        ended_ms: Option<u64> = moment_ms(attempt.ended_at),
        /// How it ended; empty while it runs.
        outcome: String = attempt.outcome.clone(),
        /// Null until a node has resolved the job's image.
        image_digest: Option<String> = attempt.image.as_ref().map(|image| image.digest.clone()),
        /// It is not root in its container, because a node cannot map user ids.
        lacks_root: bool = attempt.image.as_ref().is_some_and(|image| image.lacks_root),
        /// No other attempt has the path of its work folder.
        has_own_work_folder: bool = attempt.has_own_work_folder,
        /// Why it ended, such as `exit` or `node`; null if no cause is known.
        cause: Option<&'static str> = cause_text(attempt.cause_number),
        /// The id of the job for which it was stopped.
        preempted_by: Option<String> = attempt.preempted_by.map(|id| id.to_string()),
        /// When the preemption was decided, in milliseconds since 1970.
        preempted_ms: Option<u64> = moment_ms(attempt.preempted_at),
    }
}

impl Listed for AttemptView {
    const KIND: &'static str = "Attempt";
    const HEADERS: &'static [&'static str] =
        &["EPOCH", "SITE", "NODES", "STARTED", "ENDED", "OUTCOME"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        vec![
            Item::of(self.epoch),
            Item::of(&self.host),
            Item::of(joined(&self.nodes)),
            Item::of(moment(self.started_at)),
            Item::of(moment(self.ended_at)),
            Item::of(outcome_text(self)),
        ]
    }

    fn name(&self) -> String {
        self.epoch.to_string()
    }

    fn json(&self) -> Value {
        to_json(AttemptDocument::from(self))
    }
}
