//! Requests that read a backup of the site.

use alloc::string::String;

use crate::codec::Blob;
use crate::id::{ControllerId, Revision, SiteId};
use crate::unit::{Millis, Timestamp};

crate::message! {
    /// Pins a state so that it can be read in pieces.
    pub struct BackupOpen {
        /// Skips the check that the state is the newest.
        1 => stale: bool,
    }

    pub struct BackupOpened {
        /// A handle that is valid only at the controller that answered.
        1 => backup: u64,
        2 => site: SiteId,
        3 => revision: Revision,
        4 => at: Timestamp,
        5 => controller: ControllerId,
        /// Digest (SHA-256) of the site's authority, whose key a restore needs.
        6 => authority: Blob,
        7 => version: String,
        8 => heard: Option<Millis>,
    }

    pub struct BackupRead {
        1 => backup: u64,
        /// Counted from zero. The previous piece may be requested again.
        2 => piece: u64,
        /// The destination of the backup; see [`super::ControllerStatus::disk`].
        3 => disk: String,
    }

    pub struct BackupPiece {
        1 => data: Blob,
        /// There is no further piece; this one is empty.
        2 => last: bool,
    }
}
