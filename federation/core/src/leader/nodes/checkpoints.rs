//! The times of attempts' last checkpoints, which show how much work a preemption would lose.
//!
//! Agents report them once a second. The log has only the first of each attempt, and the last one
//! of a node that may be lost.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use federation_state::command::{Command, RecordCheckpoint};
use federation_state::state::{Lease, State};
use specs::id::{LeaseId, NodeId};
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::agent::NodeReport;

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

    /// Records the node's checkpoints for the leases that have none in the log.
    pub(super) fn record_first(&self, state: &State, node: &NodeId) -> Vec<Command> {
        self.record(state, node, |lease| lease.saved_at() == Timestamp::ZERO)
    }

    /// Records the last checkpoints of a node that may never report the ends of its attempts.
    pub(super) fn record_last(&self, state: &State, node: &NodeId) -> Vec<Command> {
        self.record(state, node, |_| true)
    }

    fn record(&self, state: &State, node: &NodeId, selects: fn(&Lease) -> bool) -> Vec<Command> {
        let times = self.0.get(node).filter(|_| state.version >= ClusterVersion::REPAIRS);
        let mut commands = Vec::new();
        for (&lease, &saved_at) in times.into_iter().flatten() {
            if state.leases.get(&lease).is_some_and(|it| it.saved_at() < saved_at && selects(it)) {
                commands.push(Command::RecordCheckpoint(RecordCheckpoint { lease, saved_at }));
            }
        }
        commands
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
