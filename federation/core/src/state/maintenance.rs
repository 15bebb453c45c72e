//! Records of the maintenance of nodes: drains, reboots, and the times of outages.

use alloc::string::String;

use specs::id::{Incarnation, Revision};
use specs::unit::{Millis, Timestamp};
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
