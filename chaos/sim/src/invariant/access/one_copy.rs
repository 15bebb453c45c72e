//! S1 across removals and restores: no job starts while another of its attempts executes, also on a
//! machine whose key was revoked. Source: the design, promise S1.

use specs::id::JobId;

use crate::access::world::AccessWorld;
use crate::invariant::BrokenProperties;

pub(crate) fn on_start(world: &AccessWorld, agent: usize, job: JobId) -> BrokenProperties {
    // `specs/decisions/restore.md` states this limit: a controller acts on its old state until it
    // notices.
    if world.rollback.may_run_two_copies() {
        return Vec::new();
    }
    let other = world.agents.iter().position(|it| it.attempts.values().any(|it| it.job == job));
    let detail = other.map(|other| format!("{job} runs on machine {other}, starts on {agent}"));
    Vec::from_iter(detail.map(|detail| ("S1: never two copies", detail)))
}
