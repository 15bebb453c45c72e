//! The deadlines that a site's orders have granted to the attempts on a node.

use std::collections::{BTreeMap, BTreeSet};

use specs::id::{HeartbeatSeq, LeaseId, Revision};
use specs::unit::{Instant, Millis};
use specs::wire::agent::{DesiredState, NodeOrders, ValidityKind};

/// Agents remember the send times of at least this many reports.
const ASKED_MAX: usize = 8;

/// The deadlines that a node has received, on its machine's clock.
#[derive(Debug, Clone, Default)]
pub(crate) struct LeaseDeadlines {
    asked: BTreeMap<HeartbeatSeq, Instant>,
    obeyed: Revision,
    until: BTreeMap<LeaseId, Instant>,
}

impl LeaseDeadlines {
    /// A new agent process does not know its predecessor's reports. Granted deadlines stay valid.
    pub(crate) fn forget_reports(&mut self) {
        self.asked.clear();
    }

    pub(crate) fn record_report(&mut self, question: HeartbeatSeq, now: Instant) {
        self.asked.insert(question, now);
        while self.asked.len() > ASKED_MAX {
            self.asked.pop_first();
        }
    }

    /// Records orders that the agent has applied. A lease without a new term retains its deadline.
    /// `running` are the leases whose attempts the agent runs after these orders.
    pub(crate) fn record_orders(&mut self, orders: &NodeOrders, running: &BTreeSet<LeaseId>) {
        if orders.hold || orders.revision < self.obeyed {
            return;
        }
        self.obeyed = orders.revision;
        let Some(asked) = self.asked.remove(&orders.question) else { return };
        for order in orders.leases.iter().filter(|it| it.want == DesiredState::Run) {
            // A lease has no deadline before its launch. If the launch comes in the late answer to
            // an earlier report, its deadline counts from that report.
            if !running.contains(&order.lease) {
                continue;
            }
            let term = match order.validity.kind {
                ValidityKind::NodeLease => orders.lease_term,
                ValidityKind::Until => orders.lease_term.min(order.validity.remaining),
                ValidityKind::AsBefore | ValidityKind::Open => Millis::ZERO,
            };
            let until = self.until.entry(order.lease).or_default();
            *until = asked.after(term).max(*until);
        }
    }

    pub(crate) fn until(&self, lease: LeaseId) -> Option<Instant> {
        self.until.get(&lease).copied()
    }
}
