//! Records the starts and the saves of notebooks, and deletes their folders. See
//! `specs/decisions/sessions.md`.

use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::JobId;
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::notebook::NotebookSettingsChange;

use super::folders::{await_inputs, collect_garbage, delete_of_job, pass_on_notebook};
use crate::command::Reply;
use crate::rules::files::copies::{all_folders, wanted_copies};
use crate::rules::files::notebooks::{NotebookJob, jobs_of, key_of, series_of};
use crate::rules::files::space::RESULT_KEPT;
use crate::state::files::NotebookStart;
use crate::state::{FileWait, FileWaitKind, State};

pub(crate) fn set(state: &mut State, change: &NotebookSettingsChange) -> Reply {
    let before = state.notebook_settings.as_deref().cloned().unwrap_or_default();
    match change.clone().onto(before) {
        Ok(settings) => state.agreed.notebook_settings = Some(settings.into()),
        Err(fault) => return Reply::Refused(fault),
    }
    Reply::Done
}

/// Call this once the job has its record.
pub(super) fn handle_admission(state: &mut State, id: JobId) {
    let key = state.jobs.get(&id).and_then(|job| key_of(state, &job.spec, &job.submitter));
    let Some(key) = key else { return };
    let number = jobs_of(state, &key).last().map_or(1, |last| last.start.number + 1);
    let Some(record) = state.agreed.job_files.get_mut(&id) else { return };
    record.notebook = Some(Box::new(NotebookStart { key, number, is_late: false }));
    await_inputs(state, id);
}

/// Waits for the last save of an ended job. The wait keeps the job out of the archive, and the next
/// start out of the queue.
pub(super) fn handle_job_end(state: &mut State, id: JobId) {
    let Some((job, record)) = state.jobs.get(&id).zip(state.job_files.get(&id)) else { return };
    if !job.attempts.is_empty() && record.ended_nodes.is_empty() {
        let wait = FileWait { kind: FileWaitKind::Checkpoint, epoch: job.epoch };
        state.agreed.file_waits.insert(id, wait);
    }
}

/// Call this after a checkpoint of the job was recorded.
pub(super) fn handle_save(state: &mut State, id: JobId, at: Timestamp) {
    let jobs = series_of(state, id);
    let Some(position) = jobs.iter().position(|job| job.id == id) else { return };
    let is_late = jobs[position + 1..].iter().any(|job| has_begun(state, job));
    let late_save = jobs[position].last_save(state).filter(|_| is_late);
    let newest = jobs.last().map_or(id, |job| job.id);
    // The save of the previous start stays as a fallback, until its space is needed.
    let earlier = jobs[..position].iter().rev();
    let earlier = earlier.filter(|job| !job.record.checkpoints.is_empty() && !job.start.is_late);
    // So does the latest one that survives the loss of a store.
    let replicated = jobs[..=position].iter().rfind(|job| has_replicated_save(state, job));
    let replicated = replicated.filter(|_| state.version >= ClusterVersion::V35).map(|job| job.id);
    let outdated = earlier.skip(1).map(|job| job.id).filter(|job| Some(*job) != replicated);
    let outdated: Vec<JobId> = outdated.collect();
    for job in outdated {
        if let Some(record) = state.agreed.job_files.get_mut(&job) {
            record.checkpoints.clear();
        }
        collect_garbage(state, job);
    }
    if let Some(folder) = late_save.and_then(|save| state.agreed.folders.get_mut(&save.id)) {
        folder.keep_until = Timestamp(at.0.saturating_add(RESULT_KEPT.0));
    }
    if let Some(start) = state.agreed.job_files.get_mut(&id).and_then(|it| it.notebook.as_mut()) {
        start.is_late = is_late;
    }
    pass_on_notebook(state, newest);
}

fn has_replicated_save(state: &State, job: &NotebookJob<'_>) -> bool {
    let wanted = wanted_copies(state);
    let mut saves = job.record.checkpoints.iter().filter(|_| !job.start.is_late);
    saves.any(|save| all_folders(state, job.id, save, |folder| folder.stores.len() >= wanted))
}

fn has_begun(state: &State, job: &NotebookJob<'_>) -> bool {
    state.jobs.get(&job.id).is_none_or(|job| !job.attempts.is_empty())
}

/// Deletes all saves of the job's notebook. One that is in transit is refused afterwards.
pub(crate) fn delete(state: &mut State, id: JobId) -> Reply {
    let jobs = series_of(state, id);
    if let Some(running) = jobs.iter().find(|job| !job.has_ended(state)) {
        let name = &running.start.key.name;
        let fault =
            Fault::new(FaultCode::Conflict, format!("the notebook `{name}` has not stopped"));
        return Reply::Refused(fault.with_hint(format!("use `federation notebook stop {name}`")));
    }
    let ids: Vec<JobId> = jobs.iter().map(|job| job.id).collect();
    for job in ids {
        delete_of_job(state, job);
    }
    Reply::Done
}
