//! The alarms that a leader raises.

use alloc::string::String;

/// A condition that needs an operator's immediate attention.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Alarm {
    /// No node is reclaimed: so few are reachable that the fault may be this site's own.
    ReclaimsHeld { heard: usize, nodes: usize },
    /// More GPUs turned bad than may be taken out of service at once. Jobs keep running on `gpus`
    /// of them.
    GpusSpared { gpus: usize },
    /// More GPUs are outliers in their comparison group than may be taken out of service. `gpus` of
    /// them stay in service.
    GpusBehind { gpus: usize },
    /// GPUs compute other digests than the rest of their comparison group, and no clear majority
    /// shows which are wrong. No GPU is taken out of service.
    DigestsDiffer { gpus: usize },
    /// An agent or a peer knows a revision or a lease that the only controller's log lacks. The
    /// site begins a recovery.
    RolledBack { sender: String, known: u64 },
    /// An agent or a peer claims such a number, and the claim is not accepted as evidence. The site
    /// continues.
    RevisionAhead { sender: String, known: u64 },
}
