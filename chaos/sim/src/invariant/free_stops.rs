//! A recall of an elastic job and a failed network check cost no retry. Source:
//! `specs/manual/use/training.md` and `specs/decisions/node-health.md`. A growth is a restart, and
//! has that property.

use federation_core::State;
use specs::wire::agent::Ending;

use super::BrokenProperties;
use crate::world::World;

const RULE: &str = "a resize or a failed network check costs no retry";

pub(super) fn on_commit(world: &World, before: &State, after: &State) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    for job in before.jobs.values().filter(|job| !job.has_ended() && !job.is_queued()) {
        let Some(next) = after.jobs.get(&job.id) else { continue };
        let Some(attempt) = next.attempts.last() else { continue };
        let is_stopped =
            attempt.outcome.as_ref().is_some_and(|it| it.ending == Ending::Stopped && !it.is_own());
        let is_free = world.links.stopped.contains(&(job.id, job.epoch))
            || (attempt.is_recalled && job.spec.elastic().is_some());
        let may_end = next.cancel || job.kept.is_some();
        if is_stopped && is_free && (next.losses > job.losses || (next.has_ended() && !may_end)) {
            found.push((RULE, format!("{} is {:?} after {attempt:?}", job.id, next.phase)));
        }
    }
    found
}
