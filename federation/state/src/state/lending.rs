//! The records of recalls, and of what a site has decided about its peers. All are absent below
//! `ClusterVersion::RECALLS`.

use alloc::vec::Vec;

use specs::codec::{Blob, OrDefault};
use specs::id::{JobId, NodeId, Revision, SiteId};
use specs::site::PeeringStage;
use specs::unit::{GpuCount, Millis, Timestamp};

use super::usage::{STEP, faded};

specs::message! {
    /// The terms of one guest. Invariant: they never change after its admission.
    #[derive(Copy)]
    pub struct GuestTerms {
        1 => notice: Millis,
        2 => min_run: Millis,
        3 => admitted_at: Timestamp,
    }

    /// A guest whose GPUs leave their grant when it ends.
    pub struct Recall {
        1 => reason: RecallReason,
        /// The job of this site that waits for the GPUs.
        2 => job: Option<JobId>,
        /// None while it is left running.
        3 => stopped_at: Option<Timestamp>,
        /// The nodes of an elastic guest whose GPUs stay granted, by rank. Invariant: there are none,
        /// or as many as one of its sizes.
        1120 => kept: Vec<NodeId>,
    }

    /// GPUs of a class that are not lent again for a while after a recall.
    #[derive(Copy)]
    pub struct RecallHold {
        1 => gpus: GpuCount,
        /// The GPUs that stayed granted. That many may be lent even if the held ones are busy.
        2 => lent: GpuCount,
        3 => span: Millis,
        4 => until: Timestamp,
        /// The time of its last recall.
        5 => since: Timestamp,
    }

    /// What this site has decided about a peer, and what the peer has used.
    #[derive(Copy)]
    pub struct Peering {
        1 => stage: PeeringStage,
        /// When the remaining jobs of a drain are stopped, here and at the peer.
        2 => deadline: Option<Timestamp>,
        /// Another home is further below its share, so GPUs leave this peer's grants when their
        /// guests end.
        3 => is_yielding: bool,
        4 => recalls: u64,
        /// The GPU time of its ended guests, decayed until the step `used_in`.
        5 => gpu_millis: u64,
        6 => used_in: u64,
    }

    /// The last revisions of a site that has left. They apply again if it joins with this authority.
    pub struct FormerPeer {
        1 => site: SiteId,
        2 => ca: Blob,
        3 => seen: Revision,
        4 => obeyed: Revision,
        5 => moved: Revision,
        1420 => keys: OrDefault<super::peer::PeerKeys>,
        /// The close of the last month. A new join drops it, because further records may follow.
        2000 => departure_close: Option<alloc::boxed::Box<specs::usage::MonthClose>>,
    }
}

specs::enumeration! {
    pub enum RecallReason {
        1 => OwnJob = "own-job",
        2 => Rules = "rules",
        3 => Operator = "operator",
        4 => Reservation = "reservation",
        5 => Drain = "drain",
    }
}

impl Default for Peering {
    fn default() -> Self {
        Self {
            stage: PeeringStage::Active,
            deadline: None,
            is_yielding: false,
            recalls: 0,
            gpu_millis: 0,
            used_in: 0,
        }
    }
}

impl Peering {
    pub fn is_paused(&self) -> bool {
        self.stage >= PeeringStage::Paused
    }

    pub(crate) fn is_overdue(&self, at: Timestamp) -> bool {
        self.stage >= PeeringStage::Draining && self.deadline.is_some_and(|deadline| deadline <= at)
    }

    /// The GPU time of its ended guests, decayed like the usage of accounts.
    pub fn used(&self, at: Timestamp) -> u64 {
        faded(self.gpu_millis, (at.0 / STEP).saturating_sub(self.used_in))
    }

    pub(crate) fn spend(&mut self, gpu_millis: u64, at: Timestamp) {
        self.gpu_millis = self.used(at).saturating_add(gpu_millis);
        self.used_in = self.used_in.max(at.0 / STEP);
    }
}

impl RecallHold {
    /// A leader whose clock was far ahead must not stop the lending for as long.
    pub fn is_active(&self, at: Timestamp) -> bool {
        const CLOCK_SKEW_MAX: Millis = Millis(5_000);
        self.since.since(at) <= CLOCK_SKEW_MAX && at < self.until
    }
}

impl RecallReason {
    /// Completes "the host has recalled it".
    pub(crate) fn phrase(self) -> &'static str {
        match self {
            Self::OwnJob => "for a job of its own",
            Self::Rules => "after a change of its lend rules",
            Self::Operator => "on an operator's request",
            Self::Reservation => "for a reservation",
            Self::Drain => "to drain the peering",
        }
    }
}
