//! Counts jobs by state, and selects one page of admissions. It visits each job once, and decodes
//! no spec.

use alloc::vec::Vec;

use federation_state::rules::access::Principal;
use federation_state::rules::script_numbers::numbered_jobs;
use federation_state::state::{Job, JobPhase, State};
use specs::job::script_number::ScriptNumber;
use specs::unit::Timestamp;
use specs::wire::client::{JobCounts, JobGroup, JobOverviewQuery};

use super::client::ids_from;
use super::client::listing::has_failed;

/// Most rows of a page.
const ROWS_MAX: u32 = 1_000;
/// A shorter text would begin the ids of most jobs.
const ID_PREFIX_BYTES_MIN: usize = 6;

/// A job or an array.
pub struct SelectedAdmission<'a> {
    /// The revision of the admission. Among the elements of one array, it descends with the index.
    pub position: u64,
    /// The element that explains the most.
    pub job: &'a Job,
    pub elements: JobCounts,
}

pub struct JobSelection<'a> {
    pub counts: JobCounts,
    /// The newest first.
    pub rows: Vec<SelectedAdmission<'a>>,
    pub has_more: bool,
    pub longest_wait: Option<&'a Job>,
}

/// The jobs that match the query, among those that the principal may see.
#[must_use]
pub fn select_jobs<'a>(
    state: &'a State,
    principal: &Principal,
    query: &JobOverviewQuery,
) -> JobSelection<'a> {
    let runs = matching_runs(state, principal, query);
    let mut selection = JobSelection {
        counts: JobCounts::default(),
        rows: Vec::new(),
        has_more: false,
        longest_wait: longest_wait(&runs),
    };
    for run in runs.iter().rev() {
        selection.counts = sum(selection.counts, run.elements);
        let is_on_page = query.before == 0 || run.position < query.before;
        if !is_on_page || query.group.is_some_and(|group| run.elements.get(group) == 0) {
            continue;
        }
        if selection.rows.len() < query.limit.min(ROWS_MAX) as usize {
            let AdmissionRun { position, job, elements, .. } = *run;
            selection.rows.push(SelectedAdmission { position, job, elements });
        } else {
            selection.has_more = true;
        }
    }
    selection
}

fn longest_wait<'a>(runs: &[AdmissionRun<'a>]) -> Option<&'a Job> {
    let queued = runs.iter().filter(|run| run.group == JobGroup::Queued);
    // An array's page lists its elements in the reverse order of the runs.
    let longest = queued.reduce(|best, run| {
        let is_same_array = run.job.order == best.job.order;
        let is_tied = is_same_array && run.waits_since == best.waits_since;
        if run.waits_since < best.waits_since || is_tied { run } else { best }
    });
    longest.map(|run| run.job)
}

/// Jobs of one admission. It holds what the sort compares, so that no job is read twice.
struct AdmissionRun<'a> {
    position: u64,
    job: &'a Job,
    /// That of `job`, like the next field.
    group: JobGroup,
    /// Unset unless it is queued.
    waits_since: Timestamp,
    elements: JobCounts,
}

impl AdmissionRun<'_> {
    fn merge(&mut self, other: &Self) {
        self.elements = sum(self.elements, other.elements);
        if (other.group, other.job.array_index) < (self.group, self.job.array_index) {
            self.job = other.job;
            self.group = other.group;
            self.waits_since = other.waits_since;
        }
    }
}

/// One run for each admission, the oldest first.
fn matching_runs<'a>(
    state: &'a State,
    principal: &Principal,
    query: &JobOverviewQuery,
) -> Vec<AdmissionRun<'a>> {
    let member = query.member.map(|id| state.jobs.get(&id).map(|job| job.order));
    let ids = ids_from(&query.text).filter(|_| query.text.len() >= ID_PREFIX_BYTES_MIN);
    let numbered = ScriptNumber::parse(&query.text)
        .and_then(|number| Some(numbered_jobs(state, number).first()?.order));
    let mut runs: Vec<AdmissionRun<'a>> = Vec::new();
    for job in state.jobs.values() {
        let matches = member.is_none_or(|order| order == Some(job.order))
            && (query.submitter.is_empty() || job.submitter == query.submitter)
            && (query.text.is_empty()
                || ids.is_some_and(|(from, to)| (from..=to).contains(&job.id))
                || numbered == Some(job.order)
                || job.spec.name_contains(&query.text))
            && query.account.as_ref().is_none_or(|account| job.account().is_within(account))
            && principal.sees(state, job);
        if !matches {
            continue;
        }
        let group = job_group(state, job);
        let position =
            if member.is_some() { u64::MAX - u64::from(job.array_index) } else { job.order.0 };
        let waits_since = waits_since(job);
        let mut run =
            AdmissionRun { position, job, group, waits_since, elements: JobCounts::default() };
        run.elements.add(group);
        match runs.last_mut() {
            Some(last) if last.position == run.position => last.merge(&run),
            Some(_) | None => runs.push(run),
        }
    }
    // Ids begin with a time, so the runs are nearly in order, which this sort exploits.
    runs.sort_by_key(|run| run.position);
    runs.dedup_by(|next, last| {
        let is_same = next.position == last.position;
        if is_same {
            last.merge(next);
        }
        is_same
    });
    runs
}

fn waits_since(job: &Job) -> Timestamp {
    if !job.is_queued() {
        return Timestamp::ZERO;
    }
    job.attempts.last().map(|attempt| attempt.ended_at).unwrap_or_default().max(job.submitted_at)
}

fn job_group(state: &State, job: &Job) -> JobGroup {
    match job.phase {
        JobPhase::Queued(_) => JobGroup::Queued,
        JobPhase::Leased(_) | JobPhase::Loaned(_) => JobGroup::Running,
        JobPhase::Ended(_) if job.has_succeeded() => JobGroup::Finished,
        JobPhase::Ended(_) if has_failed(state, job) => JobGroup::Failed,
        JobPhase::Ended(_) => JobGroup::Cancelled,
    }
}

fn sum(one: JobCounts, other: JobCounts) -> JobCounts {
    JobCounts {
        queued: one.queued + other.queued,
        running: one.running + other.running,
        finished: one.finished + other.finished,
        failed: one.failed + other.failed,
        cancelled: one.cancelled + other.cancelled,
    }
}
