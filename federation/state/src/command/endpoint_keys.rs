//! The commands for the keys and passes of endpoints.

use alloc::string::String;

use specs::id::KeyId;
use specs::job::expose::EndpointId;
use specs::unit::{Millis, Timestamp};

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

    /// Ends a key or a pass.
    pub struct RemoveEndpointKey {
        1 => key: KeyId,
    }
}
