//! The commands for the tokens that users create, and for expired tokens of every kind.

use specs::codec::Blob;
use specs::id::KeyId;
use specs::unit::{Millis, Timestamp};
use specs::wire::client::ApiTokenOptions;

specs::message! {
    /// Adds a reusable token for the user of `creator`. Repeated, it changes nothing.
    pub struct CreateApiToken {
        /// The key, session or token that the request came with.
        1 => creator: KeyId,
        2 => key: KeyId,
        3 => public_key: Blob,
        4 => options: ApiTokenOptions,
        5 => at: Timestamp,
    }

    /// Limits the lifetime of the tokens that users create, including the existing ones.
    pub struct SetTokenLimit {
        1 => ttl_max: Millis,
        2 => at: Timestamp,
    }

    /// Removes the tokens, sessions and invitations whose retention is over at this time.
    pub struct ForgetExpiredTokens {
        1 => at: Timestamp,
    }
}
