//! The record of what is wrong with a node's network.

use alloc::string::String;

use specs::unit::Timestamp;

specs::message! {
    /// Invariant: it has a failed check, a faulty port, or both.
    #[derive(Default)]
    pub struct NetworkFault {
        1 => check: Option<FailedCheck>,
        /// The agent's description of a faulty port; empty for none.
        2 => port: String,
        /// When the node was withdrawn.
        3 => since: Timestamp,
        /// False if the site's limit has kept the node in service.
        4 => is_withdrawn: bool,
    }

    /// A network check that has blamed the node.
    pub struct FailedCheck {
        1 => why: String,
        2 => at: Timestamp,
        /// The rate that a later check requires if it has no pairs to compare with.
        3 => bytes_per_second_min: u64,
        /// The operator's command has found the fault, which the built-in exchange may not see.
        4 => used_command: bool,
    }
}

impl NetworkFault {
    pub fn why(&self) -> &str {
        self.check.as_ref().map_or(&self.port, |check| &check.why)
    }
}
