//! An attempt of an elastic job has one of the job's sizes, and keeps it. Engines and older peers get
//! the full size. Each growth in a row doubles the run time before the next one, up to a limit.
//! Source: `specs/decisions/gangs.md`.

use federation_core::{Job, State};
use gpu_agent_core::KnownAttempt;
use specs::unit::{Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::{Cause, Launch, Outcome};

use super::BrokenProperties;
use crate::world::coverage::Mark;
use crate::world::elastic::SizedAttempt;
use crate::world::{NodeRef, World};

const FIXED: &str = "elastic: an attempt has one allowed size";
const FULL: &str = "elastic: engines and older peers get the full size";
const BOUNDED: &str = "elastic: no endless resizing";
const DOUBLINGS_MAX: usize = 3;
/// The faults of a run have had their effects this long after they have stopped.
const QUIET_AFTER: Millis = Millis(10_000);

pub(super) fn on_commit(world: &mut World, before: &State, after: &State) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    for job in after.jobs.values().filter(|job| !job.is_queued() && !job.has_ended()) {
        let Some((sizes, attempt)) = job.spec.elastic().zip(job.attempts.last()) else { continue };
        let nodes = job.spec.nodes();
        if before.jobs.get(&job.id).is_some_and(|earlier| earlier.epoch < job.epoch) {
            found.extend(on_placement(world, after, job));
        }
        let placed = world.oracle.sizes.nodes(job.id, job.epoch);
        if !sizes.allows(nodes) || attempt.nodes.len() != nodes as usize || placed != Some(nodes) {
            found.push((
                FIXED,
                format!("{} has {nodes} of {sizes:?} after {placed:?}: {attempt:?}", job.id),
            ));
        }
    }
    found
}

fn on_placement(world: &mut World, state: &State, job: &Job) -> Option<(&'static str, String)> {
    let nodes = job.spec.nodes();
    let is_full = nodes == job.spec().max_nodes();
    let sized = SizedAttempt { nodes, is_full, has_room_since: None, grows_undisturbed: false };
    world.oracle.sizes.attempts.insert((job.id, job.epoch), sized);
    world.coverage.add(Mark::PlacedBelowFullSize, u64::from(!is_full));
    let [.., previous, attempt] = job.attempts.as_slice() else { return None };
    let cause = previous.outcome.as_ref().and_then(Outcome::cause);
    let is_smaller = attempt.nodes.len() < previous.nodes.len();
    let is_larger = attempt.nodes.len() > previous.nodes.len();
    let was_growing = previous.grows_to > 0;
    for (mark, is_met) in [
        (Mark::ShrunkByRecall, is_smaller && previous.is_recalled),
        (Mark::ShrunkByPreemption, is_smaller && previous.preempted.is_some()),
        (
            Mark::ShrunkByFailure,
            is_smaller && matches!(cause, Some(Cause::Node | Cause::Lease | Cause::Gpu)),
        ),
        (Mark::GrownAtHome, was_growing && is_larger && state.is_own(&attempt.host)),
        (Mark::GrownAtPeers, was_growing && is_larger && !state.is_own(&attempt.host)),
        (Mark::MovedToGrow, was_growing && is_larger && previous.host != attempt.host),
        (Mark::GrowthsWithoutGain, was_growing && !is_larger),
    ] {
        if is_met {
            world.mark(mark);
            world.note(|_| format!("{} has {nodes} nodes: {}", job.id, mark.as_str()));
        }
    }
    let had_to_grow = world.oracle.sizes.attempts.get(&(job.id, previous.epoch))?.grows_undisturbed;
    (had_to_grow && !is_larger && cause == Some(Cause::Restarted))
        .then(|| (BOUNDED, format!("{} gains nothing: {previous:?}, then {attempt:?}", job.id)))
}

/// The log has accepted a growth. `job` is the record before it.
pub(super) fn on_growth(
    world: &mut World,
    job: &Job,
    at: Timestamp,
) -> Option<(&'static str, String)> {
    // A queued reboot may take one of the nodes.
    let is_quiet = world.oracle.open.len() == 1
        && world.now.since(world.knobs.heal_at) > QUIET_AFTER
        && world.sites.iter().all(|site| site.log.latest().reboots.is_empty());
    world.oracle.sizes.attempts.get_mut(&(job.id, job.epoch))?.grows_undisturbed = is_quiet;
    let in_a_row = job.attempts.iter().rev().skip(1).take_while(|it| it.grows_to > 0).count();
    let ran = at.since(job.service.as_ref()?.placed_at);
    (ran.0 < job.spec().resume?.min_run.0 << in_a_row.min(DOUBLINGS_MAX))
        .then(|| (BOUNDED, format!("{} grows after {ran:?} and {in_a_row} growths", job.id)))
}

pub(crate) fn on_launch(world: &mut World, at: NodeRef, known: &KnownAttempt, launch: &Launch) {
    world.oracle.sizes.launched.insert((known.job, known.epoch), launch.spec.nodes);
    let Some(sized) = world.oracle.sizes.attempts.get(&(known.job, known.epoch)).cloned() else {
        return;
    };
    let is_temporary = world.node(at).role.is_temporary();
    let is_older = world.sites[at.site].log.latest().version < ClusterVersion::ELASTIC;
    world.coverage.add(Mark::ElasticOnEngines, u64::from(is_temporary));
    world.coverage.add(Mark::ElasticAtOlderPeers, u64::from(is_older));
    let nodes = launch.spec.nodes;
    let detail = format!("{} launches {known:?} on {nodes} nodes: {sized:?}", world.node_name(at));
    if nodes != sized.nodes || launch.node_rank >= nodes {
        world.violate(FIXED, detail);
    } else if (is_temporary || is_older) && !sized.is_full {
        world.violate(FULL, detail);
    }
}
