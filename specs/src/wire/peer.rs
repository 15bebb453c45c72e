//! Messages between a home and a host: the agent protocol, applied to sites. The host's leader
//! sends a [`PeerReport`]. The home's leader responds with [`PeerOrders`], read from a state that
//! is newer than the report's arrival. Two peers run the protocol in both directions.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use super::engine::{DemandedAttempt, GuestObstacle, GuestRequest};
use super::parts::{PeerFiles, SnapshotOrder, StartFiles};
use super::prefetch::{InputKey, PrefetchOrder};
use crate::codec::{Blob, DecodeError, Field, Reader, Value, Wire, put_present};
use crate::gpu::SignedProof;
use crate::id::{
    AccountId, Country, DataName, Epoch, GpuClass, GpuIndex, GrantId, HeartbeatSeq, JobId, NodeId,
    Revision, SiteId,
};
use crate::job::NodeRequirements;
use crate::job::elastic::ElasticSize;
use crate::job::packed::PackedSpec;
use crate::job::platform::Platform;
use crate::signals::{ClassForecast, SiteCosts};
use crate::site::{Notice, PeeringStage};
use crate::unit::{GpuCount, Millis, Timestamp};
use crate::usage::{BatchReceipt, HostUsage, LoanBilling};
use crate::wire::agent::{DesiredState, JobEndpoint, LogStream, NodeFacts, Outcome};
use crate::wire::failure::AttemptCondition;
use crate::wire::image::{PullProgress, RegistryCredential, ResolvedImage};

crate::enumeration! {
    /// The phase of a guest at its host.
    pub enum GuestPhase {
        /// A lease exists; not all nodes have started.
        1 => Admitted = "admitted",
        2 => Running = "running",
        3 => Ended = "ended",
    }
}

/// Most proofs in one request or response.
pub const PROOFS_SHOWN_MAX: usize = 128;

/// Most attempts that one [`Demand`] names.
pub const DEMANDED_ATTEMPTS_MAX: usize = 256;

/// Most padding in a probe or its response.
pub const PROBE_BYTES_MAX: usize = 1 << 20;

/// Most attributes that a site reports for its nodes of one class.
pub const REPORTED_ATTRIBUTES_MAX: usize = 256;
/// Most platforms that a site reports for its nodes of one class.
pub const REPORTED_PLATFORMS_MAX: usize = 64;
/// Most entries of [`OfferDetail::nodes`].
pub const OFFERED_SHAPES_MAX: usize = 256;

crate::message! {
    /// A GPU of a slot, and which proof its host has of it.
    #[derive(Copy, PartialOrd, Ord)]
    pub struct SlotGpu {
        1 => index: GpuIndex,
        /// Another proof of the GPU has another number; zero without one.
        2 => proof: Revision,
    }

    /// Identifies one proof of one GPU of a host.
    #[derive(PartialOrd, Ord)]
    pub struct ProofKey {
        1 => node: NodeId,
        2 => index: GpuIndex,
        3 => number: Revision,
    }

    /// A proof as a host shows it to a home.
    pub struct ShownProof {
        1 => key: ProofKey,
        /// The age of the proof, measured by the host after it received the request.
        2 => age: Millis,
        3 => proof: SignedProof,
    }

    /// GPUs of one node within a grant.
    #[derive(PartialOrd, Ord)]
    pub struct Slot {
        1 => node: NodeId,
        2 => class: GpuClass,
        /// How many may be used; zero while the node is suspected or drained.
        3 => gpus: GpuCount,
        /// The topology and attributes of the node, without CPU and memory. Absent from a host that
        /// does not lend to jobs with such requirements, and in the replicated state below
        /// `ClusterVersion::SITES`.
        4 => facts: Option<Box<NodeFacts>>,
        /// CPU of their node that comes with those GPUs, for all guests of the home there. Zero
        /// from a host below `ClusterVersion::DEMANDS`, and in agreed state below it, as are the
        /// next two.
        10 => cpu_milli: u32,
        11 => memory_mib: u32,
        /// All GPUs of the node, of any class and allocation.
        12 => node_gpus: GpuCount,
        /// The GPUs that may be used, in order: as many as `gpus`. None from a host below
        /// `ClusterVersion::PEER_PROOFS`, and in agreed state below it.
        20 => which: Vec<SlotGpu>,
        /// The notice for guests that start there now. None if the host recalls none of them, and
        /// below `ClusterVersion::RECALLS`.
        30 => notice: Option<Millis>,
        /// Only one account at a time may use the node's network. False below
        /// `ClusterVersion::TENANT_SEPARATION`, as is the next field.
        410 => separates_networks: bool,
        /// The node's network is closed to all accounts of the home, because another one uses it.
        /// Without `separates_networks`, it is closed only to gangs with fixed ports.
        411 => is_network_taken: bool,
        /// The longest stay of a guest that starts there now, if a reservation limits it. None below
        /// `ClusterVersion::V35`.
        2000 => stay_max: Option<Millis>,
    }

    /// GPUs of one node that a loan draws on a grant.
    pub struct LoanSlot {
        1 => grant: GrantId,
        2 => node: NodeId,
        3 => class: GpuClass,
        4 => gpus: GpuCount,
        /// The GPU indexes, in order. Empty if the host does not report indexes, in which case it
        /// chooses.
        10 => which: Vec<GpuIndex>,
    }

    /// A grant as its host sees it.
    pub struct GrantReport {
        1 => grant: GrantId,
        2 => slots: Vec<Slot>,
        /// The host has recalled the grant. The home draws no more loans on it.
        3 => recalled: bool,
    }

    /// A guest as its host sees it.
    pub struct GuestReport {
        1 => job: JobId,
        2 => epoch: Epoch,
        3 => phase: GuestPhase,
        /// Present if and only if the phase is ended.
        4 => outcome: Option<Outcome>,
        5 => started_at: Timestamp,
        6 => ended_at: Timestamp,
        7 => nodes: Vec<NodeId>,
        /// Absent of a guest that has ended, and from a host below `ClusterVersion::FEATURES`.
        10 => endpoint: Option<JobEndpoint>,
        /// Present once a node of the guest has resolved its image.
        11 => image: Option<ResolvedImage>,
        /// Present while its nodes pull. It does not enter the home's log.
        12 => pull: Option<PullProgress>,
        /// The host has recalled it. It may still be running.
        13 => is_recalled: bool,
        /// Each of its nodes gives it the work folder of every isolated attempt.
        14 => has_fixed_work_folder: bool,
        /// The outcome's cause is `gpu`. It is sent as `node`, which a home of any version retries.
        210 => has_gpu_fault: bool,
        /// Absent if there is nothing to report. It does not enter the home's log.
        211 => condition: Option<Box<AttemptCondition>>,
        /// The last checkpoint of an elastic guest that runs. It does not enter the home's log.
        1120 => saved_at: Option<Timestamp>,
    }

    /// How much of a class a site has.
    pub struct ClassCapacity {
        1 => class: GpuClass,
        /// On available nodes.
        2 => total: GpuCount,
        /// Neither leased nor granted.
        3 => free: GpuCount,
        /// Granted to peers.
        4 => granted: GpuCount,
        /// The most GPUs of any one node.
        5 => node_gpus_max: GpuCount,
        /// Nodes that have `node_gpus_max`.
        6 => nodes: u32,
        /// The most CPU and memory that a GPU carries when it is granted. Zero where none does, and
        /// from a host below `ClusterVersion::DEMANDS`.
        10 => gpu_cpu_milli: u32,
        11 => gpu_memory_mib: u32,
        /// How many of `total` have a proof that can be shown. Zero from a host below
        /// `ClusterVersion::PEER_PROOFS`.
        20 => proven: GpuCount,
        /// The CPU and memory of the nodes that have GPUs of the class, and the unallocated part. A
        /// node with several classes counts for each. Zero from earlier releases, as are the next
        /// two.
        30 => cpu_milli: u64,
        31 => cpu_milli_free: u64,
        32 => memory_mib: u64,
        33 => memory_mib_free: u64,
        /// The most of any one node.
        34 => node_cpu_milli_max: u32,
        35 => node_memory_mib_max: u32,
        /// Attributes of its nodes, each `name=value` once and in order; at most
        /// [`REPORTED_ATTRIBUTES_MAX`].
        36 => attributes: Vec<String>,
        /// The list of attributes is complete. False from earlier releases, and if there are too
        /// many.
        37 => reports_attributes: bool,
        /// In a report: the notice for guests of its recipient, as in [`Slot::notice`].
        40 => notice: Option<Millis>,
        /// The platforms of its nodes, each once and in order. Empty from earlier releases, and if
        /// there are more than [`REPORTED_PLATFORMS_MAX`].
        2000 => platforms: Vec<Platform>,
    }

    /// The parts of a [`PeerReport`] that name classes, with sized classes (`a100-80gb`) in place of models (`a100`).
    pub struct SizedClasses {
        1 => capacity: Vec<ClassCapacity>,
        2 => outlook: Vec<ClassForecast>,
        /// The class of each slot of each grant, in the order of the report.
        3 => slots: Vec<GpuClass>,
    }

    /// The complete state that a host reports to a home.
    pub struct PeerReport {
        1 => host: SiteId,
        /// Revision of the host's state that this was read from.
        2 => revision: Revision,
        3 => question: HeartbeatSeq,
        /// The home's revision of the orders last applied, as recorded in the host's log.
        4 => obeyed: Revision,
        /// The report whose orders this leader last received; zero before the first.
        5 => answered: HeartbeatSeq,
        6 => guests: Vec<GuestReport>,
        7 => grants: Vec<GrantReport>,
        8 => capacity: Vec<ClassCapacity>,
        9 => country: Country,
        /// The costs of running at the host; absent if none are configured, and from earlier
        /// releases.
        20 => signals: Option<SiteCosts>,
        /// The public data sets that the host stores.
        21 => data: Vec<DataName>,
        /// Its forecasts for each class.
        22 => outlook: Vec<ClassForecast>,
        /// The host reports the GPU indexes of its grants, and sends their proofs on request.
        30 => shows: bool,
        /// The proofs that the home requested; at most [`PROOFS_SHOWN_MAX`].
        31 => proofs: Vec<ShownProof>,
        /// It reads [`Loans`] that share their specs.
        40 => reads_shared: bool,
        /// It obeys [`LoanOrder::time_limit`].
        41 => supports_limits: bool,
        /// The addresses of the host's controllers, `host:port`. Empty from earlier releases.
        50 => addresses: Vec<String>,
        /// Absent if the host has no sized class, and from a host below `ClusterVersion::WORKFLOWS`.
        70 => sized: Option<SizedClasses>,
        /// The host has `ClusterVersion::IMAGES`.
        80 => runs_images: bool,
        /// None from a host below `ClusterVersion::RECALLS`.
        90 => stage: Option<PeeringStage>,
        /// None from a host below `ClusterVersion::FILES`.
        100 => files: Option<PeerFiles>,
        /// Digests of the names of the other data sets that it stores. A home recognises those that
        /// it has registered too.
        110 => private_data: Vec<u128>,
        111 => lending_pauses: Vec<LendingPause>,
        /// What the host's engines could request. Only a home with `ClusterVersion::ENGINES` uses it.
        120 => engine_capacity: Vec<ClassCapacity>,
        121 => requests: Vec<GuestRequest>,
        122 => obstacles: Vec<GuestObstacle>,
        /// The classes of which the lend rules give this home nothing.
        123 => unlent_classes: Vec<GpuClass>,
        /// None from a host below `ClusterVersion::SESSIONS`.
        130 => allows_sessions: Option<bool>,
        /// None from a host below `ClusterVersion::USAGE`.
        140 => usage: Option<HostUsage>,
        /// The guests that have a silent node, or are being stopped after a failure or to shrink.
        230 => failing: Vec<JobId>,
        /// It obeys [`LoanOrder::signals`].
        700 => supports_signals: bool,
        /// One for each class of its own nodes. Only these classes take an elastic gang below its
        /// full size. Empty from a host below `ClusterVersion::ELASTIC`.
        1120 => offers: Vec<LendOffer>,
        /// Present from a change of the home's key until the host has obeyed the current one.
        1440 => former: Option<super::rotation::FormerRevisions>,
        /// The host has `ClusterVersion::V35`. It follows the countries of its peers, and closes the
        /// last month of a peering.
        2000 => follows_countries: bool,
    }

    /// The GPUs of a class that a home could use. An offer reserves nothing.
    pub struct LendOffer {
        1 => class: GpuClass,
        /// Granted to the home, and without a guest.
        2 => idle: GpuCount,
        /// The free GPUs that the host would grant in addition.
        3 => lendable: GpuCount,
        /// None from earlier releases. Their `lendable` counts only the lend rules.
        2000 => detail: Option<OfferDetail>,
    }

    /// An offer by nodes, after lend rules, reservations, the host's own queue and other homes' shares.
    pub struct OfferDetail {
        /// The most GPUs that the lend rules ever give this home.
        1 => limit: GpuCount,
        /// `LendOffer::lendable` once the host has reclaimed what other homes leave idle.
        2 => lendable_soon: GpuCount,
        /// At most [`OFFERED_SHAPES_MAX`].
        3 => nodes: Vec<OfferedNodes>,
        /// The free GPUs that accumulate for the home's first gang. They are not among those offered.
        4 => saved: GpuCount,
    }

    /// Nodes that offer a home the same.
    #[derive(Copy)]
    pub struct OfferedNodes {
        1 => nodes: u32,
        /// The GPUs of each that are free, or granted to the home and idle.
        2 => gpus: GpuCount,
        /// The same, with those that other homes leave idle.
        3 => gpus_soon: GpuCount,
        /// As in [`Slot::stay_max`].
        4 => stay_max: Option<Millis>,
    }

    /// GPUs that a host does not lend for a while after a recall.
    pub struct LendingPause {
        1 => class: GpuClass,
        2 => gpus: GpuCount,
        3 => remaining: Millis,
    }

    /// The part of a job that a host needs to admit a guest.
    pub struct LoanBody {
        /// Node by node in the order of the gang's ranks; a node may stand in several slots.
        1 => slots: Vec<LoanSlot>,
        2 => spec: PackedSpec,
        3 => array_index: u32,
        /// The submitter, at the home.
        4 => submitter: String,
        /// Distinguishes the job's account from removed accounts of the same name. Zero for an
        /// account that existed below `ClusterVersion::ISOLATION`, and from a home below it.
        100 => account_generation: Revision,
        /// The login for the registry of the job's image, if the account shares it with this host.
        101 => credential: Option<RegistryCredential>,
        /// The notice that the loan was drawn under. None from a home below
        /// `ClusterVersion::RECALLS`.
        110 => notice: Option<Notice>,
        /// Present for a job with files.
        120 => files: Option<Box<StartFiles>>,
        /// Present if both sites had `ClusterVersion::USAGE` when the attempt was placed.
        130 => billing: Option<LoanBilling>,
        /// The values for `spec.secrets`. The host refuses the loan if one is missing.
        420 => secrets: Vec<super::secret::AttemptSecret>,
        /// The host's usage records have this number in place of the job's names.
        1590 => alias: Option<u32>,
    }

    /// The order for one loan.
    pub struct LoanOrder {
        1 => job: JobId,
        2 => epoch: Epoch,
        3 => want: DesiredState,
        /// Omitted if the host has reported this attempt, if the loan is to be stopped, or if the
        /// response is full. In the last case a later response includes it.
        4 => body: Option<LoanBody>,
        /// How long it may run, counted from its start, if that was changed since it was lent; zero for
        /// no limit.
        20 => time_limit: Option<Millis>,
        /// The loan is to be stopped because a user restarts the job, so another loan follows.
        220 => is_restart: bool,
        /// The latest signal of each kind that users have sent, the oldest first.
        700 => signals: Vec<crate::job::user_signal::SignalOrder>,
    }

    /// Capacity that a home would use if it were granted.
    pub struct Demand {
        1 => class: Option<GpuClass>,
        2 => nodes: u32,
        3 => gpus_per_node: GpuCount,
        /// How many such gangs.
        4 => count: u32,
        /// Their requirements for nodes beyond GPUs. Absent if that is nothing.
        5 => needs: Option<Box<NodeRequirements>>,
        /// The first of these gangs, for which the host may ask its engines. Empty for a host without
        /// engines, and from a home below `ClusterVersion::ENGINES`.
        6 => attempts: Vec<DemandedAttempt>,
        /// Present if the demand is for the nodes of one gang, one by one. A host that ignores this
        /// covers all but the failed ones with idle GPUs, and so grants replacements too.
        230 => repair: Option<Box<RepairDemand>>,
        /// The home obeys [`Slot::separates_networks`], and sets the next field. False below
        /// `ClusterVersion::TENANT_SEPARATION`.
        410 => knows_networks: bool,
        /// The account of the jobs, if they use their nodes' networks.
        411 => network_account: Option<AccountId>,
        /// The jobs are gangs with fixed ports, so no two of them share a node.
        830 => has_fixed_ports: bool,
        /// The largest input of each of the first gangs with large inputs. The host prefers nodes
        /// that have it.
        940 => inputs: Vec<InputKey>,
        /// Present if fewer nodes are of use too. It is sent only for a class with a [`LendOffer`].
        1120 => elastic: Option<Box<ElasticDemand>>,
        /// The jobs' `JobSpec::longest_stay`. It is sent only to a host that limits stays.
        2000 => stay: Option<Millis>,
    }

    /// The host grants the GPUs for the largest of these sizes that it can complete, or none.
    pub struct ElasticDemand {
        /// For a gang that runs, `min` is the first size that is worth a restart, and may be `max`.
        1 => sizes: ElasticSize,
        /// The nodes on which the gang runs, by rank. Empty if it waits.
        2 => running: Vec<NodeId>,
    }

    /// The nodes of a gang that is being repaired.
    pub struct RepairDemand {
        /// By rank.
        1 => nodes: Vec<NodeId>,
        /// The ranks whose nodes are not available, in ascending order.
        2 => missing: Vec<u32>,
        /// The nodes that must not replace them. A host of an earlier release ignores this.
        2000 => avoided: Vec<NodeId>,
    }

    /// The complete desired state of a home's loans at a host. A loan that is not listed must not
    /// run, and the host may delete it if its report listed it as ended.
    pub struct PeerOrders {
        1 => home: SiteId,
        2 => question: HeartbeatSeq,
        /// Revision of the home's state that this was read from.
        3 => revision: Revision,
        4 => loan_term: Millis,
        5 => loans: Loans,
        /// Grants that the home has no more use for.
        6 => returned: Vec<GrantId>,
        7 => demand: Vec<Demand>,
        /// The host is suspected. The orders only acknowledge the report: they renew and change
        /// nothing.
        8 => hold: bool,
        /// Proofs of granted GPUs that the home has not seen; at most [`PROOFS_SHOWN_MAX`].
        20 => show: Vec<ProofKey>,
        /// Where the home's controllers are reached, as in [`PeerReport::addresses`].
        50 => addresses: Vec<String>,
        60 => snapshots: Vec<SnapshotOrder>,
        /// The answer to the report's batch of usage records.
        70 => receipt: Option<BatchReceipt>,
        940 => prefetch: Vec<PrefetchOrder>,
    }

    /// Prompts a host to report immediately.
    pub struct PeerWakeup {
        /// The remaining recovery time of a restored site, which sends this instead of its reports.
        1 => recovers_for: Option<Millis>,
    }

    /// Measures the link between two sites.
    pub struct PeerProbe {
        /// Padding of the request.
        1 => load: Blob,
        /// The requested padding of the response, in bytes; at most [`PROBE_BYTES_MAX`].
        2 => answer_bytes: u32,
        /// Requests new connections to the caller's addresses, and their results.
        3 => dial: bool,
    }

    pub struct PeerProbed {
        /// The wall clock of the responder.
        1 => at: Timestamp,
        2 => load: Blob,
        3 => dials: Vec<DialResult>,
    }

    /// The result of a new connection to an address.
    pub struct DialResult {
        1 => address: String,
        /// Empty if it came up.
        2 => error: String,
        /// How long it took.
        3 => span: Millis,
    }

    /// Asks a host for a piece of a guest's output.
    pub struct PeerLogs {
        1 => job: JobId,
        2 => epoch: Epoch,
        /// The host's node that ran the part, as its report named it.
        3 => node: NodeId,
        4 => task: u32,
        5 => stream: LogStream,
        6 => offset: u64,
        7 => max_bytes: u32,
        8 => wait: Millis,
        /// As in [`NodeLogs`](crate::wire::agent::NodeLogs).
        9 => tail_lines: u32,
    }
}

impl Demand {
    /// True if the demand is for further nodes of a gang that runs.
    #[must_use]
    pub fn is_for_growth(&self) -> bool {
        self.elastic.as_ref().is_some_and(|elastic| !elastic.running.is_empty())
    }
}

impl RepairDemand {
    /// The node of each rank; none where it is missing.
    pub fn ranks(&self) -> impl Iterator<Item = Option<&NodeId>> {
        let ranked = self.nodes.iter().zip(0..crate::job::NODES_MAX);
        ranked.map(|(node, rank)| self.missing.binary_search(&rank).is_err().then_some(node))
    }
}

/// The loans of a message. Consecutive loans with equal specs share one encoded spec if the
/// receiver supports it, so that an array of ten thousand jobs sends one.
#[derive(Debug, Clone, Default)]
pub struct Loans {
    orders: Vec<LoanOrder>,
    /// True if equal specs are encoded once. This field is not sent.
    shares: bool,
}

impl Loans {
    #[must_use]
    pub fn new(shares: bool) -> Self {
        Self { orders: Vec::new(), shares }
    }
}

impl core::ops::Deref for Loans {
    type Target = Vec<LoanOrder>;

    fn deref(&self) -> &Vec<LoanOrder> {
        &self.orders
    }
}

impl core::ops::DerefMut for Loans {
    fn deref_mut(&mut self) -> &mut Vec<LoanOrder> {
        &mut self.orders
    }
}

impl From<Vec<LoanOrder>> for Loans {
    fn from(orders: Vec<LoanOrder>) -> Self {
        Self { orders, shares: false }
    }
}

impl PartialEq for Loans {
    fn eq(&self, other: &Self) -> bool {
        self.orders == other.orders
    }
}

impl Eq for Loans {}

impl Field for Loans {
    type Slot = Vec<LoanOrder>;

    fn put_field(&self, tag: u32, out: &mut Vec<u8>) {
        let mut last: Option<&PackedSpec> = None;
        for order in &self.orders {
            let Some(body) = &order.body else {
                put_present(order, tag, out);
                continue;
            };
            if self.shares && last.is_some_and(|last| last.is_same(&body.spec)) {
                let spec = PackedSpec::as_before();
                let slots = body.slots.clone();
                let submitter = body.submitter.clone();
                let credential = body.credential.clone();
                let files = body.files.clone();
                let secrets = body.secrets.clone();
                let body =
                    Some(LoanBody { spec, slots, submitter, credential, files, secrets, ..*body });
                put_present(
                    &LoanOrder { body, signals: order.signals.clone(), ..*order },
                    tag,
                    out,
                );
            } else {
                put_present(order, tag, out);
            }
            last = Some(&body.spec);
        }
    }

    fn fill(
        slot: &mut Vec<LoanOrder>,
        tag: u32,
        wire: Wire,
        reader: &mut Reader<'_>,
    ) -> Result<(), DecodeError> {
        if wire != LoanOrder::WIRE {
            return Err(DecodeError::WireType { tag, wire: wire.number() });
        }
        let mut order = LoanOrder::get(reader)?;
        if let Some(body) = &mut order.body {
            let last = slot.iter().rev().find_map(|order| order.body.as_ref()).map(|it| &it.spec);
            match last {
                None if body.spec.is_as_before() => return Err(DecodeError::Missing("spec")),
                // Equal specs share their memory, however they were encoded.
                Some(last) if body.spec.is_as_before() || last.is_same(&body.spec) => {
                    body.spec = last.clone();
                }
                Some(_) | None => {}
            }
        }
        slot.push(order);
        Ok(())
    }

    fn finish(slot: Vec<LoanOrder>, _name: &'static str) -> Result<Self, DecodeError> {
        Ok(slot.into())
    }
}
