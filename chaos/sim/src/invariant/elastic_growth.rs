//! A job below its full size grows once it is alone and its host has room. When faults stop, one
//! endless job continues until it cannot grow any further. Source: `specs/decisions/gangs.md`.

use federation_core::{Job, JobPhase, job_state};
use specs::id::{GpuClass, JobId};
use specs::unit::Millis;
use specs::wire::client::JobState;

use super::l1_recovery::could_run_at;
use crate::world::World;
use crate::world::coverage::Mark;
use crate::world::elastic::is_endless;

const GROWS: &str = "elastic: a job grows in a quiet federation";
/// A growth follows within this time after the job's own delay. It includes a host's lending pause.
const LATE_AFTER: Millis = Millis(150_000);
/// Jobs that may be waiting for the watched one are cancelled this long after faults have stopped.
const ALONE_AFTER: Millis = Millis(5_000);

impl World {
    /// Prefers a job at a peer.
    pub(super) fn choose_watched_job(&mut self) {
        let jobs = self.sites.iter().flat_map(|site| site.log.latest().jobs.values());
        let running = jobs.filter(|job| !job.has_ended() && !job.is_queued() && !job.cancel);
        let reduced = running.filter(|job| {
            job.spec.nodes() < job.spec().max_nodes() && is_endless(&job.whole_spec())
        });
        self.oracle.sizes.watched =
            reduced.max_by_key(|job| matches!(job.phase, JobPhase::Loaned(_))).map(|job| job.id);
    }

    /// Call this periodically for each open job after faults have stopped.
    pub(super) fn inspect_growth(&mut self, site: usize, id: JobId) {
        let Some(job) = self.sites[site].log.job(&id).cloned() else { return };
        let watched = self.oracle.sizes.watched.filter(|id| !self.oracle.ends.contains_key(id));
        if watched != Some(id) {
            let is_late = watched.is_some() && self.now.since(self.knobs.heal_at) > ALONE_AFTER;
            if is_endless(&job.whole_spec()) || (is_late && job.is_queued()) {
                self.cancel_job(site, id);
            }
            return;
        }
        if self.oracle.open.len() > 1
            || job_state(self.sites[site].log.latest(), &job) != JobState::Running
        {
            return;
        }
        if has_room(self, site, &job) != Some(true) {
            return self.cancel_job(site, id);
        }
        let Some(sized) = self.oracle.sizes.attempts.get_mut(&(id, job.epoch)) else { return };
        self.coverage.add(Mark::GrowthsAwaited, u64::from(sized.has_room_since.is_none()));
        let waited = self.now.since(*sized.has_room_since.get_or_insert(self.now));
        let growths = job.attempts.iter().filter(|attempt| attempt.grows_to > 0).count();
        let spec = job.spec();
        if spec.resume.is_some_and(|resume| waited.0 > (resume.min_run.0 << growths) + LATE_AFTER.0)
        {
            self.violate(
                GROWS,
                format!(
                    "{id} stays at {} of {:?}: {:?}, {:?}",
                    spec.nodes,
                    spec.elastic,
                    job.attempts.last(),
                    spec.needs
                ),
            );
        }
    }
}

/// Jobs with a time limit, a topology or avoided nodes are not judged. No attempt may start on a
/// recalled grant, so a guest that runs on one has no room.
fn has_room(world: &World, home: usize, job: &Job) -> Option<bool> {
    let spec = job.spec();
    let larger = spec.with_nodes(spec.nodes + spec.elastic?.step);
    let attempt = job.attempts.last()?;
    let host = world.site_index(&attempt.host)?;
    let state = world.sites[host].log.latest();
    let is_plain = spec.time_limit == Millis::ZERO
        && spec.needs.together.is_none()
        && job.tries.as_ref().is_none_or(|tries| tries.avoided.is_empty());
    Some(
        is_plain
            && larger.nodes <= spec.max_nodes()
            && state.reservations.is_empty()
            && state.grants.values().all(|grant| !grant.recalled)
            && attempt
                .nodes
                .iter()
                .all(|id| state.nodes.get(id).is_some_and(|node| node.is_usable()))
            && could_run_at(world, [home, host], &larger, class_of(job)?),
    )
}

fn class_of(job: &Job) -> Option<&GpuClass> {
    match &job.phase {
        JobPhase::Leased(leased) => leased.class.as_ref(),
        JobPhase::Loaned(loan) => loan.slots.first().map(|slot| &slot.class),
        JobPhase::Queued(_) | JobPhase::Ended(_) => None,
    }
}
