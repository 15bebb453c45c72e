//! Short reports, long intervals and heartbeats, as the agents and the leader of a large site use
//! them. A heartbeat is a packet without bytes.

use fabric_core::delta::{DeltaError, DigestedMessage};
use fabric_core::short_report::{ExpandedReport, ShortRequest, ShortResponse};
use specs::codec::Message;
use specs::fault::Fault;
use specs::id::{CallId, NodeId};
use specs::unit::Millis;
use specs::wire::agent::{NodeOrders, NodeReport};
use specs::wire::method::Method;

use crate::world::coverage::Mark;
use crate::world::network::{self, MachineId, Packet};
use crate::world::node::SentReport;
use crate::world::{CtlRef, NodeRef, World};

/// The responses to earlier reports are dropped.
const SENT_MAX: usize = 8;

impl World {
    /// Sends a heartbeat instead of a periodic report that is not due yet. Returns true if it has.
    pub(super) fn send_heartbeat(&mut self, at: NodeRef) -> bool {
        let node = self.node(at);
        let next_turn = self.clock(node.machine).after(Millis(self.knobs.report_every.0 / 2));
        if next_turn >= node.link.report_due {
            return false;
        }
        let to = self.sites[at.site].controllers[node.target].machine;
        self.send(&Packet { from: node.machine, to, call: CallId(0), bytes: Vec::new() });
        true
    }

    pub(super) fn receive_heartbeat(&mut self, at: CtlRef, from: MachineId) {
        let now = self.clock(self.machine_of(at));
        let Some(node) = self.node_id_of(at, from) else { return };
        let wall = self.wall(self.machine_of(at));
        let state = self.state_at(at);
        let Some(term) = &mut self.controller_mut(at).leadership else { return };
        let silence = term.leader.silent_for(now, &node);
        term.leader.handle_node_packet(now, &node);
        let mut broken = term.quiet_nodes.check_silence(&term.leader, now, &node, silence);
        broken.extend(term.quiet_nodes.check_takeover(&term.leader, now, wall, &state, &node));
        self.violate_all(broken);
        self.mark(Mark::Heartbeats);
    }

    pub(super) fn node_id_of(&self, at: CtlRef, machine: MachineId) -> Option<NodeId> {
        let mut nodes = self.sites[at.site].nodes.iter();
        nodes.find(|node| node.machine == machine).map(|node| node.id.clone())
    }

    /// The frames of a report.
    pub(super) fn encode_report(
        &mut self,
        at: NodeRef,
        call: CallId,
        report: &NodeReport,
    ) -> Vec<u8> {
        if self.knobs.long_interval.is_none() {
            return network::request(Method::NodeReport, call, report);
        }
        let now = self.clock(self.node(at).machine);
        let link = &mut self.node_mut(at).link;
        let report = DigestedMessage::new(&report.encode());
        let request = ShortRequest::decode(&link.exchange.request(&report));
        link.report_due = now;
        link.sent.push_back(SentReport { call, at: now, report, exchange: link.exchange.clone() });
        if link.sent.len() > SENT_MAX {
            link.sent.pop_front();
        }
        network::request(Method::NodeShortReport, call, &request.expect("it was just encoded"))
    }

    /// The orders in a response. None if it is too late, or the agent has to report again.
    pub(super) fn expand_orders(
        &mut self,
        at: NodeRef,
        call: CallId,
        body: &[u8],
    ) -> Option<NodeOrders> {
        let link = &mut self.node_mut(at).link;
        let mut sent = link.sent.iter().find(|sent| sent.call == call)?.clone();
        let is_latest = link.sent.back().is_some_and(|last| last.call == call);
        let expanded = sent.exchange.handle_response(&sent.report, body);
        if is_latest {
            link.exchange = sent.exchange;
        }
        let orders = match expanded.map(|orders| NodeOrders::decode(orders.as_ref())) {
            Ok(Ok(orders)) => orders,
            Err(DeltaError::UnknownBase) if is_latest => {
                self.mark(Mark::UnknownBases);
                self.report_soon(at, 0);
                return None;
            }
            Err(DeltaError::UnknownBase) => return None,
            Ok(Err(_)) | Err(DeltaError::Invalid) => {
                self.violate("bytes read back", "the orders of a short report".to_owned());
                return None;
            }
        };
        if is_latest && orders.report_after == orders.spread {
            link.report_due = sent.at.after(orders.report_after);
        }
        Some(orders)
    }

    /// The report in a short request. None if the request has been answered.
    pub(super) fn expand_report(
        &mut self,
        at: CtlRef,
        packet: &Packet,
        body: &[u8],
    ) -> Option<ExpandedReport> {
        let term = self.controller_mut(at).leadership.as_mut()?;
        let exchange = term.exchanges.entry(packet.from).or_default();
        let expanded = match exchange.expand(body, Method::NodeReport.request_max()) {
            Ok(expanded) => expanded,
            Err(fault) => {
                self.violate("bytes read back", format!("a short report: {fault}"));
                return None;
            }
        };
        if expanded.is_some() {
            self.mark(Mark::ShortReports);
        } else if let Ok(bytes) =
            network::answer(Method::NodeShortReport, &ShortResponse { orders: None })
        {
            self.reply(at, packet.from, packet.call, bytes);
        }
        expanded
    }

    /// The frame with the orders for a short report.
    pub(super) fn answer_short_report(
        &mut self,
        at: CtlRef,
        from: MachineId,
        expanded: ExpandedReport,
        orders: &NodeOrders,
    ) -> Result<Vec<u8>, Fault> {
        let term = self.controller_mut(at).leadership.as_mut().expect("only a leader has orders");
        let response = term.exchanges.entry(from).or_default().respond(expanded, &orders.encode());
        let response = ShortResponse::decode(&response).expect("it was just encoded");
        network::answer(Method::NodeShortReport, &response)
    }
}
