//! Starts and ends the tries of imports and exports.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use specs::fault::FaultCode;
use specs::unit::Timestamp;
use specs::wire::bucket::{
    BucketFailure, BucketKeys, BucketOutcome, BucketStatus, BucketTaskId, ImportedFiles,
};
use specs::wire::client::BucketTaskState;
use specs::wire::parts::short_note;
use specs::wire::store::WriteRequest;

use super::tasks::close;
use crate::apply::effect::{Effect, Effects, SecretUseEvent};
use crate::command::{BucketAssignment, Reply, UpdateBucketTasks};
use crate::rules::buckets::endpoints::{AccountKeys, resolve_task};
use crate::rules::buckets::tries::{is_due, producer_with, source_problem, tries_max};
use crate::rules::files::space::UPLOAD_KEPT;
use crate::state::buckets::BucketTry;
use crate::state::{BucketTask, CredentialKey, State};

pub(crate) fn update(state: &mut State, fx: &mut Effects, command: &UpdateBucketTasks) -> Reply {
    let at = command.at;
    for status in &command.ended {
        end(state, status, at);
    }
    for assignment in &command.started {
        if let Err(failure) = start(state, fx, assignment, at) {
            fail(state, assignment.task, &failure, at);
        }
    }
    for id in &command.abandoned {
        close(state, *id, BucketTaskState::Skipped, "nothing waits for it", at);
    }
    for id in &command.expired {
        state.agreed.ended_bucket_tasks.remove(id);
    }
    fx.insert(Effect::Plan);
    Reply::Done
}

/// Adds a folder that was just recorded to its import, which protects it from eviction.
pub(crate) fn handle_record(state: &mut State, write: &WriteRequest) {
    let Some((import, folder)) = write.import.zip(write.folder.as_ref()) else { return };
    let Some(task) = state.agreed.open_bucket_tasks.get_mut(&import.task) else { return };
    if !task.imported.folders.contains(folder) {
        task.imported.folders.push(folder.clone());
    }
}

fn start(
    state: &mut State,
    fx: &mut Effects,
    BucketAssignment { task: id, store }: &BucketAssignment,
    at: Timestamp,
) -> Result<(), BucketFailure> {
    let Some(task) = state.open_bucket_tasks.get(id).filter(|it| is_due(state, *id, it, at)) else {
        return Ok(());
    };
    if let Some(message) = source_problem(state, *id, task) {
        return Err(BucketFailure { message, is_permanent: true });
    }
    // A missing key or endpoint may be about to be replaced.
    let access = resolve_task(state, task).map_err(|fault| BucketFailure {
        is_permanent: fault.code == FaultCode::Forbidden,
        message: fault.message,
    })?;
    let endpoint = access.endpoint.name.clone();
    let started = BucketTry { started_in: state.revision, store: store.clone(), endpoint };
    fx.secret_uses.extend(access.keys.map(|keys| key_use(task, &started, keys, at)));
    if let Some(task) = state.agreed.open_bucket_tasks.get_mut(id) {
        task.state = BucketTaskState::Running;
        task.last_try = Some(started);
        task.imported = ImportedFiles::default();
    }
    Ok(())
}

fn key_use(
    task: &BucketTask,
    started: &BucketTry,
    AccountKeys { owner, sealed }: AccountKeys,
    at: Timestamp,
) -> SecretUseEvent {
    let BucketKeys { access_key_id, secret_access_key, session_token } = sealed;
    let used = [access_key_id, secret_access_key].into_iter().chain(session_token);
    let secrets =
        used.map(|it| CredentialKey { account: owner.clone(), name: it.name.to_string() });
    let mut purpose =
        Vec::from_iter(task.jobs.as_slice().first().map(|it| ("job", it.to_string())));
    purpose.push(("url", task.url.to_string()));
    purpose.push(("endpoint", started.endpoint.to_string()));
    purpose.push(("store", started.store.to_string()));
    SecretUseEvent { at, submitter: task.requester.clone(), purpose, secrets: secrets.collect() }
}

fn end(state: &mut State, status: &BucketStatus, at: Timestamp) {
    let Some(task) = state.task_of_try(status.id) else { return };
    let id = status.id.task;
    let files = match &status.outcome {
        None => return,
        Some(BucketOutcome::Failed(failure)) => {
            record_progress(state, status);
            return fail(state, id, failure, at);
        }
        Some(BucketOutcome::Done(files)) => files,
    };
    // A restored log may lack what the store has recorded.
    let mut folders = files.folders.iter();
    if !folders.all(|it| task.imported.folders.contains(it) && state.folders.contains(&it.id)) {
        let message = String::from("the site has lost some of the imported files");
        return fail(state, id, &BucketFailure { message, is_permanent: false }, at);
    }
    let skipped = producer_with(state, task, BucketTaskState::Skipped);
    let note = skipped.map(|job| format!("{job} did not succeed, and has exported nothing there"));
    // Jobs protect their imports. A push needs time to name the folders.
    let keep_until = if task.is_push() { at.after(UPLOAD_KEPT) } else { Timestamp::ZERO };
    for folder in &files.folders {
        if let Some(stored) = state.agreed.folders.get_mut(&folder.id) {
            stored.keep_until = stored.keep_until.max(keep_until);
        }
    }
    if let Some(task) = state.agreed.open_bucket_tasks.get_mut(&id) {
        task.imported = files.clone();
        task.size = status.progress;
    }
    close(state, id, BucketTaskState::Done, &note.unwrap_or_default(), at);
}

/// A long transfer that advances between its interruptions keeps all its tries.
fn record_progress(state: &mut State, status: &BucketStatus) {
    let Some(task) = state.agreed.open_bucket_tasks.get_mut(&status.id.task) else { return };
    if status.progress.done_bytes > task.size.done_bytes {
        task.size = status.progress;
        task.failures = 0;
    }
}

fn fail(state: &mut State, id: BucketTaskId, failure: &BucketFailure, at: Timestamp) {
    let Some(task) = state.agreed.open_bucket_tasks.get_mut(&id) else { return };
    task.failures += 1;
    if failure.is_permanent || task.failures >= tries_max(id) {
        return close(state, id, BucketTaskState::Failed, &failure.message, at);
    }
    task.state = BucketTaskState::Waiting;
    task.note = short_note(&failure.message);
    task.ended_at = at;
}
