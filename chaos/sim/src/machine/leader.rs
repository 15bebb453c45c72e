//! A leader's own activity: it polls its core, reports to peers, and reacts to changes at once.
//! The immediate reaction is optional, because agents and peers also report periodically.

use federation_core::{ClaimKind, Effect};
use specs::id::{CallId, SiteId};
use specs::unit::Millis;
use specs::wire::agent::Wakeup;
use specs::wire::method::Method;
use specs::wire::peer::{PeerOrders, PeerWakeup};

use super::log::Ticket;
use super::node::MISSES_MAX;
use crate::invariant::access::rollback;
use crate::invariant::files::checkpoints;
use crate::invariant::{backfill, capacity_index, l5_repair, l6_no_vain_stop, preemption};
use crate::world::controller::Target;
use crate::world::coverage::Mark;
use crate::world::network::{self, MachineId, Packet};
use crate::world::{CtlRef, Event, World};

/// Most pending retries of reports to one peer; a real controller has one. Without a limit,
/// duplicated packets would multiply the reports to a peer that refuses them all.
const RETRIES_MAX: usize = 32;

impl World {
    /// Polls the leader's core and proposes its commands.
    pub(crate) fn poll_leader(&mut self, at: CtlRef, generation: u64, periodic: bool) {
        if self.controller(at).generation != generation {
            return;
        }
        if periodic {
            let every = self.knobs.poll_every.0;
            self.schedule_in(every, Event::Poll { at, generation, periodic });
        }
        let machine = self.machine_of(at);
        let now = self.clock(machine);
        let wall = self.wall(machine);
        let is_patient = self.knobs.patient;
        let is_overloaded = self.is_overloaded();
        let check_every = self.knobs.check_every as u64;
        let state = self.state_at(at);
        if periodic && self.is_true_leader(at) {
            self.note_suspicions(at, &state);
        }
        let Some(leadership) = &mut self.controller_mut(at).leadership else { return };
        if is_patient && !leadership.proposed.is_empty() {
            return;
        }
        // The plan starts from the previous plan's claims, after dropping those that are obsolete.
        let claims = preemption::claims(&leadership.leader);
        let preceding =
            leadership.leader.all_claims().filter(|it| it.kind() != ClaimKind::Backfill);
        let mut claimants: Vec<_> = preceding.map(|claim| claim.job).collect();
        if is_overloaded {
            leadership.leader.handle_overload(now);
        }
        let (commands, alarms) = leadership.leader.poll_commands(now, wall, &state);
        let repairing: Vec<_> = leadership.leader.repairing().collect();
        claimants.extend(&repairing);
        // A wrong index entry stays wrong, so one check per revision is enough.
        let is_new = leadership.checked != state.revision;
        let found = if is_new && state.revision.0.is_multiple_of(check_every) {
            leadership.checked = state.revision;
            capacity_index::check(&mut leadership.leader, &state)
        } else {
            Vec::new()
        };
        let kept = leadership.leader.kept().is_some();
        let stolen = preemption::on_poll(
            &state,
            &claims,
            &preemption::claims(&leadership.leader),
            &repairing,
            &commands,
        );
        let (beside, delays) =
            backfill::check(&leadership.leader, &claimants, &commands, &state, wall);
        let known = &mut leadership.useless_claims;
        let useless = l6_no_vain_stop::check_claims(&leadership.leader, &state, now, known);
        self.check_suspicions(at, now, &state, &commands);
        let vain = l6_no_vain_stop::check_stops(&state, &commands);
        self.violate_all([useless, vain, found, delays, stolen].concat());
        let unrepaired = l5_repair::on_poll(self, &state, &commands, wall);
        self.violate_all(unrepaired);
        self.violate_all(checkpoints::on_poll(&state, &commands));
        self.violate_all(rollback::on_alarms(&alarms));
        self.coverage.add(Mark::NodesKept, u64::from(kept));
        self.coverage.add(Mark::StartedBeside, beside);
        self.coverage.add(Mark::ReleasesHeld, alarms.len() as u64);
        if let Some(early) = commands.iter().find(|it| it.since() > state.version) {
            let detail = format!("{early:?} at version {}", state.version);
            self.violate("a leader proposes what the site's version takes", detail);
        }
        let tickets: Vec<Ticket> = commands.into_iter().map(|it| self.propose(at, it)).collect();
        let Some(leadership) = &mut self.controller_mut(at).leadership else { return };
        leadership.proposed = tickets;
        let woken = leadership.leader.take_wakeups();
        self.run_effects(at, woken.into_iter().map(Effect::SyncNode).collect());
    }

    pub(crate) fn ask_peers(&mut self, at: CtlRef, generation: u64) {
        if self.controller(at).generation != generation {
            return;
        }
        let jitter = if self.knobs.is_tight { 0 } else { self.rng.below(30) };
        let every = self.knobs.peer_report_every.0 + jitter;
        self.schedule_in(every, Event::AskPeers { at, generation });
        let peers: Vec<SiteId> = self.state_at(at).peers.keys().cloned().collect();
        for peer in peers {
            self.ask_peer(at, generation, &peer);
        }
    }

    pub(crate) fn ask_peer(&mut self, at: CtlRef, generation: u64, peer: &SiteId) {
        if self.controller(at).generation != generation {
            return;
        }
        let Some(home) = self.site_index(peer) else { return };
        let count = self.sites[home].controllers.len();
        let now = self.clock(self.machine_of(at));
        let state = self.state_at(at);
        let controller = self.controller_mut(at);
        let Some(leadership) = &mut controller.leadership else { return };
        let Some(mut report) = leadership.leader.ask_peer(now, &state, peer) else { return };
        let target = controller.targets.entry(peer.clone()).or_default();
        target.misses += 1;
        if target.misses > MISSES_MAX {
            *target = Target { ctl: (target.ctl + 1) % count, misses: 1 };
        }
        let ctl = target.ctl;
        let from = controller.machine;
        self.corrupt_proofs(&mut report);
        self.record_send_time(&report);
        let to = self.machine_of(CtlRef { site: home, ctl });
        let call = CallId(self.rng.wide());
        let bytes = network::request(Method::PeerReport, call, &report);
        self.note(|world| {
            let guests: Vec<String> =
                report.guests.iter().map(|it| format!("{} {}", it.job, it.phase)).collect();
            let grants = report.grants.len();
            let asker = world.controller_name(at);
            let question = report.question;
            let revision = report.revision;
            let guests = guests.join(", ");
            format!("{asker} asks {peer} {question} at {revision}: {grants} grants; {guests}")
        });
        self.send_to_peer(&Packet { from, to, call, bytes });
    }

    pub(crate) fn receive_peer_orders(&mut self, at: CtlRef, orders: &PeerOrders) {
        let machine = self.machine_of(at);
        let now = self.clock(machine);
        let wall = self.wall(machine);
        let state = self.state_at(at);
        self.note(|world| {
            let loans: Vec<String> = orders
                .loans
                .iter()
                .map(|it| {
                    let body = if it.body.is_some() { " with body" } else { "" };
                    format!("{} epoch {} {}{body}", it.job, it.epoch, it.want)
                })
                .collect();
            let asker = world.controller_name(at);
            let hold = if orders.hold { " hold" } else { "" };
            let home = &orders.home;
            let question = orders.question;
            let revision = orders.revision;
            let loans = loans.join(", ");
            format!("{asker} is answered {question} by {home} at {revision}{hold}: {loans}")
        });
        self.note_addresses(&state, &orders.home, orders.revision, &orders.addresses);
        if !orders.hold {
            self.count_with_recalls(Mark::RecallsWithRenewal, at.site, Some(&orders.home));
        }
        let controller = self.controller_mut(at);
        controller.targets.entry(orders.home.clone()).or_default().misses = 0;
        let Some(leadership) = &mut controller.leadership else { return };
        let commands = leadership.leader.handle_peer_orders(now, wall, &state, orders);
        let is_to_show = leadership.leader.is_to_show(&orders.home);
        let generation = controller.generation;
        for command in commands {
            self.propose(at, command);
        }
        if is_to_show && self.knobs.prompt {
            let peer = orders.home.clone();
            self.schedule_in(3, Event::AskPeer { at, generation, peer });
        }
    }

    pub(crate) fn receive_peer_fault(&mut self, at: CtlRef, from: MachineId) {
        let home = self.sites.iter().find(|it| it.controllers.iter().any(|c| c.machine == from));
        let Some((name, count)) = home.map(|it| (it.name.clone(), it.controllers.len())) else {
            return;
        };
        let controller = self.controller_mut(at);
        let target = controller.targets.entry(name.clone()).or_default();
        *target = Target { ctl: (target.ctl + 1) % count, misses: 0 };
        let generation = controller.generation;
        let soon = 50 + self.rng.below(200);
        let now = self.now;
        let retries = self.controller_mut(at).retries.entry(name.clone()).or_default();
        retries.retain(|due| *due > now);
        if retries.len() >= RETRIES_MAX {
            return;
        }
        retries.push(now.after(Millis(soon)));
        self.schedule_in(soon, Event::AskPeer { at, generation, peer: name });
    }

    /// The peer's controller that this controller would contact.
    pub(crate) fn target_at(&self, at: CtlRef, peer: &SiteId) -> Option<MachineId> {
        let site = self.site_index(peer)?;
        let target = self.controller(at).targets.get(peer).copied().unwrap_or_default();
        Some(self.machine_of(CtlRef { site, ctl: target.ctl }))
    }

    pub(crate) fn run_effects(&mut self, at: CtlRef, effects: Vec<Effect>) {
        if !self.controller(at).leads() {
            return;
        }
        let generation = self.controller(at).generation;
        for effect in effects {
            match effect {
                Effect::Plan => {
                    self.schedule_in(3, Event::Poll { at, generation, periodic: false })
                }
                Effect::SyncPeer(peer) => {
                    if let Some(to) = self.target_at(at, &peer) {
                        let call = CallId(self.rng.wide());
                        let bytes = network::request(
                            Method::PeerNudge,
                            call,
                            &PeerWakeup { recovers_for: None },
                        );
                        self.send_to_peer(&Packet { from: self.machine_of(at), to, call, bytes });
                    }
                    self.schedule_in(3, Event::AskPeer { at, generation, peer });
                }
                Effect::SyncNode(id) => {
                    let node = self.sites[at.site].nodes.iter().find(|node| node.id == id);
                    let Some(to) = node.map(|node| node.machine) else { continue };
                    let now = self.clock(self.machine_of(at));
                    if let Some(term) = &mut self.controller_mut(at).leadership {
                        term.leader.handle_node_wakeup(now, &id);
                        term.quiet_nodes.on_wakeup(now, &id);
                    }
                    let call = CallId(self.rng.wide());
                    let bytes = network::request(Method::NodeNudge, call, &Wakeup {});
                    let from = self.machine_of(at);
                    self.send(&Packet { from, to, call, bytes });
                }
                Effect::SyncTrust | Effect::SyncMembers => {}
            }
        }
    }
}
