//! The folder of a notebook, which passes from each of its jobs to the next. See
//! `specs/decisions/sessions.md`.
//!
//! # Invariants
//! * Of a notebook's jobs, at most one has neither ended nor been cancelled.
//! * A job is not placed while an earlier one runs, or its last save is awaited.
//! * The folder is the last checkpoint of the latest job that has one. It is never evicted.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::{JobId, UserId};
use specs::job::files::{Folder, FolderId};
use specs::job::packed::PackedSpec;
use specs::wire::client::UserRole;

use crate::rules::access::Principal;
use crate::state::charge::account_of;
use crate::state::files::{NotebookKey, NotebookStart};
use crate::state::{Job, JobFiles, State};

/// One job of a notebook. It may be archived.
#[derive(Clone, Copy)]
pub struct NotebookJob<'a> {
    pub id: JobId,
    pub record: &'a JobFiles,
    pub start: &'a NotebookStart,
}

impl NotebookJob<'_> {
    pub fn is_active(&self, state: &State) -> bool {
        state.jobs.get(&self.id).is_some_and(|job| !job.has_ended() && !job.cancel)
    }

    pub fn has_ended(&self, state: &State) -> bool {
        state.jobs.get(&self.id).is_none_or(Job::has_ended)
    }

    fn may_save(&self, state: &State) -> bool {
        !self.has_ended(state) || state.file_waits.contains(&self.id)
    }

    pub fn last_save(&self, state: &State) -> Option<Folder> {
        let digest = self.record.checkpoints.last()?.parts.first()?.digest?;
        let account = self.record.account.clone();
        let id = FolderId { home: state.own()?.clone(), account, job: Some(self.id), digest };
        let stored = state.folders.get(&id)?;
        Some(Folder { id, bytes: stored.bytes, files: stored.files })
    }
}

/// The notebook that a submission starts.
pub(crate) fn key_of(state: &State, spec: &PackedSpec, submitter: &str) -> Option<NotebookKey> {
    let name = spec.expose().filter(|expose| expose.is_personal)?.name;
    let user = UserId::new(submitter).ok()?;
    let user_created = state.users.get(&user).map(|user| user.created).unwrap_or_default();
    let account = spec.account().unwrap_or_else(|| account_of(submitter));
    Some(NotebookKey { user, user_created, account, name })
}

pub fn start_of(state: &State, job: JobId) -> Option<&NotebookStart> {
    state.job_files.get(&job)?.notebook.as_deref()
}

/// Such a job is not archived. The archive may forget it, and its spec has the folder's residency.
pub fn has_notebook_save(state: &State, job: JobId) -> bool {
    state.job_files.get(&job).is_some_and(|it| it.notebook.is_some() && !it.checkpoints.is_empty())
}

fn all_jobs(state: &State) -> impl Iterator<Item = NotebookJob<'_>> {
    state.job_files.iter().filter_map(|(id, record)| {
        Some(NotebookJob { id: *id, record, start: record.notebook.as_deref()? })
    })
}

/// The jobs of each notebook, the oldest first.
pub fn all(state: &State) -> BTreeMap<&NotebookKey, Vec<NotebookJob<'_>>> {
    let mut notebooks: BTreeMap<_, Vec<NotebookJob<'_>>> = BTreeMap::new();
    for job in all_jobs(state) {
        let jobs = notebooks.entry(&job.start.key).or_default();
        jobs.insert(jobs.partition_point(|it| it.start.number < job.start.number), job);
    }
    notebooks
}

/// The jobs of one notebook, the oldest first. The search is linear in the jobs with files.
pub(crate) fn jobs_of<'a>(state: &'a State, key: &NotebookKey) -> Vec<NotebookJob<'a>> {
    let mut jobs = Vec::from_iter(all_jobs(state).filter(|job| job.start.key == *key));
    jobs.sort_by_key(|job| job.start.number);
    jobs
}

/// As [`jobs_of`], for the notebook of a job. Empty for other jobs.
pub(crate) fn series_of(state: &State, job: JobId) -> Vec<NotebookJob<'_>> {
    start_of(state, job).map(|start| jobs_of(state, &start.key)).unwrap_or_default()
}

/// The job that has the notebook's folder.
pub fn holder<'a>(jobs: &[NotebookJob<'a>]) -> Option<NotebookJob<'a>> {
    jobs.iter().rfind(|job| !job.record.checkpoints.is_empty()).copied()
}

/// The earlier job whose last save this one has to wait for.
pub(crate) fn awaited_by(state: &State, job: JobId) -> Option<JobId> {
    let mut earlier = series_of(state, job).into_iter().take_while(|it| it.id != job);
    earlier.find(|it| it.may_save(state)).map(|it| it.id)
}

/// The jobs whose files a new start may get. It inherits their data residency.
#[must_use]
pub fn notebook_sources(state: &State, spec: &PackedSpec, submitter: &str) -> Vec<JobId> {
    let Some(key) = key_of(state, spec, submitter) else { return Vec::new() };
    let jobs = jobs_of(state, &key);
    let saving = jobs.iter().copied().filter(|job| job.may_save(state));
    saving.chain(holder(&jobs)).map(|job| job.id).collect()
}

/// The size of the save that a new folder replaces. It does not count against storage limits, or a
/// notebook that fills half of a limit could not even save a deletion.
pub(crate) fn replaced_bytes(state: &State, new: &Folder) -> u64 {
    let jobs = new.id.job.map(|job| series_of(state, job)).unwrap_or_default();
    holder(&jobs).and_then(|job| job.last_save(state)).map_or(0, |folder| folder.bytes)
}

/// Refuses a second start, and any other job that would begin with a notebook's folder.
pub(crate) fn check_admission(
    state: &State,
    spec: &PackedSpec,
    submitter: &str,
) -> Result<(), Fault> {
    let Some(key) = key_of(state, spec, submitter) else {
        let mut sources = spec.files().into_iter().flat_map(|files| files.continues);
        let Some(job) = sources.find(|job| start_of(state, *job).is_some()) else { return Ok(()) };
        let message = format!("{job} is a notebook, and no other job may continue it");
        return Err(Fault::new(FaultCode::Forbidden, message)
            .with_hint("its user starts it again with `federation notebook`"));
    };
    let Some(active) = jobs_of(state, &key).into_iter().find(|job| job.is_active(state)) else {
        return Ok(());
    };
    let message = format!("the notebook `{}` is already started, as {}", key.name, active.id);
    Err(Fault::new(FaultCode::Conflict, message).with_hint("stop it, or choose another name"))
}

pub fn is_owner(principal: &Principal, key: &NotebookKey) -> bool {
    principal.user == key.user && principal.created == key.user_created
}

/// The rule of sessions applies to the folder too.
pub fn may_open(principal: &Principal, key: &NotebookKey) -> bool {
    principal.sees_account(&key.account)
        && (principal.role == UserRole::Admin || is_owner(principal, key))
}

/// # Errors
/// `forbidden` if the job is a notebook whose folder the user may neither read nor delete.
pub fn check_notebook_access(
    state: &State,
    principal: &Principal,
    job: JobId,
) -> Result<(), Fault> {
    if start_of(state, job).is_none_or(|start| may_open(principal, &start.key)) {
        return Ok(());
    }
    let message = "only its user and admins have access to a notebook's folder";
    Err(Fault::new(FaultCode::Forbidden, message))
}

/// Keeps `job files rm` from deleting a notebook's folder, or a save that is in transit.
pub(crate) fn check_deletion(state: &State, job: JobId) -> Result<(), Fault> {
    let Some(start) = start_of(state, job) else { return Ok(()) };
    let is_holder = holder(&series_of(state, job)).is_some_and(|it| it.id == job);
    if !is_holder && !state.file_waits.contains(&job) {
        return Ok(());
    }
    let name = &start.key.name;
    Err(Fault::new(FaultCode::Conflict, format!("{job} has the folder of the notebook `{name}`"))
        .with_hint(format!("to delete that folder, use `federation notebook rm {name}`")))
}
