//! Lend rules, recalls of guests, and the management of peers.

use alloc::string::String;
use alloc::vec::Vec;

use super::LoanView;
use crate::id::{GpuClass, JobId, SiteId};
use crate::site::{LendRules, Notice, PeeringStage};
use crate::unit::{GpuCount, Millis, Timestamp};

crate::message! {
    /// Sets or removes the rule for a peer and a class. Absent values stay as they are.
    #[derive(Default)]
    pub struct LendRuleRequest {
        /// None for all peers.
        1 => to: Option<SiteId>,
        /// None for all classes.
        2 => class: Option<GpuClass>,
        3 => removes: bool,
        4 => gpus: Option<GpuCount>,
        5 => keep: Option<GpuCount>,
        6 => notice: Option<Notice>,
        7 => min_run: Option<Millis>,
        8 => weight: Option<u32>,
        9 => is_dry_run: bool,
        /// Replaces all rules instead. They may name peers and classes that the site lacks.
        2000 => all: Option<LendRules>,
    }

    /// Recalls the named guests, or all guests of a peer.
    pub struct RecallRequest {
        /// Ids, beginnings of ids, or names.
        1 => jobs: Vec<String>,
        2 => peer: Option<SiteId>,
    }

    /// The guests that a request recalls.
    pub struct RecalledGuests {
        1 => guests: Vec<LoanView>,
    }

    pub struct PeeringRequest {
        1 => peer: SiteId,
        2 => stage: PeeringStage,
        /// From now until all remaining jobs are stopped.
        3 => deadline: Option<Millis>,
    }

    /// What a site has decided about a peer, and what it knows of the peer's decision.
    pub struct PeeringView {
        1 => stage: PeeringStage,
        /// None from a peer that does not report it.
        2 => peer_stage: Option<PeeringStage>,
        3 => deadline: Option<Timestamp>,
        /// What a drain or a departure still waits for.
        4 => waits_for: Vec<String>,
        /// The number of the peer's guests that this site has recalled.
        5 => recalls: u64,
        /// The decayed GPU time that the peer's ended guests have used.
        6 => lent_gpu_seconds: u64,
        /// Jobs of either site whose results or last checkpoint are still at the other. At most
        /// 1,000.
        7 => jobs_with_pending_files: Vec<JobId>,
    }

    /// The recall of a guest, at its host.
    pub struct RecallView {
        1 => reason: String,
        /// When it receives SIGTERM; none if it runs to its end.
        2 => stops_at: Option<Timestamp>,
        /// The end of its grace period.
        3 => ends_by: Option<Timestamp>,
        /// The GPUs on which an elastic guest restarts; none if all are recalled.
        1120 => kept_gpus: Option<GpuCount>,
    }
}
