//! The networks of nodes that are held for waiting jobs.
//!
//! A hold or a claim keeps a node from jobs of the same kind. Jobs with GPUs, jobs without GPUs and
//! guests have separate shares of a node, but they compete for its one network.
//!
//! # Invariants
//! * The holders have one order on all nodes, and only the first holds a node's network. Two
//!   holders therefore never wait for each other.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use federation_state::rules::host_network::{self, NetworkUser};
use federation_state::rules::{cpu_jobs, network};
use federation_state::state::{Job, State};
use specs::id::{JobId, NodeId};

use super::fair_share::FairShareInputs;
use super::held_nodes::BackfillHold;

/// The nodes on which no other account may begin to use the network.
pub(crate) struct NetworkHold {
    pub job: JobId,
    pub user: NetworkUser,
    pub nodes: Vec<NodeId>,
    is_cpu_only: bool,
}

/// All holds. Linear in the held and claimed nodes.
pub(crate) fn all(state: &State, inputs: &FairShareInputs) -> Vec<NetworkHold> {
    if !host_network::applies(state) {
        return Vec::new();
    }
    let mut list = HoldList { state, taken: BTreeSet::new(), holds: Vec::new() };
    for claim in inputs.repairs_at_home() {
        list.add(claim.job, &claim.held);
    }
    for claim in &inputs.claims {
        list.add(claim.job, &claim.nodes);
    }
    if let Some(hold) = inputs.hold.as_ref().filter(|hold| bars_cpu_jobs(state, hold)) {
        list.add(hold.job, &hold.nodes);
    }
    if let Some(hold) = inputs.cpu_hold.as_ref().filter(|hold| hold.is_overdue) {
        list.add(hold.job, &hold.nodes);
    }
    for claim in &inputs.cpu_claims {
        list.add(claim.job, &claim.nodes);
    }
    if let Some(hold) = &inputs.hold {
        list.add(hold.job, &hold.nodes);
    }
    list.holds
}

/// The holds that a planner has to add to its view. Pools and claims already keep jobs with GPUs
/// from each other's nodes.
pub(crate) fn against(
    state: &State,
    inputs: &FairShareInputs,
    is_for_cpu_jobs: bool,
) -> Vec<NetworkHold> {
    if !is_for_cpu_jobs && inputs.cpu_hold.is_none() && inputs.cpu_claims.is_empty() {
        return Vec::new();
    }
    let mut holds = all(state, inputs);
    holds.retain(|hold| is_for_cpu_jobs || hold.is_cpu_only);
    holds
}

/// True if jobs without GPUs have to wait for the holder on one of its nodes in any case.
fn bars_cpu_jobs(state: &State, hold: &BackfillHold) -> bool {
    let Some(spec) = state.jobs.get(&hold.job).map(Job::spec) else { return false };
    let mut nodes = hold.nodes.iter().filter_map(|id| state.nodes.get(id));
    nodes.any(|node| cpu_jobs::can_delay(node, &spec))
}

struct HoldList<'a> {
    state: &'a State,
    taken: BTreeSet<&'a NodeId>,
    holds: Vec<NetworkHold>,
}

impl<'a> HoldList<'a> {
    /// Holds the networks of the nodes that no earlier job holds.
    fn add(&mut self, id: JobId, nodes: impl IntoIterator<Item = &'a NodeId>) {
        let state = self.state;
        let Some(job) = state.jobs.get(&id).filter(|job| !job.cancel) else { return };
        let spec = job.placement_spec();
        let Some(user) = NetworkUser::of(&spec) else { return };
        // A job without GPUs is planned against its own hold, which would exclude it.
        if user.has_fixed_ports() && spec.is_cpu_only() {
            return;
        }
        let nodes = nodes.into_iter().filter(|id| {
            state.nodes.get(*id).is_some_and(|node| network::separates(state, node))
                && self.taken.insert(*id)
        });
        let nodes: Vec<NodeId> = nodes.cloned().collect();
        if !nodes.is_empty() {
            self.holds.push(NetworkHold { job: id, user, nodes, is_cpu_only: spec.is_cpu_only() });
        }
    }
}
