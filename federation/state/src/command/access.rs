//! The commands of access control. All are known since
//! [`ClusterVersion::USERS`](specs::version::ClusterVersion::USERS).

use alloc::string::String;
use alloc::vec::Vec;

use specs::codec::Blob;
use specs::fault::FaultCode;
use specs::id::{CallId, ControllerId, KeyId, NodeId, SiteId, UnixName, UserId};
use specs::unit::Timestamp;
use specs::wire::client::{Actor, KeyKind, OpenIdIdentity, UserRights, UserRole, UserSet};
use specs::wire::method::Method;
use specs::wire::revocation::{RevocationEntry, SignedUpdate};

use super::Command;
use crate::state::access::KeyHolder;

specs::message! {
    /// Authorises a request again, applies its commands, and appends one entry to the audit log.
    pub struct Audited {
        1 => actor: Actor,
        2 => gateway: Option<Actor>,
        3 => method: Method,
        4 => at: Timestamp,
        /// Applied in order and independently, each at a revision of its own.
        5 => commands: Vec<Command>,
        /// For a request without commands: the secrets that it reads, or the objects it acts on.
        6 => objects: Vec<String>,
        /// The running attempt that acts for its submitter, in place of the actor's key. It is
        /// absent below `ClusterVersion::SLURM_COMMANDS`.
        730 => attempt: Option<super::AttemptKey>,
    }

    /// A request that a controller has refused.
    #[derive(PartialOrd, Ord)]
    pub struct RefusedRequest {
        1 => actor: Actor,
        2 => gateway: Option<Actor>,
        3 => method: Method,
        /// Empty if the request was refused before its object was known.
        4 => object: String,
        5 => code: FaultCode,
        /// The claims that arrived with a sign-in.
        1300 => claims: String,
    }

    pub struct CountedRefusal {
        1 => request: RefusedRequest,
        /// The time of the first of them.
        2 => at: Timestamp,
        3 => count: u32,
    }

    /// Appends one audit entry for each refusal.
    pub struct RecordRefusals {
        1 => refusals: Vec<CountedRefusal>,
    }

    /// The public half of a token.
    pub struct NewToken {
        1 => key: KeyId,
        2 => public_key: Blob,
        3 => expires_at: Timestamp,
        4 => is_reusable: bool,
        5 => role: Option<UserRole>,
    }

    /// Adds a user with a login token. Repeated with the same token, it changes nothing.
    pub struct AddUser {
        1 => user: UserId,
        2 => rights: UserRights,
        3 => open_id: Option<OpenIdIdentity>,
        4 => token: NewToken,
        5 => at: Timestamp,
        6 => unix_name: Option<UnixName>,
    }

    pub struct UpdateUser {
        1 => change: UserSet,
    }

    /// Removes a user and revokes its keys.
    pub struct RemoveUser {
        1 => user: UserId,
        2 => cancel_jobs: bool,
        3 => call: Option<CallId>,
        4 => at: Timestamp,
    }

    pub struct AddUserToken {
        1 => user: UserId,
        2 => token: NewToken,
        3 => at: Timestamp,
    }

    /// Revokes one key or token of a user.
    pub struct RevokeUserKey {
        1 => user: UserId,
        2 => key: KeyId,
        3 => call: Option<CallId>,
    }

    /// Uses a login token for a key. Repeated with the same key, it changes nothing.
    pub struct RedeemLogin {
        1 => token: KeyId,
        2 => key: KeyId,
        3 => at: Timestamp,
    }

    /// Records a key for a name.
    pub struct RecordKey {
        1 => holder: KeyHolder,
        2 => key: KeyId,
        3 => kind: KeyKind,
        4 => at: Timestamp,
    }

    /// Revokes the keys of a node that are older than the key with which it now reports.
    pub struct RetireNodeKeys {
        1 => node: NodeId,
        2 => key: KeyId,
    }

    /// Revokes the keys of a node and drains it. The leader removes it when its leases have expired.
    pub struct RevokeNode {
        1 => node: NodeId,
        2 => at: Timestamp,
    }

    /// Revokes a removed controller that has left the Raft group.
    pub struct RevokeController {
        1 => id: ControllerId,
    }

    /// Merges a list of this site that an agent or a peer holds, and that the state lacks because
    /// it was restored.
    pub struct MergeRevocations {
        1 => number: u64,
        2 => digest: u128,
        3 => entries: Vec<RevocationEntry>,
        4 => at: Timestamp,
    }

    /// Stores an update of a peer's list. The leader has verified its signature.
    pub struct RecordPeerRevocations {
        1 => peer: SiteId,
        2 => update: SignedUpdate,
    }
}
