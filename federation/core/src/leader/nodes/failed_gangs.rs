//! Gangs that fail because a node of theirs is gone, or was told first to stop. The tasks on the other nodes notice that before
//! anything else, and end with an error that says nothing about the job.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use specs::id::{LeaseId, NodeId};
use specs::unit::{Instant, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::{AttemptReport, Cause, Ending, NodeReport, Outcome};

use crate::leader::{Leader, news_of_parts};
use crate::state::{Lease, NodeAllocation, State, StopReason};

/// When ends were first reported that are not judged yet.
#[derive(Debug, Clone, Default)]
pub(crate) struct FailedGangs(BTreeMap<LeaseId, Instant>);

impl Leader {
    /// The news of a report, but for ends of gangs that cannot be judged yet.
    pub(crate) fn news_of_parts(
        &mut self,
        now: Instant,
        state: &State,
        report: &NodeReport,
    ) -> Vec<AttemptReport> {
        let memory = self.nodes.get(&report.node);
        let is_late = memory.is_some_and(|it| it.watch.is_late(report.question));
        let node = state.nodes.get(&report.node);
        // One that was under way while the node was cut off does not name what began since.
        let is_present = !is_late && node.is_some_and(|node| node.suspicion.is_none());
        let news = news_of_parts(state, report, is_present);
        if node.is_none_or(|node| node.incarnation < report.incarnation) {
            // A new life gives up what is not recorded before it.
            return news;
        }
        let last_heard = |node: &NodeId| {
            let memory = self.nodes.get(node);
            memory.and_then(|it| it.watch.last_asked()).unwrap_or(self.since).max(self.since)
        };
        self.gangs.judge(now, state, (&report.node, news), last_heard)
    }
}

fn blame(outcome: &mut Outcome, gone: &NodeId, node: &NodeId) {
    outcome.cause_number = Cause::Node.number();
    outcome.detail = format!("{gone} was gone, and a task on {node} failed");
}

/// True if the site stops the whole gang to run it again elsewhere or later.
fn has_to_leave(lease: &Lease) -> bool {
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
            | StopReason::Left,
        ) => lease.parts.len() > 1,
    }
}

/// True if the lease of a part ran out before a task elsewhere failed.
fn was_fenced_before(part: &NodeAllocation, failed_at: Timestamp) -> bool {
    let is_fenced = part.outcome.as_ref().is_some_and(|it| it.ending == Ending::Fenced);
    is_fenced && part.had_ended_by(failed_at)
}

impl FailedGangs {
    /// Puts an error off until all other nodes of its gang were heard after it. If one of them is silent instead, the end
    /// is told as the loss of that node. The agent repeats what was put off.
    pub(crate) fn judge(
        &mut self,
        now: Instant,
        state: &State,
        (node, mut news): (&NodeId, Vec<AttemptReport>),
        last_heard: impl Fn(&NodeId) -> Instant,
    ) -> Vec<AttemptReport> {
        self.0.retain(|lease, _| state.leases.contains(lease));
        if state.version < ClusterVersion::ENDINGS {
            return news;
        }
        let patience = state.terms().suspect_node_after;
        news.retain_mut(|report| {
            let Some(outcome) = &mut report.outcome else { return true };
            let is_error = outcome.ending == Ending::Exited && !outcome.is_success();
            let Some(lease) = state.leases.get(&report.lease).filter(|_| is_error) else {
                return true;
            };
            let others = lease.parts.iter().filter(|it| it.node != *node && it.outcome.is_none());
            let others: Vec<&NodeId> = others.map(|it| &it.node).collect();
            if lease.verdict.is_some() {
                return true;
            }
            if has_to_leave(lease) {
                outcome.cause_number = Cause::Evicted.number();
                outcome.detail =
                    format!("a task on {node} failed while its gang was being stopped");
                return true;
            }
            let is_other_life = |it: &NodeAllocation| {
                state.nodes.get(&it.node).is_none_or(|node| node.incarnation > it.incarnation)
            };
            let mut parts = lease.parts.iter().filter(|it| it.node != *node);
            let is_gone = |it: &NodeAllocation| {
                it.is_lost() || is_other_life(it) || was_fenced_before(it, report.ended_at)
            };
            if let Some(lost) = parts.find(|it| is_gone(it)) {
                blame(outcome, &lost.node, node);
                return true;
            }
            if lease.stop.is_some() {
                return true;
            }
            let since = *self.0.entry(report.lease).or_insert(now);
            if others.iter().all(|it| last_heard(it) > since) {
                return true;
            }
            let is_gone = |it: &&&NodeId| {
                let is_suspected = state.nodes.get(**it).is_none_or(|it| it.suspicion.is_some());
                is_suspected || now.since(last_heard(it)) >= patience
            };
            let Some(gone) = others.iter().find(is_gone) else { return false };
            blame(outcome, gone, node);
            true
        });
        news
    }
}
