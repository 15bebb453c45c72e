//! The credentials that enter one endpoint: bearer keys, and the passes of browsers. See
//! `specs/decisions/endpoints.md`.

use alloc::string::String;
use alloc::vec::Vec;

use crate::codec::{Blob, Message};
use crate::id::{AccountId, EndpointLabel, ExposedName, KeyId, Revision, UserId};
use crate::job::expose::EndpointId;
use crate::unit::{Millis, Timestamp};

/// How long a browser's pass lasts at most.
pub const PASS_SPAN: Millis = Millis(12 * 3_600_000);
/// Most ids in one [`VisitorQuery`].
pub const VISITOR_QUERY_MAX: usize = 1_024;

crate::message! {
    /// A key or a pass at one address. The site never receives the secret.
    pub struct EndpointCredential {
        1 => label: EndpointLabel,
        /// The digest of the secret.
        2 => digest: Blob,
    }

    pub struct EndpointKeyAdd {
        1 => endpoint: ExposedName,
        /// By default the caller's default account.
        2 => account: Option<AccountId>,
        /// The digest of the secret.
        3 => digest: Blob,
        /// It may be empty.
        4 => name: String,
        /// By default the key does not expire.
        5 => ttl: Option<Millis>,
    }

    pub struct EndpointKeyRemove {
        1 => key: KeyId,
    }

    pub struct EndpointKeyView {
        1 => id: KeyId,
        2 => endpoint: EndpointId,
        3 => name: String,
        4 => user: UserId,
        5 => created_at: Timestamp,
        6 => expires_at: Option<Timestamp>,
        /// Why the key is refused at present; empty if it is valid.
        7 => refusal: String,
        /// See [`EndpointVisitor::enters_all`].
        8 => enters_all: bool,
    }

    pub struct EndpointKeyViews {
        1 => revision: Revision,
        2 => keys: Vec<EndpointKeyView>,
    }

    /// Asks which of these keys and passes are valid.
    pub struct VisitorQuery {
        1 => ids: Vec<KeyId>,
    }

    /// The holder of a valid key or pass.
    pub struct EndpointVisitor {
        1 => id: KeyId,
        /// The submitter whose jobs it reaches.
        2 => user: UserId,
        /// It is an admin's key, which also reaches the replicas that others have submitted.
        3 => enters_all: bool,
        /// It belongs to another user, with whom that submitter shares the address.
        2000 => is_invited: bool,
    }

    pub struct EndpointVisitors {
        1 => visitors: Vec<EndpointVisitor>,
    }
}

impl EndpointCredential {
    /// The id under which the site stores it. A secret has another id at each address, and no
    /// caller can choose the id of an existing key in order to revoke that.
    #[must_use]
    pub fn id(&self) -> KeyId {
        let mut id = [0; 16];
        let mut hasher = blake3::Hasher::new_derive_key("spillway endpoint credential");
        hasher.update(&self.encode()).finalize_xof().fill(&mut id);
        KeyId(u128::from_be_bytes(id))
    }
}
