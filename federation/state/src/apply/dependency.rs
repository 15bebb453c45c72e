//! Dependencies between jobs: a job enters the queue when its conditions hold, and ends when one
//! can no longer hold.
//!
//! Both happen in the command that ends the awaited job. The home records the end of each of its
//! jobs, wherever the job ran, so no other site takes part. See `specs/decisions/queueing.md`.

use alloc::string::String;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::{JobId, Revision};
use specs::job::JobSpec;
use specs::job::dependency::Condition;
use specs::job::folder_sync::FolderSync;
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::agent::{Cause, Ending, Outcome};
use specs::wire::client::JobState;

use super::effect::{Effect, Effects};
use super::{folder_sync, job};
use crate::command::{AdmitDependentJobs, AdmitFolderSync, Reply, ResolvedDependency};
use crate::state::dependencies::{Awaited, AwaitedKey, BlockedJobs, DependentKey};
use crate::state::{Job, State};

/// The position of `singleton`, which is not an entry of `spec.after`.
const SINGLETON_POSITION: u32 = u32::MAX;
/// The position of the write-backs of awaited scripts.
const WRITE_BACK_POSITION: u32 = u32::MAX - 1;
/// The position of the admission's own collection.
const COLLECTION_POSITION: u32 = u32::MAX - 2;

/// An admission whose jobs can never start.
struct Unsatisfiable {
    admission: Revision,
    /// The job whose end decided it.
    job: JobId,
    condition: Condition,
    position: u32,
}

impl ResolvedDependency {
    /// The dependency on these jobs, as they are at present.
    pub fn of<'a>(condition: Condition, jobs: impl Iterator<Item = &'a Job>) -> Self {
        let mut resolved = Self {
            condition,
            jobs: Vec::new(),
            succeeded: None,
            failed: None,
            admissions: Vec::new(),
        };
        for job in jobs {
            if !job.has_ended() {
                resolved.jobs.push(job.id);
            } else if job.has_succeeded() {
                resolved.succeeded = Some(job.id);
            } else {
                resolved.failed = Some(job.id);
            }
        }
        resolved
    }

    /// Like [`Self::of`], with what the imports of `spec` need to wait for the exports of the jobs.
    #[must_use]
    pub fn for_spec(spec: &JobSpec, condition: Condition, jobs: &[&Job]) -> Self {
        let mut resolved = Self::of(condition, jobs.iter().copied());
        if spec.files.as_ref().is_some_and(|files| !files.imports.is_empty()) {
            resolved.admissions = jobs.iter().map(|job| job.order).collect();
            resolved.admissions.sort_unstable();
            resolved.admissions.dedup();
        }
        resolved
    }

    /// Also names the ended scripts among the jobs whose files are still being written back.
    #[must_use]
    pub fn with_write_backs(mut self, state: &State, jobs: &[&Job]) -> Self {
        let ended = jobs.iter().filter(|job| job.has_ended()).map(|job| job.id);
        self.jobs.extend(ended.filter(|id| state.pending_write_back(*id).is_some()));
        self
    }
}

pub(crate) fn admit(state: &mut State, fx: &mut Effects, command: &AdmitDependentJobs) -> Reply {
    if state.version < ClusterVersion::WORKFLOWS {
        return Reply::NoOp("the site's version has no dependencies");
    }
    let is_repeated = state.requests.contains(&command.admit.request);
    let mut named = command.after.iter().flat_map(|dependency| &dependency.jobs);
    if !is_repeated && let Some(gone) = named.find(|id| !state.jobs.contains(*id)) {
        let message = alloc::format!("{gone} was archived during the submission");
        return Reply::Refused(Fault::new(FaultCode::Busy, message));
    }
    let reply = job::admit(state, fx, &command.admit);
    if !matches!(reply, Reply::Jobs { repeated: false, .. }) {
        return reply;
    }
    let admission = state.revision;
    block(state, admission, &command.admit.jobs);
    super::buckets::tasks::handle_dependencies(state, &command.after);
    for (position, dependency) in (0..).zip(&command.after) {
        if let Err(unsatisfiable) = await_jobs(state, admission, position, dependency) {
            cancel(state, &unsatisfiable, command.admit.at);
            return reply;
        }
    }
    release_if_satisfied(state, fx, admission);
    reply
}

/// Updates the jobs that depend on a job that has just ended. A long chain is followed in a loop,
/// not by recursion.
pub(crate) fn handle_end(state: &mut State, fx: &mut Effects, id: JobId, at: Timestamp) {
    folder_sync::begin_write_back(state, id);
    let failure = folder_sync::failure_of(state, id);
    let has_files = folder_sync::finish(state, id, failure);
    if state.blocked.is_empty() {
        return;
    }
    count_blocked_end(state, id);
    let succeeded = has_files && state.jobs.get(&id).is_some_and(Job::has_succeeded);
    settle_dependents(state, fx, id, succeeded, at);
}

/// A job that cannot be admitted counts as failed.
pub(crate) fn admit_folder_sync(
    state: &mut State,
    fx: &mut Effects,
    command: &AdmitFolderSync,
) -> Reply {
    folder_sync::admit(state, fx, command).unwrap_or_else(|failure| {
        folder_sync::finish(state, command.job, Some(failure));
        settle_dependents(state, fx, command.job, false, command.at);
        Reply::Done
    })
}

fn settle_dependents(
    state: &mut State,
    fx: &mut Effects,
    id: JobId,
    succeeded: bool,
    at: Timestamp,
) {
    let mut ended = alloc::vec![(id, succeeded)];
    while let Some((id, succeeded)) = ended.pop() {
        let keys: Vec<AwaitedKey> = state.dependents_of(id).collect();
        for key in keys {
            match settle(state, key, succeeded) {
                Ok(()) => release_if_satisfied(state, fx, key.admission),
                Err(unmet) => ended.extend(cancel(state, &unmet, at).iter().map(|id| (*id, false))),
            }
        }
    }
}

fn block(state: &mut State, admission: Revision, jobs: &[JobId]) {
    for id in jobs {
        if let Some(key) = state.jobs.get(id).map(Job::queue_key) {
            state.queue.remove(&key);
        }
    }
    let waiting = u32::try_from(jobs.len()).unwrap_or(u32::MAX);
    state.agreed.blocked.insert(admission, BlockedJobs { jobs: jobs.into(), waiting });
}

/// Records the jobs of one dependency that have not ended.
fn await_jobs(
    state: &mut State,
    admission: Revision,
    position: u32,
    dependency: &ResolvedDependency,
) -> Result<(), Unsatisfiable> {
    // Some may have ended since the controller resolved the dependency.
    let jobs = dependency.jobs.iter().filter_map(|id| state.jobs.get(id));
    let present = ResolvedDependency::of(dependency.condition, jobs);
    let failed = dependency.failed.or(present.failed);
    let succeeded = dependency.succeeded.or(present.succeeded);
    let active = present.jobs;
    let written = dependency.condition;
    for job in &dependency.jobs {
        await_write_back(state, admission, *job, written);
    }
    let condition = match (written, failed) {
        (Condition::Ok, Some(job)) => {
            return Err(Unsatisfiable { admission, job, condition: written, position });
        }
        (Condition::Failed, Some(_)) => Condition::Any,
        (Condition::Ok | Condition::Failed | Condition::Any, _) => written,
    };
    if let Some(job) = succeeded.filter(|_| condition == Condition::Failed && active.is_empty()) {
        return Err(Unsatisfiable { admission, job, condition, position });
    }
    for job in active {
        let key = AwaitedKey { admission, dependency: position, job };
        remember(state, key, condition);
    }
    Ok(())
}

/// Makes the admission wait for the files of an ended script. Under `ok`, it needs all of them.
fn await_write_back(state: &mut State, admission: Revision, script: JobId, condition: Condition) {
    let Some(job) = state.pending_write_back(script) else { return };
    let key = AwaitedKey { admission, dependency: WRITE_BACK_POSITION, job };
    if condition == Condition::Ok {
        remember(state, key, Condition::Ok);
    } else if !state.awaited.contains(&key) {
        remember(state, key, Condition::Any);
    }
}

/// Removes the key of a job that has ended, and checks its condition.
fn settle(state: &mut State, key: AwaitedKey, succeeded: bool) -> Result<(), Unsatisfiable> {
    let Some(condition) = state.awaited.get(&key).map(|it| it.condition) else { return Ok(()) };
    forget(state, key);
    let AwaitedKey { admission, dependency: position, job } = key;
    await_write_back(state, admission, job, condition);
    let unsatisfiable = Unsatisfiable { admission, job, condition, position };
    match condition {
        Condition::Ok if !succeeded => Err(unsatisfiable),
        Condition::Failed if !succeeded => {
            let rest: Vec<AwaitedKey> = state.awaited_with(key).collect();
            for key in rest {
                state.agreed.awaited.insert(key, Awaited { condition: Condition::Any });
            }
            Ok(())
        }
        Condition::Failed if state.awaited_with(key).next().is_none() => Err(unsatisfiable),
        Condition::Ok | Condition::Failed | Condition::Any => Ok(()),
    }
}

fn release_if_satisfied(state: &mut State, fx: &mut Effects, admission: Revision) {
    if state.awaited_by(admission).next().is_some() {
        return;
    }
    if let Some(job) = singleton_predecessor(state, admission) {
        let job = state.pending_write_back(job).unwrap_or(job);
        let key = AwaitedKey { admission, dependency: SINGLETON_POSITION, job };
        return remember(state, key, Condition::Any);
    }
    if let Some(job) = folder_sync::begin_collection(state, admission) {
        let key = AwaitedKey { admission, dependency: COLLECTION_POSITION, job };
        return remember(state, key, Condition::Ok);
    }
    for id in unblock(state, admission) {
        let Some(job) = state.agreed.jobs.get(&id) else { continue };
        if state.agreed.is_blocked(job) {
            continue;
        }
        state.queue.insert(job.queue_key(), job.queue_entry());
        fx.insert(Effect::Plan);
    }
}

/// The latest earlier script that a blocked singleton has to wait for. It awaits one at a time, so
/// that the records of a chain are linear in its length.
fn singleton_predecessor(state: &State, admission: Revision) -> Option<JobId> {
    let blocked = state.blocked.get(&admission)?;
    let job = blocked.jobs.as_slice().iter().find_map(|id| state.jobs.get(id))?;
    let script = job.spec.script().filter(|script| script.start.is_singleton)?;
    state.scripts.predecessor(job, script.first_number)
}

/// Ends the jobs of the admission, and returns them.
fn cancel(state: &mut State, unmet: &Unsatisfiable, at: Timestamp) -> Vec<JobId> {
    let outcome = Outcome::of(Ending::Stopped, describe(unmet)).by(Cause::Dependency);
    let jobs = unblock(state, unmet.admission);
    for id in &jobs {
        job::mark_ended(state, *id, JobState::Cancelled, outcome.clone(), at);
    }
    jobs
}

fn describe(unmet: &Unsatisfiable) -> String {
    let Unsatisfiable { condition, job, position, .. } = unmet;
    if *position == WRITE_BACK_POSITION {
        let script = FolderSync::WriteBack.job_of(*job);
        return alloc::format!("the files of {script} have not all been written back");
    }
    if *position == COLLECTION_POSITION {
        return alloc::format!("{job} could not collect the changed files of its folder");
    }
    let end = if *condition == Condition::Ok { "did not exit with 0" } else { "exited with 0" };
    alloc::format!("its condition `{condition}` cannot be met, because {job} {end}")
}

/// Accounts for a blocked job that ended for another reason than its dependencies.
fn count_blocked_end(state: &mut State, id: JobId) {
    let Some(admission) = state.jobs.get(&id).map(|job| job.order) else { return };
    let Some(blocked) = state.agreed.blocked.get_mut(&admission) else { return };
    blocked.waiting = blocked.waiting.saturating_sub(1);
    if blocked.waiting == 0 {
        unblock(state, admission);
    }
}

/// Removes all records of the admission. Returns its jobs that have not ended.
fn unblock(state: &mut State, admission: Revision) -> Vec<JobId> {
    let keys: Vec<AwaitedKey> = state.awaited_by(admission).map(|(key, _)| *key).collect();
    for key in keys {
        forget(state, key);
    }
    let Some(blocked) = state.agreed.blocked.take(&admission) else { return Vec::new() };
    let jobs = blocked.jobs.as_slice().iter().copied();
    jobs.filter(|id| state.jobs.get(id).is_some_and(Job::is_queued)).collect()
}

fn remember(state: &mut State, key: AwaitedKey, condition: Condition) {
    state.agreed.awaited.insert(key, Awaited { condition });
    state.dependents.insert(key.into(), ());
}

fn forget(state: &mut State, key: AwaitedKey) {
    state.agreed.awaited.remove(&key);
    state.dependents.remove(&DependentKey::from(key));
}
