//! GPU classes, inventories and health reports.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::codec::Blob;
use crate::gpu::measure::{ComparisonGroup, Digests};
pub use crate::id::GpuClass;
use crate::id::{GpuIndex, NodeId, Revision, SiteId};
use crate::unit::{Millis, Timestamp};

mod class;
pub mod measure;
mod named_numbers;

pub use class::{
    KNOWN, KnownClass, SIZED_SINCE, UNKNOWN_CLASS, class_of_product, classes_with_memory,
    family_classes, known_names, usual_class,
};
pub use named_numbers::NamedNumbers;

crate::enumeration! {
    /// The source of a node's GPU inventory.
    pub enum InventorySource {
        /// The driver, through NVML.
        1 => Nvml = "nvml",
        /// A configuration that nothing has proven.
        2 => Declared = "declared",
    }

    /// The health state of a GPU. Only a burn-in leads from quarantine back to `Healthy`.
    pub enum GpuState {
        /// It has no proof yet.
        1 => Discovered = "discovered",
        /// A burn-in is running.
        2 => BurningIn = "burning-in",
        /// It has a proof.
        3 => Healthy = "healthy",
        /// Running jobs continue, and no new job is placed on it.
        4 => Suspect = "suspect",
        /// It is faulty, or an operator has cordoned it.
        5 => Quarantined = "quarantined",
        /// It was reset and must be burnt in.
        6 => Resetting = "resetting",
        /// It is to be replaced.
        7 => Rma = "rma",
    }

    /// How much a burn-in tests.
    pub enum BurnInTier {
        /// Counters alone; proves nothing.
        1 => T0 = "t0",
        /// A gate before a node returns.
        2 => T1 = "t1",
        /// Admission.
        3 => T2 = "t2",
        /// A soak.
        4 => T3 = "t3",
        /// Checks for idle moments.
        5 => T4 = "t4",
    }

    /// How a burn-in that the site permitted ended.
    pub enum BurnInEnd {
        /// It found no fault.
        1 => Passed = "passed",
        /// It found a fault or timed out too often. The GPU is quarantined.
        2 => Fault = "fault",
        /// The result was inconclusive.
        3 => Unknown = "unknown",
        /// It was cancelled, or never started.
        4 => Interrupted = "interrupted",
    }

    /// The unit of a bound.
    pub enum BoundUnit {
        1 => Gpus = "gpus",
        /// A percentage of the GPUs in question, rounded up.
        2 => Percent = "percent",
    }
}

crate::message! {
    /// One GPU of a node.
    pub struct GpuInfo {
        1 => index: GpuIndex,
        2 => class: GpuClass,
        /// The driver's id of the device; empty for a declared GPU.
        3 => uuid: String,
        /// Mebibytes; 0 if unknown.
        4 => memory_mib: u64,
    }

    /// An agent's statement about a burn-in that a GPU passed. Signed as the bytes of this message.
    pub struct HealthProof {
        1 => site: SiteId,
        2 => node: NodeId,
        3 => index: GpuIndex,
        /// The driver's id of the device.
        4 => uuid: String,
        /// The product name. Measurements are compared within one product.
        5 => product: String,
        6 => tier: BurnInTier,
        /// SHA-256 of the list of the kernels' hashes.
        7 => kernels: Blob,
        /// By the agent's clock.
        8 => passed_at: Timestamp,
        /// The validity period, measured by the agent.
        9 => valid_for: Millis,
        /// Version of the agent.
        10 => agent: String,
        /// The product baseline that the GPU was checked against, with its edition. Empty if the
        /// product has none, and from an agent of an earlier release.
        11 => baseline: String,
    }

    /// A proof on the wire. Its body is opaque, so that the verified bytes are the signed bytes.
    pub struct SignedProof {
        /// A [`HealthProof`].
        1 => body: Blob,
        2 => signature: Blob,
        /// The certificate of the agent whose key signed, DER. The proofs of a node can share it.
        3 => certificate: Arc<Blob>,
    }

    /// The health of a GPU.
    pub struct GpuHealth {
        1 => index: GpuIndex,
        2 => state: GpuState,
        /// For people; at most [`WHY_BYTES_MAX`].
        3 => why: String,
    }

    /// The burn-in behind a proof, as the agent reports it alongside the proof.
    #[derive(Copy)]
    pub struct ProofSummary {
        /// As signed.
        1 => tier: BurnInTier,
        /// By the agent's clock, as signed.
        2 => at: Timestamp,
        /// How long ago that was, counted by the agent.
        3 => ago: Millis,
    }

    /// A job's requirement for the proof of each of its GPUs.
    #[derive(Copy, PartialOrd, Ord)]
    pub struct ProofNeed {
        /// This tier, or a more thorough one.
        1 => tier: BurnInTier,
        /// The maximum age of the proof; zero for any valid proof.
        2 => age_max: Millis,
    }

    /// An agent's report on a GPU's health.
    pub struct GpuReport {
        1 => health: GpuHealth,
        /// Present if and only if it is healthy or suspect.
        2 => proof: Option<SignedProof>,
        /// The burn-in that it needs, where the site permits them; none if it needs none.
        3 => due: Option<BurnInTier>,
        /// The last permitted burn-in of this incarnation. It may be absent if the last orders list
        /// it as known. It is shared, because it is most of a report and rarely changes.
        4 => last: Option<Arc<BurnInResult>>,
        /// The burn-in behind its proof. Absent without one, and from an agent of an earlier
        /// release.
        20 => passed: Option<ProofSummary>,
        /// Present if the orders requested it, or if the node has no results yet.
        50 => earlier: Option<EarlierResults>,
    }

    /// The burn-ins of a GPU before the last one, including those of earlier incarnations.
    #[derive(Default)]
    pub struct EarlierResults {
        /// Oldest first; at most [`RESULTS_MAX`].
        1 => results: Vec<BurnInResult>,
    }

    /// The result of a burn-in that the site permitted.
    pub struct BurnInResult {
        /// The permit's.
        1 => number: Revision,
        2 => tier: BurnInTier,
        3 => end: BurnInEnd,
        /// For people; at most [`WHY_BYTES_MAX`].
        4 => why: String,
        /// By the agent's clock, for people.
        5 => ended_at: Timestamp,
        /// By the agent's clock; zero if it never began.
        6 => took: Millis,
        /// The measurements, by name with the unit last; at most [`NUMBERS_MAX`].
        7 => numbers: NamedNumbers,
        /// The comparison group. Absent if the driver was not queried, and from an agent of an
        /// earlier release. A result without a group is not compared.
        50 => make: Option<ComparisonGroup>,
        /// A software power cap limited the clocks during the burn-in.
        51 => capped: bool,
        /// Digests that must equal those of other GPUs in the group. Absent from an agent of an
        /// earlier release, and not compared if `make` is absent.
        52 => digests: Option<Digests>,
    }

    /// Permission for one burn-in of a GPU. Each permit has a unique number.
    pub struct BurnInPermit {
        1 => index: GpuIndex,
        2 => number: Revision,
        3 => tier: BurnInTier,
    }

    /// A number of GPUs, or a share of them.
    pub struct GpuBound {
        1 => unit: BoundUnit,
        2 => value: u32,
    }

    /// How many GPUs of a site are tested or taken out of service at once.
    pub struct HealthLimits {
        /// Concurrent burn-ins of GPUs that could otherwise run jobs; a percentage refers to all
        /// GPUs.
        1 => retests: GpuBound,
        /// Concurrent burn-ins of the other GPUs; a percentage refers to all GPUs.
        2 => admissions: GpuBound,
        /// GPUs of a class that agent reports may quarantine. A percentage refers to the class, and
        /// the limit is at least [`QUARANTINED_FEW`].
        3 => quarantined: GpuBound,
        /// GPUs that agent reports may quarantine within [`QUARANTINES_SPAN`].
        4 => quarantines: u32,
        /// Also cordons GPUs that are much slower than comparable ones. Always false below
        /// [`ClusterVersion::ENDINGS`](crate::version::ClusterVersion::ENDINGS).
        5 => withholds_outliers: bool,
    }
}

/// The attribute of a node with a digit for the CPU socket of each GPU, by index: `00001111`.
pub const SOCKETS_ATTRIBUTE: &str = "gpu-sockets";
/// The number of burn-ins that an agent stores for each GPU, including the last.
pub const RESULTS_MAX: usize = 3;
/// Most measurements in the report of a burn-in.
pub const NUMBERS_MAX: usize = 64;
/// The number of GPUs of a class that agent reports may always quarantine.
pub const QUARANTINED_FEW: u32 = 2;
/// The window in which quarantines are counted.
pub const QUARANTINES_SPAN: Millis = Millis(600_000);
/// The highest limit for quarantines within the window, since the site stores each of them.
pub const QUARANTINES_MAX: u32 = 10_000;

/// The prefix of a proof's signed bytes, which prevents other signed bytes from passing as a proof.
pub const PROOF_CONTEXT: &[u8] = b"spillway GPU health proof 1\0";

/// The burn-in kernels of each release: its version, and the hexadecimal SHA-256 of the list of the
/// kernels' hashes. Each release appends its entry.
pub const KERNELS: &[(&str, &str)] = &[
    ("0.1.0", "942055aa1cc9c8cb03f37306167811341ae7398228254139f199416313e917e5"),
    ("0.1.0", "4b869502fad84c3724ebda6a8694e7e5fb1c95f494e9871cfb84e45b9da3f49b"),
    ("0.1.0", "5bb470e832346b29900afbb01f2a554ad9a4b825ea96b9e03db0b9a1ab18f715"),
];

/// Longest reason for a GPU's state; more is cut off.
pub const WHY_BYTES_MAX: usize = 256;

impl BurnInTier {
    /// A higher rank is a more thorough tier.
    #[must_use]
    pub fn rank(self) -> u8 {
        match self {
            Self::T0 => 0,
            Self::T4 => 1,
            Self::T1 => 2,
            Self::T2 => 3,
            Self::T3 => 4,
        }
    }

    /// The tier of that text: `t2`, or its name `admission`.
    #[must_use]
    pub fn named(text: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|tier| tier.as_str() == text || tier.name() == text)
    }

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::T0 => "counters",
            Self::T1 => "quick",
            Self::T2 => "admission",
            Self::T3 => "soak",
            Self::T4 => "idle",
        }
    }

    /// True if passing this tier yields a proof.
    #[must_use]
    pub fn proves(self) -> bool {
        match self {
            Self::T2 | Self::T3 => true,
            Self::T0 | Self::T1 | Self::T4 => false,
        }
    }
}

impl ProofNeed {
    /// True if a proof of that tier and age meets the requirement.
    #[must_use]
    pub fn is_met(&self, tier: BurnInTier, age: Millis) -> bool {
        tier.rank() >= self.tier.rank() && (self.age_max == Millis::ZERO || age <= self.age_max)
    }
}

impl HealthProof {
    /// True if the kernels are those of the agent's release, or if that release is unknown.
    #[must_use]
    pub fn names_its_kernels(&self) -> bool {
        let mut known = KERNELS.iter().filter(|(agent, _)| *agent == self.agent).peekable();
        known.peek().is_none() || known.any(|(_, digest)| self.has_kernels(digest))
    }

    fn has_kernels(&self, hex_digest: &str) -> bool {
        hex::encode(&self.kernels.0) == hex_digest
    }

    /// The bytes that are signed.
    #[must_use]
    pub fn signed_bytes(body: &Blob) -> Vec<u8> {
        [PROOF_CONTEXT, &body.0].concat()
    }
}

impl BurnInResult {
    /// The result without its measurements, their comparison group and its digests.
    #[must_use]
    pub fn without_details(&self) -> Self {
        Self {
            why: self.why[..self.why.floor_char_boundary(WHY_BYTES_MAX)].into(),
            numbers: NamedNumbers::default(),
            make: None,
            digests: None,
            ..*self
        }
    }

    /// True if both are results of one burn-in, with or without details.
    #[must_use]
    pub fn is_same_run(&self, other: &Self) -> bool {
        self.number == other.number && self.ended_at == other.ended_at && self.end == other.end
    }
}

impl GpuReport {
    /// The newest result in this report, of any incarnation.
    #[must_use]
    pub fn latest_result(&self) -> Option<&BurnInResult> {
        self.last.as_deref().or_else(|| self.earlier.as_ref()?.results.last())
    }
}

impl GpuHealth {
    /// Cuts the reason to its limit.
    #[must_use]
    pub fn new(index: GpuIndex, state: GpuState, why: impl Into<String>) -> Self {
        Self { index, state, why: cut_to_limit(why.into()) }
    }
}

/// A reason, cut to [`WHY_BYTES_MAX`].
#[must_use]
pub fn cut_to_limit(mut why: String) -> String {
    let cut = (0..=WHY_BYTES_MAX).rev().find(|at| why.is_char_boundary(*at)).unwrap_or(0);
    if why.len() > WHY_BYTES_MAX {
        why.truncate(cut);
    }
    why
}

impl GpuBound {
    /// The bound for this number of GPUs. It is at least one unless its value is zero.
    #[must_use]
    pub fn of(&self, gpus: u32) -> u32 {
        match self.unit {
            BoundUnit::Gpus => self.value,
            BoundUnit::Percent => {
                let share = u64::from(gpus).saturating_mul(self.value.into()).div_ceil(100);
                let least = u64::from(self.value > 0);
                u32::try_from(share.max(least)).unwrap_or(u32::MAX)
            }
        }
    }
}

impl Default for HealthLimits {
    fn default() -> Self {
        Self {
            retests: GpuBound { unit: BoundUnit::Percent, value: 2 },
            admissions: GpuBound { unit: BoundUnit::Percent, value: 25 },
            quarantined: GpuBound { unit: BoundUnit::Percent, value: 10 },
            quarantines: 32,
            withholds_outliers: false,
        }
    }
}
