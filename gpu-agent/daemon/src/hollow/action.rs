//! The faults that can be injected into hollow nodes.

use clap::ValueEnum;

/// What happens to hollow nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum HollowAction {
    /// Only prints the status.
    Status,
    /// Drops all packets of the nodes. Their jobs run until their leases expire.
    Disconnect,
    /// Reconnects disconnected nodes.
    Connect,
    /// Simulates a power failure.
    Kill,
    /// Simulates a power cycle, or starts killed nodes.
    Restart,
    /// Makes the first GPU of each node faulty.
    Sicken,
}
