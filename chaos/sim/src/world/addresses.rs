//! Sites whose addresses change, and sites that nobody can dial. A question between two sites needs a
//! connection; whoever makes one must know where the other is, and both may use it afterwards.

use federation_core::{Command, MoveController, Peer, State};
use specs::id::{ControllerId, Revision, SiteId};
use specs::unit::Millis;
use specs::version::ClusterVersion;

use super::coverage::Mark;
use super::network::{MachineId, Packet};
use super::{CtlRef, Duty, Event, World};

/// A connection on which nothing came for so long is gone.
const IDLE: Millis = Millis(10_000);
/// A controller tells its site again after this long.
const TELL_EVERY: u64 = 500;

fn pair(one: usize, other: usize) -> (usize, usize) {
    (one.min(other), one.max(other))
}

impl World {
    /// Where a site is reached at present.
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

    /// One site gets another address, if all know where the others are: of two sites that move at the
    /// same time neither could find the other.
    pub(crate) fn some_site_moves(&mut self) {
        let Some(every) = self.moves.every.filter(|_| !self.healing) else { return };
        let next = self.moves.rng.range(every / 2, every * 2);
        self.schedule_in(next, Event::Move);
        let site = self.moves.rng.index(self.sites.len());
        let is_new = |it: &crate::world::Site| {
            let state = it.log.latest();
            state.version >= ClusterVersion::ENDINGS && state.peers.len() + 1 == self.sites.len()
        };
        if self.moves.hidden.is_some()
            || !self.sites.iter().all(is_new)
            || !self.lost_addresses().is_empty()
        {
            return;
        }
        *self.moves.moved.entry(site).or_default() += 1;
        self.moves.linked.retain(|(one, other), _| *one != site && *other != site);
        self.mark(Mark::SitesMoved);
        self.note(|world| {
            format!("{} is now at {}", world.sites[site].name, world.address_of(site))
        });
        self.tell_address(site);
    }

    /// The controller tells its site until that has agreed.
    pub(crate) fn tell_address(&mut self, site: usize) {
        let id = ControllerId(1);
        let address = self.address_of(site);
        let known = self.sites[site].log.latest().controllers.get(&id);
        if known.is_some_and(|it| it.address == address) {
            return;
        }
        self.schedule_in(TELL_EVERY, Event::TellAddress { site });
        if let Some(ctl) = self.sites[site].log.leader {
            let command = Command::MoveController(MoveController { id, address });
            self.propose(CtlRef { site, ctl }, command);
        }
    }

    fn site_of(&self, machine: MachineId) -> Option<usize> {
        match self.machines[machine.0].duty {
            Duty::Controller(at) => Some(at.site),
            Duty::Node(_) | Duty::Client(_) => None,
        }
    }

    /// Puts a question to another site on the network, if there is a connection or one can be made.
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

    /// Something arrived: if it came from another site, that has a connection.
    pub(crate) fn note_link(&mut self, packet: &Packet) {
        if let (Some(from), Some(to)) = (self.site_of(packet.from), self.site_of(packet.to))
            && from != to
        {
            self.moves.linked.insert(pair(from, to), self.now);
        }
    }

    /// What a peer says of its addresses may come after something that it said later.
    pub(crate) fn note_addresses(&mut self, state: &State, said: (&SiteId, Revision, &[String])) {
        let (site, revision, addresses) = said;
        let peer = state.peers.get(site);
        let is_old = |peer: &Peer| revision < peer.moved && addresses != peer.addresses;
        if peer.is_some_and(is_old) {
            self.mark(Mark::OldAddressesHeard);
        }
    }

    /// Sites that do not know where a peer is.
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
