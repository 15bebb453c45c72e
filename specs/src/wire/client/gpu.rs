//! Requests and views for GPUs and their health.

use alloc::string::String;
use alloc::vec::Vec;

use super::mention::MentionedJob;
use crate::codec::Blob;
use crate::gpu::measure::{DigestMismatch, SlowMetric};
use crate::gpu::{BurnInResult, BurnInTier, GpuState, HealthLimits};
use crate::id::{GpuClass, GpuIndex, JobId, NodeId, ReservationName, Revision, SiteId};
use crate::unit::{GpuCount, Millis, Timestamp};

crate::message! {
    /// A GPU of a node, with what is known of its health.
    pub struct GpuView {
        1 => node: NodeId,
        2 => index: GpuIndex,
        3 => class: GpuClass,
        4 => uuid: String,
        5 => memory_mib: u64,
        /// Absent if the site does not require proofs.
        6 => state: Option<GpuState>,
        7 => why: String,
        /// True if jobs may run on it.
        8 => fit: bool,
        /// The reason for which an operator cordoned the GPU; absent if it is not cordoned.
        9 => withheld: Option<String>,
        /// For a shared GPU, the first of `sharing_jobs`.
        10 => job: Option<JobId>,
        /// A granted GPU's home.
        11 => granted_to: Option<SiteId>,
        /// Known only if it was reported to the current leader.
        12 => proof: Option<ProofView>,
        /// The burn-in that is required before the GPU runs jobs again.
        13 => wanted: Option<BurnInTier>,
        /// The burn-in that the site permits at present.
        14 => permitted: Option<BurnInTier>,
        /// The last permitted burn-in, if it was reported to the current leader.
        15 => last: Option<BurnInResult>,
        /// The GPU is quarantined, but its job continues because too many GPUs are quarantined.
        16 => spared: bool,
        /// Reservations that its node is in, begun or to come.
        40 => reservations: Vec<ReservationName>,
        /// The measurements in which the leader found this GPU slower than comparable ones.
        50 => behind: Vec<SlowMetric>,
        /// The digests in which the leader found this GPU to differ from comparable ones.
        51 => differs: Vec<DigestMismatch>,
        /// The jobs that each have a fraction of it.
        60 => sharing_jobs: Vec<JobId>,
        /// The number of `job`; absent if it has none, as a guest.
        2000 => numbered_job: Option<MentionedJob>,
    }

    /// The user-facing content of a proof.
    pub struct ProofView {
        1 => tier: BurnInTier,
        2 => passed_at: Timestamp,
        3 => valid_for: Millis,
        /// SHA-256, in hexadecimal digits.
        4 => kernels: String,
        5 => agent: String,
        /// The product baseline that the GPU was checked against; empty if there is none.
        6 => baseline: String,
    }

    pub struct GpuViews {
        1 => revision: Revision,
        2 => gpus: Vec<GpuView>,
        /// Where the next page begins; empty at the end.
        10 => next: Blob,
    }

    /// Requires a burn-in of a node's GPUs before they run jobs again.
    pub struct BurnInStart {
        1 => node: NodeId,
        /// None: all of the node's.
        2 => index: Option<GpuIndex>,
        3 => tier: BurnInTier,
    }

    /// The site's limits on concurrent burn-ins and quarantines, and the current counts.
    pub struct HealthLimitsView {
        1 => revision: Revision,
        2 => limits: HealthLimits,
        /// Burn-ins that are permitted at present.
        3 => retests: u32,
        4 => admissions: u32,
        5 => gpus: GpuCount,
        /// Quarantined GPUs whose jobs continue because too many GPUs are quarantined.
        6 => spared: u32,
    }

    /// Cordons or uncordons a GPU. An uncordoned GPU needs a new proof.
    pub struct CordonGpuRequest {
        1 => node: NodeId,
        2 => index: GpuIndex,
        /// The reason; absent to uncordon.
        3 => why: Option<String>,
    }
}
