//! Sites whose addresses change, and sites that cannot be dialed. A request between sites needs a
//! connection. The dialing site must know the other's address, and afterwards both may use it.

use federation_core::{Command, MoveController, State};
use specs::id::{ControllerId, Revision, SiteId};
use specs::unit::Millis;
use specs::version::ClusterVersion;

use super::coverage::Mark;
use super::network::{MachineId, Packet};
use super::{Duty, Event, World};

/// A connection closes after it has received nothing for this long.
const IDLE: Millis = Millis(10_000);
/// Interval at which a controller proposes its new address again, in milliseconds.
const PROPOSE_EVERY: u64 = 500;

fn pair(one: usize, other: usize) -> (usize, usize) {
    (one.min(other), one.max(other))
}

impl World {
    /// The site's current address.
    pub(crate) fn address_of(&self, site: usize) -> String {
        let moved = self.moves.moved.get(&site).copied().unwrap_or(0);
        format!("{}:{}", self.sites[site].name, moved + 1)
    }

    pub(crate) fn begin_moves(&mut self) {
        if let Some(every) = self.moves.every {
            let first = self.moves.rng.range(every / 2, every * 2);
            self.schedule_in(first, Event::Move);
        }
    }

    /// Changes one site's address, provided that all sites know each other's. Two sites that move
    /// at the same time could not find each other.
    pub(crate) fn some_site_moves(&mut self) {
        let Some(every) = self.moves.every.filter(|_| !self.healing) else { return };
        let next = self.moves.rng.range(every / 2, every * 2);
        self.schedule_in(next, Event::Move);
        let site = self.moves.rng.index(self.sites.len());
        let are_all_ready = self.sites.iter().all(|site| {
            let state = site.log.latest();
            state.version >= ClusterVersion::ENDINGS && state.peers.len() + 1 == self.sites.len()
        });
        if self.moves.hidden.is_some() || !are_all_ready || !self.lost_addresses().is_empty() {
            return;
        }
        *self.moves.moved.entry(site).or_default() += 1;
        self.moves.linked.retain(|(one, other), _| *one != site && *other != site);
        self.mark(Mark::SitesMoved);
        self.note(|world| {
            format!("{} is now at {}", world.sites[site].name, world.address_of(site))
        });
        self.propose_address(site);
    }

    /// Proposes the site's new address, and retries until it is committed.
    pub(crate) fn propose_address(&mut self, site: usize) {
        let id = ControllerId(1);
        let address = self.address_of(site);
        let known = self.sites[site].log.latest().controllers.get(&id);
        if known.is_some_and(|it| it.address == address) {
            return;
        }
        self.schedule_in(PROPOSE_EVERY, Event::ProposeAddress { site });
        self.propose_at_leader(site, Command::MoveController(MoveController { id, address }));
    }

    fn site_of(&self, machine: MachineId) -> Option<usize> {
        match self.machines[machine.0].duty {
            Duty::Controller(at) => Some(at.site),
            Duty::Node(_) | Duty::Client(_) | Duty::Store(_) => None,
        }
    }

    /// Sends a request to another site, if a connection exists or can be opened.
    pub(crate) fn send_to_peer(&mut self, packet: &Packet) {
        let from = self.site_of(packet.from);
        let to = self.site_of(packet.to);
        let (Some(from), Some(to)) = (from, to) else { return };
        let linked = self.moves.linked.get(&pair(from, to));
        let is_linked = linked.is_some_and(|at| self.now.since(*at) < IDLE);
        let name = &self.sites[to].name;
        let address = self.address_of(to);
        let record = self.sites[from].log.latest().peers.get(name);
        let knows = record.is_some_and(|peer| peer.addresses.contains(&address));
        let can_dial = knows && self.moves.hidden != Some(to);
        if is_linked || can_dial {
            self.send(packet);
        } else {
            self.mark(Mark::PeersOutOfReach);
        }
    }

    /// A packet from another site keeps the connection with that site open.
    pub(crate) fn note_link(&mut self, packet: &Packet) {
        if let (Some(from), Some(to)) = (self.site_of(packet.from), self.site_of(packet.to))
            && from != to
        {
            self.moves.linked.insert(pair(from, to), self.now);
        }
    }

    /// Counts a peer's outdated addresses that arrive after newer ones.
    pub(crate) fn note_addresses(
        &mut self,
        state: &State,
        site: &SiteId,
        revision: Revision,
        addresses: &[String],
    ) {
        let Some(peer) = state.peers.get(site) else { return };
        if revision < peer.moved && addresses != peer.addresses {
            self.mark(Mark::OldAddressesHeard);
        }
    }

    /// Describes each site that has an outdated address for a peer.
    pub(crate) fn lost_addresses(&self) -> Vec<String> {
        let mut lost = Vec::new();
        for site in &self.sites {
            for peer in site.log.latest().peers.values() {
                let Some(at) = self.site_index(&peer.site) else { continue };
                if peer.addresses != [self.address_of(at)] {
                    let name = &site.name;
                    let other = &peer.site;
                    lost.push(format!("{name} looks for {other} at {:?}", peer.addresses));
                }
            }
        }
        lost
    }
}
