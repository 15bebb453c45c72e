//! The agreed state of a site: plain records in ordered tables. Nothing here knows a clock, and
//! only [`crate::apply()`] changes it.

pub(crate) mod charge;
pub(crate) mod cpu_memory;
pub(crate) mod dependencies;
pub(crate) mod index;
mod job;
pub(crate) mod lease_spec;
pub(crate) mod maintenance;
pub(crate) mod retry;
pub(crate) mod snapshot_chunk;
pub(crate) mod table;
pub(crate) mod usage;

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use specs::codec::{Blob, DecodeError, Message, OrDefault};
use specs::gpu::{BurnInTier, GpuInfo, GpuState, HealthLimits, InventorySource};
use specs::id::{
    AccountId, ControllerId, Country, DataName, Epoch, GpuClass, GpuIndex, GrantId, Incarnation,
    JobId, LeaseId, NodeId, RequestId, ReservationName, Revision, SiteId, TokenId,
};
use specs::job::GPU_MILLI;
use specs::packed::PackedSpec;
use specs::quota::Quota;
use specs::signals::{DataSet, Link, SiteCosts, Weights};
use specs::site::{SiteSpec, Terms};
use specs::unit::{GpuCount, Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::{AttemptPhase, Ending, JobEndpoint, NodeFacts, NodeTrouble, Outcome};
use specs::wire::client::{JobState, Period};
use specs::wire::peer::{GuestPhase, LoanSlot, ProofKey, Slot};

use charge::{GpuUse, UseKey};
use cpu_memory::CpuMemory;
use dependencies::{Awaited, AwaitedKey, BlockedJobs, DependentKey};
use index::{BesideKey, DrawKey, EndKey, NamedKey, QueueKey};
use lease_spec::{Few, LeaseSpec};
pub use maintenance::DrainNote;
use maintenance::{NodeHistory, Reboot};
use retry::RetryState;
use table::{Index, Table};
use usage::RecentUsage;

/// Most attempts that a job's record keeps; the oldest go first.
pub(crate) const ATTEMPTS_KEPT: usize = 16;
/// How many of the latest leases are looked through for a spec that a new one can share.
const LEASES_COMPARED: u64 = 16;
/// Most leases that are kept for a result that may come in late; the oldest go first.
pub(crate) const LAPSED_KEPT: usize = 65_536;

specs::enumeration! {
    /// The purpose of a one-time token.
    pub enum TokenKind {
        1 => Invite = "invite",
        2 => Enrol = "enrol",
    }

    /// Which budget a burn-in is taken from.
    pub enum PermitKind {
        /// The budget for GPUs that could run jobs meanwhile.
        1 => Retest = "retest",
        /// The budget for all others.
        2 => Admission = "admission",
    }

    /// Why an attempt is to be stopped.
    pub enum StopReason {
        /// The tenant asked for it.
        1 => Cancel = "cancel",
        /// Another part of the gang has ended badly.
        2 => Gang = "gang",
        /// The home no longer wants it.
        3 => Revoked = "revoked",
        /// An earlier attempt turned out to have finished.
        4 => Superseded = "superseded",
        /// A GPU that it runs on is not sound.
        5 => Unsound = "unsound",
        /// Another job needs its GPUs more. Never below [`ClusterVersion::PREEMPTION`].
        6 => Preempted = "preempted",
        /// Its node was drained, and the deadline of the drain is over. Never below
        /// [`ClusterVersion::ENDINGS`], as is the next.
        7 => Drained = "drained",
        /// Its node is reserved for others from now on.
        8 => Reserved = "reserved",
        /// A node of the gang leaves the site, and its agent ends what runs there.
        9 => Left = "left",
        /// The tasks of its first node have ended, and the job ends with them. Never below
        /// [`ClusterVersion::FEATURES`].
        10 => FirstEnded = "first-ended",
    }
}

specs::message! {
    /// That an attempt was stopped for another job.
    pub struct Preemption {
        1 => by: JobId,
        2 => at: Timestamp,
    }

    /// The jobs that were stopped for a job.
    pub struct PreemptedJobs {
        /// How often it was decided. Invariant: only grows.
        1 => times: u32,
        /// The latest of them.
        2 => jobs: Vec<JobId>,
    }

    /// A try of a job, as its home remembers it.
    pub struct Attempt {
        1 => epoch: Epoch,
        2 => host: SiteId,
        3 => nodes: Vec<NodeId>,
        4 => started_at: Timestamp,
        5 => ended_at: Timestamp,
        6 => outcome: Option<Outcome>,
        /// Zero for a loan.
        7 => lease: LeaseId,
        /// Absent below [`ClusterVersion::PREEMPTION`].
        8 => preempted: Option<Box<Preemption>>,
    }

    /// A job that waits for a place.
    pub struct Queued {}

    /// A job that runs here.
    pub struct Leased {
        1 => lease: LeaseId,
        /// The class of its GPUs. Absent below [`ClusterVersion::QUEUEING`].
        2 => class: Option<GpuClass>,
    }

    /// A job that runs, or is about to run, at a peer.
    pub struct Loan {
        1 => peer: SiteId,
        2 => slots: Vec<LoanSlot>,
        3 => stop: Option<StopReason>,
        4 => phase: GuestPhase,
        /// As its host last reported it. Absent below [`ClusterVersion::FEATURES`].
        10 => endpoint: Option<JobEndpoint>,
    }

    /// A job that has ended, for ever.
    pub struct Ended {
        1 => state: JobState,
        2 => outcome: Outcome,
        3 => at: Timestamp,
    }
}

specs::choice! {
    /// Where a job is in its life.
    pub enum JobPhase {
        1 => Queued(Queued),
        2 => Leased(Leased),
        3 => Loaned(Loan),
        4 => Ended(Ended),
    }
}

specs::message! {
    /// A job, at its home.
    pub struct Job {
        1 => id: JobId,
        2 => spec: PackedSpec,
        3 => array_index: u32,
        4 => submitter: String,
        5 => submitted_at: Timestamp,
        /// Revision of its admission: earlier jobs of a priority go first.
        6 => order: Revision,
        7 => phase: JobPhase,
        /// The epoch of the last attempt; zero before the first. Invariant: only grows.
        8 => epoch: Epoch,
        /// Attempts that were lost.
        9 => losses: u32,
        10 => cancel: bool,
        /// A true result of an earlier attempt that came in late; it becomes the job's once the
        /// current attempt has ended.
        11 => kept: Option<Box<Outcome>>,
        12 => attempts: Vec<Attempt>,
        /// How often it was stopped for another. Absent below [`ClusterVersion::PREEMPTION`], as is
        /// the next.
        13 => preemptions: u32,
        14 => made_room: Option<Box<PreemptedJobs>>,
        /// None for a job whose first try went well, and below [`ClusterVersion::ENDINGS`].
        20 => tries: Option<Box<RetryState>>,
        /// Its time limit was changed after it was admitted. Never below
        /// [`ClusterVersion::ENDINGS`].
        21 => is_limit_changed: bool,
    }

    /// The answer to a repeated request.
    pub struct RequestRecord {
        1 => jobs: Few<JobId>,
    }

    /// A part of a GPU and who has it.
    pub struct Share {
        1 => lease: LeaseId,
        /// Thousandths.
        2 => milli: u32,
    }

    /// Why nothing new may run on a GPU.
    pub struct GpuCondition {
        1 => state: GpuState,
        /// For people.
        2 => why: String,
        /// It is bad, and what runs on it runs on: too many are. Absent below
        /// [`ClusterVersion::BURN_INS`].
        3 => spared: bool,
    }

    /// That a GPU is to be burnt in before anything runs on it again.
    pub struct BurnInRequest {
        /// The revision at which it was wished.
        1 => number: Revision,
        2 => tier: BurnInTier,
    }

    /// That a GPU may be burnt in, once.
    pub struct Permit {
        /// The revision at which it was given. Invariant: larger than that of the wish it is for.
        1 => number: Revision,
        2 => tier: BurnInTier,
        3 => kind: PermitKind,
    }

    /// The burn-in that a GPU's proof is of.
    pub struct RecordedProof {
        1 => tier: BurnInTier,
        /// By the clock of its agent: of one GPU, which proof it is.
        2 => passed_at: Timestamp,
        /// By the clock of the leader that took it in.
        3 => at: Timestamp,
        /// The revision at which it was taken in.
        4 => number: Revision,
    }

    /// A GPU and who has it.
    pub struct Gpu {
        1 => info: GpuInfo,
        /// Invariant: the lease exists and names this GPU.
        2 => lease: Option<LeaseId>,
        /// Invariant: the grant exists and names this GPU.
        3 => grant: Option<GrantId>,
        /// Invariant: empty if it has a lease or a grant; together no more than a GPU; the leases
        /// exist and name this GPU.
        4 => shares: Vec<Share>,
        /// Its condition, if its agent has found fault with it. Absent below
        /// [`ClusterVersion::HEALTH`], as are the next two.
        10 => condition: Option<GpuCondition>,
        /// Why an operator holds it back.
        11 => withheld: Option<String>,
        /// An operator lets it go, and its agent has not said that it burns it in.
        12 => released: bool,
        /// Absent below [`ClusterVersion::BURN_INS`], as is the next.
        13 => burn_in_request: Option<BurnInRequest>,
        /// Invariant: nothing is leased on it since the permit was given.
        14 => permit: Option<Permit>,
        /// Its grant has with it its part of its node's CPU and memory. Invariant: only with a
        /// grant. Absent below [`ClusterVersion::DEMANDS`].
        18 => carries: bool,
        /// As its agent last told. Absent below [`ClusterVersion::DEMANDS`], and of an agent that
        /// does not tell.
        20 => proven: Option<RecordedProof>,
    }

    /// A machine with an agent.
    pub struct Node {
        1 => id: NodeId,
        /// Zero until the agent was first heard.
        2 => incarnation: Incarnation,
        3 => gpus: Vec<Gpu>,
        4 => address: String,
        5 => version: String,
        6 => source: Option<InventorySource>,
        /// The revision at which the present suspicion was applied.
        7 => suspicion: Option<Revision>,
        8 => draining: bool,
        9 => facts: OrDefault<NodeFacts>,
        /// The lease beside which nothing else may run here. Invariant: it exists, and has a part
        /// here.
        10 => alone: Option<LeaseId>,
        /// GPUs that its agent no longer finds, and what is wanted of them should they come back.
        /// Invariant: without a lease, a grant and a permit; at most
        /// [`crate::apply::burn_in::ABSENT_MAX`]. Absent below [`ClusterVersion::BURN_INS`].
        11 => absent: Vec<Gpu>,
        /// Why nothing new may start here, as its agent last said. Absent below
        /// [`ClusterVersion::ENDINGS`].
        20 => trouble: Option<Box<NodeTrouble>>,
        /// The operator who drains it, and why. Absent of a node that is in use, and below
        /// [`ClusterVersion::ENDINGS`].
        21 => drained: Option<Box<DrainNote>>,
        /// Lives up to this one are of machines that had the name before, and count no more. Zero below
        /// [`ClusterVersion::ENDINGS`].
        22 => before: Incarnation,
        /// Empty below [`ClusterVersion::WORKFLOWS`].
        23 => history: OrDefault<NodeHistory>,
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
    }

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
        /// The addresses of its nodes by rank, as [`specs::host_list::fold`] writes them. Empty for one node without
        /// `startsOn: first`, and below [`ClusterVersion::FEATURES`].
        11 => hosts: Vec<String>,
    }

    /// A job of another home. Invariant: a guest is forgotten only when its home has its end.
    pub struct Guest {
        1 => key: GuestKey,
        2 => phase: GuestPhase,
        /// Present until it ended.
        3 => lease: Option<LeaseId>,
        4 => outcome: Option<Outcome>,
        5 => started_at: Timestamp,
        6 => ended_at: Timestamp,
        7 => nodes: Vec<NodeId>,
        8 => name: String,
        9 => gpus: GpuCount,
        /// The revision at which its end was recorded; zero before.
        11 => ended_in: Revision,
    }

    /// Which attempt of which home.
    #[derive(PartialOrd, Ord)]
    pub struct GuestKey {
        1 => home: SiteId,
        2 => job: JobId,
        3 => epoch: Epoch,
    }

    /// GPUs of one node within a grant.
    pub struct GrantSlot {
        1 => node: NodeId,
        2 => class: GpuClass,
        3 => gpus: Vec<GpuIndex>,
    }

    /// Capacity promised to a home.
    pub struct Grant {
        1 => id: GrantId,
        2 => home: SiteId,
        3 => slots: Vec<GrantSlot>,
        4 => recalled: bool,
    }

    /// Which grant of which host.
    #[derive(PartialOrd, Ord)]
    pub struct BorrowedGrantKey {
        1 => host: SiteId,
        2 => grant: GrantId,
    }

    /// A grant that this site holds at a host.
    pub struct BorrowedGrant {
        1 => slots: Vec<Slot>,
        2 => recalled: bool,
        /// Given back; no loan may be drawn on it.
        3 => returned: bool,
        /// Proofs of its GPUs that this site has verified, in order. Invariant: of GPUs that its
        /// slots tell, with the numbers that they tell. Absent below
        /// [`ClusterVersion::PEER_PROOFS`].
        10 => proofs: Vec<VerifiedProof>,
    }

    /// A proof of a host's GPU that this site, as the home, has verified.
    pub struct VerifiedProof {
        1 => key: ProofKey,
        2 => tier: BurnInTier,
        /// By this site's clock, and no later than it was.
        3 => passed_at: Timestamp,
        /// Likewise.
        4 => expires_at: Timestamp,
    }

    /// Another site.
    pub struct Peer {
        1 => site: SiteId,
        2 => country: Country,
        /// Its certificate authority, DER.
        3 => ca: Blob,
        4 => addresses: Vec<String>,
        /// Its revision of the last report taken in, as its home. Invariant: only grows.
        5 => seen: Revision,
        /// Its revision of the last orders obeyed, as its host. Invariant: only grows.
        6 => obeyed: Revision,
        7 => suspicion: Option<Revision>,
        /// As its home: it has said that it shows the proofs of what it grants. Invariant: for ever
        /// then. Absent below [`ClusterVersion::PEER_PROOFS`].
        10 => shows: bool,
        /// Its revision at which it said `addresses`. Invariant: only grows. Absent below
        /// [`ClusterVersion::ENDINGS`].
        20 => moved: Revision,
    }

    /// A one-time token that was given out.
    pub struct Token {
        1 => kind: TokenKind,
        /// The key of its proofs; derived from the secret. Kept after use, so that whoever used the
        /// token may repeat an interrupted ceremony; no one else may.
        2 => key: Blob,
        /// The only site or node that may use it; empty for any.
        3 => bound: String,
        4 => expires_at: Timestamp,
        /// Digest of the user's key material, once used.
        5 => used_by: Blob,
        /// How many nodes may use it, and have. Zero for a token that is used once; `bound` says which
        /// nodes, and each use is a token of its own, without a key. Absent below
        /// [`ClusterVersion::ENDINGS`].
        6 => nodes_max: u32,
        7 => nodes: u32,
    }

    /// A member of the site's Raft group.
    pub struct Controller {
        1 => id: ControllerId,
        2 => address: String,
        3 => request: RequestId,
        /// Removed as soon as this one votes.
        4 => replaces: Option<ControllerId>,
    }

    /// Nodes that are an account's for a time.
    pub struct Reservation {
        /// The revision at which it was made.
        1 => number: Revision,
        2 => account: AccountId,
        /// The class of the GPUs that were asked for; none for any.
        3 => class: Option<GpuClass>,
        /// How many were asked for; zero if the nodes were named.
        4 => gpus: GpuCount,
        /// Invariant: not empty, in order, and of no other reservation at the same time; none is
        /// granted.
        5 => nodes: Vec<NodeId>,
        /// Invariant: before the end.
        6 => start: Timestamp,
        7 => end: Timestamp,
        /// The operator who asked for it, and when.
        8 => by: String,
        9 => made_at: Timestamp,
        /// Jobs of others that still run there when it begins are stopped.
        10 => evicts: bool,
        /// Invariant: in order, none before the end of the one before.
        11 => later: Vec<Period>,
    }

    /// Terms of leases and loans that were given before the site's were shortened.
    pub struct OldTerms {
        1 => node_lease: Millis,
        2 => loan_term: Millis,
        /// The revision at which they were.
        3 => changed: Revision,
    }

    /// Everything a site agrees on.
    pub struct AgreedState {
        /// Invariant: one more for each applied command.
        1 => revision: Revision,
        /// None until the site is founded.
        2 => site: Option<Arc<SiteSpec>>,
        3 => jobs: Table<JobId, Job>,
        4 => requests: Index<RequestId, RequestRecord>,
        5 => nodes: Table<NodeId, Node>,
        6 => leases: Table<LeaseId, Lease>,
        7 => last_lease: LeaseId,
        8 => guests: Table<GuestKey, Guest>,
        9 => grants: Table<GrantId, Grant>,
        10 => last_grant: GrantId,
        11 => held: Table<BorrowedGrantKey, BorrowedGrant>,
        12 => peers: Table<SiteId, Peer>,
        13 => tokens: Table<TokenId, Token>,
        14 => controllers: Table<ControllerId, Controller>,
        15 => last_controller: ControllerId,
        /// Leases that were given up although a node may still tell how its part of them ended.
        16 => lapsed: Table<LeaseId, Lease>,
        /// The revision at which the site was restored from a backup; none once all that ran
        /// before has surely ended. Nothing is placed until then.
        17 => recovering: Option<Revision>,
        /// The version that all members of the group know. Invariant: only grows. A field or a
        /// variant that came with a later version is absent below it.
        18 => version: ClusterVersion,
        /// None once all of them have run out, and below [`ClusterVersion::ENDINGS`].
        19 => old_terms: Option<OldTerms>,
        /// How many jobs have left the state. Invariant: only grows.
        20 => archived: u64,
        /// Invariant: empty below [`ClusterVersion::QUEUEING`].
        30 => quotas: Table<AccountId, Quota>,
        /// Likewise.
        31 => recent: Table<AccountId, RecentUsage>,
        /// The costs of running here. Absent below [`ClusterVersion::SITES`], as are the next
        /// three.
        40 => signals: Option<Arc<SiteCosts>>,
        /// How what others cost is weighed; the usual way if absent.
        41 => weights: Option<Arc<Weights>>,
        42 => data_sets: Table<DataName, DataSet>,
        43 => links: Table<SiteId, Link>,
        /// None below [`ClusterVersion::BURN_INS`], and where nobody has set any.
        50 => health_limits: Option<HealthLimits>,
        /// When GPUs were quarantined on an agent's word lately, by the clocks of leaders.
        51 => quarantined_at: Vec<Timestamp>,
        /// Invariant: empty below [`ClusterVersion::DEMANDS`].
        60 => reservations: Table<ReservationName, Reservation>,
        /// Empty below [`ClusterVersion::WORKFLOWS`], as is the next.
        61 => reboots: Table<NodeId, Reboot>,
        /// The new names of nodes whose agents still use the old ones, by old name.
        62 => renames: Table<NodeId, NodeId>,
        /// By admission. Invariant: empty below [`ClusterVersion::WORKFLOWS`]; `awaited` has a key for each, and for no other.
        70 => blocked: Table<Revision, BlockedJobs>,
        71 => awaited: Table<AwaitedKey, Awaited>,
        /// How many notes were taken.
        #[cfg(feature = "next")]
        1_000 => notes: u64,
    }
}

/// Agreed state with the indexes that follow from it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct State {
    pub(crate) agreed: AgreedState,
    /// Jobs that wait for a place, with their time limits: who follows the queue sees them change.
    pub(crate) queue: Index<QueueKey, Millis>,
    /// Jobs that have ended, in the order of their ends.
    pub(crate) ended: Index<EndKey, ()>,
    /// Leases with a part on a node that has not ended.
    pub(crate) node_leases: Index<(NodeId, LeaseId), ()>,
    /// Lapsed leases with a part of which the node may still tell.
    pub(crate) node_lapsed: Index<(NodeId, LeaseId), ()>,
    /// Jobs on loan.
    pub(crate) peer_loans: Index<(SiteId, JobId), ()>,
    /// GPUs that loans draw on grants.
    pub(crate) drawn: Index<DrawKey, GpuCount>,
    /// Which GPUs they name.
    pub(crate) named: Index<NamedKey, ()>,
    /// CPU and memory that loans use; only of those that ask for any.
    pub(crate) beside: Index<BesideKey, CpuMemory>,
    /// GPUs that the jobs of each account, and of those below it, hold here and at peers.
    pub(crate) used: Index<UseKey, GpuUse>,
    /// How many jobs of an array hold GPUs, by the revision of its admission; of arrays with a
    /// limit only.
    pub(crate) running: Index<Revision, u32>,
    /// Burn-ins that are permitted.
    pub(crate) permits: Index<(NodeId, GpuIndex), PermitKind>,
    /// Which nodes are reserved.
    pub(crate) reserved: Index<(NodeId, ReservationName), ()>,
    /// The dependencies that name each job.
    pub(crate) dependents: Index<DependentKey, ()>,
    /// How many GPUs its nodes have.
    pub(crate) gpus: u32,
}

impl core::ops::Deref for State {
    type Target = AgreedState;
    fn deref(&self) -> &AgreedState {
        &self.agreed
    }
}

impl Default for State {
    fn default() -> Self {
        Self::index(AgreedState {
            revision: Revision(0),
            site: None,
            jobs: Table::default(),
            requests: Index::default(),
            nodes: Table::default(),
            leases: Table::default(),
            last_lease: LeaseId(0),
            guests: Table::default(),
            grants: Table::default(),
            last_grant: GrantId(0),
            held: Table::default(),
            peers: Table::default(),
            tokens: Table::default(),
            controllers: Table::default(),
            last_controller: ControllerId(0),
            lapsed: Table::default(),
            recovering: None,
            version: ClusterVersion::FIRST,
            old_terms: None,
            archived: 0,
            quotas: Table::default(),
            recent: Table::default(),
            signals: None,
            weights: None,
            data_sets: Table::default(),
            links: Table::default(),
            health_limits: None,
            quarantined_at: Vec::new(),
            reservations: Table::default(),
            reboots: Table::default(),
            renames: Table::default(),
            blocked: Table::default(),
            awaited: Table::default(),
            #[cfg(feature = "next")]
            notes: 0,
        })
    }
}

impl State {
    /// Derives the indexes.
    pub(crate) fn index(agreed: AgreedState) -> Self {
        let mut queue = Vec::new();
        let mut ended = Vec::new();
        let mut peer_loans = Index::default();
        let mut drawn: Index<DrawKey, GpuCount> = Index::default();
        let mut named = Index::default();
        let mut beside = Index::default();
        let mut used = Index::default();
        let mut running = Index::default();
        for job in agreed.jobs.values() {
            if let Some(charge) = charge::charge_of(job) {
                charge::add(&mut used, &mut running, &charge);
            }
            match &job.phase {
                JobPhase::Queued(_) if agreed.is_blocked(job) => {}
                JobPhase::Queued(_) => queue.push((job.queue_key(), job.spec.time_limit())),
                JobPhase::Loaned(loan) => {
                    peer_loans.insert((loan.peer.clone(), job.id), ());
                    cpu_memory::draw(&mut beside, &loan.peer, &loan.slots, &job.spec().needs);
                    for slot in &loan.slots {
                        let key = DrawKey::of(&loan.peer, slot);
                        let before = drawn.get(&key).copied().unwrap_or_default();
                        drawn.insert(key, before.plus(slot.gpus));
                        for key in NamedKey::all(&loan.peer, slot) {
                            named.insert(key, ());
                        }
                    }
                }
                JobPhase::Leased(_) => {}
                JobPhase::Ended(it) => ended.push((EndKey { at: it.at, job: job.id }, ())),
            }
        }
        // Entries that come in order fill the leaves.
        queue.sort_unstable();
        ended.sort_unstable();
        let mut node_leases = Index::default();
        for lease in agreed.leases.values() {
            for part in lease.parts.iter().filter(|part| part.outcome.is_none()) {
                node_leases.insert((part.node.clone(), lease.id), ());
            }
        }
        let mut node_lapsed = Index::default();
        for lease in agreed.lapsed.values() {
            for part in lease.parts.iter().filter(|part| part.is_lost()) {
                node_lapsed.insert((part.node.clone(), lease.id), ());
            }
        }
        let permits = index::index_permits(&agreed);
        let reserved = index::index_reserved(&agreed);
        let dependents = dependencies::index_dependents(&agreed);
        let gpus = agreed.nodes.values().map(index::count_gpus).sum();
        let queue = queue.into_iter().collect();
        let ended = ended.into_iter().collect();
        Self {
            agreed,
            queue,
            ended,
            node_leases,
            node_lapsed,
            peer_loans,
            drawn,
            named,
            beside,
            used,
            running,
            permits,
            reserved,
            dependents,
            gpus,
        }
    }

    /// The bytes of a snapshot.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        self.agreed.encode()
    }

    /// The state that a snapshot holds.
    ///
    /// # Errors
    /// Bytes that are not a snapshot of this or an earlier version.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        AgreedState::decode(bytes).map(Self::index)
    }

    /// The site's own name; none before it is founded.
    #[must_use]
    pub fn own(&self) -> Option<&SiteId> {
        self.site.as_ref().map(|spec| &spec.site)
    }

    /// True if `site` is this one.
    #[must_use]
    pub fn is_own(&self, site: &SiteId) -> bool {
        self.own() == Some(site)
    }

    /// The site's terms; the defaults before it is founded.
    #[must_use]
    pub fn terms(&self) -> Terms {
        self.site.as_ref().map_or_else(Terms::default, |spec| spec.terms.clone())
    }

    /// The terms, with the longest leases and loans that may still run: what releases go by.
    #[must_use]
    pub fn longest_terms(&self) -> Terms {
        let terms = self.terms();
        match &self.old_terms {
            Some(old) => Terms {
                node_lease: terms.node_lease.max(old.node_lease),
                loan_term: terms.loan_term.max(old.loan_term),
                ..terms
            },
            None => terms,
        }
    }

    /// Queued jobs, those of the highest priority first.
    pub fn queued(&self) -> impl Iterator<Item = &Job> {
        self.queue.keys().filter_map(|key| self.jobs.get(&key.job))
    }

    /// Leases with a part on the node that has not ended.
    pub fn leases_of(&self, node: &NodeId) -> impl Iterator<Item = &Lease> {
        let range = (node.clone(), LeaseId(0))..=(node.clone(), LeaseId(u64::MAX));
        let keys: Vec<LeaseId> = self.node_leases.range(range).map(|(key, ())| key.1).collect();
        keys.into_iter().filter_map(|id| self.leases.get(&id))
    }

    /// The spec of a new lease. It shares memory with the latest leases that ask for the same.
    pub(crate) fn lease_spec(&self, packed: &PackedSpec) -> LeaseSpec {
        let since = LeaseId(self.last_lease.0.saturating_sub(LEASES_COMPARED));
        let known = self.leases.range(since..).map(|(_, lease)| &lease.spec);
        let same = known.into_iter().find(|spec| spec.packed().is_same(packed)).cloned();
        same.unwrap_or_else(|| packed.clone().into())
    }

    /// Lapsed leases of which the node may still tell.
    pub(crate) fn lapsed_of(&self, node: &NodeId) -> impl Iterator<Item = &Lease> {
        let range = (node.clone(), LeaseId(0))..=(node.clone(), LeaseId(u64::MAX));
        let keys: Vec<LeaseId> = self.node_lapsed.range(range).map(|(key, ())| key.1).collect();
        keys.into_iter().filter_map(|id| self.lapsed.get(&id))
    }

    /// Jobs on loan to the peer.
    pub fn loans_to(&self, peer: &SiteId) -> impl Iterator<Item = (&Job, &Loan)> {
        let range = (peer.clone(), JobId(0))..=(peer.clone(), JobId(u128::MAX));
        let keys: Vec<JobId> = self.peer_loans.range(range).map(|(key, ())| key.1).collect();
        keys.into_iter().filter_map(|id| {
            let job = self.jobs.get(&id)?;
            match &job.phase {
                JobPhase::Loaned(loan) => Some((job, loan)),
                JobPhase::Queued(_) | JobPhase::Leased(_) | JobPhase::Ended(_) => None,
            }
        })
    }

    /// Guests of the home.
    pub fn guests_of(&self, home: &SiteId) -> impl Iterator<Item = &Guest> {
        let from = GuestKey { home: home.clone(), job: JobId(0), epoch: Epoch(0) };
        let to = GuestKey { home: home.clone(), job: JobId(u128::MAX), epoch: Epoch(u32::MAX) };
        self.guests.range(from..=to).map(|(_, guest)| guest)
    }

    /// True if a loan draws on the grant.
    pub(crate) fn is_drawn(&self, it: &BorrowedGrantKey) -> bool {
        let next = self.drawn.range(DrawKey::first(&it.host, it.grant)..).next();
        next.is_some_and(|(key, _)| key.host == it.host && key.grant == it.grant)
    }

    /// The attempts of a home's job that are known here, the earliest first.
    pub(crate) fn guests_for(&self, home: &SiteId, job: JobId) -> impl Iterator<Item = &Guest> {
        let from = GuestKey { home: home.clone(), job, epoch: Epoch(0) };
        let to = GuestKey { home: home.clone(), job, epoch: Epoch(u32::MAX) };
        self.guests.range(from..=to).map(|(_, guest)| guest)
    }

    /// Grants that this site holds at the host.
    pub fn held_at(&self, host: &SiteId) -> impl Iterator<Item = (GrantId, &BorrowedGrant)> {
        let from = BorrowedGrantKey { host: host.clone(), grant: GrantId(0) };
        let to = BorrowedGrantKey { host: host.clone(), grant: GrantId(u64::MAX) };
        self.held.range(from..=to).map(|(key, held)| (key.grant, held))
    }
}

impl Node {
    /// True if something new may start here.
    #[must_use]
    pub fn is_usable(&self) -> bool {
        self.incarnation != Incarnation(0)
            && self.suspicion.is_none()
            && !self.draining
            && self.trouble.is_none()
    }

    /// GPUs that are sound and neither leased nor granted; none of a node that somebody has for
    /// himself.
    pub fn free(&self) -> impl Iterator<Item = &Gpu> {
        self.gpus.iter().filter(|gpu| gpu.is_free() && self.alone.is_none())
    }
}

impl Gpu {
    /// Sound, and neither leased nor granted, nor any part of it.
    #[must_use]
    pub fn is_free(&self) -> bool {
        let is_taken = self.lease.is_some() || self.grant.is_some() || !self.shares.is_empty();
        !is_taken && self.is_fit()
    }

    /// Leased, or a part of it.
    #[must_use]
    pub fn is_leased(&self) -> bool {
        self.lease.is_some() || !self.shares.is_empty()
    }

    /// Thousandths that are free to be shared.
    pub(crate) fn milli_left(&self) -> u32 {
        if self.lease.is_some() || self.grant.is_some() || !self.is_fit() {
            return 0;
        }
        let taken = self.shares.iter().fold(0u32, |sum, share| sum.saturating_add(share.milli));
        GPU_MILLI.saturating_sub(taken)
    }
}

impl NodeAllocation {
    /// True if the part may have ended by that time on another node's clock.
    pub(crate) fn had_ended_by(&self, at: Timestamp) -> bool {
        const CLOCK_SKEW_MAX: Millis = Millis(2_000);
        self.ended_at.0 <= at.0.saturating_add(CLOCK_SKEW_MAX.0)
    }

    /// Nobody knows how it ended.
    pub(crate) fn is_lost(&self) -> bool {
        self.outcome.as_ref().is_some_and(|it| it.ending == Ending::Lost)
    }
}

impl Lease {
    #[must_use]
    pub fn part(&self, node: &NodeId) -> Option<&NodeAllocation> {
        self.parts.iter().find(|part| &part.node == node)
    }

    /// True for the node with rank 0.
    pub(crate) fn is_first(&self, node: &NodeId) -> bool {
        self.parts.first().is_some_and(|part| &part.node == node)
    }

    pub(crate) fn part_mut(&mut self, node: &NodeId) -> Option<&mut NodeAllocation> {
        self.parts.iter_mut().find(|part| &part.node == node)
    }
}
