//! The commands for the keys, passes and shares of endpoints.

use alloc::string::String;

use specs::id::{KeyId, UserId};
use specs::job::expose::EndpointId;
use specs::unit::{Millis, Timestamp};
use specs::wire::endpoint::Audience;

specs::message! {
    /// Adds a key or a pass for the user of `creator`. Repeated, it changes nothing.
    pub struct AddEndpointKey {
        /// The key, session or token that the request came with.
        1 => creator: KeyId,
        2 => key: KeyId,
        3 => endpoint: EndpointId,
        4 => is_pass: bool,
        5 => name: String,
        6 => ttl: Option<Millis>,
        7 => at: Timestamp,
    }

    /// Replaces the audience of a user's jobs at an address. An empty one ends the sharing.
    pub struct ShareEndpoint {
        1 => endpoint: EndpointId,
        2 => user: UserId,
        3 => audience: Audience,
    }

    /// Ends a key or a pass.
    pub struct RemoveEndpointKey {
        1 => key: KeyId,
    }
}
