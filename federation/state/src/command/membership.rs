//! What a site records of a new peer, and the commands for members files and countries.

use alloc::string::String;
use alloc::vec::Vec;

use specs::codec::Blob;
use specs::id::{Country, Revision, SiteId};

specs::message! {
    /// The facts that one site must know of another.
    pub struct PeerRecord {
        1 => site: SiteId,
        2 => country: Country,
        3 => ca: Blob,
        4 => addresses: Vec<String>,
    }

    /// Makes a listed site a peer. Repeated with the same key, it changes nothing.
    pub struct AddListedPeer {
        1 => peer: PeerRecord,
        /// SHA-256 of the key that the site has proved to hold.
        2 => key_hash: Blob,
    }

    /// States this site's country, and stops the attempts here that forbid it.
    pub struct SetCountry {
        1 => country: Country,
    }

    /// Records the country that a peer has reported, and withdraws the jobs that forbid it.
    pub struct RecordPeerCountry {
        1 => peer: SiteId,
        /// The peer's revision in that report.
        2 => revision: Revision,
        3 => country: Country,
    }
}
