//! The main obstacle of a job that has not ended, for listings.
//!
//! `job why` runs the planner. These answers read only the counts of the capacity index and the
//! peers' last reports, so they are cheap enough for each job of a long queue.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use federation_state::rules::capacity::could_hold;
use federation_state::rules::reservation::could_hold_part;
use federation_state::rules::{fits, price_limit, shapes};
use federation_state::state::{Job, JobPhase, State};
use specs::job::JobSpec;
use specs::unit::{Instant, Millis};
use specs::wire::client::JobState;

use super::home_exclusion::exclusion_at_home;
use super::peer_sites::{self, exclusion};
use super::{engines, files, node_sizes};
use crate::leader::Leader;
use crate::leader::placement::capacity_index::Shortage;
use crate::view::client::job_state;
use crate::view::reason::{CAPACITY, TURN, UNPLACED, own_obstacle, queued};

const UNRESERVED: &str = "waits for nodes that are not reserved";
const STORE: &str = "waits for a store that is up";

/// The reason of a job, given the one of its [`job_view`](crate::job_view). It runs no placement,
/// and its cost does not depend on the length of the queue.
#[must_use]
pub fn job_reason(
    state: &State,
    leader: &mut Leader,
    now: Instant,
    job: &Job,
    spec: &JobSpec,
    of_view: String,
) -> String {
    if job.has_ended() {
        return of_view;
    }
    if !job.is_queued() {
        let parts = activity(state, leader, now, job).into_iter().chain([of_view]);
        return Vec::from_iter(parts.filter(|part| !part.is_empty())).join("; ");
    }
    let is_explained = !of_view.starts_with(UNPLACED) && own_obstacle(state, job, spec).is_some();
    let is_due = !is_explained && job.rests(leader.wall()) == Millis::ZERO;
    let found = is_due.then(|| current(state, leader, now, job, spec));
    if found.as_deref() != Some(CAPACITY)
        && let Some(lasting) = lasting(state, leader, job, spec)
    {
        return lasting.into();
    }
    found.map_or(of_view, |obstacle| queued(job, spec, leader.wall(), Some(obstacle)))
}

/// What a placed job does, unless it simply runs its tasks.
fn activity(state: &State, leader: &Leader, now: Instant, job: &Job) -> Option<String> {
    let is_here = matches!(job.phase, JobPhase::Leased(_));
    let is_starting = is_here && job_state(state, job) == JobState::Starting;
    if is_starting && files::no_store(state, leader, job).is_some() {
        return Some(STORE.into());
    }
    let condition = leader.condition(now, state, job)?;
    match condition.silent_nodes.first() {
        Some(silent) => Some(format!("its node {} does not report", silent.node)),
        None => Some(condition.preparation),
    }
}

/// The reason of a job that no amount of free capacity would start.
fn lasting(state: &State, leader: &mut Leader, job: &Job, spec: &JobSpec) -> Option<&'static str> {
    let reshaped = spec.has_auto_nodes.then(|| shapes::waiting_spec(job));
    let spec = reshaped.as_deref().unwrap_or(spec);
    let mut is_too_dear = false;
    for peer in state.peers.values().filter(|it| exclusion(state, leader, spec, it).is_none()) {
        let capacity = leader.peer_capacity(&peer.site);
        let shaped = node_sizes::shaped_for(capacity, spec);
        let mut suitable = capacity.iter().filter(|it| could_hold(it, &shaped)).peekable();
        suitable.peek()?;
        if suitable
            .any(|it| price_limit::exceeded(state, job, spec, &peer.site, &it.class).is_none())
        {
            return None;
        }
        is_too_dear = true;
    }
    exclusion_at_home(state, leader, spec, state.site.as_ref()?)?;
    Some(if is_too_dear {
        "waits for a peer within its highest price"
    } else {
        "no site can run it any more; see `federation job why`"
    })
}

/// The reason of a job that is due and within its quota. The home's reason comes first.
fn current(state: &State, leader: &mut Leader, now: Instant, job: &Job, spec: &JobSpec) -> String {
    if spec.files.is_some() && files::no_store(state, leader, job).is_some() {
        return STORE.into();
    }
    if leader.prefetches().is_waiting(job.id) {
        return "waits for its inputs to reach its nodes".into();
    }
    at_home(state, leader, job, spec)
        .or_else(|| peer_sites::main_obstacle(state, leader, now, job, spec))
        .unwrap_or_else(|| "waits for a site that can run it".into())
}

/// None if the home could not run the job even if it were empty.
fn at_home(state: &State, leader: &mut Leader, job: &Job, spec: &JobSpec) -> Option<String> {
    // The counts of the index know neither proofs nor excluded nodes.
    let is_counted = spec.needs.proof.is_none() && spec.excluded_nodes.is_empty();
    let site = state.site.as_ref().filter(|_| fits::may_be_here(state, spec))?;
    if !is_counted && exclusion_at_home(state, leader, spec, site).is_some() {
        return None;
    }
    let text = match leader.shortage(state, spec) {
        None => return Some(despite_free_gpus(state, leader, job, spec)),
        Some(Shortage::Gpus { total, .. })
            if let barred @ 1.. = barred_gpus(state, leader, job, spec)
                && total.saturating_sub(barred) < spec.gpus().0 =>
        {
            UNRESERVED
        }
        Some(Shortage::Gpus { .. } | Shortage::Group { .. }) => CAPACITY,
        Some(Shortage::Rest { .. }) if spec.needs.exclusive => "waits for empty nodes",
        Some(Shortage::Rest { .. }) if spec.uses_host_network() || spec.has_fixed_ports() => {
            "waits for free CPUs, memory or node networks"
        }
        Some(Shortage::Rest { .. }) => "waits for free CPUs or memory",
        Some(
            Shortage::NoNode { .. }
            | Shortage::NodeTooSmall { .. }
            | Shortage::TooFewNodes { .. }
            | Shortage::GroupTooSmall { .. },
        ) => {
            if let Some(of_engines) = engines::main_obstacle(state, leader, job) {
                return Some(of_engines);
            }
            if exclusion_at_home(state, leader, spec, site).is_some() {
                return None;
            }
            "waits for nodes that are out of service"
        }
    };
    Some(text.into())
}

/// The suitable GPUs that reservations keep from the job. The first node of each stands for all.
fn barred_gpus(state: &State, leader: &Leader, job: &Job, spec: &JobSpec) -> u32 {
    let all = state.reservations.values();
    let barring = all.filter(|it| it.bars(&job.account(), spec, leader.wall()));
    let gpus = barring.filter_map(|reservation| {
        let node = state.nodes.get(reservation.nodes.first()?)?;
        could_hold_part(node, spec).then_some(node.gpus.len() * reservation.nodes.len())
    });
    u32::try_from(gpus.sum::<usize>()).unwrap_or(u32::MAX)
}

/// Names the first rule that can keep this job from free GPUs.
fn despite_free_gpus(state: &State, leader: &Leader, job: &Job, spec: &JobSpec) -> String {
    if spec.needs.proof.is_some() {
        return "waits for GPUs with the burn-in that it requires".into();
    }
    if !job.avoided().is_empty() || !spec.excluded_nodes.is_empty() {
        return "waits for other nodes than those that it avoids".into();
    }
    if let Some(claim) = leader.claim_list().before(job).next() {
        return format!("waits behind {}, for which nodes are kept", claim.job);
    }
    if state.reserved.iter().next().is_some() {
        return UNRESERVED.into();
    }
    TURN.into()
}
