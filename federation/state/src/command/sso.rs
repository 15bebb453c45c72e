//! The commands of single sign-on. They are known since
//! [`ClusterVersion::SIGN_ON`](specs::version::ClusterVersion::SIGN_ON).

use alloc::string::String;
use alloc::vec::Vec;

use specs::id::{CallId, KeyId, UserId};
use specs::unit::Timestamp;
use specs::wire::client::{OpenIdIdentity, SsoChange};

use super::NewToken;

specs::message! {
    pub struct SetSso {
        1 => change: SsoChange,
        1300 => at: Timestamp,
    }

    /// What the leader has read from a valid ID token.
    pub struct VerifiedClaims {
        1 => identity: OpenIdIdentity,
        /// The client that the token was issued to.
        2 => client_id: String,
        /// The user's name at the provider; may be empty.
        3 => name: String,
        /// Its groups that have a mapping.
        4 => groups: Vec<String>,
        /// The transliteration of `name`; empty from earlier releases, like the next two fields.
        1300 => ascii_name: String,
        1301 => full_name: String,
        1302 => email: String,
    }

    /// Registers a session, and creates or updates its user. Repeated with the same call, it
    /// changes nothing.
    pub struct SignIn {
        1 => claims: VerifiedClaims,
        /// The user that the leader has found for the claims, or the name that it has chosen.
        2 => user: UserId,
        3 => token: NewToken,
        4 => call: CallId,
        5 => at: Timestamp,
    }

    /// Takes the rights from a user that the groups of its refused sign-in do not give. It is known
    /// since `ClusterVersion::KEY_ROTATION`.
    pub struct LimitToGroups {
        1 => claims: VerifiedClaims,
        2 => user: UserId,
    }

    pub struct EndSession {
        1 => key: KeyId,
    }
}
