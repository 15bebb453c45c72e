//! The record of a node and its GPUs, with their allocations and their health.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use specs::codec::OrDefault;
use specs::gpu::{BurnInTier, GpuInfo, GpuState, InventorySource};
use specs::id::{GrantId, Incarnation, LeaseId, NodeId, NodeRequestId, Revision};
use specs::isolation::NodeIsolation;
use specs::job::GPU_MILLI;
use specs::unit::Timestamp;
#[cfg(doc)]
use specs::version::ClusterVersion;
use specs::wire::agent::{NodeFacts, NodeTrouble};

use super::maintenance::{DrainNote, NodeHistory};
use super::network_fault::{FailedCheck, NetworkFault};

specs::message! {
    /// A machine with an agent.
    pub struct Node {
        1 => id: NodeId,
        /// Zero until the agent's first report.
        2 => incarnation: Incarnation,
        3 => gpus: Vec<Gpu>,
        4 => address: String,
        5 => version: String,
        6 => source: Option<InventorySource>,
        /// The revision at which the present suspicion was applied.
        7 => suspicion: Option<Revision>,
        8 => draining: bool,
        9 => facts: OrDefault<NodeFacts>,
        /// The lease that has exclusive use of the node. Invariant: it exists, and has a part here.
        10 => alone: Option<LeaseId>,
        /// GPUs that its agent no longer finds, with the cordons and burn-in requests that apply if
        /// they return. Invariant: without a lease, a grant or a permit; at most
        /// [`crate::apply::burn_in::ABSENT_MAX`]. Absent below [`ClusterVersion::BURN_INS`].
        11 => absent: Vec<Gpu>,
        /// Why nothing new may start here, as its agent last reported. Absent below
        /// [`ClusterVersion::ENDINGS`].
        20 => trouble: Option<Box<NodeTrouble>>,
        /// The operator who drained it, and why. Absent for a node in service, and below
        /// [`ClusterVersion::ENDINGS`].
        21 => drained: Option<Box<DrainNote>>,
        /// Incarnations up to this one belong to earlier machines of this name, and are ignored.
        /// Zero below [`ClusterVersion::ENDINGS`].
        22 => before: Incarnation,
        /// Empty below [`ClusterVersion::WORKFLOWS`].
        23 => history: OrDefault<NodeHistory>,
        /// The agent's last report of what it can isolate. Absent for an agent of an earlier
        /// release, and below [`ClusterVersion::ISOLATION`].
        100 => isolation: Option<Box<NodeIsolation>>,
        /// The revision since which the site's policy allows no new guests here. It is stored, so
        /// that the leader's indexes see a new policy as a change of nodes. Invariant: its presence
        /// follows from `isolation` and the policy once the agent has registered.
        101 => guests_barred_in: Option<Revision>,
        /// It stands for a cluster, and runs no jobs itself. Absent below
        /// [`ClusterVersion::ENGINES`], like the next field.
        110 => is_engine: bool,
        /// Present for a temporary node. Invariant: the request exists, and lists the node.
        111 => request: Option<NodeRequestId>,
        /// Absent below [`ClusterVersion::ELASTIC`].
        1160 => network_fault: Option<Box<NetworkFault>>,
    }

    /// A GPU and its allocations.
    pub struct Gpu {
        1 => info: GpuInfo,
        /// Invariant: the lease exists and names this GPU.
        2 => lease: Option<LeaseId>,
        /// Invariant: the grant exists and names this GPU.
        3 => grant: Option<GrantId>,
        /// Invariant: empty if it has a lease or a grant; together no more than a GPU; the leases
        /// exist and name this GPU.
        4 => shares: Vec<Share>,
        /// Its condition, unless it counts as healthy. Absent below [`ClusterVersion::HEALTH`],
        /// like the next two fields.
        10 => condition: Option<GpuCondition>,
        /// The reason why it is cordoned.
        11 => withheld: Option<String>,
        /// An operator has released it, and its agent has not reported the burn-in yet.
        12 => released: bool,
        /// Absent below [`ClusterVersion::BURN_INS`], like the next field.
        13 => burn_in_request: Option<BurnInRequest>,
        /// Invariant: the GPU has not been leased since the permit was issued.
        14 => permit: Option<Permit>,
        /// Its grant includes its share of the node's CPU and memory. Invariant: only set with a
        /// grant. Absent below [`ClusterVersion::DEMANDS`].
        18 => carries: bool,
        /// The proof that its agent last reported. Absent below [`ClusterVersion::DEMANDS`], and if
        /// the agent reports none.
        20 => proven: Option<RecordedProof>,
    }

    /// A fraction of a GPU, and the lease that holds it.
    pub struct Share {
        1 => lease: LeaseId,
        /// Thousandths.
        2 => milli: u32,
    }

    /// Why nothing new may run on a GPU.
    pub struct GpuCondition {
        1 => state: GpuState,
        /// A human-readable reason.
        2 => why: String,
        /// The GPU is faulty, but the circuit breaker has left its jobs running. Absent below
        /// [`ClusterVersion::BURN_INS`].
        3 => spared: bool,
    }

    /// A request to burn in a GPU before anything runs on it again.
    pub struct BurnInRequest {
        /// The revision of the request.
        1 => number: Revision,
        2 => tier: BurnInTier,
    }

    /// The permission for one burn-in of a GPU.
    pub struct Permit {
        /// The revision at which it was issued. Invariant: larger than that of the request that it
        /// serves.
        1 => number: Revision,
        2 => tier: BurnInTier,
        3 => kind: PermitKind,
    }

    /// The burn-in that produced a GPU's proof.
    pub struct RecordedProof {
        1 => tier: BurnInTier,
        /// By the agent's clock. It identifies the proof among those of one GPU.
        2 => passed_at: Timestamp,
        /// By the clock of the leader that recorded it.
        3 => at: Timestamp,
        /// The revision at which it was recorded.
        4 => number: Revision,
    }
}

specs::enumeration! {
    /// The budget that a burn-in counts against.
    pub enum PermitKind {
        /// The budget for GPUs that could otherwise run jobs.
        1 => Retest = "retest",
        /// The budget for all other GPUs.
        2 => Admission = "admission",
    }
}

impl Node {
    /// True if the planner may place any job here.
    #[must_use]
    pub fn is_usable(&self) -> bool {
        self.is_permanent() && self.is_ready()
    }

    /// True if the node is part of the site's own capacity.
    #[must_use]
    pub fn is_permanent(&self) -> bool {
        !self.is_engine && !self.is_temporary()
    }

    /// True if an engine has provided the node for one attempt.
    #[must_use]
    pub fn is_temporary(&self) -> bool {
        self.request.is_some()
    }

    /// True if the node reports and is in service.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.incarnation != Incarnation(0)
            && self.suspicion.is_none()
            && !self.draining
            && self.why_unsound().is_none()
    }

    /// True if the node is out of service for a fault of its network.
    #[must_use]
    pub fn is_withdrawn(&self) -> bool {
        self.withdrawal().is_some()
    }

    pub fn withdrawal(&self) -> Option<&NetworkFault> {
        self.network_fault.as_deref().filter(|fault| fault.is_withdrawn)
    }

    pub fn failed_check(&self) -> Option<&FailedCheck> {
        self.network_fault.as_ref()?.check.as_ref()
    }

    /// The fault for which the node takes no new jobs.
    pub fn why_unsound(&self) -> Option<&str> {
        let trouble = self.trouble.as_ref().map(|trouble| trouble.why.as_str());
        trouble.or_else(|| self.withdrawal().map(NetworkFault::why))
    }

    /// True if the node's GPUs may be granted, and a new guest may start here.
    #[must_use]
    pub fn takes_guests(&self) -> bool {
        self.is_ready() && !self.bars_guests()
    }

    /// True if the node's GPUs are offered to all peers.
    #[must_use]
    pub fn is_offered(&self) -> bool {
        self.is_permanent() && self.takes_guests()
    }

    /// True if the site's policy allows no new guests here.
    #[must_use]
    pub fn bars_guests(&self) -> bool {
        self.guests_barred_in.is_some()
    }

    /// GPUs that are healthy and neither leased nor granted; none while a lease has exclusive use
    /// of the node.
    pub fn free(&self) -> impl Iterator<Item = &Gpu> {
        self.gpus.iter().filter(|gpu| gpu.is_free() && self.alone.is_none())
    }
}

impl Gpu {
    /// True if it is healthy, and neither leased, shared nor granted.
    #[must_use]
    pub fn is_free(&self) -> bool {
        let is_taken = self.lease.is_some() || self.grant.is_some() || !self.shares.is_empty();
        !is_taken && self.is_fit()
    }

    /// True if it is leased, wholly or in part.
    #[must_use]
    pub fn is_leased(&self) -> bool {
        self.lease.is_some() || !self.shares.is_empty()
    }

    /// Thousandths that are free to be shared.
    pub fn milli_left(&self) -> u32 {
        if self.lease.is_some() || self.grant.is_some() || !self.is_fit() {
            return 0;
        }
        let taken = self.shares.iter().fold(0u32, |sum, share| sum.saturating_add(share.milli));
        GPU_MILLI.saturating_sub(taken)
    }
}
