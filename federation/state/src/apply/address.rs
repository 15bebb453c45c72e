//! The addresses of controllers, both of this site and of its peers.
//!
//! A controller reports its address to its site when it starts. A site sends its addresses to its
//! peers with every report and every answer. An agreed address stays until a newer one is received.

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

/// All addresses of this site's controllers, as they are sent to peers and agents.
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

fn is_valid(address: &str) -> bool {
    address.len() <= ADDRESS_BYTES_MAX
        && address.contains(':')
        && address.chars().all(|c| !c.is_whitespace() && !c.is_control() && c != ',')
}

/// The command that records the addresses that a peer reported at `revision`; none if they are
/// known.
pub fn news(
    state: &State,
    peer: &Peer,
    revision: Revision,
    reported: &[String],
) -> Option<Command> {
    let is_new = !reported.is_empty() && reported != peer.addresses && revision >= peer.moved;
    let are_valid = reported.len() <= ADDRESSES_MAX && reported.iter().all(|it| is_valid(it));
    if !is_new || !are_valid || state.version < ClusterVersion::ENDINGS {
        return None;
    }
    let addresses = reported.to_vec();
    Some(Command::MovePeer(MovePeer { peer: peer.site.clone(), revision, addresses }))
}

pub(crate) fn move_peer(state: &mut State, command: &MovePeer) -> Reply {
    let Some(peer) = state.agreed.peers.get_mut(&command.peer) else {
        return Reply::NoOp("the site is not joined");
    };
    if command.revision < peer.moved {
        return Reply::NoOp("the peer has said something newer");
    }
    peer.moved = command.revision;
    peer.addresses.clone_from(&command.addresses);
    Reply::Done
}

pub(crate) fn move_controller(
    state: &mut State,
    fx: &mut Effects,
    command: &MoveController,
) -> Reply {
    let taken = each_address(&command.address).find(|address| {
        let others = state.controllers.values().filter(|known| known.id != command.id);
        others.flat_map(|known| each_address(&known.address)).any(|known| known == *address)
    });
    if let Some(address) = taken {
        let message = alloc::format!("another controller is at `{address}`");
        return Reply::Refused(Fault::new(FaultCode::Conflict, message));
    }
    if each_address(&command.address).next().is_none()
        || !each_address(&command.address).all(is_valid)
    {
        let message = alloc::format!("`{}` is not HOST:PORT", command.address);
        return Reply::Refused(Fault::new(FaultCode::InvalidArgument, message));
    }
    let Some(controller) = state.agreed.controllers.get_mut(&command.id) else {
        let message = alloc::format!("there is no controller {}", command.id);
        return Reply::Refused(Fault::new(FaultCode::NotFound, message));
    };
    if controller.address == command.address {
        return Reply::NoOp("the controller is known to be there");
    }
    controller.address.clone_from(&command.address);
    fx.insert(Effect::SyncMembers);
    Reply::Done
}
