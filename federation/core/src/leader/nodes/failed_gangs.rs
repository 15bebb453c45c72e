//! Finds the cause of a gang's failure. When a node of a gang is lost, or is stopped before the
//! others, the tasks on the other nodes notice it first and exit with an error. That error must not
//! be blamed on the job.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use federation_state::state::{Lease, NodeAllocation, State, StopReason};
use specs::id::{LeaseId, NodeId};
use specs::unit::{Instant, Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::{AttemptReport, Cause, Ending, Outcome};

use super::tracked_node::TrackedNodes;
use crate::leader::clock::LeaderClock;

/// The nodes of a deferred gang are visited again after a millisecond for each this many nodes.
/// All of them repeat their errors, so a visit for each report would take quadratic time.
const NODES_PER_MILLI: u64 = 16;

/// The leases with a deferred error.
#[derive(Debug, Clone, Default)]
pub(super) struct FailedGangs(BTreeMap<LeaseId, DeferredError>);

#[derive(Debug, Clone, Copy)]
struct DeferredError {
    /// When it was first reported.
    since: Instant,
    next_visit: Instant,
}

specs::collections!(FailedGangs: 0);

impl FailedGangs {
    /// Sets the cause of the errors in a node's updates, and removes those whose cause is not known
    /// yet. The agent repeats them.
    ///
    /// An error is deferred until all other nodes of its gang have reported after it. If one of
    /// them is silent instead, the error is attributed to the loss of that node.
    pub(super) fn attribute(
        &mut self,
        clock: LeaderClock,
        first_report_due: Instant,
        state: &State,
        tracked: &TrackedNodes,
        node: &NodeId,
        updates: &mut Vec<AttemptReport>,
    ) {
        self.0.retain(|lease, _| state.leases.contains(lease));
        if state.version < ClusterVersion::ENDINGS {
            return;
        }
        let timeout = state.terms().suspect_node_after;
        updates.retain_mut(|attempt| {
            let Some(outcome) = &mut attempt.outcome else { return true };
            if outcome.cause() == Some(Cause::Exit) && was_cut_off(state, attempt.lease, node) {
                outcome.cause_number = Cause::Node.number();
                outcome.detail = format!("a task on {node} failed while that node was cut off");
                return true;
            }
            let Some(lease) = state.leases.get(&attempt.lease) else { return true };
            let is_error = outcome.ending == Ending::Exited && !outcome.is_success();
            if !is_error || lease.verdict.is_some() {
                return true;
            }
            // With another cause, a worker's exit would not stop the gang.
            if outcome.cause() == Some(Cause::Setup) && is_running_worker(lease, node) {
                return true;
            }
            // The end of the lease names these causes.
            let is_stopped_for_other_reason =
                lease.stop.is_some_and(|it| it != StopReason::Unsound);
            if lease.stall().is_some()
                || (lease.gpu_fault().is_some() && !is_stopped_for_other_reason)
            {
                return true;
            }
            if is_evicted_gang(lease) {
                outcome.cause_number = Cause::Evicted.number();
                outcome.detail =
                    format!("a task on {node} failed while its gang was being stopped");
                return true;
            }
            if self.0.get(&attempt.lease).is_some_and(|it| clock.now < it.next_visit) {
                return false;
            }
            let others = lease.parts.iter().filter(|part| part.node != *node);
            if let Some(lost) = others.clone().find(|it| was_lost(state, it, attempt.ended_at)) {
                blame(outcome, &lost.node, node);
                return true;
            }
            if lease.stop.is_some() {
                return true;
            }
            let first = DeferredError { since: clock.now, next_visit: clock.now };
            let deferred = self.0.entry(attempt.lease).or_insert(first);
            let since = deferred.since;
            let mut running = others.filter(|part| part.outcome.is_none()).map(|part| &part.node);
            if running.clone().all(|other| tracked.last_report_at(other, clock.reign) > since) {
                return true;
            }
            let silent = running.find(|other| {
                state.nodes.get(*other).is_none_or(|other| other.suspicion.is_some())
                    || clock.now.since(tracked.last_contact_at(other, first_report_due)) >= timeout
            });
            let Some(silent) = silent else {
                let pause = Millis(u64::from(lease.spec.nodes) / NODES_PER_MILLI);
                deferred.next_visit = clock.now.after(pause);
                return false;
            };
            blame(outcome, silent, node);
            true
        });
    }
}

fn is_running_worker(lease: &Lease, node: &NodeId) -> bool {
    lease.stop.is_none() && lease.spec.ends_with_first() && !lease.is_first(node)
}

/// True if the node returns from a silence in which it may have lost its gang. The other tasks may
/// only have hung, and its error must not end the attempt that has replaced them.
fn was_cut_off(state: &State, lease: LeaseId, node: &NodeId) -> bool {
    let lease = state.leases.get(&lease).or_else(|| state.lapsed.get(&lease));
    let Some(lease) = lease.filter(|lease| lease.parts.len() > 1) else { return false };
    if state.version < ClusterVersion::REPAIRS {
        return false;
    }
    if lease.stop.is_some() && lease.part(node).is_some_and(NodeAllocation::is_lost) {
        return true;
    }
    !is_evicted_gang(lease) && state.nodes.get(node).is_some_and(|node| node.suspicion.is_some())
}

/// True if the site is stopping a gang of several nodes to run it again elsewhere or later.
fn is_evicted_gang(lease: &Lease) -> bool {
    match lease.stop {
        Some(
            StopReason::Cancel
            | StopReason::Gang
            | StopReason::Revoked
            | StopReason::Superseded
            | StopReason::FirstEnded,
        )
        | None => false,
        Some(
            StopReason::Unsound
            | StopReason::Preempted
            | StopReason::Drained
            | StopReason::Reserved
            | StopReason::Residency
            | StopReason::Left
            | StopReason::Recalled
            | StopReason::Stalled
            | StopReason::Network
            | StopReason::Restart,
        ) => lease.parts.len() > 1,
    }
}

/// True if the part is lost, its agent has a new incarnation, or it was fenced before a task on
/// another node failed.
fn was_lost(state: &State, part: &NodeAllocation, failed_at: Timestamp) -> bool {
    let is_fenced = part.outcome.as_ref().is_some_and(|outcome| outcome.ending == Ending::Fenced);
    part.is_lost()
        || state.nodes.get(&part.node).is_none_or(|node| node.incarnation > part.incarnation)
        || (is_fenced && part.had_ended_by(failed_at))
}

fn blame(outcome: &mut Outcome, lost: &NodeId, node: &NodeId) {
    outcome.cause_number = Cause::Node.number();
    outcome.detail = format!("a task on {node} failed after {lost} was lost");
}
