//! The agreed state of a site: plain records in ordered tables. Nothing here reads a clock, and
//! only [`crate::apply::apply`] changes the state.

pub mod access;
pub mod authority;
pub mod buckets;
pub mod charge;
pub mod cpu_memory;
mod credentials;
pub mod dependencies;
mod engine;
pub mod few;
pub(crate) mod files;
pub mod index;
mod job;
mod lease;
pub mod lease_spec;
mod lending;
pub mod logs;
pub mod maintenance;
pub mod metering;
pub mod network_fault;
mod node;
mod peer;
mod pushed_sets;
mod repair;
mod reservation;
pub mod restore;
pub mod retry;
pub mod scripts;
mod site;
pub mod snapshot_chunk;
pub mod table;
pub mod uid_pool;
pub(crate) mod usage;
pub mod yielding;

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use specs::codec::{DecodeError, Message, OrDefault};
use specs::gpu::HealthLimits;
use specs::id::StoreId;
use specs::id::{
    AccountId, ControllerId, DataName, EndpointLabel, EndpointName, Epoch, GpuClass, GpuIndex,
    GrantId, JobId, KeyId, LeaseId, NodeId, NodeRequestId, RequestId, ReservationName, Revision,
    SiteId, TokenId, UserId,
};
use specs::job::files::FolderId;
use specs::job::packed::PackedSpec;
use specs::quota::Quota;
use specs::signals::{DataSet, Link, SiteCosts, Weights};
use specs::site::{IsolationPolicy, SiteSpec, Terms};
use specs::unit::{GpuCount, MicroEuro, Millis, Timestamp};
use specs::usage::{AccountCredit, Budget, CreditKey, PriceScope, TaggedRecord};
use specs::version::ClusterVersion;
use specs::wire::bucket::BucketTaskId;
use specs::wire::client::BucketEndpoint;
use specs::wire::client::SsoSettings;
use specs::wire::notebook::NotebookSettings;
use specs::wire::revocation::{HeldList, RevocationEntry};

use access::{AccessHead, KeyHolder, KeyRecord, User};
use charge::{GpuUse, UseKey};
use cpu_memory::CpuMemory;
use dependencies::{Awaited, AwaitedKey, BlockedJobs, DependentKey};
use index::{BesideKey, DrawKey, EndKey, NamedKey, QueueKey};
use lease_spec::LeaseSpec;
use maintenance::Reboot;
use metering::{
    LoanKey, Meter, MonthlySpending, OutboxKey, PeerCloses, RestoredMeter, Settlement, Tariff,
    UnbilledLoan, UsageHead,
};
use restore::{AttemptDay, BatchGap, LastRestore, RecoveredFolder};
use table::{Index, Table};
use uid_pool::{AccountIdentity, GuestAccount, SpentUids};
use usage::RecentUsage;

pub use buckets::BucketTask;
pub use credentials::{CredentialKey, RegistryLogin, SealedSecret, Secret};
pub use engine::{
    AllocationMeter, Engine, EnrolledNode, NodeRequest, RequestSpec, RequestedAttempt, StartupMeter,
};
pub use files::{
    FileWait, FileWaitKind, JobFiles, ProvisionalResults, Store, StoredCheckpoint, StoredFolder,
    StoredPart,
};
pub use job::{
    ATTEMPTS_MAX, ArchivedGaps, Ended, Leased, PreemptedJobs, Preemption, Queued, RequestRecord,
};
pub use job::{Attempt, GoodputRecord, Job, JobPhase, Loan, StartWait};
pub(crate) use lease::{FaultyGpu, LAPSED_MAX, Stall};
pub use lease::{ImexChannel, Lease, NodeAllocation, StopReason};
pub use lending::{FormerPeer, GuestTerms, Peering, Recall, RecallHold, RecallReason};
pub use logs::LogKey;
pub use logs::NodeLog;
pub use maintenance::DrainNote;
pub use node::{BurnInRequest, Gpu, GpuCondition, Node, Permit, PermitKind};
pub use node::{RecordedProof, Share};
pub use peer::{
    BorrowedGrant, DeletedGuest, Grant, Guest, GuestKey, Peer, PeerKeys, VerifiedProof,
};
pub use peer::{BorrowedGrantKey, GrantSlot};
pub use pushed_sets::PushedSet;
pub use repair::Repair;
pub use reservation::Reservation;
pub(crate) use reservation::{ReservationKey, ReservationMeter, UnusedDay, UnusedGpus};
pub(crate) use site::OldTerms;
pub use site::{Controller, Sponsor, Token, TokenKind};

/// Number of recent leases that are searched for a spec that a new lease can share.
const LEASES_COMPARED: u64 = 16;

specs::message! {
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
        /// Leases that were given up although a node may still report how its part ended.
        16 => lapsed: Table<LeaseId, Lease>,
        /// The revision at which the site was restored from a backup; none once all earlier
        /// attempts have certainly ended. Nothing is placed until then.
        17 => recovering: Option<Revision>,
        /// The version that all members of the group support. Invariant: only grows. A field or a
        /// variant of a later version is absent below that version.
        18 => version: ClusterVersion,
        /// None once they have all expired, and below [`ClusterVersion::ENDINGS`].
        19 => old_terms: Option<OldTerms>,
        /// The number of archived jobs. Invariant: only grows.
        20 => archived: u64,
        /// Invariant: empty below [`ClusterVersion::QUEUEING`].
        30 => quotas: Table<AccountId, Quota>,
        /// Likewise.
        31 => recent: Table<AccountId, RecentUsage>,
        /// The costs of running here. Absent below [`ClusterVersion::SITES`], like the next three
        /// fields.
        40 => signals: Option<Arc<SiteCosts>>,
        /// The weights for comparing the costs of sites; absent for the defaults.
        41 => weights: Option<Arc<Weights>>,
        42 => data_sets: Table<DataName, DataSet>,
        43 => links: Table<SiteId, Link>,
        /// None below [`ClusterVersion::BURN_INS`], and if no limits were set.
        50 => health_limits: Option<HealthLimits>,
        /// The times of recent quarantines that agents reported, by the clocks of leaders.
        51 => quarantined_at: Vec<Timestamp>,
        /// Invariant: empty below [`ClusterVersion::DEMANDS`].
        60 => reservations: Table<ReservationName, Reservation>,
        /// Empty below [`ClusterVersion::WORKFLOWS`], like the next field.
        61 => reboots: Table<NodeId, Reboot>,
        /// The new names of nodes whose agents still use the old ones, by old name.
        62 => renames: Table<NodeId, NodeId>,
        /// By admission. Invariant: empty below [`ClusterVersion::WORKFLOWS`]; `awaited` has a key
        /// for each, and for no other.
        70 => blocked: Table<Revision, BlockedJobs>,
        71 => awaited: Table<AwaitedKey, Awaited>,
        /// Absent below [`ClusterVersion::USERS`], like the next six fields.
        90 => access: OrDefault<AccessHead>,
        91 => users: Table<UserId, User>,
        92 => keys: Table<KeyId, KeyRecord>,
        /// The site's revocation list, numbered from zero. Invariant: only grows.
        93 => revocations: Table<u64, RevocationEntry>,
        /// The digests of all lists that this list includes. The value is the number of leading
        /// entries that such a list is known to have.
        94 => included_lists: Index<u128, u64>,
        95 => peer_revocations: Table<SiteId, HeldList>,
        /// Nodes whose keys were revoked while they had jobs, and that are removed afterwards.
        96 => revoked_nodes: Index<NodeId, Timestamp>,
        /// Empty below [`ClusterVersion::ISOLATION`], like the next two fields.
        100 => identities: Index<AccountId, AccountIdentity>,
        /// The Unix user ids of the accounts of peers.
        101 => guest_uids: Index<GuestAccount, u32>,
        102 => spent_uids: OrDefault<SpentUids>,
        /// Empty below [`ClusterVersion::IMAGES`].
        110 => registry_logins: Table<CredentialKey, RegistryLogin>,
        /// The notice of lend rules without terms. Absent below [`ClusterVersion::RECALLS`], like
        /// the next four fields.
        120 => default_notice: Option<Millis>,
        /// Invariant: each key is the lease of a guest.
        121 => recalls: Table<LeaseId, Recall>,
        122 => recall_holds: Table<GpuClass, RecallHold>,
        /// A peer without an entry has the defaults.
        123 => peerings: Table<SiteId, Peering>,
        124 => former_peers: Vec<FormerPeer>,
        /// Empty below [`ClusterVersion::FILES`], like the next four fields.
        130 => stores: Table<StoreId, Store>,
        131 => folders: Table<FolderId, StoredFolder>,
        /// Each job with `spec.files` has an entry.
        132 => job_files: Table<JobId, JobFiles>,
        133 => file_waits: Table<JobId, FileWait>,
        134 => storage_limits: Index<AccountId, u64>,
        /// The revision of the last purge of each name. Empty below [`ClusterVersion::TENANTS`].
        140 => purges: Index<AccountId, Revision>,
        /// Empty below [`ClusterVersion::SIGN_ON`].
        150 => sso: OrDefault<Arc<SsoSettings>>,
        /// Numbered from zero. Empty below [`ClusterVersion::KEY_ROTATION`].
        1300 => former_names: Table<u64, access::FormerName>,
        /// Empty below [`ClusterVersion::ENGINES`], like the next three fields. Invariant: the keys
        /// are the nodes with `is_engine`.
        160 => engines: Table<NodeId, Engine>,
        161 => node_requests: Table<NodeRequestId, NodeRequest>,
        162 => last_node_request: NodeRequestId,
        /// The last `SLURM_JOB_ID` that a batch script has received.
        163 => last_script_number: u64,
        /// Absent below [`ClusterVersion::USAGE`], like the next eight fields.
        170 => usage: OrDefault<UsageHead>,
        /// Invariant: each key is a lease.
        171 => meters: Table<LeaseId, Meter>,
        172 => unbilled: Table<LoanKey, UnbilledLoan>,
        /// The records of guests that their homes have not answered.
        173 => outbox: Table<OutboxKey, TaggedRecord>,
        174 => settlements: Table<SiteId, Settlement>,
        /// The tariffs of this site and its peers. A site without an entry has the defaults.
        175 => tariffs: Table<SiteId, Tariff>,
        176 => spending: Table<AccountId, MonthlySpending>,
        177 => budgets: Table<AccountId, Budget>,
        /// The accounts whose budgets are spent, and the revision that recorded it.
        178 => spent_budgets: Index<AccountId, Revision>,
        /// Absent below [`ClusterVersion::REPAIRS`], like the next two fields. Invariant: each key
        /// is a job that has not ended.
        230 => repairs: Table<JobId, Repair>,
        231 => repairs_preempt_equal_priority: bool,
        /// The last silent node with jobs was fenced before its lease expired.
        232 => uses_fencing: bool,
        /// The smallest gang whose network is checked; zero for none. Absent for the default.
        1160 => network_check_nodes: Option<u32>,
        /// Absent for the defaults. It is shared, because the state is cloned for every request.
        1790 => notebook_settings: Option<Arc<NotebookSettings>>,
        /// Invariant: present if a node has an incident.
        1220 => failure_review: Option<maintenance::FailureReview>,
        /// Empty below [`ClusterVersion::COPIES`], like the next field.
        320 => logs: Table<LogKey, NodeLog>,
        /// The jobs whose output a user has deleted, and the revision of that.
        321 => deleted_logs: Index<JobId, Revision>,
        /// Absent below [`ClusterVersion::COPIES`], like the next four fields.
        340 => last_restore: Option<LastRestore>,
        341 => batch_gaps: Table<SiteId, BatchGap>,
        /// Empty unless the site is recovering.
        342 => restored_meters: Table<LeaseId, RestoredMeter>,
        /// The usage from before a restore that is not final yet.
        343 => restored_usage: Table<AttemptDay, TaggedRecord>,
        /// Invariant: each key is in `folders`.
        344 => recovered: Table<FolderId, RecoveredFolder>,
        /// Empty below [`ClusterVersion::TENANT_SEPARATION`], like the next field.
        420 => secrets: Table<CredentialKey, Secret>,
        /// The queued jobs that cannot get their secrets, and the revision that recorded it.
        421 => secret_waits: Index<JobId, Revision>,
        /// Empty below [`ClusterVersion::DATA`].
        902 => pushed_sets: Table<DataName, PushedSet>,
        /// Empty below [`ClusterVersion::DATA`], like the next two fields.
        980 => endpoints: Table<EndpointName, BucketEndpoint>,
        /// The imports and exports that wait or run. The leader scans them.
        981 => open_bucket_tasks: Table<BucketTaskId, BucketTask>,
        982 => ended_bucket_tasks: Table<BucketTaskId, BucketTask>,
        /// Absent below [`ClusterVersion::KEY_ROTATION`].
        1370 => authority: OrDefault<Arc<authority::SiteAuthority>>,
        /// Empty below [`ClusterVersion::BILLING`].
        1520 => reservation_meters: Table<ReservationKey, ReservationMeter>,
        /// What tenants pay. Empty below [`ClusterVersion::BILLING`], like the next two fields.
        1560 => prices: Index<PriceScope, MicroEuro>,
        /// The prices at the last restore.
        1561 => restored_prices: Index<PriceScope, MicroEuro>,
        /// The latest credits. The usage journal has all.
        1562 => credits: Table<CreditKey, AccountCredit>,
        /// Empty below [`ClusterVersion::BILLING`].
        1590 => closes: Table<SiteId, PeerCloses>,
        /// Empty below [`ClusterVersion::ENDPOINTS`].
        1730 => endpoint_keys: Table<KeyId, access::EndpointKey>,
        /// The collections and write-backs that are due or have not ended, by their jobs. Empty below
        /// [`ClusterVersion::V35`].
        2020 => folder_syncs: Table<JobId, scripts::PendingSync>,
        /// The sites of a members file that are not peers yet. Empty below [`ClusterVersion::V35`].
        2050 => listed_sites: Table<SiteId, specs::wire::join::ListedSite>,
        /// The addresses that a submitter has opened to others. Empty below [`ClusterVersion::V35`].
        2060 => shares: Table<EndpointLabel, access::EndpointShare>,
        /// The number of applied notes.
        #[cfg(feature = "next")]
        1_000 => notes: u64,
    }
}

specs::collections! {
    AgreedState: jobs, requests, nodes, leases, guests, grants, held, peers, tokens, controllers,
    lapsed, quotas, recent, data_sets, links, quarantined_at, reservations, reboots, renames,
    reservation_meters, endpoint_keys, folder_syncs, listed_sites, shares,
    blocked, awaited, users, keys, revocations, included_lists, peer_revocations, revoked_nodes,
    batch_gaps, restored_meters, restored_usage, recovered, secrets, secret_waits, pushed_sets,
    endpoints, open_bucket_tasks, ended_bucket_tasks, former_names, prices, restored_prices, credits,
    identities, guest_uids, registry_logins, recalls, recall_holds, peerings, former_peers, stores,
    folders, job_files, file_waits, storage_limits, purges, engines, node_requests, meters, closes,
    unbilled, outbox, settlements, tariffs, spending, budgets, spent_budgets, repairs, logs,
    deleted_logs
}

/// Agreed state with the indexes derived from it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct State {
    pub agreed: AgreedState,
    /// Queued jobs.
    pub queue: Index<QueueKey, index::QueueEntry>,
    /// Jobs that have ended, in the order of their ends.
    pub ended: Index<EndKey, ()>,
    /// Leases with a part on a node that has not ended.
    pub node_leases: Index<(NodeId, LeaseId), ()>,
    /// Lapsed leases with a part whose end the node may still report.
    pub(crate) node_lapsed: Index<(NodeId, LeaseId), ()>,
    /// The IMEX channels of leases, by NVLink cluster.
    pub(crate) imex_channels: Index<(String, u32, LeaseId), ()>,
    /// Jobs on loan.
    pub peer_loans: Index<(SiteId, JobId), ()>,
    /// GPUs that loans draw on grants.
    pub drawn: Index<DrawKey, GpuCount>,
    /// The individual GPUs that loans name.
    pub named: Index<NamedKey, ()>,
    /// CPU and memory that loans use; only for loans that request any.
    pub(crate) beside: Index<BesideKey, CpuMemory>,
    /// GPUs that the jobs of each account and its subaccounts hold here and at peers.
    pub used: Index<UseKey, GpuUse>,
    /// The number of an array's jobs that hold GPUs, by the revision of its admission; only for
    /// arrays with a limit.
    pub running: Index<Revision, u32>,
    /// Burn-ins that are permitted.
    pub(crate) permits: Index<(NodeId, GpuIndex), PermitKind>,
    /// The reservations of each node.
    pub reserved: Index<(NodeId, ReservationName), ()>,
    /// The dependencies that name each job.
    pub(crate) dependents: Index<DependentKey, ()>,
    /// The keys of each user, node and controller.
    pub(crate) holder_keys: Index<(KeyHolder, KeyId), ()>,
    /// The keys in the revocation list.
    pub(crate) revoked_keys: Index<KeyId, ()>,
    /// The bytes of the folders of each account and its subaccounts.
    pub stored_bytes: Index<AccountId, u64>,
    pub scripts: scripts::ScriptIndex,
    /// The jobs of each endpoint, including those that have ended.
    pub exposed: Index<index::ExposedKey, ()>,
    /// The total number of GPUs of all nodes.
    pub gpus: u32,
}

specs::collections! {
    State: agreed, queue, ended, node_leases, node_lapsed, peer_loans, drawn, named, beside, used,
    running, permits, reserved, dependents, holder_keys, revoked_keys, stored_bytes, scripts,
    exposed, imex_channels
}

impl core::ops::Deref for State {
    type Target = AgreedState;
    fn deref(&self) -> &AgreedState {
        &self.agreed
    }
}

impl Default for State {
    fn default() -> Self {
        Self::index(AgreedState::decode(&[]).expect("every field of the state may be absent"))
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
                JobPhase::Queued(_) => queue.push((job.queue_key(), job.queue_entry())),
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
        // Sorted insertion fills the leaves of the tree.
        queue.sort_unstable();
        ended.sort_unstable();
        let node_leases = index::index_parts(&agreed.leases, |part| part.outcome.is_none());
        let node_lapsed = index::index_parts(&agreed.lapsed, NodeAllocation::is_lost);
        let permits = index::index_permits(&agreed.nodes);
        let reserved = index::index_reserved(&agreed.reservations);
        let dependents = dependencies::index_dependents(&agreed);
        let gpus = agreed.nodes.values().map(index::count_gpus).sum();
        let queue = queue.into_iter().collect();
        let ended = ended.into_iter().collect();
        Self {
            stored_bytes: files::index_stored_bytes(&agreed.folders),
            scripts: scripts::ScriptIndex::of(&agreed.jobs, &agreed.folder_syncs),
            exposed: index::index_exposed(&agreed.jobs),
            imex_channels: index::index_channels(&agreed.leases),
            holder_keys: access::index_holders(&agreed),
            revoked_keys: access::index_revoked(&agreed),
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

    /// The site's settings for the isolation of jobs.
    #[must_use]
    pub fn isolation(&self) -> &IsolationPolicy {
        static UNSET: IsolationPolicy = IsolationPolicy::UNSET;
        self.site.as_ref().and_then(|spec| spec.isolation.as_ref()).unwrap_or(&UNSET)
    }

    /// The terms, with the longest lease and loan that may still be running. Reclaims use these.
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

    /// Queued jobs, highest priority first.
    pub fn queued(&self) -> impl Iterator<Item = &Job> {
        self.queue.keys().filter_map(|key| self.jobs.get(&key.job))
    }

    /// The jobs of an endpoint that are not archived, in the order of their ids.
    pub fn exposed_jobs<'a>(
        &'a self,
        label: &EndpointLabel,
    ) -> impl Iterator<Item = &'a Job> + use<'a> {
        let from = index::ExposedKey { label: label.clone(), job: JobId(0) };
        let to = index::ExposedKey { label: label.clone(), job: JobId(u128::MAX) };
        self.exposed.range(from..=to).filter_map(|(key, ())| self.jobs.get(&key.job))
    }

    /// Leases with a part on the node that has not ended.
    pub fn leases_of(&self, node: &NodeId) -> impl Iterator<Item = &Lease> {
        let range = (node.clone(), LeaseId(0))..=(node.clone(), LeaseId(u64::MAX));
        let keys: Vec<LeaseId> = self.node_leases.range(range).map(|(key, ())| key.1).collect();
        keys.into_iter().filter_map(|id| self.leases.get(&id))
    }

    /// The spec for a new lease. It shares memory with a recent lease that has the same spec.
    pub(crate) fn lease_spec(&self, packed: &PackedSpec) -> LeaseSpec {
        let since = LeaseId(self.last_lease.0.saturating_sub(LEASES_COMPARED));
        let mut known = self.leases.range(since..).map(|(_, lease)| &lease.spec);
        let same = known.find(|spec| spec.packed().is_same(packed)).cloned();
        same.unwrap_or_else(|| packed.clone().into())
    }

    /// Lapsed leases whose end the node may still report.
    pub fn lapsed_of(&self, node: &NodeId) -> impl Iterator<Item = &Lease> {
        let range = (node.clone(), LeaseId(0))..=(node.clone(), LeaseId(u64::MAX));
        let keys: Vec<LeaseId> = self.node_lapsed.range(range).map(|(key, ())| key.1).collect();
        keys.into_iter().filter_map(|id| self.lapsed.get(&id))
    }

    /// What this site has decided about the peer.
    #[must_use]
    pub fn peering(&self, peer: &SiteId) -> Peering {
        self.peerings.get(peer).copied().unwrap_or_default()
    }

    /// The leases of all guests that have not ended.
    pub fn guest_leases(&self) -> impl Iterator<Item = &Lease> {
        self.guests.values().filter_map(|guest| self.leases.get(&guest.lease?))
    }

    /// The same for one home.
    pub fn guest_leases_of(&self, home: &SiteId) -> impl Iterator<Item = &Lease> {
        self.guests_of(home).filter_map(|guest| self.leases.get(&guest.lease?))
    }

    /// Jobs on loan to the peer.
    pub fn loans_to(&self, peer: &SiteId) -> impl Iterator<Item = (&Job, &Loan)> {
        let range = (peer.clone(), JobId(0))..=(peer.clone(), JobId(u128::MAX));
        let keys: Vec<JobId> = self.peer_loans.range(range).map(|(key, ())| key.1).collect();
        keys.into_iter().filter_map(|id| {
            let job = self.jobs.get(&id)?;
            match &job.phase {
                JobPhase::Loaned(loan) => Some((job, loan.as_ref())),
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
    pub fn is_drawn(&self, held: &BorrowedGrantKey) -> bool {
        let next = self.drawn.range(DrawKey::first(&held.host, held.grant)..).next();
        next.is_some_and(|(key, _)| key.host == held.host && key.grant == held.grant)
    }

    /// The attempts of a home's job that are known here, the earliest first.
    pub fn guests_for(&self, home: &SiteId, job: JobId) -> impl Iterator<Item = &Guest> {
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
