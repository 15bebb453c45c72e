//! The decisions of a site's leader, and the views of its state. No IO and no clock.
//!
//! ```text
//!            reports ─▶ Leader ─▶ Command ─▶ (the shell's log) ─▶ apply ─▶ State, effects
//!                          ▲                                                  │
//!                          └───────────── reads, orders, plans ◀──────────────┘
//! ```
//!
//! # Invariants
//! * Nothing here has to be equal on two controllers, so it may change from one release to the next.
//!   The leader only proposes; `apply` in `federation-state` checks each proposal again.
//! * The leader's memory is lost with its leadership. What must last is a command.
//!
//! Released programs name parts of `federation-state` through this crate. New items of that crate
//! need no line here: its modules are public.
#![no_std]

extern crate alloc;

mod leader;
mod view;

pub use federation_state::apply::access::authority::adopt_authority;
pub use federation_state::apply::access::machines::older_node_keys;
pub use federation_state::apply::access::revocations::{ListStatus, list_status, list_update};
pub use federation_state::apply::access::users::{active_jobs, no_user, unknown_accounts};
pub use federation_state::apply::address::own_addresses;
pub use federation_state::apply::archive::{ArchivedJob, leaving};
pub use federation_state::apply::breaker::limits;
pub use federation_state::apply::burn_in::permitted;
pub use federation_state::apply::effect::{Effect, JournalRecord, JournalRecords};
pub use federation_state::apply::invariant::{Violation, check};
pub use federation_state::apply::peering::countries::misplaced_data;
pub use federation_state::apply::peering::listed::{check_listed, not_listed};
pub use federation_state::apply::preemption::{PREEMPTIONS_MAX, SPARED_FOR};
pub use federation_state::apply::remove_node::{in_use, waits_there};
pub use federation_state::apply::restore::{RestorePlan, RestoreSummary, reign, restore};
pub use federation_state::apply::site::check_role;
pub use federation_state::apply::version::{KNOWN, raised_by};
pub use federation_state::apply::{apply, apply_with_journals};
pub use federation_state::command::*;
pub use federation_state::rules::access::{
    CallingAttempt, KeyCheck, Principal, authenticate, check_controller_key, check_node_key,
    first_use, invalid_key, principal_of,
};
pub use federation_state::rules::account::{check_not_revived, is_purged};
pub use federation_state::rules::api_tokens::{REUSABLE_TTL_MAX, token_ttl_max};
pub use federation_state::rules::authority::{check_rotation, is_key_listed, member_keys};
pub use federation_state::rules::buckets::endpoints::check_buckets;
pub use federation_state::rules::credentials::check_secrets;
pub use federation_state::rules::data_sets::default_data_owner;
pub use federation_state::rules::endpoint_keys::endpoint_visitor;
pub use federation_state::rules::files::access::{
    FolderCaller, check_list, check_read, check_write,
};
pub use federation_state::rules::files::cached_copies::{CacheCheck, check_hosted_copies};
pub use federation_state::rules::files::copies::select_dropped_copies;
pub use federation_state::rules::files::imports::imported_folders;
pub use federation_state::rules::files::incomplete::{is_replaceable, needs_rerun};
pub use federation_state::rules::files::inputs::{
    check_source_jobs, inherit_residency, results_at, upload_placement,
};
pub use federation_state::rules::files::logs::{check_keeps_output, log_status};
pub use federation_state::rules::files::mounts::resolve_mounts;
pub use federation_state::rules::files::notebooks::{check_notebook_access, notebook_sources};
pub use federation_state::rules::files::space::{
    SpaceShortage, WriteKind, evictable_bytes, select_evictions,
};
pub use federation_state::rules::files::stores::{built_in_store, sole_folders, takes_new_files};
pub use federation_state::rules::goodput::job_goodput;
pub use federation_state::rules::group_rights::{loss_remark, sign_in_warning};
pub use federation_state::rules::health::asks_for_proofs;
pub use federation_state::rules::host_network::NetworkUser;
pub use federation_state::rules::job_calls::{calling_lease, principal_of_attempt};
pub use federation_state::rules::metering::batches::current_batch;
pub use federation_state::rules::metering::closes::{closes_of, departure_closes_of, open_reason};
pub use federation_state::rules::metering::gaps::{
    BatchFetch, BatchId, awaited_peers, is_batch_with, lacks_batches,
};
pub use federation_state::rules::network_faults::checked_gang_nodes;
pub use federation_state::rules::pod_fields::check_pod_fields;
pub use federation_state::rules::pod_secrets::{secrets_remark, with_account_secrets};
pub use federation_state::rules::pushed_sets::{check_owner, check_push, may_be_at};
pub use federation_state::rules::quota::{check_cpu_quota, with_priority};
pub use federation_state::rules::reservation::{Window, check_named as check_named_reservation};
pub use federation_state::rules::residency::check_home;
pub use federation_state::rules::restart::check_restart;
pub use federation_state::rules::script_numbers::{array_elements, numbered_jobs, scripts_from};
pub use federation_state::rules::sessions::{
    SessionPlace, authorize_session, check_session_user, is_web_gateway, locate_session, may_serve,
    node_rank_of, session_tenant,
};
pub use federation_state::rules::shares::inviting_share;
pub use federation_state::rules::site_size::{is_large_site, long_report_interval};
pub use federation_state::rules::sso::{
    ID_TOKEN_AGE_MAX, MappedRights, SignInPlan, plan_sign_in, sso_provider, users_of,
};
pub use federation_state::rules::successors::inherit_from_parent;
pub use federation_state::state::access::{
    AccessHead, ChainHash, EndpointKey, FIRST_ADMIN, FormerName, KeyHolder, KeyRecord, User,
};
pub use federation_state::state::authority::{FormerKey, SiteAuthority};
pub use federation_state::state::buckets::{BucketTask, BucketTry, JobResidency};
pub use federation_state::state::charge::account_of;
pub use federation_state::state::dependencies::{Awaited, AwaitedKey, BlockedJobs};
pub use federation_state::state::few::Few;
pub use federation_state::state::lease_spec::LeaseSpec;
pub use federation_state::state::maintenance::{NodeHistory, Reboot};
pub use federation_state::state::scripts::NumberSet;
pub use federation_state::state::snapshot_chunk::{
    CHUNK_BYTES_MAX, Chunk, ChunkError, StateBuilder,
};
pub use federation_state::state::table::{Index, Table};
pub use federation_state::state::uid_pool::{AccountIdentity, GuestAccount, SpentUids};
pub use federation_state::state::yielding::{ServiceRecord, YieldReason};
pub use federation_state::state::*;
pub use leader::archive::Retention;
pub use leader::class_capacity::capacity;
pub use leader::placement::capacity_index::{
    Ask, AttributeIndex, Busy, CapacityIndex, ClassIndex, ClassTotals, Fill, FreeShape, GPU_MILLI,
    GROUPS_LOOKED_AT_MAX, GpuAsk, GpuMask, GroupIndex, LOOKED_AT_MAX, Level, NODE_GPUS_MAX,
    NodeIndex, NodeShape, Parts, Placement, Scorer, Shortage, TakenPart, Together,
};
pub use leader::placement::fragmentation::FragmentationScorer;
pub use leader::placement::score;
pub use leader::queue::claims::{Claim, ClaimKind};
pub use leader::reservation::{ReserveAsk, choose};
pub use leader::{Alarm, ComparedCounts, Leader, Standby, StoreNews};
pub use specs::job::packed::PackedSpec;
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
pub use view::endpoints::{endpoint_replicas, endpoint_views, explain_wait, port_remark};
pub use view::files::job_files_view;
pub use view::isolation::{guest_uid_views, isolation_settings};
pub use view::job_cost::{CostPreview, check_hard_budget, cost_preview};
pub use view::job_overview::{JobSelection, SelectedAdmission, select_jobs};
pub use view::lending::{find_guests, lend_rule_command, lend_rules_command, rehearse_recalls};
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
pub use view::script_user::{spill_remark, unix_user};
pub use view::scripts::{matches_script, script_group, script_job};
pub use view::site_overview::{failed_checks, history_sample, map_cells, node_jobs, site_overview};
pub use view::storage::storage_items;
pub use view::stores::{mark_full_stores, sole_files, sole_files_except, store_views};
pub use view::usage::UsageSelection;
pub use view::user::{principal_view, user_view};
pub use view::warnings::{
    account_remark, check_data, cpu_remark, data_remark, exclusion_remark, keep_old_limits,
    over_quota_remark, quota_remarks,
};
pub use view::why::failure::last_failure;
pub use view::why::node_sizes::shape_remark;
pub use view::why::obstacle::job_reason;
pub use view::why::queue::queue_why;
pub use view::why::{could_ever_run, never, why};
