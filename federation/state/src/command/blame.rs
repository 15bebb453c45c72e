//! Commands that record why an attempt fails.

use specs::id::{LeaseId, NodeId};
use specs::unit::{Millis, Timestamp};
use specs::wire::failure::GpuFault;

specs::message! {
    /// Records a hardware fault on a GPU of a lease. The first one stays.
    pub struct RecordGpuFault {
        1 => node: NodeId,
        2 => fault: GpuFault,
        /// Absent below `ClusterVersion::ELASTIC`.
        1220 => at: Option<Timestamp>,
    }

    /// Ages and compares the failures of all nodes.
    pub struct ReviewFailures {
        1 => at: Timestamp,
    }

    /// Records a checkpoint, so that it counts even if its node never reports the attempt's end.
    pub struct RecordCheckpoint {
        1 => lease: LeaseId,
        2 => saved_at: Timestamp,
    }

    /// Stops a lease whose tasks have made no progress.
    pub struct StopStalledLease {
        1 => lease: LeaseId,
        /// The limit of `spec.progress` that has passed.
        2 => limit: Millis,
    }
}
