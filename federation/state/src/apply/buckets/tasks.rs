//! Opens and closes imports and exports.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::{AccountId, JobId, Revision};
use specs::job::files::FileSpec;
use specs::unit::Timestamp;
use specs::wire::bucket::{BucketTaskId, ImportedFiles};
use specs::wire::client::{BucketTaskState, ImportStart};
use specs::wire::parts::short_note;

use crate::command::{AdmitJobs, ChangeExports, OpenImport, Reply, ResolvedDependency};
use crate::rules::buckets::endpoints::resolve_task;
use crate::rules::buckets::tries::overlap;
use crate::state::buckets::{JobResidency, export_ids};
use crate::state::{BucketTask, State};

/// Most open imports without a job, for a top-level account and its subaccounts.
const PUSHES_MAX: usize = 64;
/// Indirect dependencies are followed until this many admissions are known.
const FOLLOWED_MAX: usize = 100;

/// Opens the imports of jobs that were just admitted.
pub(crate) fn handle_admission(state: &mut State, command: &AdmitJobs, files: &FileSpec) {
    let Some(first) = command.jobs.first().and_then(|id| state.jobs.get(id)) else { return };
    let account = first.account();
    let admission = first.order;
    for (position, input) in (0..).zip(&files.imports) {
        let url = input.from.clone();
        let residency = JobResidency::of(&command.spec.outline());
        let new = BucketTask::new(account.clone(), &command.submitter, url, &command.jobs);
        let id = BucketTaskId { admission, job: None, position };
        open(state, id, BucketTask { path: input.to.clone(), residency, ..new });
    }
}

/// Makes the imports of this command's jobs wait for the exports of their dependencies.
pub(crate) fn handle_dependencies(state: &mut State, after: &[ResolvedDependency]) {
    let imports = Vec::from_iter(state.bucket_tasks_of(state.revision, None).map(|(id, _)| id));
    if imports.is_empty() {
        return;
    }
    let producers = producers(state, after);
    for id in imports {
        if let Some(task) = state.agreed.open_bucket_tasks.get_mut(&id) {
            task.producers.clone_from(&producers);
        }
    }
}

/// The admissions of the dependencies, and of the jobs for which those still wait.
fn producers(state: &State, after: &[ResolvedDependency]) -> Vec<Revision> {
    let direct = after.iter().flat_map(|it| &it.admissions);
    let mut found: BTreeSet<Revision> = direct.copied().collect();
    let mut unvisited = Vec::from_iter(found.iter().copied());
    while let Some(admission) = unvisited.pop().filter(|_| found.len() < FOLLOWED_MAX) {
        let awaited = state.awaited_by(admission).filter_map(|(key, _)| state.jobs.get(&key.job));
        unvisited.extend(awaited.map(|job| job.order).filter(|order| found.insert(*order)));
    }
    found.into_iter().collect()
}

/// Opens the exports of a job that has just ended. Those of a job that has not succeeded are skipped,
/// because its files would replace good ones.
pub(crate) fn handle_job_end(state: &mut State, id: JobId, at: Timestamp) {
    let Some(job) = state.jobs.get(&id).filter(|_| state.job_files.contains(&id)) else { return };
    let Some(files) = job.spec.files().filter(|files| !files.exports.is_empty()) else { return };
    let job = job.clone();
    let spec = job.spec();
    for (position, output) in (0..).zip(files.exports) {
        let url = if spec.array > 1 { output.to.of_element(job.array_index) } else { output.to };
        let new = BucketTask::new(job.account(), &job.submitter, url, &[id]);
        let task = BucketTask { path: output.from, residency: JobResidency::of(&spec), ..new };
        let task_id = BucketTaskId { admission: job.order, job: Some(id), position };
        if job.has_succeeded() {
            open(state, task_id, task);
        } else {
            let note = "the job did not succeed".into();
            let task = BucketTask { state: BucketTaskState::Skipped, note, ended_at: at, ..task };
            state.agreed.ended_bucket_tasks.insert(task_id, task);
        }
    }
}

pub(crate) fn open_import(state: &mut State, command: &OpenImport) -> Reply {
    let ImportStart { url, account, data_set } = &command.import;
    let new = BucketTask::new(account.clone(), &command.requester, url.clone(), &[]);
    if let Err(fault) = resolve_task(state, &new) {
        return Reply::Refused(fault);
    }
    let top = account.line().next().unwrap_or_else(|| account.clone());
    let pushes = state.open_bucket_tasks.values().filter(|task| task.is_push());
    if pushes.filter(|task| task.account.is_within(&top)).count() >= PUSHES_MAX {
        let message = format!("{top} is importing {PUSHES_MAX} data sets, which is the limit");
        return Reply::Refused(Fault::new(FaultCode::Conflict, message));
    }
    let id = BucketTaskId { admission: state.revision, job: None, position: 0 };
    open(state, id, BucketTask { data_set: Some(data_set.clone()), ..new });
    Reply::Done
}

pub(crate) fn change_exports(state: &mut State, command: &ChangeExports) -> Reply {
    let jobs = command.jobs.iter();
    let exports = jobs.flat_map(|job| state.bucket_tasks_of(command.admission, Some(*job)));
    let changed = exports.filter(|(_, task)| match task.state {
        BucketTaskState::Waiting => true,
        BucketTaskState::Running => command.cancels,
        BucketTaskState::Failed => !command.cancels,
        BucketTaskState::Done | BucketTaskState::Skipped => !command.cancels && command.force,
    });
    let ids = Vec::from_iter(changed.map(|(id, _)| id));
    for id in &ids {
        if command.cancels {
            close(state, *id, BucketTaskState::Failed, "it was cancelled", command.at);
        } else {
            repeat(state, *id, command);
        }
    }
    if ids.is_empty() { Reply::NoOp("no export is affected") } else { Reply::Done }
}

/// An export that is still open keeps its turn, and skips its back-off.
fn repeat(state: &mut State, id: BucketTaskId, command: &ChangeExports) {
    if let Some(task) = state.agreed.open_bucket_tasks.get_mut(&id) {
        task.failures = 0;
        task.is_forced |= command.force;
    }
    let Some(old) = state.agreed.ended_bucket_tasks.take(&id) else { return };
    let new = BucketTask::new(old.account, &command.requester, old.url, old.jobs.as_slice());
    let residency = old.residency;
    open(state, id, BucketTask { path: old.path, residency, is_forced: command.force, ..new });
}

/// Returns false if the account and its subaccounts had no tasks.
pub(crate) fn remove_of_account(state: &mut State, account: &AccountId) -> bool {
    let all = state.open_bucket_tasks.iter().chain(state.ended_bucket_tasks.iter());
    let own = all.filter(|(_, task)| task.account.is_within(account));
    let ids = Vec::from_iter(own.map(|(id, _)| *id));
    for id in &ids {
        state.agreed.open_bucket_tasks.remove(id);
        state.agreed.ended_bucket_tasks.remove(id);
    }
    !ids.is_empty()
}

fn open(state: &mut State, id: BucketTaskId, task: BucketTask) {
    let last_turn = other_exports(state, id).map(|(_, other)| other.turn).max();
    let turn = last_turn.map_or(0, |last| last + 1);
    state.agreed.open_bucket_tasks.insert(id, BucketTask { turn, ..task });
    update_predecessor(state, id);
}

/// The retry of an earlier export must not replace the objects of a later one.
fn update_predecessor(state: &mut State, id: BucketTaskId) {
    let Some(task) = state.open_bucket_tasks.get(&id).filter(|_| id.job.is_some()) else { return };
    let overlapping = other_exports(state, id)
        .filter(|(_, other)| other.account == task.account && overlap(&other.url, &task.url));
    let earlier = overlapping.filter(|(_, other)| other.turn < task.turn);
    let predecessor = earlier.max_by_key(|(_, other)| other.turn).map(|(other, _)| *other);
    if let Some(task) = state.agreed.open_bucket_tasks.get_mut(&id) {
        task.predecessor = predecessor;
    }
}

/// The open exports of other admissions. Those of one admission do not overlap.
fn other_exports(
    state: &State,
    id: BucketTaskId,
) -> impl Iterator<Item = (&BucketTaskId, &BucketTask)> {
    let own = export_ids(id.admission);
    let tasks = &state.open_bucket_tasks;
    let others = tasks.range(..*own.start()).chain(tasks.range(*own.end()..));
    others.filter(|(other, _)| other.job.is_some())
}

pub(super) fn close(
    state: &mut State,
    id: BucketTaskId,
    end: BucketTaskState,
    note: &str,
    at: Timestamp,
) {
    let Some(mut task) = state.agreed.open_bucket_tasks.take(&id) else { return };
    if end != BucketTaskState::Done {
        task.imported = ImportedFiles::default();
    }
    let ended = BucketTask { state: end, note: short_note(note), ended_at: at, ..task };
    state.agreed.ended_bucket_tasks.insert(id, ended);
    let successors = other_exports(state, id).filter(|(_, other)| other.predecessor == Some(id));
    for successor in Vec::from_iter(successors.map(|(successor, _)| *successor)) {
        update_predecessor(state, successor);
    }
}
