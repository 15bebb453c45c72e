//! The faults that can be injected into hollow nodes.

use clap::ValueEnum;

/// What happens to hollow nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum HollowAction {
    /// Changes nothing.
    Status,
    /// Drops all their packets. Their attempts run until their leases expire.
    Disconnect,
    /// Ends a disconnection.
    Connect,
    /// Cuts their power.
    Kill,
    /// Cuts their power if they run, and starts them again.
    Restart,
    /// Makes their first GPU faulty.
    Sicken,
}
