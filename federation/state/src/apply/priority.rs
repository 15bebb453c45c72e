//! Changes the priority of queued jobs.

use specs::fault::{Fault, FaultCode};
use specs::job::packed::PackedSpec;

use super::effect::{Effect, Effects};
use crate::command::{Reply, SetJobPriority};
use crate::rules::quota::refuses_priority;
use crate::state::State;

/// Changes all of the jobs that are still queued, or none.
pub(crate) fn set(state: &mut State, fx: &mut Effects, command: &SetJobPriority) -> Reply {
    let mut jobs = command.jobs.iter().filter_map(|id| state.jobs.get(id));
    if let Some(fault) =
        jobs.find_map(|it| refuses_priority(state, &it.account(), command.priority))
    {
        return Reply::Refused(fault.with_hint("see `federation account show`"));
    }
    // The elements of an array continue to share one spec.
    let mut last: Option<(PackedSpec, PackedSpec)> = None;
    for id in &command.jobs {
        let Some(job) = state.agreed.jobs.get_mut(id).filter(|job| job.is_queued()) else {
            continue;
        };
        let same = last.take().filter(|(old, _)| old.is_same(&job.spec));
        let (old, new) =
            same.unwrap_or_else(|| (job.spec.clone(), job.spec.with_priority(command.priority)));
        // A blocked job is not in the queue.
        let is_in_queue = state.queue.remove(&job.queue_key());
        job.spec = new.clone();
        job.is_priority_changed = true;
        if is_in_queue {
            state.queue.insert(job.queue_key(), job.queue_entry());
        }
        last = Some((old, new));
    }
    if last.is_none() {
        let fault = Fault::new(FaultCode::Conflict, "only the priority of a queued job can change");
        return Reply::Refused(fault.with_hint("see `federation job show`"));
    }
    fx.insert(Effect::Plan);
    Reply::Done
}
