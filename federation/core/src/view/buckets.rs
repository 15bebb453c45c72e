//! The views of imports and exports.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use federation_state::rules::access::Principal;
use federation_state::rules::buckets::tries::{Prerequisite, lacks_marker, prerequisite, retry_at};
use federation_state::state::{BucketTask, Job, State};
use specs::wire::bucket::{BucketProgress, BucketTaskId, BucketTryId};
use specs::wire::client::{BucketTaskState, BucketTaskView};

use crate::leader::Leader;
use crate::leader::files::buckets::able_stores;

/// An import without a job; none if the user may not see it.
#[must_use]
pub fn import_view(
    state: &State,
    leader: &Leader,
    principal: &Principal,
    id: BucketTaskId,
) -> Option<BucketTaskView> {
    let task = state.bucket_task(id).filter(|it| it.is_push())?;
    principal.sees_account(&task.account).then(|| task_view(state, leader, id, task))
}

/// The job's imports, and then its exports.
pub(super) fn of_job(state: &State, leader: &Leader, job: &Job) -> Vec<BucketTaskView> {
    let imports = state.bucket_tasks_of(job.order, None);
    let tasks = imports.chain(state.bucket_tasks_of(job.order, Some(job.id)));
    tasks.map(|(id, task)| task_view(state, leader, id, task)).collect()
}

/// What a list of jobs says about the exports of an ended job; empty unless a try has failed.
pub(super) fn export_reason(state: &State, job: &Job) -> &'static str {
    let mut reason = "";
    for (_, export) in state.bucket_tasks_of(job.order, Some(job.id)) {
        if export.state == BucketTaskState::Failed {
            return "its export has failed";
        }
        if export.state.is_open() && export.failures > 0 {
            reason = "its export is being retried";
        }
    }
    reason
}

fn task_view(
    state: &State,
    leader: &Leader,
    id: BucketTaskId,
    task: &BucketTask,
) -> BucketTaskView {
    let is_waiting = task.state == BucketTaskState::Waiting;
    let obstacle = is_waiting.then(|| obstacle(state, leader, id, task)).flatten();
    let is_done = task.state == BucketTaskState::Done;
    let unmarked = (is_done && lacks_marker(state, id, task)).then(|| {
        "the job has lost files, so only `job files export --force` writes a completion marker"
            .into()
    });
    BucketTaskView {
        id,
        url: task.url.to_string(),
        path: task.path.clone(),
        state: task.state,
        progress: progress(leader, id, task).unwrap_or(task.size),
        failures: task.failures,
        retry_at: retry_at(task).filter(|_| is_waiting && obstacle.is_none()),
        note: obstacle.or(unmarked).unwrap_or_else(|| task.note.clone()),
        folders: if is_done { task.imported.folders.clone() } else { Vec::new() },
    }
}

/// What a waiting task waits for; none for its back-off.
fn obstacle(state: &State, leader: &Leader, id: BucketTaskId, task: &BucketTask) -> Option<String> {
    let predecessor = task.predecessor.and_then(|id| state.bucket_task(id));
    let text = match prerequisite(state, id, task) {
        Some(Prerequisite::Dependencies) => "the jobs in `spec.after`",
        Some(Prerequisite::Results) => "the results",
        Some(Prerequisite::Export(job)) if predecessor.is_some_and(|it| it.failures > 0) => {
            let cancel = format!("federation job files export --cancel {job}");
            return Some(format!("an earlier export that is being retried; `{cancel}` ends that"));
        }
        Some(Prerequisite::Export(job)) => return Some(format!("the export of {job}")),
        None if able_stores(state, &leader.files().stores, id).is_empty() => {
            "a store that is up and supports buckets; see `federation store ls`"
        }
        None if task.failures == 0 => "its turn at a store",
        None => return None,
    };
    Some(text.into())
}

fn progress(leader: &Leader, id: BucketTaskId, task: &BucketTask) -> Option<BucketProgress> {
    let running = task.running_try()?;
    let id = BucketTryId { task: id, started_in: running.started_in };
    let mut statuses = leader.files().stores.get(&running.store)?.buckets.iter();
    statuses.find(|status| status.id == id).map(|status| status.progress)
}
