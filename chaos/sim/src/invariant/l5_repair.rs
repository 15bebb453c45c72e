//! L5: a gang that has lost a node or a GPU keeps its other nodes and their ranks, and is placed
//! again as soon as a replacement is free. Source: `specs/decisions/gangs.md`.
//!
//! The gangs follow from their attempts, not from the leader's claims. Only gangs that need nothing
//! but GPUs are checked, at sites without quotas.

use federation_core::{Assignment, AssignmentPlace, Attempt, Command, Job, Node, State};
use specs::id::NodeId;
use specs::unit::{Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::{Cause, Outcome};

use super::BrokenProperties;
use crate::world::World;
use crate::world::coverage::Mark;
use crate::world::oracle::FailedGang;

const KEPT: &str = "L5: a gang keeps its surviving nodes";
const RANKS: &str = "L5: surviving nodes keep their ranks";
const PROMPT: &str = "L5: a gang restarts once a replacement is free";
/// Less than the shortest term of a claim.
const CHECKED_FOR: Millis = Millis(50_000);
/// A gang that fits is placed within this time, if its leader has polled this often.
const LATE_AFTER: Millis = Millis(5_000);
const LATE_AFTER_POLLS: u32 = 10;

/// Checks the commands of one poll of a leader.
pub(crate) fn on_poll(
    world: &mut World,
    state: &State,
    commands: &[Command],
    at: Timestamp,
) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    if state.version < ClusterVersion::REPAIRS || !state.quotas.is_empty() {
        return found;
    }
    let plans = commands.iter().filter_map(|it| {
        if let Command::CommitPlan(plan) = it { Some(&plan.assignments) } else { None }
    });
    let assignments: Vec<&Assignment> = plans.flatten().collect();
    for job in state.jobs.values() {
        let Some(attempt) = failed_attempt(job) else { continue };
        let now = world.now;
        let new = FailedGang { queued_at: now, fits_since: now, polls: 0 };
        let gang = world.oracle.failed_gangs.entry((job.id, job.epoch)).or_insert(new);
        let wall_age = state.repairs.get(&job.id).map_or(Millis::ZERO, |it| at.since(it.failed_at));
        if now.since(gang.queued_at).max(wall_age) > CHECKED_FOR {
            continue;
        }
        let own = assignments.iter().find(|it| it.job == job.id);
        gang.polls += 1;
        if own.is_some() || !could_start(state, job, attempt, at) {
            gang.fits_since = now;
            gang.polls = 0;
        }
        if gang.polls > LATE_AFTER_POLLS && now.since(gang.fits_since) > LATE_AFTER {
            found.push((PROMPT, job.id.to_string()));
        }
        let Some(own) = own else {
            let taken =
                attempt.nodes.iter().find(|it| is_taken(state, job, attempt, it, &assignments));
            found.extend(taken.map(|node| (KEPT, format!("{} loses {node}", job.id))));
            continue;
        };
        let nodes = nodes_at_host(state, attempt, own);
        // Another size has other ranks.
        let has_fixed_size = job.spec.elastic().is_none() && !job.spec.has_auto_nodes();
        let keeps_size =
            has_fixed_size || (nodes.len() == attempt.nodes.len() && attempt.grows_to == 0);
        for (node, before) in nodes.iter().zip(&attempt.nodes).filter(|_| keeps_size) {
            if *node != before && attempt.nodes.contains(node) && is_same_class(state, job, own) {
                found.push((
                    RANKS,
                    format!("{} moves from {:?} to {nodes:?}", job.id, attempt.nodes),
                ));
            }
        }
        if nodes.iter().any(|node| attempt.nodes.contains(node)) {
            world.mark(if state.is_own(&attempt.host) {
                Mark::RepairsAtHome
            } else {
                Mark::RepairsAtPeers
            });
        }
    }
    found
}

fn failed_attempt(job: &Job) -> Option<&Attempt> {
    let attempt = job.attempts.last().filter(|it| job.is_queued() && it.nodes.len() > 1)?;
    let cause = attempt.outcome.as_ref().and_then(Outcome::cause);
    let has_yielded =
        attempt.preempted.is_some() || attempt.yielded.is_some() || attempt.is_recalled;
    let spec = job.spec();
    let is_plain = spec.needs.accept_any_node()
        && spec.reservation.is_none()
        && spec.secrets.all.is_empty()
        && job.tries.as_ref().is_none_or(|tries| tries.avoided.is_empty());
    (matches!(cause, Some(Cause::Node | Cause::Lease | Cause::Gpu)) && !has_yielded && is_plain)
        .then_some(attempt)
}

/// The node's free GPUs of the class on which the job has run.
fn free_gpus(state: &State, job: &Job, node: &Node) -> usize {
    let is_reserved = state.reservations.values().any(|it| it.nodes.contains(&node.id));
    if !node.is_usable() || is_reserved {
        return 0;
    }
    let repair = state.repairs.get(&job.id);
    node.free().filter(|gpu| repair.is_none_or(|it| it.class == gpu.info.class)).count()
}

/// True if the gang has a survivor and enough free nodes at home, and no other job has a claim.
fn could_start(state: &State, job: &Job, attempt: &Attempt, at: Timestamp) -> bool {
    let gpus = job.spec().gpus_per_node.0 as usize;
    let free: Vec<&Node> =
        state.nodes.values().filter(|it| free_gpus(state, job, it) >= gpus).collect();
    let is_contested = state.repairs.len() > 1
        || state.leases.values().any(|lease| lease.stop.is_some() || lease.parts.len() > 1);
    // An elastic gang waits for the burn-ins of its nodes, but not for a replacement.
    let are_fit = state.nodes.values().flat_map(|node| &node.gpus).all(|gpu| gpu.is_fit());
    let needed = job
        .spec
        .elastic()
        .filter(|_| are_fit)
        .map_or(attempt.nodes.len(), |sizes| sizes.min as usize);
    state.is_own(&attempt.host)
        && !is_contested
        && job.spec().data.is_empty()
        && job.rests(at) == Millis::ZERO
        && !state.file_waits.contains(&job.id)
        && free.len() >= needed
        && free.iter().any(|node| attempt.nodes.contains(&node.id))
}

/// True if jobs without a higher priority or a claim leave the gang too little of the node.
fn is_taken(
    state: &State,
    job: &Job,
    attempt: &Attempt,
    node: &NodeId,
    assignments: &[&Assignment],
) -> bool {
    let spec = job.spec();
    let on_node = assignments.iter().filter(|it| nodes_at_host(state, attempt, it).contains(&node));
    let others =
        on_node.filter(|it| !state.repairs.contains(&it.job) && is_same_class(state, job, it));
    let others = others.filter_map(|it| state.jobs.get(&it.job)).map(Job::spec);
    let others = others.filter(|other| other.priority <= spec.priority);
    let taken: usize = others.map(|other| other.gpus_per_node.0 as usize).sum();
    if !state.is_own(&attempt.host) {
        return taken > 0;
    }
    let needed = spec.gpus_per_node.0 as usize;
    let free = state.nodes.get(node).map_or(0, |node| free_gpus(state, job, node));
    (needed..needed + taken).contains(&free)
}

fn is_same_class(state: &State, job: &Job, assignment: &Assignment) -> bool {
    let class = match &assignment.place {
        AssignmentPlace::Here(plan) => plan.parts.first().and_then(|part| {
            let mut gpus = state.nodes.get(&part.node)?.gpus.iter();
            gpus.find(|gpu| part.gpus.contains(&gpu.info.index)).map(|gpu| &gpu.info.class)
        }),
        AssignmentPlace::There(plan) => plan.slots.first().map(|slot| &slot.class),
    };
    state.repairs.get(&job.id).is_none_or(|repair| class == Some(&repair.class))
}

/// The assignment's nodes by rank; none unless they are at the attempt's host.
fn nodes_at_host<'a>(
    state: &State,
    attempt: &Attempt,
    assignment: &'a Assignment,
) -> Vec<&'a NodeId> {
    let mut nodes = match &assignment.place {
        AssignmentPlace::Here(plan) if state.is_own(&attempt.host) => {
            plan.parts.iter().map(|it| &it.node).collect()
        }
        AssignmentPlace::There(plan) if plan.peer == attempt.host => {
            plan.slots.iter().map(|it| &it.node).collect()
        }
        AssignmentPlace::Here(_) | AssignmentPlace::There(_) => Vec::new(),
    };
    nodes.dedup();
    nodes
}
