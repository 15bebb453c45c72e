//! The delivery of messages and proposals. Messages are lost, delayed and repeated.

use specs::unit::Millis;

use super::world::AccessWorld;
use super::world::transit::{Holder, Payload};

/// The shares of messages, in thousandths, that are lost, repeated and much delayed.
const LOST: u64 = 50;
const REPEATED: u64 = 100;
const LATE: u64 = 60;
const DELAY_MAX: Millis = Millis(250);
const LATE_DELAY_MAX: Millis = Millis(7_000);

impl AccessWorld {
    /// Sends a message over the link between a holder and its site.
    pub(super) fn send(&mut self, link: Holder, payload: Payload) {
        let is_cut = self.has_faults() && self.transit.is_cut(link, self.now);
        if is_cut || !self.connect(link) {
            return;
        }
        if !self.has_faults() {
            return self.schedule(DELAY_MAX, payload);
        }
        if self.rng.chance(LOST) {
            return;
        }
        if self.rng.chance(REPEATED) {
            self.schedule(LATE_DELAY_MAX, payload.clone());
        }
        let delay_max = if self.rng.chance(LATE) { LATE_DELAY_MAX } else { DELAY_MAX };
        self.schedule(delay_max, payload);
    }

    /// Delivers the payload exactly once, after a random delay.
    pub(super) fn schedule(&mut self, delay_max: Millis, payload: Payload) {
        let at = self.now.after(Millis(self.rng.skewed(0, delay_max.0)));
        self.transit.sent += 1;
        self.transit.in_flight.insert((at, self.transit.sent), payload);
    }

    pub(super) fn deliver_due(&mut self) {
        while let Some(next) = self.transit.in_flight.first_entry() {
            if next.key().0 > self.now || self.violation.is_some() {
                return;
            }
            let payload = next.remove();
            self.events += 1;
            self.deliver(payload);
        }
    }

    fn deliver(&mut self, payload: Payload) {
        match payload {
            Payload::Proposal(proposal) => self.commit_proposal(&proposal),
            Payload::NodeReport(report) => self.receive_node_report(report),
            Payload::Respond(report) => self.respond_to_agent(&report),
            Payload::NodeOrders { agent, orders } => self.receive_node_orders(agent, *orders),
            Payload::PeerReport { host, report, digest } => {
                self.receive_peer_report(host, &report, digest);
            }
            Payload::PeerAnswer { host, reported, answer } => {
                self.receive_peer_answer(host, reported, answer);
            }
            Payload::ListUpdate { holder, update, losses } => {
                self.receive_list_update(holder, update, losses);
            }
            Payload::ListRequest { holder } => self.upload_list(holder),
            Payload::ListUpload { list, losses } => self.receive_list(list, losses),
        }
    }
}
