//! Holds and start times, which keep batch scripts out of the planner's queue.

use alloc::boxed::Box;
use alloc::vec::Vec;

use specs::id::JobId;
use specs::unit::Timestamp;
use specs::version::ClusterVersion;

use super::effect::{Effect, Effects};
use crate::command::{AdmitJobs, Command, HoldJobs, ReachStartTime, Reply};
use crate::state::{StartWait, State};

/// Most jobs that one command queues. The leader proposes another one for the rest.
const QUEUED_MAX: usize = 10_000;

pub(super) fn handle_admission(state: &mut State, command: &AdmitJobs) {
    let Some(script) = command.spec.script() else { return };
    let start = script.start.0;
    let until = start.begin_at.max(Timestamp(command.at.0.saturating_add(start.begin_after.0)));
    let until = if until > command.at { until } else { Timestamp::ZERO };
    for id in &command.jobs {
        update(state, *id, |_| StartWait { is_held: start.is_held, until });
    }
}

/// Takes a job that was held while it ran out of the queue again.
pub(super) fn handle_retry(state: &mut State, id: JobId) {
    if let Some(job) = state.agreed.jobs.get(&id).filter(|job| job.is_held()) {
        state.queue.remove(&job.queue_key());
    }
}

pub(crate) fn hold(state: &mut State, fx: &mut Effects, command: &HoldJobs) -> Reply {
    if state.version < ClusterVersion::SLURM_COMMANDS {
        return Reply::NoOp("the site's version holds no job");
    }
    let mut is_changed = false;
    for id in &command.jobs {
        is_changed |= update(state, *id, |wait| StartWait { is_held: command.is_held, ..wait });
    }
    if !is_changed {
        return Reply::NoOp("no hold has changed");
    }
    fx.insert(Effect::Plan);
    Reply::Done
}

/// The command for the leader to propose if a start time has come.
pub fn poll(state: &State, at: Timestamp) -> Option<Command> {
    state.scripts.due(at).next().map(|_| Command::ReachStartTime(ReachStartTime { at }))
}

pub(crate) fn reach(state: &mut State, fx: &mut Effects, command: &ReachStartTime) -> Reply {
    let due: Vec<JobId> = state.scripts.due(command.at).take(QUEUED_MAX).collect();
    if due.is_empty() {
        return Reply::NoOp("no job waits for that time");
    }
    for id in due {
        update(state, id, |wait| StartWait { until: Timestamp::ZERO, ..wait });
    }
    fx.insert(Effect::Plan);
    Reply::Done
}

/// Changes the wait of a script that has not ended. Returns false if it stays the same.
fn update(state: &mut State, id: JobId, change: impl FnOnce(StartWait) -> StartWait) -> bool {
    let job = state.agreed.jobs.get_mut(&id);
    let Some(job) = job.filter(|job| job.spec.has_script() && !job.has_ended()) else {
        return false;
    };
    let old = job.start_wait.as_deref().copied().unwrap_or_default();
    let new = change(old);
    if new == old {
        return false;
    }
    state.scripts.deactivate(job);
    job.start_wait = (new != StartWait::default()).then(|| Box::new(new));
    state.scripts.insert(job);
    let Some(job) = state.agreed.jobs.get(&id).filter(|job| job.is_queued()) else { return true };
    if state.agreed.is_blocked(job) {
        state.queue.remove(&job.queue_key());
    } else {
        state.queue.insert(job.queue_key(), job.queue_entry());
    }
    true
}
