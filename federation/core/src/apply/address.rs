//! Where controllers are reached: those of this site, and those of its peers.
//!
//! A controller tells its site when it starts, and a site tells its peers with every report and with
//! every answer. An address that a site has agreed on stays until it hears a newer one.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::Revision;
use specs::site::each_address;
use specs::version::ClusterVersion;
use specs::wire::join::ADDRESSES_MAX;

use super::effect::{Effect, Effects};
use crate::command::{Command, MoveController, MovePeer, Reply};
use crate::state::{Peer, State};

/// Longest address: a name, a colon and a port.
const ADDRESS_BYTES_MAX: usize = 255 + 6;

/// Every address of every controller of this site, as peers and agents are told.
#[must_use]
pub fn own_addresses(state: &State) -> Vec<String> {
    let mut addresses: Vec<String> = Vec::new();
    for address in state.controllers.values().flat_map(|it| each_address(&it.address)) {
        if addresses.len() < ADDRESSES_MAX && !addresses.iter().any(|known| known == address) {
            addresses.push(address.to_string());
        }
    }
    addresses
}

fn is_sound(address: &str) -> bool {
    let is_plain = |it: char| !it.is_whitespace() && !it.is_control() && it != ',';
    address.len() <= ADDRESS_BYTES_MAX && address.contains(':') && address.chars().all(is_plain)
}

/// The command that records the addresses a peer gave at `revision`; none if they are known.
pub(crate) fn news(
    state: &State,
    peer: &Peer,
    revision: Revision,
    told: &[String],
) -> Option<Command> {
    let is_new = !told.is_empty() && told != peer.addresses && revision >= peer.moved;
    let is_fit = told.len() <= ADDRESSES_MAX && told.iter().all(|it| is_sound(it));
    if !is_new || !is_fit || state.version < ClusterVersion::ENDINGS {
        return None;
    }
    let peer = peer.site.clone();
    let addresses = told.to_vec();
    Some(Command::MovePeer(MovePeer { peer, revision, addresses }))
}

pub(crate) fn move_peer(state: &mut State, it: &MovePeer) -> Reply {
    let Some(peer) = state.agreed.peers.get_mut(&it.peer) else {
        return Reply::NoOp("the site is not joined");
    };
    if it.revision < peer.moved {
        return Reply::NoOp("the peer has said something newer");
    }
    peer.moved = it.revision;
    peer.addresses.clone_from(&it.addresses);
    Reply::Done
}

pub(crate) fn move_controller(state: &mut State, fx: &mut Effects, it: &MoveController) -> Reply {
    let refused = |code, message: String| Reply::Refused(Fault::new(code, message));
    let taken = |address: &str| {
        let others = state.controllers.values().filter(|known| known.id != it.id);
        others.flat_map(|known| each_address(&known.address)).any(|known| known == address)
    };
    if let Some(address) = each_address(&it.address).find(|address| taken(address)) {
        let message = alloc::format!("another controller is at `{address}`");
        return refused(FaultCode::Conflict, message);
    }
    if each_address(&it.address).next().is_none() || !each_address(&it.address).all(is_sound) {
        let message = alloc::format!("`{}` is not HOST:PORT", it.address);
        return refused(FaultCode::InvalidArgument, message);
    }
    let Some(controller) = state.agreed.controllers.get_mut(&it.id) else {
        return refused(FaultCode::NotFound, alloc::format!("there is no controller {}", it.id));
    };
    if controller.address == it.address {
        return Reply::NoOp("the controller is known to be there");
    }
    controller.address.clone_from(&it.address);
    fx.insert(Effect::SyncMembers);
    Reply::Done
}
