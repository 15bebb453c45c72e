//! The heartbeats of a quiet node count for less than a lease, and not once it has orders to fetch.
//! While they count, no second machine takes the node's name. Source:
//! `specs/decisions/large-sites.md`.

use std::collections::BTreeMap;

use federation_core::{Leader, State};
use specs::id::{Incarnation, NodeId};
use specs::unit::{Instant, Millis, Timestamp};
use specs::wire::agent::NodeReport;

use super::BrokenProperties;

/// The nodes that have reported to one leader.
#[derive(Debug, Clone, Default)]
pub(crate) struct QuietNodes(BTreeMap<NodeId, QuietNode>);

#[derive(Debug, Clone)]
struct QuietNode {
    /// No later heartbeat may count.
    counts_until: Instant,
    /// Heartbeats must count until then.
    report_due: Instant,
    /// The node's last report, if its answer had a long interval.
    report: Option<NodeReport>,
}

impl QuietNodes {
    pub(crate) fn on_report(&mut self, now: Instant, state: &State, node: &NodeId) {
        let counts_until = now.after(state.longest_terms().node_lease);
        self.0.insert(node.clone(), QuietNode { counts_until, report_due: now, report: None });
    }

    pub(crate) fn on_long_interval(&mut self, report: &NodeReport, report_due: Instant) {
        if let Some(node) = self.0.get_mut(&report.node) {
            node.counts_until = node.counts_until.max(report_due);
            node.report_due = report_due;
            node.report = Some(report.clone());
        }
    }

    pub(crate) fn on_wakeup(&mut self, now: Instant, node: &NodeId) {
        if let Some(node) = self.0.get_mut(node) {
            node.counts_until = node.counts_until.min(now);
            node.report_due = node.report_due.min(now);
        }
    }

    /// Checks how a heartbeat has changed the silence of its node.
    pub(crate) fn check_silence(
        &self,
        leader: &Leader,
        now: Instant,
        node: &NodeId,
        before: Millis,
    ) -> BrokenProperties {
        let least = self.0.get(node).map_or(before, |it| before.min(now.since(it.counts_until)));
        let silence = leader.silent_for(now, node);
        if silence >= least {
            return BrokenProperties::new();
        }
        let detail = format!("a heartbeat cut the silence of {node} to {silence}, below {least}");
        vec![("heartbeats replace no report", detail)]
    }

    /// After a heartbeat, sends a copy of the leader the report of a second machine with the node's
    /// name. It arrives just before the node would be suspected.
    pub(crate) fn check_takeover(
        &self,
        leader: &Leader,
        now: Instant,
        wall: Timestamp,
        state: &State,
        node: &NodeId,
    ) -> BrokenProperties {
        let interval = self.0.get(node).filter(|it| now <= it.report_due);
        let Some(report) = interval.and_then(|it| it.report.as_ref()) else {
            return BrokenProperties::new();
        };
        if state.leases_of(node).next().is_none() {
            return BrokenProperties::new();
        }
        let second = NodeReport {
            incarnation: Incarnation(report.incarnation.0 + 1),
            machine: report.machine.wrapping_add(1).max(1),
            ..report.clone()
        };
        let arrival = now.after(Millis(state.terms().suspect_node_after.0 - 1));
        if leader.clone().handle_node_report(arrival, wall, state, &second).is_err() {
            return BrokenProperties::new();
        }
        let detail = format!("a second machine may register as {node}, which sends heartbeats");
        vec![("a quiet node keeps its name", detail)]
    }
}
