//! Commands about the network between nodes.

use alloc::string::String;
use alloc::vec::Vec;

use specs::id::{LeaseId, NodeId};
use specs::unit::Timestamp;

use crate::state::network_fault::FailedCheck;

specs::message! {
    pub struct SetNetworkChecks {
        /// The smallest gang that is checked; zero for none.
        1 => gang_nodes_min: u32,
    }

    /// The verdicts of a check that differ from the state.
    pub struct RecordNetworkCheck {
        1 => verdicts: Vec<RecordedVerdict>,
        2 => at: Timestamp,
    }

    pub struct RecordedVerdict {
        1 => node: NodeId,
        /// None for a pass.
        2 => failure: Option<FailedCheck>,
    }

    pub struct RecordPortFault {
        1 => node: NodeId,
        /// Empty if the node's ports have recovered.
        2 => why: String,
        3 => at: Timestamp,
    }

    /// Stops a gang that has a withdrawn node and has not started.
    pub struct StopUnstartedGang {
        1 => lease: LeaseId,
    }
}
