//! The contents of commands, which are the entries of the log, and their replies. `table.rs`
//! declares the commands themselves.

mod access;
mod api_tokens;
mod authority;
mod blame;
mod buckets;
mod endpoint_keys;
mod engine;
mod files;
mod image;
mod isolation;
mod lending;
mod membership;
mod network_faults;
mod pushed_sets;
mod rekeying;
mod repair;
mod reshape;
mod restart;
mod scripts;
mod secret;
mod sso;
pub(crate) mod table;
mod usage;

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use specs::codec::Blob;
use specs::fault::Fault;
use specs::gpu::{BurnInTier, GpuHealth, HealthLimits, ProofSummary};
use specs::id::{
    AccountId, ControllerId, DataName, Epoch, GpuClass, GpuIndex, GrantId, Incarnation, JobId,
    NodeId, RequestId, ReservationName, Revision, SiteId, TokenId,
};
use specs::job::dependency::Condition;
use specs::job::packed::PackedSpec;
use specs::quota::Limit;
use specs::signals::{DataSet, Link, Weights};
use specs::site::{LendRules, SiteSpec, TermsChange, Trust};
use specs::unit::{GpuCount, Millis, Timestamp};
use specs::usage::MeterReading;
use specs::version::ClusterVersion;
use specs::wire::agent::{AttemptReport, Inventory, NodeTrouble};
use specs::wire::client::{Period, SetCostsRequest};
use specs::wire::node::{NodeReboot, RebootOrder};
use specs::wire::peer::{GrantReport, GuestReport, LoanSlot, Loans};

use crate::state::{DrainNote, GrantSlot, TokenKind, VerifiedProof};

pub use access::*;
pub use api_tokens::*;
pub use authority::*;
pub use blame::*;
pub use buckets::*;
pub use endpoint_keys::*;
pub use engine::*;
pub use files::*;
pub use image::*;
pub use isolation::*;
pub use lending::*;
pub use membership::*;
pub use network_faults::*;
pub use pushed_sets::*;
pub use rekeying::*;
pub use repair::*;
pub use reshape::ReshapeJobs;
pub use restart::*;
pub use scripts::*;
pub use secret::*;
pub use sso::*;
pub use table::Command;
pub use usage::*;

specs::message! {
    /// Founds the site. Only the first one counts.
    pub struct FoundSite {
        1 => spec: Arc<SiteSpec>,
        /// The address of the first controller.
        2 => address: String,
    }

    /// Admits a job, or an array of jobs.
    pub struct AdmitJobs {
        1 => request: RequestId,
        2 => jobs: Vec<JobId>,
        3 => spec: PackedSpec,
        4 => submitter: String,
        5 => at: Timestamp,
    }

    /// Admits jobs that start after other jobs.
    pub struct AdmitDependentJobs {
        1 => admit: AdmitJobs,
        /// One for each entry of `spec.after`.
        2 => after: Vec<ResolvedDependency>,
    }

    /// The jobs that an entry of `spec.after` named when it was submitted. Jobs that have ended may
    /// be in the archive, which `apply` cannot read, so the command carries their results.
    pub struct ResolvedDependency {
        1 => condition: Condition,
        /// The jobs that had not ended.
        2 => jobs: Vec<JobId>,
        /// One job that had ended with exit code 0, if there is one.
        3 => succeeded: Option<JobId>,
        /// One job that had ended in another way, if there is one.
        4 => failed: Option<JobId>,
        /// The admissions of all those jobs: each rerun of an element has its own. Empty unless the
        /// dependent job has imports.
        980 => admissions: Vec<Revision>,
    }

    pub struct CancelJob {
        1 => job: JobId,
        2 => at: Timestamp,
    }

    /// Sets the time limit of jobs, including running ones.
    pub struct SetTimeLimit {
        1 => jobs: Vec<JobId>,
        /// Zero for no limit.
        2 => time_limit: Millis,
    }

    /// Sets the priority of queued jobs.
    pub struct SetJobPriority {
        1 => jobs: Vec<JobId>,
        2 => priority: u32,
    }

    /// Cancels jobs, all at once; ended jobs stay as they are.
    pub struct CancelJobs {
        1 => jobs: Vec<JobId>,
        2 => at: Timestamp,
    }

    /// Removes ended jobs from the state, and requests that have no job left in it. Jobs that may
    /// not be archived yet are left in place.
    pub struct ArchiveJobs {
        1 => jobs: Vec<JobId>,
        2 => requests: Vec<RequestId>,
    }

    /// Records a new incarnation of an agent, and its node's inventory.
    pub struct RegisterNode {
        1 => node: NodeId,
        2 => incarnation: Incarnation,
        3 => inventory: Inventory,
        4 => at: Timestamp,
    }

    /// Marks a silent node as suspected. Frees nothing.
    pub struct SuspectNode {
        1 => node: NodeId,
        2 => incarnation: Incarnation,
        /// Absent below [`ClusterVersion::WORKFLOWS`].
        3 => at: Option<Timestamp>,
    }

    /// Ends the suspicion that it names.
    pub struct ClearNodeSuspicion {
        1 => node: NodeId,
        2 => suspicion: Revision,
    }

    /// Reclaims the allocations of a suspected node, if the named suspicion is the current one.
    pub struct ReclaimNode {
        1 => node: NodeId,
        2 => suspicion: Revision,
        3 => at: Timestamp,
    }

    /// Reclaims the jobs of a suspected node whose `restart_after` is at most `silence`.
    pub struct ReclaimJobs {
        1 => node: NodeId,
        2 => suspicion: Revision,
        3 => at: Timestamp,
        4 => silence: Millis,
    }

    pub struct DrainNode {
        1 => node: NodeId,
        2 => drain: bool,
        /// Absent below [`ClusterVersion::ENDINGS`].
        3 => note: Option<DrainNote>,
    }

    /// Stops the jobs whose eviction from a node is due.
    pub struct EvictJobs {
        1 => node: NodeId,
        2 => at: Timestamp,
    }

    /// Removes a node from the site permanently.
    pub struct RemoveNode {
        1 => node: NodeId,
        /// The suspicion under which the node's attempts have certainly ended; they are given up.
        /// With none, only an idle node is removed.
        2 => suspicion: Option<Revision>,
        3 => at: Timestamp,
    }

    /// Changes the site's terms and lend rules.
    pub struct SetSite {
        1 => terms: TermsChange,
        2 => lend: Option<LendRules>,
    }

    /// Reclaims all allocations of a suspected node whose machine is off.
    pub struct FenceNode {
        1 => node: NodeId,
        2 => suspicion: Revision,
        3 => at: Timestamp,
    }

    /// Records that all leases have expired that were issued before the terms were shortened at
    /// that revision.
    pub struct EndOldTerms {
        1 => changed: Revision,
    }

    /// Records whether a node can accept new attempts.
    pub struct MarkNode {
        1 => node: NodeId,
        /// The incarnation of the agent that reported it.
        2 => incarnation: Incarnation,
        /// None: it can.
        3 => trouble: Option<NodeTrouble>,
        /// Absent below [`ClusterVersion::WORKFLOWS`].
        4 => at: Option<Timestamp>,
    }

    /// Records the job features that a node supports.
    pub struct RecordFeatures {
        1 => node: NodeId,
        /// The incarnation of its agent that reported them.
        2 => incarnation: Incarnation,
        /// The numbers of its [`JobFeature`](specs::job::JobFeature)s.
        3 => features: Vec<u32>,
    }

    /// Queues nodes for a reboot.
    pub struct RequestReboots {
        1 => request: NodeReboot,
        2 => by: String,
        3 => at: Timestamp,
    }

    /// Drains the queued nodes that are due.
    pub struct AdvanceReboots {
        1 => at: Timestamp,
    }

    /// Orders an empty node to reboot.
    pub struct OrderReboot {
        1 => node: NodeId,
        2 => order: RebootOrder,
        /// The incarnation of the agent that reported the boot id.
        3 => incarnation: Incarnation,
        4 => at: Timestamp,
    }

    /// Records the result of a reboot.
    pub struct EndReboot {
        1 => node: NodeId,
        2 => request: Revision,
        /// None if the machine has rebooted.
        3 => failure: Option<String>,
        4 => at: Timestamp,
    }

    /// Moves the record of an idle node to another name.
    pub struct RenameNode {
        1 => node: NodeId,
        2 => name: NodeId,
        /// Incarnations up to this one may belong to machines that had the new name before.
        3 => before: Incarnation,
        /// The key under which the new name is recorded as enrolled.
        4 => enrolment: TokenId,
        5 => at: Timestamp,
    }

    /// Purges an account and its subaccounts.
    pub struct RemoveAccount {
        1 => account: AccountId,
        /// The revision at which the user saw what it deletes; zero if it saw nothing.
        2 => listed_in: Revision,
    }

    /// Records a node's report of its attempts.
    pub struct RecordParts {
        1 => node: NodeId,
        2 => incarnation: Incarnation,
        3 => attempts: Vec<AttemptReport>,
        4 => at: Timestamp,
        /// Applied first. Empty below [`ClusterVersion::USAGE`].
        5 => readings: Vec<MeterReading>,
    }

    /// GPUs of one node for one attempt.
    pub struct PartPlan {
        1 => node: NodeId,
        2 => gpus: Vec<GpuIndex>,
    }

    pub struct LeasePlan {
        1 => parts: Vec<PartPlan>,
    }

    pub struct LoanPlan {
        1 => peer: SiteId,
        2 => slots: Vec<LoanSlot>,
    }

    /// A proposal for one job.
    pub struct Assignment {
        1 => job: JobId,
        /// The epoch that the job had when this was planned.
        2 => after: Epoch,
        3 => place: AssignmentPlace,
    }

    /// Places jobs; each assignment is rechecked alone.
    pub struct CommitPlan {
        1 => base: Revision,
        2 => assignments: Vec<Assignment>,
        3 => at: Timestamp,
    }

    /// Preempts running jobs for a queued one: all victims, or none if a precondition has changed.
    pub struct PreemptJobs {
        /// The queued job.
        1 => job: JobId,
        /// The epoch that it had when this was planned.
        2 => after: Epoch,
        /// The number of preemptions that had been committed for it.
        3 => times: u32,
        /// The GPU class that it is to run on.
        4 => class: GpuClass,
        5 => victims: Vec<AttemptKey>,
        6 => at: Timestamp,
    }

    /// Stops the loans of jobs that resume at any site.
    pub struct CallBackJobs {
        /// The home has room for these.
        1 => returning: Vec<AttemptKey>,
        /// These wait at home for the GPU-hours that they have used.
        2 => deferred: Vec<AttemptKey>,
        3 => at: Timestamp,
    }

    pub struct IssueToken {
        1 => token: TokenId,
        2 => kind: TokenKind,
        3 => key: Blob,
        4 => bound: String,
        5 => expires_at: Timestamp,
    }

    /// Uses an invitation. Repeated by the same site, it changes nothing.
    pub struct AcceptPeer {
        1 => token: TokenId,
        2 => peer: PeerRecord,
        3 => digest: Blob,
        4 => at: Timestamp,
    }

    /// Adds the site that invited this one.
    pub struct AddPeer {
        1 => peer: PeerRecord,
    }

    /// Uses an enrolment. Repeated with the same key, it changes nothing.
    pub struct AcceptNode {
        1 => token: TokenId,
        2 => node: NodeId,
        3 => digest: Blob,
        4 => at: Timestamp,
        /// Incarnations up to this one belong to earlier machines of this name. Zero below
        /// [`ClusterVersion::ENDINGS`].
        5 => before: Incarnation,
    }

    /// Issues a token that enrols many nodes.
    pub struct IssueNodesToken {
        1 => token: TokenId,
        2 => key: Blob,
        /// The allowed names, in the syntax of [`specs::node_names::NodeNames`].
        3 => names: String,
        /// The maximum number of nodes.
        4 => nodes_max: u32,
        5 => expires_at: Timestamp,
    }

    /// Enrols a node with such a token, whose names must include the node's. Repeated with the same
    /// key, it changes nothing.
    pub struct EnrolNode {
        1 => token: TokenId,
        /// The id under which this use is recorded: always the same for a token and a node.
        2 => member: TokenId,
        3 => node: NodeId,
        4 => digest: Blob,
        5 => at: Timestamp,
        /// As in [`AcceptNode`].
        6 => before: Incarnation,
    }

    /// Revokes a token. A node that has used it stays enrolled.
    pub struct RemoveToken {
        1 => token: TokenId,
    }

    /// Adds a controller; repeated with the same request, it changes nothing.
    pub struct AddController {
        1 => request: RequestId,
        2 => address: String,
        /// A controller that is removed as soon as the new one votes.
        3 => replaces: Option<ControllerId>,
    }

    pub struct RemoveController {
        1 => id: ControllerId,
    }

    /// Sets the addresses of a controller: `host:port`, separated by commas.
    pub struct MoveController {
        1 => id: ControllerId,
        2 => address: String,
    }

    /// Records the addresses of a peer's controllers.
    pub struct MovePeer {
        1 => peer: SiteId,
        /// The peer's revision. Addresses from an earlier revision change nothing.
        2 => revision: Revision,
        3 => addresses: Vec<String>,
    }

    /// Resumes placement at a restored site, if it is recovering from the named restore.
    pub struct EndRecovery {
        1 => restored: Revision,
    }

    /// Begins a new era and a recovery, because the only controller was rolled back.
    pub struct RecoverFromRollback {
        /// A revision of the era that ends.
        1 => noticed_in: Revision,
        /// The revision or lease id that an agent or a peer knows, and that the log lacks.
        2 => known: u64,
        3 => at: Timestamp,
        /// The epochs of open jobs depend on `at`. Absent below [`ClusterVersion::COPIES`].
        1910 => epochs_follow_clock: bool,
    }

    /// Promises GPUs to a home.
    pub struct CreateGrant {
        1 => home: SiteId,
        2 => slots: Vec<GrantSlot>,
    }

    pub struct RecallGrant {
        1 => grant: GrantId,
    }

    /// Granted GPUs of one node.
    pub struct GrantPart {
        1 => grant: GrantId,
        2 => node: NodeId,
        3 => gpus: Vec<GpuIndex>,
    }

    /// Reclaims granted GPUs that have no guest, without the consent of their home.
    pub struct ReclaimGpus {
        1 => parts: Vec<GrantPart>,
    }

    /// Removes a grant without guests whose home has been silent for a grant term.
    pub struct ExpireGrant {
        1 => grant: GrantId,
    }

    /// At the home: withdraws loans that were never sent to the host, and cannot be sent while it
    /// is suspected.
    pub struct WithdrawLoans {
        1 => peer: SiteId,
        2 => suspicion: Revision,
        3 => loans: Vec<AttemptKey>,
        4 => at: Timestamp,
    }

    /// At the home: records a host's report.
    pub struct RecordPeer {
        1 => peer: SiteId,
        /// The host's revision.
        2 => revision: Revision,
        3 => grants: Vec<GrantReport>,
        4 => guests: Vec<GuestReport>,
        5 => at: Timestamp,
        /// The host provides proofs of granted GPUs. Never below [`ClusterVersion::PEER_PROOFS`].
        10 => shows: bool,
    }

    /// At the home: records verified proofs of a host's GPUs.
    pub struct RecordProofs {
        1 => peer: SiteId,
        2 => proofs: Vec<VerifiedProof>,
    }

    /// At the home: returns a grant without loans.
    pub struct ReturnGrant {
        1 => peer: SiteId,
        2 => grant: GrantId,
    }

    pub struct SuspectPeer {
        1 => peer: SiteId,
        /// The peer may still prove a rollback. Absent below [`ClusterVersion::COPIES`].
        1911 => pins_revision: bool,
    }

    pub struct ClearPeerSuspicion {
        1 => peer: SiteId,
        2 => suspicion: Revision,
    }

    /// At the home: reclaims the loans of a suspected host, if the named suspicion is the current
    /// one.
    pub struct ReclaimLoans {
        1 => peer: SiteId,
        2 => suspicion: Revision,
        3 => at: Timestamp,
    }

    /// Names one attempt of a home's job.
    #[derive(PartialOrd, Ord)]
    pub struct AttemptKey {
        1 => job: JobId,
        2 => epoch: Epoch,
    }

    /// At the host: applies a home's orders.
    pub struct ApplyPeerOrders {
        1 => peer: SiteId,
        /// The home's revision. Orders older than the last applied ones change nothing.
        2 => revision: Revision,
        3 => admit: Loans,
        4 => stop: Vec<AttemptKey>,
        /// Ended guests whose end the home has received.
        5 => forget: Vec<AttemptKey>,
        6 => returned: Vec<GrantId>,
        7 => at: Timestamp,
        /// The host's revision in the report that the home answered. An end recorded later is
        /// retained.
        8 => shown: Revision,
        /// Guests whose time limit has changed since they were lent. Never below
        /// [`ClusterVersion::ENDINGS`].
        20 => limits: Vec<AttemptLimit>,
        /// The attempts in `stop` that users restart. Empty below [`ClusterVersion::REPAIRS`].
        220 => restart: Vec<AttemptKey>,
        /// Empty below [`ClusterVersion::SLURM_COMMANDS`].
        700 => signals: Vec<GuestSignals>,
    }

    /// How long an attempt of a home's job may run; zero for no limit.
    pub struct AttemptLimit {
        1 => job: JobId,
        2 => epoch: Epoch,
        3 => time_limit: Millis,
    }

    /// Sets the limit of one class for an account, and the account's weight.
    pub struct SetQuota {
        1 => account: AccountId,
        /// Replaces the limit of its class. A limit that restricts nothing removes it.
        2 => limit: Option<Limit>,
        /// Zero leaves it as it is.
        3 => weight: u32,
    }

    /// Removes all limits of an account.
    pub struct RemoveQuota {
        1 => account: AccountId,
    }

    /// Sets the priorities that the jobs of an account may have.
    pub struct SetPriorities {
        1 => account: AccountId,
        /// None leaves it as it is.
        2 => max: Option<u32>,
        /// The priority of jobs that name none. Likewise.
        3 => default: Option<u32>,
        /// Never below [`ClusterVersion::V35`].
        2000 => removes_default: bool,
    }

    /// Limits the CPUs of an account's jobs without GPUs.
    pub struct SetCpuQuota {
        1 => account: AccountId,
        /// None removes the limit.
        2 => max: Option<u32>,
    }

    /// Limits the price that an account pays at hosts.
    pub struct SetPriceLimit {
        1 => account: AccountId,
        /// None removes the limit.
        2 => max: Option<specs::unit::MicroEuro>,
    }

    /// Sets the site's trust policy for GPUs.
    pub struct SetTrust {
        1 => trust: Trust,
    }

    /// Records an agent's report of the health of its GPUs.
    pub struct RecordHealth {
        1 => node: NodeId,
        2 => incarnation: Incarnation,
        3 => gpus: Vec<GpuHealth>,
        /// Permits that the agent has answered. Absent below [`ClusterVersion::BURN_INS`], like the
        /// next field.
        4 => ended: Vec<PermitEnd>,
        5 => at: Timestamp,
        /// Absent below [`ClusterVersion::DEMANDS`].
        20 => proven: Vec<GpuPassed>,
    }

    /// The proof of a GPU, as its agent summarises it.
    pub struct GpuPassed {
        1 => index: GpuIndex,
        /// None if it has none.
        2 => passed: Option<ProofSummary>,
    }

    /// How a permit of a GPU ended.
    pub struct PermitEnd {
        1 => index: GpuIndex,
        2 => number: Revision,
        /// The burn-in had a result.
        3 => judged: bool,
    }

    /// Requests burn-ins of a node's GPUs before anything runs on them again.
    pub struct RequestBurnIns {
        1 => node: NodeId,
        2 => gpus: Vec<GpuIndex>,
        3 => tier: BurnInTier,
    }

    /// One GPU that may be burnt in.
    pub struct NewPermit {
        1 => node: NodeId,
        /// The agent incarnation that may run the burn-in.
        2 => incarnation: Incarnation,
        3 => index: GpuIndex,
        4 => tier: BurnInTier,
    }

    /// Permits as many of the burn-ins as the site's limits allow.
    pub struct PermitBurnIns {
        1 => permits: Vec<NewPermit>,
    }

    /// Ends the permits of a node that has been suspected for so long that its agent has ended the
    /// burn-ins.
    pub struct EndPermits {
        1 => node: NodeId,
        2 => suspicion: Revision,
    }

    /// Limits how many GPUs are tested and taken out of service at once.
    pub struct SetHealthLimits {
        1 => limits: HealthLimits,
    }

    /// Cordons or uncordons a GPU.
    pub struct CordonGpu {
        1 => node: NodeId,
        2 => index: GpuIndex,
        /// The reason; none to uncordon.
        3 => why: Option<String>,
    }

    /// Sets the costs of running here.
    pub struct SetCosts {
        1 => request: SetCostsRequest,
        2 => at: Timestamp,
    }

    /// Sets the weights for comparing the costs of sites.
    pub struct SetWeights {
        1 => weights: Weights,
        /// Absent below `ClusterVersion::BILLING`.
        1590 => at: Option<Timestamp>,
    }

    /// Adds or replaces a data set.
    pub struct SetDataSet {
        1 => name: DataName,
        2 => set: DataSet,
    }

    pub struct RemoveDataSet {
        1 => name: DataName,
    }

    /// Sets the speed of the link to a peer; none if it is unknown.
    pub struct SetLink {
        1 => peer: SiteId,
        2 => link: Option<Link>,
    }

    /// Reserves nodes for an account for a period. Repeated, it changes nothing.
    pub struct CreateReservation {
        1 => name: ReservationName,
        2 => account: AccountId,
        /// The requested GPU class; none for any.
        3 => class: Option<GpuClass>,
        /// The minimum number of GPUs of its nodes; zero if the nodes were named.
        4 => gpus: GpuCount,
        5 => nodes: Vec<NodeId>,
        6 => start: Timestamp,
        7 => end: Timestamp,
        /// Running jobs that may overlap with it do not prevent it, and continue.
        8 => beside_jobs: bool,
        /// The operator who requested it.
        9 => by: String,
        10 => at: Timestamp,
        /// Jobs of other accounts that still run on its nodes are stopped when it begins. Absent
        /// below [`ClusterVersion::ENDINGS`], like the next field.
        11 => evicts: bool,
        /// Further periods for which the same nodes are reserved, in order.
        12 => later: Vec<Period>,
        /// Ignored below [`ClusterVersion::BILLING`].
        1520 => is_maintenance: bool,
    }

    /// Ends the reservation of that name that was created at that revision.
    pub struct DeleteReservation {
        1 => name: ReservationName,
        2 => number: Revision,
        /// Ends only the current period, which is over at this time, so that the next may begin.
        /// Zero ends all periods. Absent below [`ClusterVersion::ENDINGS`].
        3 => over_at: Timestamp,
        /// When an operator deleted it; zero otherwise.
        4 => deleted_at: Timestamp,
    }

    /// Raises the site's version by one. The leader proposes it once every member of the group
    /// supports the version; a member that does not stops here.
    pub struct SetVersion {
        1 => version: ClusterVersion,
    }
}

specs::choice! {
    /// Where an assignment puts its job.
    pub enum AssignmentPlace {
        1 => Here(LeasePlan),
        2 => There(LoanPlan),
    }
}

/// The answer to the proposer of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// It took effect.
    Done,
    /// It was obsolete, and changed only the revision.
    NoOp(&'static str),
    /// The jobs of an admission.
    Jobs { jobs: Vec<JobId>, repeated: bool },
    /// The controller that was added.
    Controller(ControllerId),
    /// How many assignments of a plan were accepted and dropped.
    Placed { taken: u32, dropped: u32 },
    /// It was refused, and why.
    Refused(Fault),
    /// The replies to the commands of an [`Audited`] request, in order.
    Each(Vec<Committed>),
}

/// The result of an applied command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Committed {
    pub reply: Reply,
    /// The state's revision right after the command.
    pub revision: Revision,
}

specs::message! {
    /// A command that only increments a counter.
    pub struct Note {
        1 => text: String,
    }
}
