//! Evictions: jobs that must leave a node because of an operator's action. The deadline of a drain
//! has passed, an evicting reservation has begun, or the node's agent is leaving the site. A
//! leaving agent ends its own attempts; a gang is stopped on its other nodes at once, because its
//! ranks checkpoint together.
//!
//! ```text
//!   DrainNode (deadline), CreateReservation (evicts), MarkNode (leaves)
//!       ─▶ state ─▶ due ─▶ EvictJobs ─▶ due, rechecked ─▶ stops
//! ```
//!
//! # Invariants
//! * The state at which the command is applied decides which jobs are stopped, not the state from
//!   which it was proposed.
//! * An evicted job loses no retry. One of a fixed size that allows no retry, and has run, ends.

use alloc::vec::Vec;

use specs::id::{LeaseId, NodeId};
use specs::released::reason;
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::agent::{Cause, Ending, Outcome};

use super::effect::Effects;
use super::job;
use crate::command::{EvictJobs, Reply};
use crate::rules;
use crate::state::{DrainNote, Job, Lease, Node, Reservation, State, StopReason};

impl DrainNote {
    pub(crate) fn is_over(&self, at: Timestamp) -> bool {
        self.evicts_at != Timestamp(0) && self.evicts_at <= at
    }
}

/// True if the node's agent is leaving the site, and ends its attempts.
pub fn leaves(node: &Node) -> bool {
    node.trouble.as_ref().is_some_and(|trouble| trouble.leaves)
}

/// True if the reservation evicts the lease at that time.
pub fn is_in_the_way(
    state: &State,
    lease: &Lease,
    reservation: &Reservation,
    at: Timestamp,
) -> bool {
    let account =
        state.jobs.get(&lease.job).filter(|_| state.is_own(&lease.home)).map(Job::account);
    let is_served = account.is_some_and(|account| reservation.serves(&account));
    reservation.evicts && reservation.is_on(at) && !is_served
}

/// Leases that must leave the node at that time and have not been stopped yet.
fn due(state: &State, node: &Node, at: Timestamp) -> Vec<(LeaseId, StopReason)> {
    let running = state.leases_of(&node.id).filter(|lease| lease.stop.is_none());
    running.filter_map(|lease| Some((lease.id, reason(state, node, lease, at)?))).collect()
}

fn reason(state: &State, node: &Node, lease: &Lease, at: Timestamp) -> Option<StopReason> {
    if node.draining && node.drained.as_ref().is_some_and(|note| note.is_over(at)) {
        return Some(StopReason::Drained);
    }
    if leaves(node) && lease.parts.len() > 1 {
        return Some(StopReason::Left);
    }
    let mut reserved = rules::reservation::of_node(state, &node.id);
    reserved.any(|(_, it)| is_in_the_way(state, lease, it, at)).then_some(StopReason::Reserved)
}

/// True if anything has to leave the node at that time.
pub fn is_due(state: &State, node: &NodeId, at: Timestamp) -> bool {
    state.nodes.get(node).is_some_and(|node| !due(state, node, at).is_empty())
}

pub(crate) fn evict(state: &mut State, fx: &mut Effects, command: &EvictJobs) -> Reply {
    if state.version < ClusterVersion::ENDINGS {
        return Reply::NoOp("the site's version stops nothing for a drain");
    }
    let Some(node) = state.nodes.get(&command.node) else {
        return Reply::NoOp("there is no such node");
    };
    let due = due(state, node, command.at);
    if due.is_empty() {
        return Reply::NoOp("nothing has to leave the node");
    }
    for (lease, reason) in due {
        job::stop_lease(state, fx, lease, reason);
    }
    Reply::Done
}

/// Records the eviction as the cause of a stopped attempt. An attempt that ended by itself retains
/// its outcome.
pub(crate) fn name_cause(lease: &Lease, outcome: &mut Outcome) {
    let detail = match lease.stop {
        Some(StopReason::Drained) => reason::DRAIN_DEADLINE,
        Some(StopReason::Reserved) => "its node is reserved for others",
        Some(StopReason::Residency) => "its site is in a country that its data residency forbids",
        Some(StopReason::Left) => reason::GANG_NODE_LEFT,
        Some(
            StopReason::Cancel
            | StopReason::Gang
            | StopReason::Revoked
            | StopReason::Superseded
            | StopReason::Unsound
            | StopReason::Preempted
            | StopReason::FirstEnded
            | StopReason::Recalled
            | StopReason::Stalled
            | StopReason::Network
            | StopReason::Restart,
        )
        | None => return,
    };
    if outcome.ending == Ending::Stopped && outcome.cause_number == 0 {
        outcome.cause_number = Cause::Evicted.number();
        outcome.detail = detail.into();
    }
}
