//! S2: an acknowledged submission is committed and ends, and its recorded end is accurate. An exit
//! status is one that a process really had. A fenced, stopped or lost job is not recorded as
//! finished. Source: the design, promise S2; the prototype's "finished job that never did".

use std::ops::Bound::Included;

use federation_core::{Job, JobPhase, State};
use specs::id::{Epoch, JobId};
use specs::wire::agent::{Cause, Ending};
use specs::wire::client::JobState;

use super::BrokenProperties;
use crate::world::World;
use crate::world::clusters::INIT_EXIT_CODE;

const LOST: &str = "S2: nothing acknowledged is lost";
const TRUE: &str = "S2: an end is true";

pub(crate) fn on_commit(world: &World, site: usize, after: &State) -> BrokenProperties {
    let open = world.oracle.open.range((Included((site, JobId(0))), Included((site, LAST))));
    let ended = open.filter_map(|(_, id)| after.jobs.get(id)).filter(|job| job.has_ended());
    ended.filter_map(|job| check_end(world, job)).collect()
}

const LAST: JobId = JobId(u128::MAX);

fn check_end(world: &World, job: &Job) -> Option<(&'static str, String)> {
    let JobPhase::Ended(end) = &job.phase else { return None };
    let ending = end.outcome.ending;
    let why = match end.state {
        JobState::Finished if ending != Ending::Exited => "nothing exited",
        JobState::Finished => {
            let code = end.outcome.exit_code;
            if code == INIT_EXIT_CODE && world.oracle.init_failures.get(&job.id) == Some(&true) {
                return None;
            }
            let mut attempts = world.oracle.truth.range((job.id, Epoch(0))..=(job.id, job.epoch));
            if attempts.any(|(_, truth)| truth.allows_exit_code(code)) {
                return None;
            }
            &format!("no process exited with {code}")
        }
        // Other properties check these causes.
        JobState::Cancelled
            if matches!(end.outcome.cause(), Some(Cause::Dependency | Cause::Reservation)) =>
        {
            return None;
        }
        JobState::Cancelled if !job.cancel && !end.outcome.is_own() => "nobody cancelled it",
        JobState::Cancelled | JobState::Lost | JobState::Refused if ending == Ending::Exited => {
            "it exited"
        }
        JobState::Cancelled | JobState::Lost | JobState::Refused => return None,
        JobState::Queued | JobState::Starting | JobState::Running | JobState::Stopping => {
            "which is no end"
        }
    };
    Some((TRUE, format!("{} ended as {} with {ending}: {why}", job.id, end.state)))
}

/// After everything has healed.
pub(crate) fn at_the_end(world: &World) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    for (id, site) in &world.oracle.acknowledged {
        let job = world.sites[*site].log.job(id);
        match job.map(|job| &job.phase) {
            Some(JobPhase::Ended(end)) => {
                let first = world.oracle.ends.get(id).map(|(_, outcome)| outcome);
                if first != Some(&end.outcome) {
                    found.push((TRUE, format!("the end of {id} changed")));
                }
            }
            Some(_) => found.push((LOST, format!("{id} has not ended"))),
            None => found.push((LOST, format!("{id} is unknown"))),
        }
    }
    found
}
