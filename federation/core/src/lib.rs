//! The agreed state of a site, the commands that change it, and the decisions of its leader. No IO
//! and no clock.
//!
//! ```text
//!            reports ─▶ Leader ─▶ Command ─▶ (the shell's log) ─▶ apply ─▶ State, effects
//!                          ▲                                                  │
//!                          └───────────── reads, orders, plans ◀──────────────┘
//! ```
//!
//! # Invariants
//! * `apply` is total and deterministic: it uses no clock, no randomness and no unordered map. An
//!   obsolete command changes only the revision.
//! * A command that ends something identifies it exactly: a suspicion by the revision at which it
//!   was applied, an agent by its incarnation, a lease by an id that is never reused, a home's
//!   orders by their revision.
//! * A job's epochs only grow. A new one begins only after the previous attempt is known to have
//!   ended, or after its lease or loan has certainly expired.
//! * `apply` rechecks everything that a plan proposes.
//!
//! Deliberately absent: certificates and signatures (`fabric-quic`), and replication and storage of the log
//! (`federation-controller`, `federation-wal`).
#![no_std]

extern crate alloc;

mod apply;
mod command;
mod leader;
mod rules;
mod state;
mod view;

pub use apply::access::authority::adopt_authority;
pub use apply::access::machines::older_node_keys;
pub use apply::access::revocations::{ListStatus, list_status, list_update};
pub use apply::access::users::{active_jobs, no_user, unknown_accounts};
pub use apply::address::own_addresses;
pub use apply::archive::{ArchivedJob, leaving};
pub use apply::breaker::limits;
pub use apply::burn_in::permitted;
pub use apply::effect::{Effect, JournalRecord, JournalRecords};
pub use apply::invariant::{Violation, check};
pub use apply::preemption::{PREEMPTIONS_MAX, SPARED_FOR};
pub use apply::remove_node::{in_use, waits_there};
pub use apply::restore::{RestorePlan, RestoreSummary, reign, restore};
pub use apply::site::check_role;
pub use apply::version::{KNOWN, raised_by};
pub use apply::{apply, apply_with_journals};
#[cfg(feature = "next")]
pub use command::Note;
pub use command::{
    AcceptNode, AcceptPeer, AddController, AddPeer, AdmitDependentJobs, AdmitJobs, ArchiveJobs,
    Assignment, AssignmentPlace, AttemptKey, CancelJob, CancelJobs, ClearNodeSuspicion, Command,
    CommitPlan, CordonGpu, CreateGrant, CreateReservation, DeleteReservation, DrainNode,
    EndOldTerms, EndPermits, EnrolNode, EvictJobs, ExpireGrant, FenceNode, FoundSite, GrantPart,
    IssueNodesToken, IssueToken, LeasePlan, LoanPlan, MarkNode, MoveController, MovePeer,
    NewPermit, PartPlan, PeerRecord, PermitBurnIns, PermitEnd, PreemptJobs, RecallGrant,
    ReclaimGpus, ReclaimLoans, RecordFeatures, RecordHealth, RecordParts, RecordProofs,
    RegisterNode, RemoveController, RemoveDataSet, RemoveNode, RemoveQuota, RemoveToken, Reply,
    RequestBurnIns, ResolvedDependency, ReturnGrant, SetCosts, SetDataSet, SetHealthLimits,
    SetLink, SetPriorities, SetQuota, SetSite, SetTimeLimit, SetTrust, SetVersion, SetWeights,
    SuspectNode, SuspectPeer, WithdrawLoans,
};
pub use command::{AddEndpointKey, RemoveEndpointKey};
pub use command::{
    AddUser, AddUserToken, Audited, Committed, CountedRefusal, MergeRevocations, NewToken,
    RecordKey, RecordPeerRevocations, RecordRefusals, RedeemLogin, RefusedRequest, RemoveUser,
    RetireNodeKeys, RevokeController, RevokeNode, RevokeUserKey, UpdateUser,
};
pub use command::{
    AdvanceReboots, CallBackJobs, EndReboot, GrowJob, OrderReboot, RecordImage, RecordIsolation,
    RecoverFromRollback, RemoveAccount, RemoveSecret, RenameNode, RequestReboots, RequeueJob,
    RestartJob, SetCpuQuota, SetIsolation, SetRegistryLogin, SetSecret,
};
pub use command::{AllocationTime, CountAllocations, CountReservations};
pub use command::{
    AnswerBatch, CloseMonths, DeleteRecovered, EnterCredit, MarkBudget, RecordTariff, RecoverUsage,
    ReviewMeters, SetBudget, SetPrices, SetSpentBudgets, SettleBatch,
};
pub use command::{BeginDataPush, CommitDataPush};
pub use command::{BucketAssignment, ChangeExports, OpenImport, UpdateBucketTasks};
pub use command::{CloseRequest, CreateRequests, DeleteRequest, EnrolTemporaryNode, RecordEngine};
pub use command::{CreateApiToken, ForgetExpiredTokens, SetTokenLimit};
pub use command::{
    DeleteJobFiles, DropCopies, EndFileWaits, EnrolStore, EvictFolders, JobFileWait, LoseFolders,
    RecordFolder, RemoveStore, RequestSnapshots, SetStorageLimit, StoreRemoval, UpdateStore,
    WriteOrigin,
};
pub use command::{EndAllocation, RecordStartup, RefuseJobs, RefusedJob, ReshapeJobs};
pub use command::{EndSession, LimitToGroups, SetRepairPolicy, SetSso, SignIn, VerifiedClaims};
pub use command::{HoldJobs, SetNetworkChecks, SignalJob};
pub use command::{PrepareAuthority, RotateAuthority};
pub use command::{
    RecallGuests, RemovePeer, SetDefaultNotice, SetLendRule, SetPeering, SetYieldingHomes,
    WithdrawJobs,
};
pub use command::{RecordPeerKeys, ResealCredential};
pub use leader::archive::Retention;
pub use leader::class_capacity::capacity;
pub use leader::placement::capacity_index::{
    Ask, AttributeIndex, Busy, CapacityIndex, ClassIndex, ClassTotals, Fill, FreeShape, GPU_MILLI,
    GROUPS_LOOKED_AT_MAX, GpuAsk, GpuMask, GroupIndex, LOOKED_AT_MAX, Level, NODE_GPUS_MAX,
    NodeIndex, NodeShape, Parts, Placement, Scorer, Shortage, TakenPart, Together,
};
pub use leader::placement::fragmentation::FragmentationScorer;
pub use leader::placement::score;
pub use leader::reservation::{ReserveAsk, choose};
pub use leader::{Alarm, ComparedCounts, Leader, Standby, StoreNews};
pub use rules::access::{
    CallingAttempt, KeyCheck, Principal, authenticate, check_controller_key, check_node_key,
    first_use, invalid_key, principal_of,
};
pub use rules::account::{check_not_revived, is_purged};
pub use rules::api_tokens::{REUSABLE_TTL_MAX, token_ttl_max};
pub use rules::authority::{check_rotation, is_key_listed, member_keys};
pub use rules::buckets::endpoints::check_buckets;
pub use rules::credentials::check_secrets;
pub use rules::data_sets::default_data_owner;
pub use rules::endpoint_keys::endpoint_visitor;
pub use rules::files::access::{FolderCaller, check_list, check_read, check_write};
pub use rules::files::cached_copies::{CacheCheck, check_hosted_copies};
pub use rules::files::copies::select_dropped_copies;
pub use rules::files::imports::imported_folders;
pub use rules::files::incomplete::{is_replaceable, needs_rerun};
pub use rules::files::inputs::{
    check_home, check_source_jobs, inherit_residency, upload_placement,
};
pub use rules::files::logs::{check_keeps_output, log_status};
pub use rules::files::mounts::resolve_mounts;
pub use rules::files::notebooks::{check_notebook_access, notebook_sources};
pub use rules::files::space::{SpaceShortage, WriteKind, evictable_bytes, select_evictions};
pub use rules::files::stores::{built_in_store, sole_folders, takes_new_files};
pub use rules::goodput::job_goodput;
pub use rules::group_rights::{loss_remark, sign_in_warning};
pub use rules::health::asks_for_proofs;
pub use rules::host_network::NetworkUser;
pub use rules::job_calls::{calling_lease, principal_of_attempt};
pub use rules::metering::batches::current_batch;
pub use rules::metering::closes::{closes_of, open_reason};
pub use rules::metering::gaps::{BatchFetch, BatchId, awaited_peers, is_batch_with, lacks_batches};
pub use rules::network_faults::checked_gang_nodes;
pub use rules::pod_fields::check_pod_fields;
pub use rules::pod_secrets::{secrets_remark, with_account_secrets};
pub use rules::pushed_sets::{check_owner, check_push, may_be_at};
pub use rules::quota::{check_cpu_quota, with_priority};
pub use rules::reservation::{Window, check_named as check_named_reservation};
pub use rules::restart::check_restart;
pub use rules::script_numbers::{array_elements, numbered_jobs, scripts_from};
pub use rules::sessions::{
    SessionPlace, authorize_session, check_session_user, is_web_gateway, locate_session, may_serve,
    node_rank_of, session_tenant,
};
pub use rules::site_size::{is_large_site, long_report_interval};
pub use rules::sso::{
    ID_TOKEN_AGE_MAX, MappedRights, SignInPlan, plan_sign_in, sso_provider, users_of,
};
pub use rules::successors::inherit_from_parent;
pub use specs::job::packed::PackedSpec;
pub use state::Sponsor;
pub use state::access::{
    AccessHead, ChainHash, EndpointKey, FIRST_ADMIN, FormerName, KeyHolder, KeyRecord, User,
};
pub use state::authority::{FormerKey, SiteAuthority};
pub use state::buckets::{BucketTask, BucketTry, JobResidency};
pub use state::charge::account_of;
pub use state::dependencies::{Awaited, AwaitedKey, BlockedJobs};
pub use state::few::Few;
pub use state::lease_spec::LeaseSpec;
pub use state::maintenance::{NodeHistory, Reboot};
pub use state::scripts::NumberSet;
pub use state::snapshot_chunk::{CHUNK_BYTES_MAX, Chunk, ChunkError, StateBuilder};
pub use state::table::{Index, Table};
pub use state::uid_pool::{AccountIdentity, GuestAccount, SpentUids};
pub use state::yielding::{ServiceRecord, YieldReason};
pub use state::{
    AgreedState, Attempt, BorrowedGrant, BurnInRequest, Controller, CredentialKey, DeletedGuest,
    DrainNote, Gpu, GpuCondition, Grant, Guest, GuestKey, Job, JobPhase, Lease, Loan, Node,
    NodeAllocation, Peer, PeerKeys, Permit, PermitKind, RegistryLogin, Reservation, SealedSecret,
    Secret, State, StopReason, Token, TokenKind, VerifiedProof,
};
pub use state::{
    AllocationMeter, Engine, EnrolledNode, NodeRequest, RequestSpec, RequestedAttempt, StartupMeter,
};
pub use state::{
    FileWait, FileWaitKind, JobFiles, ProvisionalResults, Store, StoredCheckpoint, StoredFolder,
    StoredPart,
};
pub use state::{
    FormerPeer, GoodputRecord, GuestTerms, Peering, Recall, RecallHold, RecallReason, Repair,
    StartWait,
};
pub use state::{LogKey, PushedSet};
pub use view::api_tokens::api_token_views;
pub use view::buckets::import_view;
pub use view::changes::{ChangeLog, ChangedObject, ObjectChange};
pub use view::client::{
    ArrayElements, GrantPlace, JobQuery, JobScope, LoanPlace, Outlines, check_filter, count_states,
    gpu_views, gpu_views_of, grant_views, ids_from, if_submitted, job_state, job_status, job_view,
    job_view_of, limits_view, loan_views, matches, node_view, node_views, resolve_jobs,
    resolve_jobs_for, site_capacity, site_views,
};
pub use view::copies::{last_live_copies, mark_single_copies};
pub use view::credentials::{registry_login_view, registry_login_views, secret_view, secret_views};
pub use view::endpoint_keys::endpoint_key_views;
pub use view::endpoints::{endpoint_replicas, endpoint_views, explain_wait};
pub use view::files::job_files_view;
pub use view::isolation::{guest_uid_views, isolation_settings};
pub use view::job_cost::{CostPreview, check_hard_budget, cost_preview};
pub use view::job_overview::{JobSelection, SelectedAdmission, select_jobs};
pub use view::lending::{find_guests, lend_rule_command, rehearse_recalls};
pub use view::logs::StoredStream;
pub use view::notebooks::notebook_views;
pub use view::notifications::{low_budget, notify_remark, sender_channel, watched_job};
pub use view::prices::{visible_credits, visible_prices};
pub use view::progress::{JobEvent, JobProgress};
pub use view::purge::rehearse_purge;
pub use view::pushed_sets::{pushed_set_view, pushed_set_views};
pub use view::quota::{no_quota, quota_views};
pub use view::recovered::recovered_results;
pub use view::redaction::Redaction;
pub use view::reservation::reservation_views;
pub use view::script_admission::{fit_to_site, script_remark};
pub use view::scripts::{matches_script, script_group, script_job};
pub use view::site_overview::{history_sample, map_cells, node_jobs, site_overview};
pub use view::stores::{mark_full_stores, sole_files, sole_files_except, store_views};
pub use view::usage::UsageSelection;
pub use view::user::{principal_view, user_view};
pub use view::warnings::{
    account_remark, check_data, cpu_remark, data_remark, keep_old_limits, over_quota_remark,
    quota_remarks,
};
pub use view::why::failure::last_failure;
pub use view::why::queue::queue_why;
pub use view::why::{could_ever_run, never, why};
