//! When an import or an export may start a try.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use specs::backoff::Backoff;
use specs::id::JobId;
use specs::job::buckets::BucketUrl;
use specs::job::files::is_within;
use specs::unit::{Millis, Timestamp};
use specs::wire::bucket::BucketTaskId;
use specs::wire::client::{BucketTaskState, ResultState};

use crate::rules::files::carried_outputs::lack_folders;
use crate::rules::files::gaps::lost_files;
use crate::rules::files::incomplete::lacks_earlier_outputs;
use crate::rules::files::parts::result_state;
use crate::state::buckets::export_ids;
use crate::state::{BucketTask, Job, State};

const BACKOFF: Backoff = Backoff { base: Millis(1_000), cap: Millis(300_000) };
/// An import is tried for about an hour.
const IMPORT_TRIES_MAX: u32 = 20;
/// An export is tried for about a day.
const EXPORT_TRIES_MAX: u32 = 300;

/// What has to happen before a task starts.
#[derive(Debug, Clone, Copy)]
pub enum Prerequisite {
    Dependencies,
    Results,
    /// An export of this job writes to the task's place.
    Export(JobId),
}

/// The earliest time of the next try; none unless a try has failed.
pub fn retry_at(task: &BucketTask) -> Option<Timestamp> {
    let doublings = task.failures.checked_sub(1)?;
    Some(task.ended_at.after(BACKOFF.pause(doublings)))
}

pub(crate) fn tries_max(id: BucketTaskId) -> u32 {
    if id.job.is_some() { EXPORT_TRIES_MAX } else { IMPORT_TRIES_MAX }
}

/// True if the task waits only for a store. A clock that was set back delays no try.
pub fn is_due(state: &State, id: BucketTaskId, task: &BucketTask, at: Timestamp) -> bool {
    task.state == BucketTaskState::Waiting
        && retry_at(task).is_none_or(|due| due <= at || task.ended_at > at.after(BACKOFF.cap))
        && prerequisite(state, id, task).is_none()
        && !is_orphaned(state, id, task)
}

/// True for an import whose jobs have all ended.
pub fn is_orphaned(state: &State, id: BucketTaskId, task: &BucketTask) -> bool {
    let mut jobs = task.jobs.as_slice().iter().filter_map(|job| state.jobs.get(job));
    id.job.is_none() && !task.is_push() && jobs.all(Job::has_ended)
}

pub fn prerequisite(state: &State, id: BucketTaskId, task: &BucketTask) -> Option<Prerequisite> {
    if let Some(job) = id.job {
        if state.file_waits.contains(&job) {
            return Some(Prerequisite::Results);
        }
        return task.predecessor?.job.map(Prerequisite::Export);
    }
    if state.blocked.contains(&id.admission) {
        return Some(Prerequisite::Dependencies);
    }
    let producers = task.producers.iter();
    let mut exports = producers.flat_map(|it| state.open_bucket_tasks.range(export_ids(*it)));
    let (export, _) = exports.find(|(_, export)| overlap(&export.url, &task.url))?;
    export.job.map(Prerequisite::Export)
}

/// Why the files of a task without prerequisites would be incomplete.
pub fn source_problem(state: &State, id: BucketTaskId, task: &BucketTask) -> Option<String> {
    if let Some(job) = id.job {
        return result_problem(state, job, task).map(String::from);
    }
    let job = producer_with(state, task, BucketTaskState::Failed)?;
    Some(format!("the export of {job} to that place has failed"))
}

/// A dependency of an import whose export to that place has ended in this state. An export does not
/// count if a later one, such as that of a rerun, has completed its URL.
pub(crate) fn producer_with(
    state: &State,
    task: &BucketTask,
    end: BucketTaskState,
) -> Option<JobId> {
    let producers = task.producers.iter();
    let ended = producers.flat_map(|it| state.ended_bucket_tasks.range(export_ids(*it)));
    let exports = Vec::from_iter(ended.filter(|(_, it)| overlap(&it.url, &task.url)));
    let complete = exports.iter().filter(|(_, it)| it.state == BucketTaskState::Done);
    let completed_at = BTreeMap::from_iter(complete.map(|(_, it)| (&it.url, it.ended_at)));
    let (export, _) = exports.iter().find(|(_, it)| {
        it.state == end && completed_at.get(&it.url).is_none_or(|at| *at <= it.ended_at)
    })?;
    export.job
}

fn result_problem(state: &State, job: JobId, task: &BucketTask) -> Option<&'static str> {
    match result_state(state, job) {
        ResultState::Absent => Some("the job has no results"),
        ResultState::Gone => Some("the results are not stored any more"),
        ResultState::Lost => Some("some of the results are lost"),
        ResultState::Expected | ResultState::InTransit | ResultState::WaitsForSpace => {
            Some("some of the results have not arrived")
        }
        ResultState::AtHome => {
            let record = state.job_files.get(&job)?;
            let is_incomplete =
                lacks_earlier_outputs(state, job, record) || lack_folders(state, job, record);
            (is_incomplete && !task.is_forced)
                .then_some("outputs of earlier attempts were evicted; `--force` exports the rest")
        }
    }
}

/// True for an export of a job that has lost files, unless a user has forced it.
pub fn lacks_marker(state: &State, id: BucketTaskId, task: &BucketTask) -> bool {
    let Some(job) = id.job.filter(|_| !task.is_forced) else { return false };
    let record =
        state.job_files.get(&job).filter(|_| result_state(state, job) == ResultState::AtHome);
    record.is_some_and(|record| !lost_files(state, job, record).is_empty())
}

/// True if the two URLs can name a common object.
pub(crate) fn overlap(one: &BucketUrl, other: &BucketUrl) -> bool {
    one.bucket == other.bucket
        && (is_within(one.path(), other.path()) || is_within(other.path(), one.path()))
}
