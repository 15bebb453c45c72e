//! Commands for lend rules, recalls and peerings.

use alloc::vec::Vec;

use specs::id::{GpuClass, JobId, LeaseId, NodeId, SiteId};
use specs::site::{LendRule, PeeringStage};
use specs::unit::{Millis, Timestamp};
use specs::wire::agent::Checkpoint;

use crate::state::RecallReason;

specs::message! {
    /// Stops guests. Each is checked again, and one that may not be stopped is left out.
    pub struct RecallGuests {
        1 => reason: RecallReason,
        2 => stopped: Vec<LeaseId>,
        /// Guests that end soon by themselves. They are left running, but their GPUs return.
        3 => ending: Vec<LeaseId>,
        /// The job that waits for the GPUs.
        4 => job: Option<JobId>,
        5 => at: Timestamp,
        /// The nodes that the job needs. An elastic guest keeps its others. Empty without such a
        /// guest, and so below `ClusterVersion::ELASTIC`.
        1120 => nodes: Vec<NodeId>,
    }

    /// Sets or removes one lend rule, and recalls the guests beyond the new limits.
    pub struct SetLendRule {
        1 => to: Option<SiteId>,
        2 => class: Option<GpuClass>,
        3 => rule: Option<LendRule>,
        /// The last checkpoints of guests, which only the leader knows.
        4 => checkpoints: Vec<Checkpoint>,
        5 => at: Timestamp,
    }

    /// Replaces all lend rules in one step, and recalls the guests beyond the new limits.
    pub struct ReplaceLendRules {
        1 => rules: Vec<LendRule>,
        /// As in [`SetLendRule`].
        2 => checkpoints: Vec<Checkpoint>,
        3 => at: Timestamp,
    }

    /// A new site proposes this once.
    pub struct SetDefaultNotice {
        1 => notice: Option<Millis>,
    }

    pub struct SetPeering {
        1 => peer: SiteId,
        2 => stage: PeeringStage,
        3 => deadline: Option<Timestamp>,
    }

    /// Names all homes whose guests' GPUs go to other homes.
    pub struct SetYieldingHomes {
        1 => homes: Vec<SiteId>,
    }

    /// Stops this site's jobs at a peer whose drain deadline has passed.
    pub struct WithdrawJobs {
        1 => peer: SiteId,
        2 => at: Timestamp,
    }

    /// Ends a peering, unless a job of either side may still run under it.
    pub struct RemovePeer {
        1 => peer: SiteId,
        2 => at: Timestamp,
    }
}
