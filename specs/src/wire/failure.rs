//! Signs that an attempt fails: faults of its GPUs, a lack of progress, and silent nodes.
//! The failures for which a node was blamed stay in its history.

use alloc::string::String;
use alloc::vec::Vec;

use crate::id::{Epoch, GpuIndex, JobId, LeaseId, NodeId, SiteId};
use crate::job::setup::SetupPhase;
use crate::unit::{Millis, Timestamp};

/// Most silent nodes that an [`AttemptCondition`] lists.
pub const SILENT_NODES_MAX: usize = 8;
/// Longest description of a fault.
const DESCRIPTION_BYTES_MAX: usize = 384;
/// A failure is deleted after this many days.
pub const FAILURE_DAYS: u64 = 30;
/// Most failures in the history of a node.
pub const NODE_FAILURES_MAX: usize = 16;

crate::enumeration! {
    /// The evidence against a node. It is encoded as a plain number, so that a kind from a later
    /// release does not make a view undecodable.
    pub enum NodeFailureKind {
        /// An attempt ended because the node was silent, or its agent started again.
        1 => Lost = "lost",
        /// A GPU of an attempt had a hardware fault.
        2 => Gpu = "gpu",
        /// A network check has named the node, or one of its ports has failed.
        3 => Network = "network",
        /// The operator's check has failed.
        4 => HealthCheck = "health-check",
    }
}

crate::message! {
    /// One incident on a node.
    pub struct NodeFailure {
        /// By the leader's clock.
        1 => at: Timestamp,
        /// The number of a [`NodeFailureKind`].
        2 => kind_number: u32,
        3 => detail: String,
        /// The first job that it hit. A view omits a job that the user may not see.
        4 => job: Option<JobId>,
    }

    /// Deletes the failure history of a node.
    pub struct ClearNodeFailures {
        1 => node: NodeId,
    }

    /// The first hardware fault on the GPUs of an attempt on one node.
    pub struct GpuFault {
        1 => lease: LeaseId,
        2 => gpu: GpuIndex,
        /// For display.
        3 => why: String,
    }

    /// How long ago the tasks of an attempt on one node were last active. None means never.
    #[derive(Copy)]
    pub struct AttemptActivity {
        1 => lease: LeaseId,
        2 => since_start: Millis,
        3 => since_output: Option<Millis>,
        /// The last touch of the progress file.
        4 => since_touch: Option<Millis>,
        5 => since_checkpoint: Option<Millis>,
        /// Present until the tasks of a job with a setup step start.
        1030 => setup: Option<SetupPhase>,
    }

    /// A suspected node of an attempt.
    pub struct SilentNode {
        1 => node: NodeId,
        /// None if it has not reported to the current leader.
        2 => silence: Option<Millis>,
        /// The silence after which the attempt is given up.
        3 => timeout: Millis,
    }

    /// What the leader of an attempt's host knows of its problems. For display only.
    #[derive(Default)]
    pub struct AttemptCondition {
        1 => silent_nodes: Vec<SilentNode>,
        /// A GPU's fault, a stall or a failed task; usually empty.
        2 => problem: String,
        /// How long its tasks have made no progress; zero if unknown.
        3 => silence: Millis,
        /// What its tasks wait for before they start, such as the setup step; usually empty.
        2000 => preparation: String,
    }

    /// Why an attempt failed.
    pub struct JobFailure {
        1 => epoch: Epoch,
        2 => host: SiteId,
        /// The number of a [`Cause`](crate::wire::agent::Cause).
        3 => cause_number: u32,
        4 => description: String,
        /// The node that was lost, has the faulty GPU, or ran `task`.
        5 => node: Option<NodeId>,
        /// The `RANK` of the first task that failed, if the job itself is at fault.
        6 => task: Option<u32>,
        /// The last lines of that task's standard error; empty if they cannot be read.
        7 => stderr: String,
    }
}

impl NodeFailure {
    /// The name of its kind.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        NodeFailureKind::from_number(self.kind_number).map_or("other", NodeFailureKind::as_str)
    }
}

impl AttemptCondition {
    /// A copy within the limits for a peer's lists and texts.
    #[must_use]
    pub fn truncated(&self) -> Self {
        Self {
            silent_nodes: self.silent_nodes.iter().take(SILENT_NODES_MAX).cloned().collect(),
            problem: truncate_description(&self.problem),
            silence: self.silence,
            preparation: truncate_description(&self.preparation),
        }
    }
}

/// Limits the size of a description from an agent or a peer.
#[must_use]
pub fn truncate_description(text: &str) -> String {
    text[..text.floor_char_boundary(DESCRIPTION_BYTES_MAX)].into()
}
