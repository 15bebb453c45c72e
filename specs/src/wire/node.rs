//! Maintenance of nodes: outages, reboots and renames.

use alloc::string::String;
use alloc::vec::Vec;

use crate::codec::Blob;
use crate::id::{Incarnation, NodeId, Revision};
use crate::unit::{Millis, Timestamp};

/// Most nodes of a site that have a pending reboot.
pub const REBOOTS_MAX: usize = 10_000;

crate::enumeration! {
    /// The state of a node as people see it.
    pub enum NodeState {
        1 => Ready = "ready",
        /// The agent does not report. No new job starts on the node.
        2 => Suspected = "suspected",
        3 => Draining = "draining",
        /// The node is enrolled but has never reported.
        4 => Awaited = "awaited",
    }

    /// The progress of a node's reboot.
    pub enum RebootPhase {
        /// The node waits for its turn, and takes jobs meanwhile.
        1 => Queued = "queued",
        /// The node is drained, and its jobs have not ended yet.
        2 => Draining = "draining",
        /// The agent has the order to reboot the machine.
        3 => Rebooting = "rebooting",
        /// The agent could not reboot the machine. The node stays drained.
        4 => Failed = "failed",
    }
}

crate::message! {
    /// Why a node is out of service.
    pub struct NodeOutage {
        1 => reason: String,
        /// A user, `agent` or `controller`; empty if unknown.
        2 => by: String,
        /// Zero if unknown.
        3 => since: Timestamp,
    }

    /// A pending reboot.
    pub struct RebootView {
        1 => phase: RebootPhase,
        /// When the phase began.
        2 => since: Timestamp,
        /// Empty unless the phase is `failed`.
        3 => failure: String,
    }

    /// Drains nodes, reboots them when they are empty, and returns them to service.
    pub struct NodeReboot {
        1 => nodes: Vec<NodeId>,
        /// Most nodes of this request that are out of service at once; zero for no limit.
        2 => parallel: u32,
        3 => why: String,
        /// Jobs are stopped this long after the drain of their node began.
        4 => deadline: Option<Millis>,
        /// A revision that the client read before its first try. Nodes with a later request are
        /// skipped, which makes this request idempotent.
        5 => seen: Revision,
    }

    /// An agent's ability to reboot its machine.
    pub struct RebootReport {
        /// The kernel's boot id; empty if it cannot be read.
        1 => boot_id: String,
        2 => has_command: bool,
        /// The request of the last order that failed during this boot; zero for none.
        3 => failed: Revision,
        4 => failure: String,
    }

    /// Tells an agent to reboot its machine.
    pub struct RebootOrder {
        /// The revision at which the reboot was requested.
        1 => request: Revision,
        /// The order is valid during this boot only.
        2 => boot_id: String,
    }

    /// Gives an idle node another name.
    pub struct NodeRename {
        1 => node: NodeId,
        2 => name: NodeId,
        /// A revision at which the client saw `node`. It identifies a repeated request.
        3 => seen: Revision,
    }

    /// Sent by an agent whose name the site does not know: the node may have been renamed.
    pub struct NameQuery {
        /// The agent's certificate, DER.
        1 => certificate: Blob,
        2 => incarnation: Incarnation,
    }

    /// The identity of a renamed node.
    pub struct NewName {
        1 => node: NodeId,
        /// For the same key, DER.
        2 => certificate: Blob,
        /// The agent's next incarnation must be higher than this.
        3 => incarnation: Incarnation,
    }
}

impl RebootReport {
    /// Why the agent that sent this report cannot reboot its machine; none if it can.
    #[must_use]
    pub fn obstacle(report: Option<&Self>) -> Option<&'static str> {
        let Some(report) = report else {
            return Some("its agent is too old to reboot it; upgrade the agent");
        };
        if !report.has_command {
            return Some("its agent has no reboot command; set `reboot_command` in agent.toml");
        }
        report.boot_id.is_empty().then_some("its agent cannot read the kernel's boot id")
    }
}
