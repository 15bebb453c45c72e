//! The exchange between the two sites. Each reports to the other as its host.

use specs::fault::Fault;
use specs::id::Revision;
use specs::wire::peer::{PeerOrders, PeerReport};

use super::world::transit::{Holder, Payload};
use super::world::{AccessWorld, MAIN};
use crate::invariant::access::rollback;
use crate::world::coverage::Mark;
use crate::world::names::site_name;

impl AccessWorld {
    pub(super) fn report_to_home(&mut self, host: usize) {
        let site = &mut self.sites[host];
        let Some(report) = site.leader.ask_peer(self.now, &site.state, &site_name(1 - host)) else {
            return;
        };
        self.violate_all(rollback::on_message(self, host, "a report to a home"));
        let digest = self.held_list(Holder::Peer).trailer().digest;
        self.send(Holder::Peer, Payload::PeerReport { host, report: Box::new(report), digest });
    }

    pub(super) fn receive_peer_report(
        &mut self,
        host: usize,
        report: &PeerReport,
        digest: Option<u128>,
    ) {
        let home = 1 - host;
        let reported = report.revision;
        let site = &mut self.sites[home];
        match site.leader.handle_peer_report(self.now, self.wall, &site.state, report) {
            Ok(commands) => self.commit_now(home, commands),
            Err(fault) => {
                let answer = Err(fault);
                return self.send(Holder::Peer, Payload::PeerAnswer { host, reported, answer });
            }
        }
        let site = &mut self.sites[home];
        let Some(orders) = site.leader.peer_orders(&site.state, report) else { return };
        if !orders.hold {
            self.violate_all(rollback::on_message(self, home, "orders to a host"));
        }
        let answer = Ok(Box::new(orders));
        self.send(Holder::Peer, Payload::PeerAnswer { host, reported, answer });
        if home == MAIN {
            self.compare_list(Holder::Peer, digest);
        }
    }

    pub(super) fn receive_peer_answer(
        &mut self,
        host: usize,
        reported: Revision,
        answer: Result<Box<PeerOrders>, Fault>,
    ) {
        let site = &mut self.sites[host];
        match answer {
            Ok(orders) => {
                let commands =
                    site.leader.handle_peer_orders(self.now, self.wall, &site.state, &orders);
                self.commit_now(host, commands);
            }
            Err(fault) => {
                let home = site_name(1 - host);
                site.leader.handle_peer_fault(self.wall, &site.state, &home, reported, &fault);
                self.coverage.mark(Mark::PeerReportsRefused);
            }
        }
    }
}
