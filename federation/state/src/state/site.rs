//! The records of the site itself: its controllers, its tokens and its earlier terms.

use alloc::string::String;

use specs::codec::Blob;
use specs::id::{ControllerId, RequestId, Revision, UserId};
use specs::unit::{Millis, Timestamp};
#[cfg(doc)]
use specs::version::ClusterVersion;
use specs::wire::client::UserRole;

specs::message! {
    /// A member of the site's Raft group.
    pub struct Controller {
        1 => id: ControllerId,
        2 => address: String,
        3 => request: RequestId,
        /// The controller to remove as soon as this one is a voter.
        4 => replaces: Option<ControllerId>,
    }

    /// An issued one-time token.
    pub struct Token {
        1 => kind: TokenKind,
        /// The key of its proofs, derived from the secret. It is retained after use, so that the
        /// token's user, and only that user, can repeat an interrupted ceremony.
        2 => key: Blob,
        /// The only site or node that may use it; empty for any.
        3 => bound: String,
        4 => expires_at: Timestamp,
        /// Digest of the user's key material, once used.
        5 => used_by: Blob,
        /// How many nodes may use it, and how many have. Zero for a single-use token. Otherwise
        /// `bound` selects the nodes, and each use is recorded as a token without a key. Absent
        /// below [`ClusterVersion::ENDINGS`].
        6 => nodes_max: u32,
        7 => nodes: u32,
        /// Absent below [`ClusterVersion::KEY_ROTATION`].
        1300 => sponsor: Option<Sponsor>,
    }

    /// The issuer of a token, whose role came from groups. The token works while it has that role.
    pub struct Sponsor {
        1 => user: UserId,
        2 => role: UserRole,
        /// A reusable token had less than an operator's role at its issue. It outlives its sponsor
        /// while that holds, so that an admin can leave without an outage.
        3 => is_unprivileged: bool,
        /// Tells the sponsor from a later user of its name.
        4 => created: Revision,
    }

    /// The terms of leases and loans that were issued before the site's terms were shortened.
    pub struct OldTerms {
        1 => node_lease: Millis,
        2 => loan_term: Millis,
        /// The revision at which the terms were shortened.
        3 => changed: Revision,
    }
}

specs::enumeration! {
    /// The purpose of a one-time token.
    pub enum TokenKind {
        1 => Invite = "invite",
        2 => Enrol = "enrol",
        /// Absent below [`ClusterVersion::ENGINES`].
        3 => EnrolEngine = "enrol-engine",
    }
}
