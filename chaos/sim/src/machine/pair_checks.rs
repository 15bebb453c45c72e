//! A model of the agent's part in network checks.

use specs::unit::Instant;
use specs::wire::agent::NodeOrders;
use specs::wire::network_check::{
    EXCHANGE_LIMIT, NetworkCheckReport, PairEnd, PairId, PairResult, PairStatus,
};

use crate::world::coverage::Mark;
use crate::world::links::{LinkEvent, LinkFault};
use crate::world::{Event, NodeRef, World};

const PORT: u32 = 40_000;
/// A good pair has up to three times this rate.
const BYTES_PER_SECOND_MIN: u64 = 1_000_000_000;

impl World {
    pub(super) fn pair_report(&self, at: NodeRef) -> Option<NetworkCheckReport> {
        let agent = self.links.agents.get(&at)?;
        Some(NetworkCheckReport {
            command_limit: agent.command_limit,
            pair: agent.pair.clone(),
            ..NetworkCheckReport::default()
        })
    }

    pub(super) fn forget_pair(&mut self, at: NodeRef) {
        if let Some(agent) = self.links.agents.get_mut(&at) {
            agent.pair = None;
        }
    }

    /// Call this before the runner has handled the orders.
    pub(super) fn follow_pair_order(&mut self, at: NodeRef, orders: &NodeOrders) {
        if !self.node(at).runner.as_ref().is_some_and(|runner| runner.would_obey(orders)) {
            return;
        }
        let Some(order) = &orders.pair else { return self.forget_pair(at) };
        let Some(agent) = self.links.agents.get_mut(&at) else { return };
        let had_port = agent.has_port;
        agent.has_port |= order.port != 0;
        if agent.pair.as_ref().is_none_or(|pair| pair.id != order.id) {
            agent.has_port = order.port != 0;
            let result = agent.has_port.then(|| pair_result(PairEnd::Inconclusive, 0));
            agent.pair = Some(PairStatus {
                id: order.id,
                port: if order.rank == 0 { PORT } else { 0 },
                result,
            });
            return self.report_pair(at);
        }
        if had_port || order.port == 0 {
            return;
        }
        let host = &order.hosts[usize::from(order.rank == 0)];
        let Some(node) =
            self.sites[at.site].nodes.iter().position(|node| node.id.as_str() == host.as_str())
        else {
            return;
        };
        let partner = NodeRef { site: at.site, node };
        let is_broken = self.has_link_fault([at, partner], LinkFault::Broken);
        let takes = self.rng.skewed(20, if is_broken { EXCHANGE_LIMIT.0 } else { 400 });
        self.schedule_in(takes, Event::Link(LinkEvent::PairEnded { at, partner, id: order.id }));
    }

    pub(crate) fn finish_pair(&mut self, at: NodeRef, partner: NodeRef, id: PairId) {
        let result = self.measure_pair(at, partner, id);
        let pair = self.links.agents.get_mut(&at).and_then(|agent| agent.pair.as_mut());
        let Some(pair) = pair.filter(|pair| pair.id == id) else { return };
        let end = pair.result.get_or_insert(result).end;
        self.mark(if end == PairEnd::Passed { Mark::PairsPassed } else { Mark::PairsFailed });
        self.note(|world| {
            format!("{} has checked {}", world.node_name(at), world.node_name(partner))
        });
        self.report_pair(at);
    }

    /// A partner whose agent is gone looks like a broken link.
    fn measure_pair(&mut self, at: NodeRef, partner: NodeRef, id: PairId) -> PairResult {
        let other = self.links.agents.get(&partner).and_then(|agent| agent.pair.as_ref());
        if other.is_none_or(|pair| pair.id != id)
            || self.has_link_fault([at, partner], LinkFault::Broken)
        {
            return pair_result(PairEnd::Failed, 0);
        }
        if self.has_link_fault([at, partner], LinkFault::Slow) {
            return pair_result(PairEnd::Passed, BYTES_PER_SECOND_MIN / 100);
        }
        pair_result(PairEnd::Passed, self.rng.range(BYTES_PER_SECOND_MIN, 3 * BYTES_PER_SECOND_MIN))
    }

    fn has_link_fault(&self, pair: [NodeRef; 2], fault: LinkFault) -> bool {
        pair.iter().any(|at| self.links.faults.get(at) == Some(&fault))
    }

    fn report_pair(&mut self, at: NodeRef) {
        self.note(|world| format!("{} has {:?}", world.node_name(at), world.pair_report(at)));
        self.node_mut(at).link.report_due = Instant::ZERO;
        self.report_soon(at, 1);
    }
}

fn pair_result(end: PairEnd, bytes_per_second: u64) -> PairResult {
    PairResult { end, bytes_per_second, why: String::new() }
}
