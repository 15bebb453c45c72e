//! The times of attempts' last checkpoints, which show how much work a preemption would lose.
//!
//! Agents report them once a second. They are not in the log.

use alloc::collections::BTreeMap;

use specs::id::{LeaseId, NodeId};
use specs::unit::Timestamp;
use specs::wire::agent::NodeReport;

use crate::state::{Lease, State};

/// The checkpoint times by node and lease. A node without checkpoints has no entry.
#[derive(Debug, Clone, Default)]
pub(crate) struct CheckpointTimes(BTreeMap<NodeId, BTreeMap<LeaseId, Timestamp>>);

specs::collections!(CheckpointTimes: 0);

impl CheckpointTimes {
    /// Replaces the node's times. Leases that are not on the node are ignored, which bounds the
    /// memory.
    pub(super) fn handle_report(&mut self, state: &State, report: &NodeReport) {
        let valid = report.checkpoints.iter().filter(|checkpoint| {
            let lease = state.leases.get(&checkpoint.lease);
            lease.is_some_and(|lease| lease.parts.iter().any(|part| part.node == report.node))
        });
        let times: BTreeMap<LeaseId, Timestamp> = valid.map(|it| (it.lease, it.at)).collect();
        if times.is_empty() {
            self.0.remove(&report.node);
        } else {
            self.0.insert(report.node.clone(), times);
        }
    }

    pub(super) fn forget(&mut self, node: &NodeId) {
        self.0.remove(node);
    }

    /// The latest checkpoint on any node of the lease. One task reports it for the whole gang.
    pub(crate) fn of(&self, lease: &Lease) -> Option<Timestamp> {
        let nodes = lease.parts.iter().filter_map(|part| self.0.get(&part.node));
        nodes.filter_map(|times| times.get(&lease.id)).copied().max()
    }
}
