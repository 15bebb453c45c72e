//! The main obstacle of a queued job, for listings.
//!
//! `job why` runs the planner. These answers read only the counts of the capacity index and the
//! peers' last reports, so they are cheap enough for each job of a long queue.

use alloc::format;
use alloc::string::String;

use federation_state::rules::capacity::could_hold;
use federation_state::rules::{fits, price_limit, shapes};
use federation_state::state::{Job, State};
use specs::job::JobSpec;
use specs::unit::Instant;

use super::home_exclusion::exclusion_at_home;
use super::peer_sites::{self, exclusion};
use super::{engines, files, node_sizes};
use crate::leader::Leader;
use crate::leader::placement::capacity_index::Shortage;

/// Free GPUs would start the job.
pub(crate) const CAPACITY: &str = "waits for capacity";
/// Nothing is known to keep the job from starting.
pub(crate) const TURN: &str = "waits for its turn";

/// The reason of a job that no amount of free capacity would start.
pub(crate) fn lasting(
    state: &State,
    leader: &mut Leader,
    job: &Job,
    spec: &JobSpec,
) -> Option<&'static str> {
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
pub(crate) fn current(
    state: &State,
    leader: &mut Leader,
    now: Instant,
    job: &Job,
    spec: &JobSpec,
) -> String {
    if spec.files.is_some() && files::no_store(state, leader, job).is_some() {
        return "waits for a store that is up".into();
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
    if !fits::may_be_here(state, spec) {
        return None;
    }
    let text = match leader.shortage(state, spec) {
        None => return Some(despite_free_gpus(state, leader, job, spec)),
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
            if exclusion_at_home(state, leader, spec, state.site.as_ref()?).is_some() {
                return None;
            }
            "waits for nodes that are out of service"
        }
    };
    Some(text.into())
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
        return "waits for nodes that are not reserved".into();
    }
    TURN.into()
}
