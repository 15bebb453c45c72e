//! Commands for engines and their requests. They need
//! [`ClusterVersion::ENGINES`](specs::version::ClusterVersion::ENGINES).

use alloc::string::String;
use alloc::vec::Vec;

use specs::codec::Blob;
use specs::id::{Incarnation, NodeId, NodeRequestId};
use specs::unit::{Millis, Timestamp};
use specs::wire::agent::Outcome;
use specs::wire::engine::{EngineDescription, ExcludedMachine};

use crate::state::{RequestSpec, RequestedAttempt};

specs::message! {
    pub struct RecordEngine {
        1 => node: NodeId,
        2 => incarnation: Incarnation,
        3 => description: EngineDescription,
    }

    /// Each request is checked again, and dropped if it no longer applies.
    pub struct CreateRequests {
        1 => requests: Vec<RequestSpec>,
    }

    /// Ends the jobs that still wait for these attempts.
    pub struct RefuseJobs {
        1 => jobs: Vec<RefusedJob>,
        2 => at: Timestamp,
    }

    pub struct RefusedJob {
        1 => attempt: RequestedAttempt,
        2 => why: String,
    }

    pub struct EnrolTemporaryNode {
        1 => request: NodeRequestId,
        2 => node: NodeId,
        /// The digest of the node's key.
        3 => digest: Blob,
        4 => at: Timestamp,
    }

    /// Withdraws a request whose attempt has not been placed.
    pub struct CloseRequest {
        1 => request: NodeRequestId,
        /// The machines whose GPUs failed.
        2 => excluded: Vec<ExcludedMachine>,
    }

    /// Records the time of the containers that a job runs before its agents. A failure closes the
    /// request, and counts as an attempt. It needs site version 29.
    pub struct RecordStartup {
        1 => request: NodeRequestId,
        /// The total since the first container started.
        2 => held: Millis,
        3 => failure: Option<Outcome>,
        4 => at: Timestamp,
    }

    /// Bills the time of allocations. It needs site version 27.
    pub struct CountAllocations {
        1 => times: Vec<AllocationTime>,
        2 => at: Timestamp,
    }

    pub struct AllocationTime {
        1 => request: NodeRequestId,
        /// The total since its lease began.
        2 => held: Millis,
        /// The allocation and its lease have ended.
        3 => is_final: bool,
    }

    /// Frees the room of a closed request that still awaits its lease or its files.
    pub struct EndAllocation {
        1 => request: NodeRequestId,
    }

    /// Removes a closed request and its nodes, unless they have a lease.
    pub struct DeleteRequest {
        1 => request: NodeRequestId,
        2 => at: Timestamp,
    }
}
