//! Archives ended jobs, and removes the requests whose jobs are all archived.
//!
//! # Invariants
//! * An archived job has ended, and none of its attempts has a lease or a lapsed lease. Later
//!   reports of agents and hosts about it change nothing, as for any ended job.
//! * Jobs are numbered from one in the order of archiving, identically on every member.
//! * A request is retained while one of its jobs is in the state, unless its account is purged. A
//!   repetition returns the same jobs. After its removal, it would count as a new request.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use specs::id::{JobId, RequestId};
use specs::version::ClusterVersion;

use crate::command::{ArchiveJobs, Reply};
use crate::rules::files::gaps::file_gaps;
use crate::rules::files::notebooks::has_notebook_save;
use crate::state::index::{EndKey, ExposedKey};
use crate::state::{ArchivedGaps, Job, State};

/// A job that is being archived.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArchivedJob {
    /// Its position in the archive.
    pub number: u64,
    pub job: Job,
}

/// The jobs that the command archives. Call this before the command is applied.
#[must_use]
pub fn leaving(state: &State, command: &ArchiveJobs) -> Vec<ArchivedJob> {
    let jobs = archivable(state, command).into_iter().filter_map(|id| state.jobs.get(&id));
    let jobs = jobs.map(|job| {
        let all = file_gaps(state, job);
        let has_gaps = state.version >= ClusterVersion::V35 && !all.is_empty();
        Job { archived_gaps: has_gaps.then(|| Box::new(ArchivedGaps { all })), ..job.clone() }
    });
    (state.archived + 1..).zip(jobs).map(|(number, job)| ArchivedJob { number, job }).collect()
}

pub(crate) fn archive(state: &mut State, command: &ArchiveJobs) -> Reply {
    let leaving = archivable(state, command);
    for id in &leaving {
        if let Some(key) = state.jobs.get(id).and_then(EndKey::of) {
            state.ended.remove(&key);
        }
        if let Some(number) = state.jobs.get(id).and_then(Job::number) {
            state.scripts.all.remove(&number);
        }
        if let Some(key) = state.jobs.get(id).and_then(ExposedKey::of) {
            state.exposed.remove(&key);
            super::access::shares::forget_ended(state, &key.label);
        }
        state.agreed.jobs.remove(id);
        super::files::folders::collect_garbage(state, *id);
        state.agreed.archived += 1;
    }
    let over: Vec<&RequestId> = command.requests.iter().filter(|id| is_over(state, id)).collect();
    for request in &over {
        state.agreed.requests.remove(*request);
    }
    if leaving.is_empty() && over.is_empty() {
        return Reply::NoOp("nothing of it may leave");
    }
    Reply::Done
}

/// The command's jobs that may be archived, in its order and without duplicates.
fn archivable(state: &State, command: &ArchiveJobs) -> Vec<JobId> {
    let mut seen = BTreeSet::new();
    let jobs = command.jobs.iter().copied();
    jobs.filter(|id| {
        state.jobs.get(id).is_some_and(|job| may_leave(state, job)) && seen.insert(*id)
    })
    .collect()
}

pub fn may_leave(state: &State, job: &Job) -> bool {
    let mut leases = job.attempts.iter().map(|attempt| &attempt.lease);
    job.has_ended()
        && !has_notebook_save(state, job.id)
        && job.kept.is_none()
        && state.pending_write_back(job.id).is_none()
        && !state.file_waits.contains(&job.id)
        && !leases.any(|lease| state.leases.contains(lease) || state.lapsed.contains(lease))
}

/// True if none of the request's jobs is in the state.
pub fn is_over(state: &State, request: &RequestId) -> bool {
    let record = state.requests.get(request);
    record.is_some_and(|it| !it.jobs.as_slice().iter().any(|job| state.jobs.contains(job)))
}
