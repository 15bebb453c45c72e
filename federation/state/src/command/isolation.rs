//! Commands for the isolation of jobs.

use specs::id::{Incarnation, NodeId};
use specs::isolation::NodeIsolation;
use specs::site::IsolationChange;

specs::message! {
    /// Changes the site's settings for the isolation of jobs.
    pub struct SetIsolation {
        1 => change: IsolationChange,
    }

    /// Records what a node's agent can isolate.
    pub struct RecordIsolation {
        1 => node: NodeId,
        /// The incarnation of the agent that reported it.
        2 => incarnation: Incarnation,
        /// None for an agent of an earlier release.
        3 => isolation: Option<NodeIsolation>,
    }
}
