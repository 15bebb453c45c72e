//! Records of the maintenance of nodes: drains, reboots, and the times of outages.

use alloc::string::String;
use alloc::vec::Vec;

use specs::id::{Incarnation, LeaseId, Revision};
use specs::unit::{Millis, Timestamp};
use specs::wire::failure::NodeFailure;
use specs::wire::node::RebootPhase;

specs::message! {
    /// The author and the reason of a drain.
    pub struct DrainNote {
        1 => by: String,
        /// Empty if no reason was given.
        2 => why: String,
        3 => at: Timestamp,
        /// When the remaining jobs are stopped; zero for never.
        4 => evicts_at: Timestamp,
    }

    /// Past events of a node. A field is zero if its event was not recorded.
    #[derive(Default)]
    pub struct NodeHistory {
        /// When the node was last suspected, or else enrolled.
        1 => silent_since: Timestamp,
        /// When its agent first reported the current trouble.
        2 => trouble_since: Timestamp,
        /// The revision of its last reboot request.
        3 => reboot_request: Revision,
        /// When its last requested reboot was completed.
        4 => rebooted_at: Timestamp,
        /// The revision at which it was renamed to its current name.
        5 => renamed_in: Revision,
        /// The oldest first. Empty below `ClusterVersion::ELASTIC`, like the next two fields.
        1220 => incidents: Vec<Incident>,
        /// The last review found that it fails much more often than its fleet.
        1221 => is_offender: bool,
        /// When it last fell silent or restarted without a drain, even if it had no jobs.
        1222 => interrupted_at: Option<Timestamp>,
        /// Its agent has announced its end, and the next incarnation is not registered yet.
        1229 => is_restart_planned: bool,
    }

    /// A failure in the history of a node.
    pub struct Incident {
        1 => failure: NodeFailure,
        /// The site's newest lease at that time. The failure of a later one is another incident.
        2 => last_lease: LeaseId,
        /// Many nodes failed together, so this one is not blamed.
        3 => is_shared: bool,
    }

    /// The last comparison of the nodes' failures.
    #[derive(Copy, Default)]
    pub struct FailureReview {
        1 => at: Timestamp,
        2 => is_outdated: bool,
    }

    /// A pending reboot. Invariant: the node exists, and is drained unless the phase is `queued`.
    pub struct Reboot {
        /// The revision of the request. Nodes with the same value share the limit `parallel`.
        1 => request: Revision,
        /// Zero for no limit.
        2 => parallel: u32,
        3 => phase: RebootPhase,
        /// When the phase began.
        4 => since: Timestamp,
        5 => by: String,
        6 => why: String,
        /// Counted from the start of the node's drain.
        7 => deadline: Option<Millis>,
        /// The boot that the order ends; empty before the order.
        8 => boot_id: String,
        /// The agent's incarnation at the time of the order.
        9 => incarnation: Incarnation,
        10 => failure: String,
        /// An operator drained the node for another reason after the request.
        11 => stays_drained: bool,
    }
}

impl NodeHistory {
    /// The failures for which the node is blamed, the oldest first.
    pub fn failures(&self) -> impl Iterator<Item = &NodeFailure> {
        self.incidents.iter().filter(|it| !it.is_shared).map(|it| &it.failure)
    }
}
