//! The networks of nodes that are held for waiting jobs.
//!
//! A claim keeps a node from jobs of the same kind. Jobs with GPUs, jobs without GPUs and
//! guests have separate shares of a node, but they compete for its one network.
//!
//! # Invariants
//! * The holders have one order on all nodes, and only the first holds a node's network. Two
//!   holders therefore never wait for each other.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::cmp::Reverse;

use federation_state::rules::host_network::{self, NetworkUser};
use federation_state::rules::network;
use federation_state::state::State;
use specs::id::{JobId, NodeId};

use super::claims::{Claim, Claims};

/// The nodes on which no other account may begin to use the network.
pub(crate) struct NetworkHold {
    pub job: JobId,
    pub user: NetworkUser,
    pub nodes: Vec<NodeId>,
    is_cpu_only: bool,
}

/// All holds. Linear in the claimed nodes.
pub(crate) fn all(state: &State, claims: &Claims) -> Vec<NetworkHold> {
    if !host_network::applies(state) {
        return Vec::new();
    }
    let mut holders: Vec<&Claim> = claims.iter().filter(|claim| claim.peer().is_none()).collect();
    holders.retain(|claim| !(claim.is_cpu_only && claim.is_backfill()) || claim.is_overdue());
    // Within a priority, a job without GPUs would otherwise never find a free network.
    holders.sort_by_cached_key(|claim| {
        (!precedes_cpu_jobs(state, claim)).then_some((Reverse(claim.priority), !claim.is_cpu_only))
    });
    let mut taken = BTreeSet::new();
    holders.into_iter().filter_map(|claim| hold_of(state, claim, &mut taken)).collect()
}

/// The holds that a planner has to add to its view. Pools and claims already keep jobs with GPUs
/// from each other's nodes.
pub(crate) fn against(state: &State, claims: &Claims, is_for_cpu_jobs: bool) -> Vec<NetworkHold> {
    if !is_for_cpu_jobs && claims.iter().all(|claim| !claim.is_cpu_only) {
        return Vec::new();
    }
    let mut holds = all(state, claims);
    holds.retain(|hold| is_for_cpu_jobs || hold.is_cpu_only);
    holds
}

/// True if the owner has GPUs and goes first, or if jobs without GPUs have to wait for it on one of
/// its nodes in any case.
fn precedes_cpu_jobs(state: &State, claim: &Claim) -> bool {
    !claim.is_cpu_only && (!claim.is_backfill() || claim.bars_cpu_jobs(state))
}

/// Holds the networks of the nodes that are not `taken` yet.
fn hold_of<'a>(
    state: &State,
    claim: &'a Claim,
    taken: &mut BTreeSet<&'a NodeId>,
) -> Option<NetworkHold> {
    let job = state.jobs.get(&claim.job).filter(|job| !job.cancel)?;
    let user = NetworkUser::of(&job.placement_spec())?;
    // A job without GPUs is planned against its own hold, which would exclude it.
    if user.has_fixed_ports() && claim.is_cpu_only {
        return None;
    }
    let nodes = claim.nodes.iter().filter(|id| {
        state.nodes.get(*id).is_some_and(|node| network::separates(state, node))
            && taken.insert(*id)
    });
    let nodes: Vec<NodeId> = nodes.cloned().collect();
    let is_cpu_only = claim.is_cpu_only;
    (!nodes.is_empty()).then_some(NetworkHold { job: job.id, user, nodes, is_cpu_only })
}
