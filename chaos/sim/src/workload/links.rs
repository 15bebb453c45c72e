//! Links and switches that fail, and operators who request network checks. These faults remain when
//! the others stop.

use federation_core::{Command, SetNetworkChecks};
use specs::random::Rng;
use specs::unit::Millis;
use specs::wire::network_check::NodeCheckNetwork;

use crate::world::coverage::Mark;
use crate::world::links::{LinkEvent, LinkFault, PairAgent};
use crate::world::node::NodeRole;
use crate::world::{CtlRef, Event, NodeRef, World, names};

impl World {
    /// A few agents are of an earlier release.
    pub(super) fn enable_network_checks(&mut self, site: usize, rng: &mut Rng) {
        let all = (0..self.sites[site].nodes.len()).map(|node| NodeRef { site, node });
        let nodes: Vec<NodeRef> =
            all.filter(|at| self.node(*at).role == NodeRole::Permanent).collect();
        let command_limit = rng.chance(250).then_some(Millis(6_000));
        for at in nodes.iter().filter(|_| rng.chance(980)) {
            self.links.agents.insert(*at, PairAgent { command_limit, ..PairAgent::default() });
        }
        if rng.chance(300) {
            let gang_nodes_min = rng.pick(&[0, 2, 3]);
            self.append_directly(
                site,
                Command::SetNetworkChecks(SetNetworkChecks { gang_nodes_min }),
            );
        }
        for _ in 0..rng.below(3) {
            self.schedule_in(
                rng.range(3_000, self.knobs.heal_at.0),
                Event::Link(LinkEvent::Request { site }),
            );
        }
        match rng.below(10) {
            0..2 => self.plan_link_fault(&[rng.pick(&nodes)], LinkFault::Broken, rng),
            2 => self.plan_link_fault(&[rng.pick(&nodes)], LinkFault::Slow, rng),
            3 => {
                self.mark(Mark::SwitchesFailed);
                let first = rng.pick(&[0, 2, 2, 3]) % nodes.len();
                self.plan_link_fault(&nodes[first..], LinkFault::Broken, rng);
            }
            _ => {}
        }
    }

    /// Most faults exist from the start, and are never repaired.
    fn plan_link_fault(&mut self, nodes: &[NodeRef], fault: LinkFault, rng: &mut Rng) {
        let change_after = rng.range(3_000, self.knobs.heal_at.0);
        let is_late = rng.chance(150);
        let is_repaired = rng.chance(200);
        for &at in nodes {
            if !is_late {
                self.note(|world| format!("the link of {} is {fault:?}", world.node_name(at)));
                self.links.faults.insert(at, fault);
            }
            if is_late || is_repaired {
                self.schedule_in(
                    change_after,
                    Event::Link(LinkEvent::Change { at, fault: is_late.then_some(fault) }),
                );
            }
        }
    }

    pub(crate) fn handle_link_event(&mut self, event: LinkEvent) {
        match event {
            LinkEvent::Change { at, fault } => self.change_link(at, fault),
            LinkEvent::Request { site } => self.request_network_check(site),
            LinkEvent::PairEnded { at, partner, id } => self.finish_pair(at, partner, id),
        }
    }

    fn change_link(&mut self, at: NodeRef, fault: Option<LinkFault>) {
        self.note(|world| format!("the link of {} is {fault:?}", world.node_name(at)));
        self.links.faults.remove(&at);
        self.links.faults.extend(fault.map(|fault| (at, fault)));
        self.links.changed_at.insert(at.site, self.now);
        self.request_network_check(at.site);
    }

    fn request_network_check(&mut self, site: usize) {
        let Some(ctl) = self.sites[site].log.leader else { return };
        let at = CtlRef { site, ctl };
        let now = self.clock(self.machine_of(at));
        let request = NodeCheckNetwork {
            id: names::name(&format!("check-{}", self.now.0)),
            nodes: self.state_at(at).nodes.keys().cloned().collect(),
        };
        let Some(leadership) = &mut self.controller_mut(at).leadership else { return };
        if leadership.leader.handle_network_check(now, &request).is_ok() {
            self.note(|world| format!("{} is to check all nodes", world.controller_name(at)));
            self.mark(Mark::NetworkChecksRequested);
        }
    }
}
