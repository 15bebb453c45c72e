//! Only a job's running attempt acts for it. Its requeue or its cancellation holds, however the
//! attempt then ends. Source: `specs/decisions/batch-scripts.md`.

use federation_core::{AttemptKey, Command, Job, JobPhase, State};
use specs::version::ClusterVersion;

use super::BrokenProperties;
use crate::world::World;
use crate::world::coverage::Mark;

const CALLER: &str = "only a running attempt acts for its job";
const HOLDS: &str = "a job's own requeue or cancellation holds";

pub(crate) fn on_commit(
    world: &mut World,
    command: &Command,
    before: &State,
    after: &State,
) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    if before.version < ClusterVersion::SLURM_COMMANDS {
        return found;
    }
    if let Command::Audited(envelope) = command
        && let Some(caller) = &envelope.attempt
        && let Some(job) = before.jobs.get(&caller.job)
        && let Some(next) = after.jobs.get(&caller.job).filter(|next| *next != job)
    {
        if job.epoch != caller.epoch || job.is_queued() {
            found.push((CALLER, format!("epoch {} has changed {}", caller.epoch, job.id)));
        }
        note_call(world, caller, next);
    }
    for job in before.jobs.values().filter(|job| !job.has_ended()) {
        let Some(next) = after.jobs.get(&job.id) else { continue };
        if let Some(problem) = problem(world, job, next) {
            found.push((HOLDS, format!("{} {problem}", job.id)));
        }
    }
    found
}

fn note_call(world: &mut World, caller: &AttemptKey, job: &Job) {
    if job.cancel {
        world.oracle.own_cancels.insert((caller.job, caller.epoch));
        world.mark(Mark::OwnCancels);
    } else if let JobPhase::Loaned(_) = job.phase {
        world.mark(Mark::RequeuesAtPeers);
    } else {
        world.mark(Mark::RequeuesAtHome);
    }
}

fn problem(world: &World, job: &Job, next: &Job) -> Option<&'static str> {
    for attempt in &next.attempts {
        let has_cancelled = world.oracle.own_cancels.contains(&(job.id, attempt.epoch));
        let has_result = attempt.outcome.as_ref().is_some_and(|outcome| outcome.is_own());
        if has_result && (attempt.is_requeued || has_cancelled) {
            return Some("has the result of an attempt that asked for its own stop");
        }
    }
    if job.is_queued() || !job.attempts.last()?.is_requeued {
        return None;
    }
    if next.losses > job.losses {
        return Some("has lost a retry");
    }
    // The late result of an earlier attempt ends the job.
    let has_result = next.attempts.iter().flat_map(|it| &it.outcome).any(|it| it.is_own());
    let may_end = next.cancel || has_result || job.spec().reservation.is_some();
    (next.has_ended() && !may_end).then_some("has ended after a requeue")
}
