//! The sites of a members file, which become peers without a token.
//!
//! # Invariants
//! * No listed site is a peer or a former peer, so a file never undoes a departure.

use alloc::format;

use specs::codec::Blob;
use specs::fault::{Fault, FaultCode};
use specs::id::SiteId;
use specs::site::PeeringStage;
use specs::wire::client::ListedSites;
use specs::wire::join::{ADDRESSES_MAX, LISTED_SITES_MAX};

use crate::command::{PeerRecord, Reply};
use crate::state::State;

pub(crate) fn set(state: &mut State, command: &ListedSites) -> Reply {
    let mut sites = command.sites.iter();
    let is_malformed = command.sites.len() > LISTED_SITES_MAX
        || sites.any(|it| it.key_hash.0.len() != 32 || it.addresses.len() > ADDRESSES_MAX);
    if is_malformed {
        let message = format!(
            "a list has at most {LISTED_SITES_MAX} sites, each with a hash of 32 bytes and at most \
             {ADDRESSES_MAX} addresses"
        );
        return Reply::Refused(Fault::new(FaultCode::InvalidArgument, message));
    }
    let strangers = command.sites.iter().filter(|it| !is_known(state, &it.site));
    state.agreed.listed_sites = strangers.map(|it| (it.site.clone(), it.clone())).collect();
    Reply::Done
}

fn is_known(state: &State, site: &SiteId) -> bool {
    state.is_own(site)
        || state.peers.contains(site)
        || state.former_peers.iter().any(|former| former.site == *site)
}

/// Checks that a site which has proved its key may be a peer. One that is a peer already passes,
/// because it may have lost the answer to its first request.
///
/// # Errors
/// `conflict` for another country than the listed one. Otherwise `not-found`, with the same text
/// whether or not the name is listed.
pub fn check_listed(state: &State, record: &PeerRecord, key_hash: &Blob) -> Result<(), Fault> {
    let site = &record.site;
    let is_peer = state.peers.get(site).is_some_and(|peer| peer.ca == record.ca);
    if is_peer && state.peering(site).stage < PeeringStage::Leaving {
        return Ok(());
    }
    let Some(listed) = state.listed_sites.get(site).filter(|it| it.key_hash == *key_hash) else {
        return Err(not_listed());
    };
    if listed.country == record.country {
        return Ok(());
    }
    let own = state.own().map_or("this site", SiteId::as_str);
    let message = format!(
        "the file at {own} lists {site} in {}, but {site} is in {}",
        listed.country, record.country
    );
    Err(Fault::new(FaultCode::Conflict, message))
}

/// The only answer that a site without a listed key gets.
#[must_use]
pub fn not_listed() -> Fault {
    Fault::new(FaultCode::NotFound, "it does not list this site with this key")
}
