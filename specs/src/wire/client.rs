//! Messages between clients and controllers. A view is the user-facing form of an object. It is
//! built from the replicated state and carries the revision of that state.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::codec::{Blob, OrDefault};
use crate::fault::Fault;
use crate::gpu::{BurnInResult, BurnInTier, GpuState, HealthLimits};
use crate::id::{
    AccountId, ControllerId, Country, DataName, Epoch, GpuClass, GpuIndex, GrantId, Incarnation,
    JobId, NodeId, RequestId, ReservationName, Revision, SiteId, TokenId,
};
use crate::job::JobSpec;
use crate::measure::{DigestMismatch, SlowMetric};
use crate::quota::{Limit, Quota};
use crate::signals::{ClassForecast, DataSet, Link, SiteCosts, Weights};
use crate::unit::{GpuCount, MicroEuro, Millis, Timestamp};
use crate::version::ClusterVersion;
use crate::wire::agent::{JobEndpoint, LogStream};
use crate::wire::listing::{JobFilter, Page, StateCount};
use crate::wire::method::Method;
pub use crate::wire::node::NodeState;
use crate::wire::node::{NodeOutage, RebootView};
use crate::wire::peer::{ClassCapacity, DialResult};

crate::enumeration! {
    /// The user-facing state of a job.
    pub enum JobState {
        1 => Queued = "queued",
        /// Placed; not all of it has started.
        2 => Starting = "starting",
        3 => Running = "running",
        /// Being stopped.
        4 => Stopping = "stopping",
        /// Its processes ended by themselves; see the exit code.
        5 => Finished = "finished",
        6 => Cancelled = "cancelled",
        /// Its last attempt was lost and no retry is left; how it ended is unknown.
        7 => Lost = "lost",
        /// No node would start it.
        8 => Refused = "refused",
    }
}

impl JobState {
    /// True for a state that a job never leaves.
    #[must_use]
    pub fn is_terminal(self) -> bool {
        match self {
            Self::Finished | Self::Cancelled | Self::Lost | Self::Refused => true,
            Self::Queued | Self::Starting | Self::Running | Self::Stopping => false,
        }
    }
}

/// Removes the deadline of a drain when used in [`NodeDrain`].
pub const NO_DEADLINE: Millis = Millis(u64::MAX);

crate::message! {
    pub struct JobSubmit {
        1 => request: RequestId,
        2 => spec: Arc<JobSpec>,
    }

    pub struct JobSubmitted {
        1 => jobs: Vec<JobId>,
        2 => revision: Revision,
        /// The request is a duplicate of an admitted one. No job was created.
        3 => repeated: bool,
        /// A warning about a probable mistake in the submission; usually empty.
        4 => remark: String,
    }

    /// One of many submissions on a lane.
    pub struct SubmitFrame {
        /// Chosen by the sender; the answer repeats it.
        1 => number: u64,
        2 => submit: JobSubmit,
    }

    /// The result of one submission. Answers come in any order.
    pub struct SubmitAnswer {
        1 => number: u64,
        /// None if there is a fault.
        2 => submitted: Option<JobSubmitted>,
        3 => fault: Option<Fault>,
    }

    /// Names jobs: a full id, a unique beginning of one (without `job_` too), or a name.
    pub struct JobSelector {
        1 => text: String,
    }

    pub struct JobCancelled {
        /// As many as fit into an answer.
        1 => jobs: Vec<JobView>,
        /// How many had ended before, and so were not cancelled.
        10 => ended_before: u32,
        /// The number of all selected jobs in each state.
        11 => states: Vec<StateCount>,
    }

    /// Changes jobs that have not ended.
    pub struct JobSet {
        /// As [`JobSelector::text`].
        1 => text: String,
        /// Counted from the start of the attempt; zero for no limit.
        2 => time_limit: Millis,
    }

    pub struct JobsSet {
        1 => jobs: Vec<JobView>,
        /// Warnings about agents and sites that cannot apply the change.
        2 => remarks: Vec<String>,
    }

    pub struct JobList {
        /// Only jobs that have not ended.
        1 => active_only: bool,
        /// At most this many, the latest; zero for as many as fit into an answer.
        2 => limit: u32,
        /// Lists the jobs in the archive instead, as they were when they left the state.
        3 => archived: bool,
        10 => page: OrDefault<Page>,
        11 => filter: OrDefault<JobFilter>,
        /// Folds consecutive queued elements of an array into one view; see [`JobView::further`].
        12 => folded: bool,
    }

    pub struct JobViews {
        1 => revision: Revision,
        2 => jobs: Vec<JobView>,
        /// More jobs match than were given.
        3 => cut: bool,
        /// Where the next page begins; empty at the end.
        10 => next: Blob,
        /// The filter of the request was applied. Controllers of older releases ignore it.
        11 => is_filtered: bool,
        /// Answer to a lookup: the number of all jobs that the text names, by state.
        12 => states: Vec<StateCount>,
        /// For a lookup that requests it: the full spec, which all listed jobs share.
        13 => spec: Option<Arc<JobSpec>>,
    }

    pub struct JobWait {
        1 => job: JobId,
        /// Answer when the job's state differs from this, or after `wait`.
        2 => state: Option<JobState>,
        3 => wait: Millis,
        /// Likewise for its epoch; zero for any.
        4 => epoch: Epoch,
    }

    pub struct AttemptView {
        1 => epoch: Epoch,
        2 => host: SiteId,
        3 => nodes: Vec<NodeId>,
        4 => started_at: Timestamp,
        5 => ended_at: Timestamp,
        /// A description of the outcome; empty while the attempt runs.
        6 => outcome: String,
        /// The job that it was stopped for, and when that was decided.
        7 => preempted_by: Option<JobId>,
        8 => preempted_at: Timestamp,
        /// The number of a [`Cause`](crate::wire::agent::Cause); zero if none is known.
        20 => cause_number: u32,
    }

    pub struct JobView {
        1 => id: JobId,
        /// Without command, environment and working directory.
        2 => spec: Arc<JobSpec>,
        3 => array_index: u32,
        4 => home: SiteId,
        /// The site of the current or last attempt.
        5 => host: Option<SiteId>,
        6 => state: JobState,
        /// The reason for the current state; may be empty.
        7 => reason: String,
        8 => epoch: Epoch,
        /// Present if and only if the job finished.
        9 => exit_code: Option<i32>,
        10 => signal: u32,
        11 => submitter: String,
        12 => submitted_at: Timestamp,
        /// Start of the last attempt; zero if there was none.
        13 => started_at: Timestamp,
        14 => finished_at: Timestamp,
        15 => nodes: Vec<NodeId>,
        16 => attempts: Vec<AttemptView>,
        17 => cancel_requested: bool,
        /// The age of this information if it comes from an unresponsive peer; otherwise zero.
        18 => remote_age: Millis,
        /// It is in the site's archive.
        19 => archived: bool,
        /// How often the job was preempted.
        20 => preemptions: u32,
        /// The most recent jobs that this job preempted.
        21 => preempted: Vec<JobId>,
        /// When it should have ended; absent without a deadline.
        22 => due: Option<Timestamp>,
        /// The time of the last checkpoint that the attempt reported, if the job runs at its home.
        23 => saved_at: Option<Timestamp>,
        /// Why it ended, or why its last attempt did: the number of a
        /// [`Cause`](crate::wire::agent::Cause); zero if none is known.
        50 => cause_number: u32,
        /// A description of the next step; empty for a job that runs or has ended.
        51 => next: String,
        /// The number of following array elements that wait for the same reason and are not listed.
        52 => further: u32,
        /// Absent until the job is placed, and if its host does not report endpoints.
        60 => endpoint: Option<JobEndpoint>,
    }

    pub struct JobLogs {
        1 => job: JobId,
        /// Zero for the last attempt.
        2 => epoch: Epoch,
        3 => node_rank: u32,
        4 => task: u32,
        5 => stream: LogStream,
        6 => offset: u64,
        7 => max_bytes: u32,
        8 => wait: Millis,
        /// As in [`NodeLogs`](crate::wire::agent::NodeLogs).
        9 => tail_lines: u32,
    }

    /// Why a job is not running at one site.
    pub struct SiteWhy {
        1 => site: SiteId,
        /// The constraint that binds.
        2 => constraint: String,
        /// The change that would lift it.
        3 => change: String,
        /// The cost of running there; absent where it may not run.
        4 => cost: Option<SiteCost>,
    }

    /// The cost of a job at a site, as estimated by its home.
    pub struct SiteCost {
        /// The expected wait for GPUs, without the transfer of data.
        1 => wait: Millis,
        /// The expected duration of the data transfer.
        2 => bring: Millis,
        /// The part of its data that is not there.
        3 => missing_bytes: u64,
        /// The expected run time.
        4 => run: Millis,
        /// The rate of a GPU-hour, all costs included.
        5 => rate: MicroEuro,
        /// For one GPU: the cost of the run plus the cost of the delay.
        6 => total: MicroEuro,
        /// The figures that are outdated and therefore ignored.
        7 => stale: Vec<String>,
        /// It would end after its deadline.
        8 => late: bool,
        /// This site is chosen once the job may spill and the site has capacity.
        9 => best: bool,
        /// How long waiting at home is cheaper than running at this site.
        10 => patience: Millis,
    }

    /// Sets the costs of running at this site. Absent figures are unchanged.
    pub struct SetCostsRequest {
        1 => prices: Vec<SetPriceRequest>,
        /// The price of a kilowatt-hour.
        2 => energy: Option<MicroEuro>,
        /// In thousandths.
        3 => pue: Option<u64>,
        /// Grams for a kilowatt-hour.
        4 => carbon: Option<u64>,
        /// Millilitres for a kilowatt-hour.
        5 => water: Option<u64>,
        /// Clears all figures before the others are set.
        6 => clear: bool,
    }

    /// The price of a GPU-hour.
    pub struct SetPriceRequest {
        /// None for every class without a price of its own.
        1 => class: Option<GpuClass>,
        2 => price: MicroEuro,
    }

    /// Sets how this site weighs the costs of sites.
    pub struct SetWeightsRequest {
        1 => weights: Weights,
    }

    /// Creates or updates a data set.
    pub struct SetDataSetRequest {
        1 => name: DataName,
        2 => set: DataSet,
    }

    /// Removes a data set and its residency rules.
    pub struct RemoveDataSetRequest {
        1 => name: DataName,
    }

    /// Sets the bandwidth of the link to a peer.
    pub struct SetLinkRequest {
        1 => peer: SiteId,
        /// None if the bandwidth is unknown.
        2 => link: Option<Link>,
    }

    pub struct DataView {
        1 => name: DataName,
        /// This site's record of it; absent for a peer's.
        2 => set: Option<DataSet>,
    }

    pub struct JobWhy {
        1 => job: JobView,
        2 => sites: Vec<SiteWhy>,
        /// The reasons that apply before any site is considered, and the position in the queue.
        3 => queue: Vec<QueueWhy>,
    }

    /// A reason why a job waits in the queue.
    pub struct QueueWhy {
        1 => constraint: String,
        /// The change that would lift it; may be empty.
        2 => change: String,
    }

    /// Sets the limit of one class for an account, and creates the account if necessary.
    pub struct SetQuotaRequest {
        1 => account: AccountId,
        /// Replaces the limit of the same class; none leaves the limits unchanged.
        2 => limit: Option<Limit>,
        /// Zero leaves it as it is.
        3 => weight: u32,
        /// Highest priority of its jobs; none leaves it as it is.
        10 => priority_max: Option<u32>,
        /// Priority of its jobs that name none; none leaves it as it is.
        11 => priority_default: Option<u32>,
    }

    /// Answers [`SetQuotaRequest`]. Empty from controllers of earlier releases.
    pub struct QuotaChanged {
        /// Warnings about probable mistakes, such as a class that no node has.
        1 => remarks: Vec<String>,
        /// The controller supports account priorities and has applied the requested ones.
        2 => knows_priorities: bool,
    }

    /// Removes all limits of an account.
    pub struct RemoveQuotaRequest {
        1 => account: AccountId,
    }

    /// GPUs of a class.
    pub struct ClassCount {
        1 => class: GpuClass,
        2 => gpus: GpuCount,
    }

    pub struct QuotaView {
        1 => account: AccountId,
        /// None for an account that has usage but no quota.
        2 => quota: Option<Quota>,
        /// GPUs in use by the account and its sub-accounts, here and at peers.
        3 => used: Vec<ClassCount>,
        /// Recent usage in GPUs, as an average that gives recent usage more weight.
        4 => lately: Vec<ClassCount>,
    }

    pub struct QuotaViews {
        1 => revision: Revision,
        2 => quotas: Vec<QuotaView>,
    }

    /// A time with a beginning and an end.
    pub struct Period {
        1 => start: Timestamp,
        2 => end: Timestamp,
    }

    /// Reserves GPUs, or nodes by their names, for an account.
    pub struct CreateReservationRequest {
        1 => name: ReservationName,
        2 => account: AccountId,
        /// The GPU class; none for any.
        3 => class: Option<GpuClass>,
        /// The site chooses nodes with this many GPUs in total; zero if nodes are named.
        4 => gpus: GpuCount,
        5 => nodes: Vec<NodeId>,
        6 => start: Timestamp,
        7 => end: Timestamp,
        /// Allows running jobs to continue into the reservation.
        8 => beside_jobs: bool,
        /// Evicts the jobs of other accounts when the reservation begins.
        9 => evicts: bool,
        /// Further times for which the same nodes are reserved, in order.
        10 => later: Vec<Period>,
    }

    /// Ends a reservation, or cancels one that has not begun.
    pub struct DeleteReservationRequest {
        1 => name: ReservationName,
    }

    pub struct ReservationView {
        1 => name: ReservationName,
        2 => account: AccountId,
        3 => class: Option<GpuClass>,
        /// The requested number of GPUs; zero if nodes were named.
        4 => asked: GpuCount,
        /// The number of GPUs of the class on the reserved nodes.
        5 => gpus: GpuCount,
        /// The number of these GPUs in use by the account.
        6 => used: GpuCount,
        7 => nodes: Vec<NodeId>,
        8 => start: Timestamp,
        9 => end: Timestamp,
        10 => is_on: bool,
        /// Jobs of others that still run on its nodes.
        11 => others: Vec<JobId>,
        12 => by: String,
        13 => made_at: Timestamp,
        14 => number: Revision,
        15 => evicts: bool,
        /// The number of occurrences after this one. The next field is the end of the last.
        16 => times_left: u32,
        17 => last_end: Timestamp,
    }

    pub struct ReservationViews {
        1 => revision: Revision,
        2 => reservations: Vec<ReservationView>,
    }

    pub struct NodeView {
        1 => node: NodeId,
        2 => state: NodeState,
        3 => incarnation: Incarnation,
        4 => class: Option<GpuClass>,
        5 => gpus: GpuCount,
        6 => gpus_leased: GpuCount,
        7 => gpus_granted: GpuCount,
        8 => source: String,
        9 => address: String,
        10 => version: String,
        11 => jobs: Vec<JobId>,
        /// The time since the leader received the last report; absent if it received none.
        12 => heard: Option<Millis>,
        13 => draining: bool,
        /// Reservations that it is in, begun or to come.
        40 => reservations: Vec<ReservationName>,
        /// Why the node accepts no new jobs; empty for a healthy node. Its state is then
        /// `draining`, because earlier releases have no other state for this.
        50 => unsound: String,
        /// Why the agent and this site reject each other; usually empty.
        70 => trouble: String,
        /// The operator and the reason of the drain; empty for a node in service.
        71 => drained: String,
        /// When the remaining jobs are evicted; zero for never.
        72 => evicts_at: Timestamp,
        /// The agent has announced a restart.
        73 => restarts: bool,
        /// Absent for a node in service, and from an earlier release.
        74 => outage: Option<NodeOutage>,
        75 => reboot: Option<RebootView>,
        /// When its last requested reboot was completed; zero if none was.
        76 => rebooted_at: Timestamp,
        /// The CPU that the agent reports, and the part that is neither allocated nor granted. Zero
        /// if the agent reports none.
        60 => cpu_milli: u32,
        61 => cpu_milli_free: u32,
        62 => memory_mib: u32,
        63 => memory_mib_free: u32,
    }

    pub struct NodeViews {
        1 => revision: Revision,
        2 => nodes: Vec<NodeView>,
        /// Where the next page begins; empty at the end.
        10 => next: Blob,
    }

    pub struct NodeDrain {
        1 => node: NodeId,
        /// False ends the drain.
        2 => drain: bool,
        /// The reason, which `node show` displays.
        3 => why: String,
        /// The remaining jobs are evicted after this time. None leaves the deadline unchanged, and
        /// [`NO_DEADLINE`] removes it.
        4 => deadline: Option<Millis>,
    }

    /// Removes a node from the site.
    pub struct NodeRemove {
        1 => node: NodeId,
        /// Asserts that the machine and its jobs are permanently gone.
        2 => force: bool,
    }

    /// Asserts that the machine of an unresponsive node is off, so that its attempts have ended.
    pub struct NodeFence {
        1 => node: NodeId,
        /// The incarnation to fence. A later one may already run on the node.
        2 => incarnation: Incarnation,
    }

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

    pub struct NodeEnroll {
        1 => node: NodeId,
        2 => ttl: Millis,
    }

    /// Requests a token that enrols many nodes.
    pub struct NodesEnroll {
        /// A pattern in the syntax of [`crate::node_names::NodeNames`].
        1 => names: String,
        /// How many at most; zero for as many as there are names.
        2 => nodes_max: u32,
        3 => ttl: Millis,
    }

    /// A token with which nodes may still enrol.
    pub struct TokenView {
        1 => token: TokenId,
        2 => names: String,
        3 => nodes: u32,
        4 => nodes_max: u32,
        5 => expires_at: Timestamp,
    }

    pub struct TokenViews {
        1 => revision: Revision,
        2 => tokens: Vec<TokenView>,
    }

    pub struct TokenRemove {
        1 => token: TokenId,
    }

    pub struct TokenIssued {
        /// The one-time token; a secret.
        1 => token: String,
        2 => expires_at: Timestamp,
    }

    pub struct SiteView {
        1 => site: SiteId,
        2 => country: Option<Country>,
        /// True for the site that answers.
        3 => own: bool,
        4 => connected: bool,
        5 => suspected: bool,
        /// The time since the leader's last contact with the peer; absent if there was none.
        6 => heard: Option<Millis>,
        7 => addresses: Vec<String>,
        8 => capacity: Vec<ClassCapacity>,
        /// Loans given to it.
        9 => loans_out: u32,
        /// Guests taken from it.
        10 => guests_in: u32,
        /// As far as they are known, with their ages.
        11 => signals: Option<SiteCosts>,
        /// For the own site, all known data sets. For a peer, the data sets that it stores.
        12 => data: Vec<DataView>,
        /// The link to a peer, if an operator has set it.
        13 => link: Option<Link>,
        /// Only for the own site.
        14 => weights: Option<Weights>,
        15 => outlook: Vec<ClassForecast>,
        /// Why one side rejects the other or cannot decode its messages; usually empty.
        30 => trouble: String,
        /// Only for a peer: the errors of the last connection attempts in both directions.
        40 => link_errors: Vec<LinkError>,
        /// Present while it recovers from a restore: the expected end, or zero if that is unknown.
        41 => recovers_until: Option<Timestamp>,
    }

    /// Why one direction of the link to a peer did not work.
    pub struct LinkError {
        /// True for the direction from the peer to this site.
        1 => inbound: bool,
        2 => why: String,
        /// When it was last seen.
        3 => at: Timestamp,
        /// The same direction has worked since.
        4 => is_over: bool,
        /// The controller that saw it.
        5 => controller: ControllerId,
    }

    /// Measures the link to a peer in both directions.
    pub struct SiteProbe {
        1 => site: SiteId,
    }

    /// Measurements of the link to a peer. A figure that could not be measured is absent.
    pub struct SiteProbed {
        1 => site: SiteId,
        /// New connections from here to there.
        2 => to: Vec<DialResult>,
        /// New connections from there to here.
        3 => from: Vec<DialResult>,
        /// The peer answered on a connection that either side opened.
        4 => is_linked: bool,
        5 => round_trip_micros: u64,
        /// The largest packets that get through, in bytes of UDP payload.
        6 => packet_bytes: u32,
        /// Lost packets of a thousand sent.
        7 => lost_permille: u32,
        /// Bytes a second.
        8 => rate_to: u64,
        9 => rate_from: u64,
        /// How far the peer's clock is ahead of this site's, or behind it.
        10 => clock_ahead: Option<Millis>,
        11 => clock_behind: Option<Millis>,
        /// Why the request to the peer failed; empty on success.
        12 => error: String,
        /// Handshakes from the peer's addresses start but never complete: packets to the peer are
        /// lost.
        13 => unfinished: bool,
    }

    pub struct SiteViews {
        1 => revision: Revision,
        2 => sites: Vec<SiteView>,
    }

    pub struct SiteInvite {
        /// The only site that may use the token; none for any.
        1 => peer: Option<SiteId>,
        2 => ttl: Millis,
    }

    pub struct SiteJoin {
        1 => token: String,
    }

    pub struct SiteJoined {
        1 => peer: SiteId,
        /// The sites were already peers.
        2 => repeated: bool,
        /// A problem that remains after the join; empty if none is known.
        3 => remark: String,
    }

    pub struct GrantView {
        1 => grant: GrantId,
        2 => host: SiteId,
        3 => home: SiteId,
        4 => class: Option<GpuClass>,
        5 => gpus: GpuCount,
        6 => gpus_used: GpuCount,
        7 => nodes: Vec<NodeId>,
        8 => state: String,
        /// The number of GPUs whose proofs the answering site has verified as their home. Absent
        /// for a grant that this site made, and if the host sends no proofs.
        20 => gpus_verified: Option<GpuCount>,
    }

    pub struct GrantViews {
        1 => revision: Revision,
        2 => grants: Vec<GrantView>,
        /// Where the next page begins; empty at the end.
        10 => next: Blob,
    }

    pub struct LoanView {
        1 => job: JobId,
        2 => epoch: Epoch,
        3 => home: SiteId,
        4 => host: SiteId,
        5 => grants: Vec<GrantId>,
        6 => gpus: GpuCount,
        7 => state: String,
        8 => name: String,
    }

    pub struct LoanViews {
        1 => revision: Revision,
        2 => loans: Vec<LoanView>,
        /// Where the next page begins; empty at the end.
        10 => next: Blob,
    }

    pub struct ControllerView {
        1 => id: ControllerId,
        2 => address: String,
        3 => leader: bool,
        4 => voter: bool,
        /// Last log index that the leader knows it to hold.
        5 => matched: u64,
        /// True for the controller that answered.
        6 => own: bool,
        /// The time since its last response to the leader; absent if there was none, and in the
        /// answer of a follower.
        7 => heard: Option<Millis>,
    }

    pub struct ControllerViews {
        1 => term: u64,
        2 => controllers: Vec<ControllerView>,
        /// The last log index of the controller that answered; zero from earlier releases.
        3 => last_log: u64,
        4 => revision: Revision,
    }

    /// The status of one controller. It answers without a quorum, so the status may be outdated.
    pub struct ControllerStatus {
        1 => id: ControllerId,
        2 => site: SiteId,
        /// Its advertised address.
        3 => address: String,
        4 => version: String,
        /// Its wall clock, for information only.
        5 => at: Timestamp,
        6 => term: u64,
        /// The leader, as far as this controller knows.
        7 => leader: Option<ControllerId>,
        8 => last_log: u64,
        9 => committed: u64,
        10 => applied: u64,
        /// Last index of its newest snapshot; zero without one.
        11 => snapshot: u64,
        12 => purged: u64,
        13 => snapshot_bytes: u64,
        14 => revision: Revision,
        /// The disk of its log is full.
        15 => is_full: bool,
        /// The time since it last confirmed a leader with a majority; absent if it never did.
        16 => heard: Option<Millis>,
        /// End of its certificate.
        17 => certificate_until: Timestamp,
        /// The members of the group, as it knows them.
        18 => members: Vec<ControllerView>,
        /// The controllers that the site has agreed on, as it knows them.
        19 => agreed: Vec<ControllerId>,
        /// The free bytes of its file system; absent if unknown.
        20 => disk_free: Option<u64>,
        /// The site was restored from a backup, and nothing is placed yet.
        21 => recovering: bool,
        /// Archived jobs that it lacks.
        22 => archive_missing: u64,
        /// When a whole backup was last read from it; zero if that is not known.
        23 => backup_at: Timestamp,
        /// The time until the disk is full at the rate of the last day; absent if usage does not
        /// grow or the rate is not known yet.
        24 => disk_lasts: Option<Millis>,
        /// How long its leader loop has made no progress; normally zero.
        25 => still_for: Millis,
        /// The disk of its archive is full.
        26 => archive_full: bool,
        /// Identifies the machine and the file system of its directory until the machine reboots.
        /// Empty if unknown.
        27 => disk: String,
        /// The same for the destination of the last backup that was read from it.
        28 => backup_disk: String,
    }

    /// Announces the new address of a controller.
    pub struct ControllerMove {
        1 => id: ControllerId,
        /// `host:port`; several with commas between them.
        2 => address: String,
    }

    pub struct ControllerTransfer {
        /// None selects the most suitable controller.
        1 => to: Option<ControllerId>,
    }

    pub struct ControllerTransferred {
        1 => leader: ControllerId,
        /// The controller was already the leader.
        2 => repeated: bool,
    }

    /// A read request that any controller answers from its own copy of the state.
    pub struct StaleRead {
        1 => method: Method,
        2 => body: Blob,
    }

    pub struct StaleAnswer {
        1 => body: Blob,
        2 => revision: Revision,
        /// The controller that answered.
        3 => controller: ControllerId,
        /// The time since it last confirmed a leader with a majority; absent if it never did.
        4 => heard: Option<Millis>,
    }

    /// Pins a state so that it can be read in pieces.
    pub struct BackupOpen {
        /// Skips the check that the state is the newest.
        1 => stale: bool,
    }

    pub struct BackupOpened {
        /// A handle that is valid only at the controller that answered.
        1 => backup: u64,
        2 => site: SiteId,
        3 => revision: Revision,
        4 => at: Timestamp,
        5 => controller: ControllerId,
        /// Digest (SHA-256) of the site's authority, whose key a restore needs.
        6 => authority: Blob,
        7 => version: String,
        8 => heard: Option<Millis>,
    }

    pub struct BackupRead {
        1 => backup: u64,
        /// Counted from zero. The previous piece may be requested again.
        2 => piece: u64,
        /// The destination of the backup; see [`ControllerStatus::disk`].
        3 => disk: String,
    }

    pub struct BackupPiece {
        1 => data: Blob,
        /// There is no further piece; this one is empty.
        2 => last: bool,
    }

    pub struct ControllerAdd {
        /// Where the new controller will listen.
        1 => address: String,
        /// A certificate request, DER.
        2 => csr: Blob,
        /// Repeating the same request gives the same controller.
        3 => request: RequestId,
        /// A controller that is removed as soon as the new one votes.
        4 => replaces: Option<ControllerId>,
        /// The range of site versions that the new controller's release supports.
        5 => oldest: ClusterVersion,
        6 => newest: ClusterVersion,
    }

    pub struct ControllerAdded {
        1 => id: ControllerId,
        2 => certificate: Blob,
        3 => ca: Blob,
        /// The site's signing key, PKCS#8; a secret.
        4 => ca_key: Blob,
        5 => site: SiteId,
        6 => controllers: Vec<String>,
    }

    pub struct ControllerRemove {
        1 => id: ControllerId,
    }

    /// The site versions that a controller supports, as it reported them to the leader.
    pub struct ControllerVersions {
        1 => id: ControllerId,
        2 => address: String,
        3 => leader: bool,
        /// Empty if it was not reported.
        4 => build: String,
        5 => oldest: ClusterVersion,
        6 => newest: ClusterVersion,
        /// False if the controller did not respond, in which case its versions are unknown.
        7 => heard: bool,
        /// Why this controller prevents a higher site version; empty if it does not.
        8 => hinders: String,
    }

    pub struct UpgradeStatus {
        /// The site's.
        1 => version: ClusterVersion,
        2 => controllers: Vec<ControllerVersions>,
        /// The number of notes that upgrade rehearsals have written.
        3 => notes: u64,
    }

    pub struct UpgradeFinalize {
        1 => to: ClusterVersion,
    }

    pub struct UpgradeFinalized {
        1 => version: ClusterVersion,
        /// The site already had this version.
        2 => repeated: bool,
    }

    /// Commits a command that only a build with the `next` feature supports.
    pub struct UpgradeRehearse {
        1 => text: String,
    }

    pub struct Empty {}
}

/// True if any controller may answer the method from its own state, through [`Method::StaleRead`].
#[must_use]
pub fn may_be_stale(method: Method) -> bool {
    [
        Method::JobList,
        Method::JobShow,
        Method::NodeList,
        Method::GpuList,
        Method::HealthLimitsShow,
        Method::SiteList,
        Method::Capacity,
        Method::GrantList,
        Method::LoanList,
        Method::ControllerList,
        Method::QuotaList,
        Method::ReservationList,
    ]
    .contains(&method)
}
