//! The record of a lease: one attempt's allocations on the nodes of this site.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use specs::id::{AccountId, Epoch, GpuIndex, Incarnation, JobId, LeaseId, NodeId, SiteId};
use specs::isolation::network::LeaseNetwork;
use specs::job::user_signal::SignalOrder;
use specs::unit::{Millis, Timestamp};
#[cfg(doc)]
use specs::version::ClusterVersion;
use specs::wire::agent::{AttemptPhase, Ending, Outcome};
use specs::wire::image::{RegistryCredential, ResolvedImage};
use specs::wire::parts::StartFiles;

use super::lease_spec::LeaseSpec;
use super::lending::GuestTerms;

/// Maximum number of lapsed leases retained for late results; the oldest are dropped first.
pub(crate) const LAPSED_MAX: usize = 65_536;

specs::message! {
    /// The right to run one attempt on named GPUs of nodes. It exists until all parts have ended.
    pub struct Lease {
        1 => id: LeaseId,
        /// This site, or the peer whose guest it runs.
        2 => home: SiteId,
        3 => job: JobId,
        4 => epoch: Epoch,
        5 => spec: LeaseSpec,
        6 => array_index: u32,
        7 => parts: Vec<NodeAllocation>,
        8 => stop: Option<StopReason>,
        /// The first exit that was not a success.
        9 => verdict: Option<Outcome>,
        /// The first of the ports that no other lease on its nodes has. Zero below
        /// [`ClusterVersion::FEATURES`].
        10 => first_port: u32,
        /// The addresses of its nodes by rank, as [`specs::job::host_list::fold`] writes them. Empty for
        /// one node without `startsOn: first`, and below [`ClusterVersion::FEATURES`].
        11 => hosts: Vec<String>,
        /// The Unix user id of its job's account. Zero if no id was available, and below
        /// [`ClusterVersion::ISOLATION`].
        100 => pool_uid: u32,
        /// Present if its network is separate. Absent below [`ClusterVersion::TENANT_SEPARATION`].
        400 => network: Option<Arc<LeaseNetwork>>,
        /// The image that its first node to report has resolved. Absent below
        /// [`ClusterVersion::IMAGES`], like the next field.
        110 => image: Option<Box<ResolvedImage>>,
        /// The login that a guest's home has shared, with the password sealed.
        111 => credential: Option<Box<RegistryCredential>>,
        /// Present for a guest that has a notice. Absent below [`ClusterVersion::RECALLS`].
        120 => terms: Option<Box<GuestTerms>>,
        /// Present for a job with files.
        130 => files: Option<Box<StartFiles>>,
        /// Absent below [`ClusterVersion::REPAIRS`].
        210 => events: Option<Box<LeaseEvents>>,
        /// Its job's account, if the job uses its nodes' networks. Absent below
        /// [`ClusterVersion::TENANT_SEPARATION`].
        410 => network_account: Option<AccountId>,
        /// The sealed values that all its nodes get. Empty once they have started.
        420 => secrets: Vec<specs::wire::secret::AttemptSecret>,
        /// Absent outside NVLink clusters, and below [`ClusterVersion::V35`].
        2000 => imex_channel: Option<Box<ImexChannel>>,
    }

    /// The channel through which the processes of a lease share GPU memory among nodes.
    pub struct ImexChannel {
        1 => number: u32,
        /// The NVLink clusters of the lease's nodes. Invariant: no other lease has the number in one.
        2 => clusters: Vec<String>,
    }

    /// The rare events during an attempt. Most of them decide how its end counts.
    #[derive(Default)]
    pub struct LeaseEvents {
        1 => gpu_fault: Option<FaultyGpu>,
        2 => stall: Option<Stall>,
        /// Its first checkpoint, or the last one that a lost node has reported. Zero for none.
        3 => saved_at: Timestamp,
        /// The latest signal of each kind, the oldest first. Empty below
        /// [`ClusterVersion::SLURM_COMMANDS`].
        700 => signals: Vec<SignalOrder>,
    }

    /// The first GPU of a lease that had a hardware fault.
    pub struct FaultyGpu {
        1 => node: NodeId,
        2 => index: GpuIndex,
        3 => why: String,
    }

    /// The record that a lease was stopped for lack of progress.
    #[derive(Copy)]
    pub struct Stall {
        1 => limit: Millis,
        2 => had_checkpoint: bool,
    }

    /// The part of a lease that one node runs.
    pub struct NodeAllocation {
        1 => node: NodeId,
        2 => incarnation: Incarnation,
        3 => gpus: Vec<GpuIndex>,
        4 => phase: AttemptPhase,
        5 => outcome: Option<Outcome>,
        6 => started_at: Timestamp,
        7 => ended_at: Timestamp,
        /// Thousandths of its GPU; zero for all of its GPUs.
        8 => milli: u32,
        /// The node has the lease's image.
        9 => has_image: bool,
    }
}

specs::enumeration! {
    /// Why an attempt is to be stopped.
    pub enum StopReason {
        /// The tenant cancelled the job.
        1 => Cancel = "cancel",
        /// Another part of the gang ended without success.
        2 => Gang = "gang",
        /// The job's home has revoked the loan.
        3 => Revoked = "revoked",
        /// An earlier attempt turned out to have finished.
        4 => Superseded = "superseded",
        /// One of its GPUs is faulty.
        5 => Unsound = "unsound",
        /// Another job has preempted it, or its home has called it back. Never below
        /// [`ClusterVersion::PREEMPTION`].
        6 => Preempted = "preempted",
        /// Its node is drained, and the drain deadline has passed. Never below
        /// [`ClusterVersion::ENDINGS`], like the next variant.
        7 => Drained = "drained",
        /// A reservation of its node for another account has begun.
        8 => Reserved = "reserved",
        /// A node of the gang is leaving the site, and its agent ends the attempts there.
        9 => Left = "left",
        /// The tasks of its first node have ended, and the job ends with them. Never below
        /// [`ClusterVersion::FEATURES`].
        10 => FirstEnded = "first-ended",
        /// Its host has recalled the guest. Never below [`ClusterVersion::RECALLS`].
        11 => Recalled = "recalled",
        /// It has made no progress. Never below [`ClusterVersion::REPAIRS`], like the next variant.
        12 => Stalled = "stalled",
        /// A user has restarted the job.
        13 => Restart = "restart",
        /// It has not started, or has stalled, and one of its nodes is withdrawn for its network.
        /// Never below [`ClusterVersion::ELASTIC`].
        1160 => Network = "network",
        /// Its site has corrected its country to one that the job forbids. Never below
        /// [`ClusterVersion::V35`].
        2000 => Residency = "residency",
    }
}

impl Lease {
    /// Its keys in the index of IMEX channels.
    pub(crate) fn channel_keys(&self) -> impl Iterator<Item = (String, u32, LeaseId)> {
        let channel = self.imex_channel.iter();
        channel.flat_map(|it| it.clusters.iter().map(|name| (name.clone(), it.number, self.id)))
    }

    #[must_use]
    pub fn part(&self, node: &NodeId) -> Option<&NodeAllocation> {
        self.parts.iter().find(|part| &part.node == node)
    }

    pub fn gpu_fault(&self) -> Option<&FaultyGpu> {
        self.events.as_ref()?.gpu_fault.as_ref()
    }

    pub fn stall(&self) -> Option<Stall> {
        self.events.as_ref()?.stall
    }

    /// See `LeaseEvents::saved_at`.
    pub fn saved_at(&self) -> Timestamp {
        self.events.as_ref().map_or(Timestamp::ZERO, |events| events.saved_at)
    }

    pub fn signals(&self) -> &[SignalOrder] {
        self.events.as_ref().map_or(&[], |events| &events.signals)
    }

    /// True for the node with rank 0.
    pub fn is_first(&self, node: &NodeId) -> bool {
        self.parts.first().is_some_and(|part| &part.node == node)
    }

    /// When its last node started; none before the first did.
    pub fn started_at(&self) -> Option<Timestamp> {
        self.parts.iter().map(|part| part.started_at).max().filter(|at| *at != Timestamp(0))
    }

    /// True while a node lacks the job's image.
    pub fn is_pulling(&self) -> bool {
        self.spec.container.is_some() && self.parts.iter().any(|part| !part.has_image)
    }

    pub(crate) fn part_mut(&mut self, node: &NodeId) -> Option<&mut NodeAllocation> {
        self.parts.iter_mut().find(|part| &part.node == node)
    }
}

impl NodeAllocation {
    /// True if the part may have ended by that time on another node's clock.
    pub fn had_ended_by(&self, at: Timestamp) -> bool {
        const CLOCK_SKEW_MAX: Millis = Millis(2_000);
        self.ended_at.0 <= at.0.saturating_add(CLOCK_SKEW_MAX.0)
    }

    /// True if the part ended with an unknown result.
    pub fn is_lost(&self) -> bool {
        self.outcome.as_ref().is_some_and(|it| it.ending == Ending::Lost)
    }
}
