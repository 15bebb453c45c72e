//! Commands that record why an attempt fails. Since `ClusterVersion::REPAIRS`.

use specs::id::{LeaseId, NodeId};
use specs::unit::{Millis, Timestamp};
use specs::wire::failure::GpuFault;

specs::message! {
    /// Records a hardware fault on a GPU of a lease. The first one stays.
    pub struct RecordGpuFault {
        1 => node: NodeId,
        2 => fault: GpuFault,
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
