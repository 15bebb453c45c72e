//! The state of a node's InfiniBand and RoCE ports.

use alloc::string::String;

/// Most ports of a node that are watched.
pub const PORTS_MAX: usize = 64;
/// Longest text in a [`PortStatus`] that the leader keeps.
const TEXT_BYTES_MAX: usize = 128;

crate::message! {
    /// A port, as its agent last read it.
    #[derive(Default)]
    pub struct PortStatus {
        /// The device and the port's number, such as `mlx5_0:1`.
        1 => name: String,
        /// The kernel's word in lower case, such as `active` or `down`; or `missing`.
        2 => state: String,
        /// Zero unless the port is active.
        3 => rate_mbps: u32,
        /// The highest rate since the machine's boot.
        4 => best_rate_mbps: u32,
        /// The node needs this port.
        5 => is_required: bool,
        /// The sum of the port's error counters.
        6 => errors: u64,
        7 => link_downs: u64,
        /// A counter has reached its maximum, and counts no further.
        8 => is_saturated: bool,
        /// What is wrong with a required port, such as `is down`; usually empty.
        9 => fault: String,
    }
}

impl PortStatus {
    /// False if a text is longer than any that an agent writes.
    #[must_use]
    pub fn is_within_limits(&self) -> bool {
        [&self.name, &self.state, &self.fault].iter().all(|text| text.len() <= TEXT_BYTES_MAX)
    }
}
