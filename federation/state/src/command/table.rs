//! Declares each command of the log, in one row:
//!
//! ```text
//!   TAG Name(Content) VERSION [LATER_VERSION if condition] => handler, audit subject;
//! ```
//!
//! * A tag is never reused or changed. A member that reads an unknown one stops.
//! * The content has the command's name, unless the row names another type.
//! * The version is the first at which the command may enter the log. A condition names a field that
//!   a later version has added; the latest stands first.
//! * The audit subject is what an entry of the audit log lists for the command. It is `Site` for
//!   the site's settings, and for commands that only a leader proposes.
//! * `apply` checks that the sender may see the account of `Jobs`, `job`, `Secret` and
//!   `RegistryLogin`. For any other object that a tenant may change, extend `access::check_scope`.
//!
//! `apply.rs` reads the handlers, and `apply/access/subject.rs` the subjects. Their names resolve there.

use specs::id::Revision;
use specs::version::ClusterVersion;
use specs::wire::client::{
    AcceptPeerCountry, DataChange, DataDelete, EndpointAdd, EndpointRemove, ListedSites,
};
use specs::wire::failure::ClearNodeFailures;
use specs::wire::notebook::{NotebookRemoval, NotebookSettingsChange};

use super::*;

/// Calls a macro with all rows.
#[rustfmt::skip]
macro_rules! with_commands { ($reader:ident) => { $reader! {
    |state, fx, it|

    // The site, its controllers and its tokens.
    1 FoundSite FIRST => site::found(state, fx, it), Site;
    30 IssueToken FIRST [ENGINES if it.kind == TokenKind::EnrolEngine]
        => site::issue_token(state, it), Token(it.token);
    31 AcceptPeer FIRST => site::accept_peer(state, fx, it), Peer(&it.peer.site);
    32 AddPeer FIRST => site::add_peer(state, fx, it), Peer(&it.peer.site);
    33 AcceptNode FIRST => site::accept_node(state, it), Node(&it.node);
    34 AddController FIRST => site::add_controller(state, fx, it),
        added_controller(state, &it.request);
    35 RemoveController FIRST => site::remove_controller(state, fx, it), Controller(it.id);
    36 EndRecovery FIRST => restore::end_recovery(state, fx, it), Site;
    60 SetVersion FIRST => version::set(state, it), Site;
    100 MoveController ENDINGS => address::move_controller(state, fx, it), Controller(it.id);
    101 MovePeer ENDINGS => address::move_peer(state, it), Site;
    102 IssueNodesToken ENDINGS => site::issue_nodes_token(state, it), Token(it.token);
    103 EnrolNode ENDINGS => site::enrol_node(state, it), Node(&it.node);
    104 RemoveToken ENDINGS => site::remove_token(state, it), Token(it.token);
    105 SetSite ENDINGS => terms::set(state, fx, it), Site;
    106 EndOldTerms ENDINGS => terms::end_old(state, it), Site;
    150 RecoverFromRollback USERS [COPIES if it.epochs_follow_clock]
        => rollback::recover(state, fx, it), Site;

    // Jobs.
    2 AdmitJobs FIRST => job::admit(state, fx, it), Admission(it);
    3 CancelJob FIRST => job::cancel(state, fx, it.job, it.at), job(&it.job);
    4 SetTimeLimit ENDINGS => time_limit::set(state, fx, it), Jobs(&it.jobs);
    5 CancelJobs ENDINGS => job::cancel_all(state, fx, it), Jobs(&it.jobs);
    6 AdmitDependentJobs WORKFLOWS => dependency::admit(state, fx, it), Admission(&it.admit);
    20 CommitPlan FIRST => lease::commit_plan(state, fx, it), Site;
    21 PreemptJobs PREEMPTION => preemption::preempt(state, fx, it), Site;
    70 ArchiveJobs FIRST => archive::archive(state, it), Site;
    120 CallBackJobs USERS => yielding::call_back(state, fx, it), Site;
    160 RecordImage IMAGES => image::record(state, fx, it), Site;
    216 RecordGpuFault REPAIRS => blame::record_gpu_fault(state, it), Site;
    217 RecordCheckpoint REPAIRS => blame::record_checkpoint(state, it), Site;
    218 StopStalledLease REPAIRS => stall::stop(state, fx, it), Site;
    220 RestartJob REPAIRS => restart::restart(state, fx, it), job(&it.job);
    230 SetRepairPolicy REPAIRS => repair::set_policy(state, it), Site;
    231 PreemptLoans(PreemptJobs) REPAIRS => preemption::preempt_loans(state, fx, it), Site;
    600 ReshapeJobs SLURM_COMMANDS => reshape::apply(state, fx, it), Site;
    700 SignalJob SLURM_COMMANDS => user_signal::send(state, fx, it), job(&it.job);
    701 HoldJobs SLURM_COMMANDS => start_wait::hold(state, fx, it), Jobs(&it.jobs);
    702 ReachStartTime SLURM_COMMANDS => start_wait::reach(state, fx, it), Site;
    730 RequeueJob SLURM_COMMANDS => restart::requeue(state, fx, it), job(&it.job);
    1101 GrowJob ELASTIC [V35 if it.target.is_some()] => restart::grow(state, fx, it), Site;
    2012 AdmitFolderSync V35 => dependency::admit_folder_sync(state, fx, it), Site;
    2010 SetJobPriority V35 => priority::set(state, fx, it), Jobs(&it.jobs);

    // Nodes.
    10 RegisterNode FIRST => node::register(state, fx, it), Site;
    11 SuspectNode FIRST => node::suspect(state, it), Site;
    12 ClearNodeSuspicion FIRST => node::clear_suspicion(state, fx, it), Site;
    13 ReclaimNode FIRST => node::reclaim(state, fx, it), Site;
    14 DrainNode FIRST => node::drain(state, fx, it), Node(&it.node);
    15 RecordParts FIRST => node::record_parts(state, fx, it), Site;
    16 MarkNode ENDINGS => node::mark(state, fx, it), Site;
    17 RemoveNode ENDINGS => remove_node::remove(state, fx, it), Node(&it.node);
    18 EvictJobs ENDINGS => eviction::evict(state, fx, it), Site;
    107 FenceNode ENDINGS => node::fence(state, fx, it), Node(&it.node);
    108 ReclaimJobs ENDINGS => node::reclaim_jobs(state, fx, it), Site;
    110 RecordFeatures FEATURES => features::record(state, fx, it), Site;
    111 RequestReboots WORKFLOWS => reboot::request(state, fx, it),
        many(it.request.nodes.iter().map(Node));
    112 AdvanceReboots WORKFLOWS => reboot::advance(state, fx, it.at), Site;
    113 OrderReboot WORKFLOWS => reboot::order(state, fx, it), Site;
    114 EndReboot WORKFLOWS => reboot::end(state, fx, it), Site;
    115 RenameNode WORKFLOWS => rename_node::rename(state, fx, it),
        many([Node(&it.node), Node(&it.name)]);
    117 SetIsolation ISOLATION [V35 if it.change.withholds_credentials.is_some()]
        [BILLING if it.change.withholds_names.is_some()]
        [TENANT_SEPARATION if !it.change.network.is_empty()]
        [SESSIONS if it.change.refuses_guest_sessions.is_some()]
        => isolation::set(state, fx, it), Site;
    118 RecordIsolation ISOLATION => isolation::record(state, fx, it), Site;
    1160 SetNetworkChecks ELASTIC => network_faults::set_checks(state, it), Site;
    1161 RecordNetworkCheck ELASTIC => network_faults::record_check(state, fx, it), Site;
    1162 RecordPortFault ELASTIC => network_faults::record_port(state, fx, it), Site;
    1163 StopUnstartedGang ELASTIC => network_faults::stop_gang(state, fx, it), Site;
    1220 ReviewFailures ELASTIC => node_failures::review::apply(state, it.at), Site;
    1221 ClearNodeFailures ELASTIC => node_failures::clear(state, it), Node(&it.node);

    // The health of GPUs.
    64 SetTrust HEALTH => health::set_trust(state, fx, it), Site;
    65 RecordHealth HEALTH => health::record(state, fx, it), Site;
    66 CordonGpu HEALTH => health::cordon(state, fx, it), Gpu(&it.node, it.index);
    67 RequestBurnIns BURN_INS => burn_in::request(state, fx, it),
        many(it.gpus.iter().map(|index| Gpu(&it.node, *index)));
    68 PermitBurnIns BURN_INS => burn_in::permit(state, fx, it), Site;
    69 EndPermits BURN_INS => burn_in::end(state, fx, it), Site;
    72 SetHealthLimits BURN_INS => breaker::set_limits(state, fx, it), Site;

    // Peers.
    37 ReclaimGpus ENDINGS => peering::reclaim::reclaim(state, fx, it), Site;
    38 WithdrawLoans ENDINGS => peering::home::withdraw_loans(state, fx, it), Site;
    40 CreateGrant FIRST => peering::host::create_grant(state, fx, it), Site;
    41 RecallGrant FIRST => peering::host::recall_grant(state, fx, it), Site;
    42 ExpireGrant FIRST => peering::host::expire_grant(state, fx, it), Site;
    43 RecordPeer FIRST => peering::home::record_peer(state, fx, it), Site;
    44 ReturnGrant FIRST => peering::home::return_grant(state, fx, it), Site;
    45 SuspectPeer FIRST [COPIES if it.pins_revision]
        => peering::home::suspect_peer(state, it), Site;
    46 ClearPeerSuspicion FIRST => peering::home::clear_suspicion(state, fx, it), Site;
    47 ReclaimLoans FIRST => peering::home::reclaim_loans(state, fx, it), Site;
    48 ApplyPeerOrders FIRST => peering::host::apply_orders(state, fx, it), Site;
    49 RecordProofs PEER_PROOFS => peering::proofs::record(state, fx, it), Site;
    170 RecallGuests RECALLS => peering::recall::recall(state, fx, it), homes(state, &it.stopped);
    171 SetLendRule RECALLS => peering::lend_rules::set(state, fx, it), Site;
    2050 ReplaceLendRules V35 => peering::lend_rules::replace(state, fx, it), Site;
    2051 ListSites(ListedSites) V35 => peering::listed::set(state, it), Site;
    2052 AddListedPeer V35 => site::add_listed_peer(state, fx, it), Peer(&it.peer.site);
    2053 SetCountry V35 => peering::countries::set_own(state, fx, it), Site;
    2054 RecordPeerCountry V35 => peering::countries::record(state, fx, it), Site;
    2055 AcceptCountry(AcceptPeerCountry) V35 => peering::countries::accept(state, fx, it),
        Peer(&it.peer);
    172 SetDefaultNotice RECALLS => peering::lend_rules::set_default_notice(state, it), Site;
    173 SetPeering RECALLS => peering::stages::set(state, fx, it), Peer(&it.peer);
    174 SetYieldingHomes RECALLS => peering::stages::set_yielding(state, it), Site;
    175 WithdrawJobs RECALLS => peering::stages::withdraw_jobs(state, fx, it), Site;
    176 RemovePeer RECALLS => peering::stages::remove(state, fx, it), Site;
    1420 RecordPeerKeys KEY_ROTATION => peering::keys::record(state, fx, it), Peer(&it.peer);

    // Quotas, reservations, and the costs of sites.
    50 SetQuota QUEUEING => quota::set(state, fx, it), Account(&it.account);
    51 RemoveQuota QUEUEING => quota::remove(state, fx, it), Account(&it.account);
    52 SetPriorities ENDINGS [V35 if it.removes_default]
        => quota::set_priorities(state, fx, it), Account(&it.account);
    80 SetCosts SITES [TENANTS if it.request.expires_after.0 > 0]
        => costs::set(state, fx, it), Site;
    81 SetWeights SITES [V35 if it.weights.price_max.is_some()] [BILLING if it.at.is_some()]
        => costs::set_weights(state, fx, it), Site;
    82 SetDataSet SITES [TENANTS if it.set.account.is_some()]
        => costs::set_data(state, fx, it), DataSet(it.name.clone());
    83 RemoveDataSet SITES => costs::remove_data(state, fx, it), DataSet(it.name.clone());
    84 SetLink SITES => costs::set_link(state, fx, it), Peer(&it.peer);
    90 CreateReservation DEMANDS => reservation::create(state, fx, it), Reservation(&it.name);
    91 DeleteReservation DEMANDS => reservation::end(state, fx, it), Reservation(&it.name);
    116 RemoveAccount WORKFLOWS [TENANTS if it.listed_in > Revision(0)]
        => purge::purge(state, fx, it), account_and_contents(state, &it.account);
    125 SetCpuQuota ISOLATION => quota::set_cpus(state, fx, it), Account(&it.account);
    2011 SetPriceLimit V35 => quota::set_price_limit(state, fx, it), Account(&it.account);

    // Engines.
    200 RecordEngine ENGINES => engine::record(state, fx, it), Site;
    201 CreateRequests ENGINES => engine::create(state, fx, it), Site;
    202 EnrolTemporaryNode ENGINES => engine::enrol(state, fx, it), Node(&it.node);
    203 CloseRequest ENGINES => engine::close(state, fx, it), Site;
    204 DeleteRequest ENGINES => engine::delete(state, fx, it), Site;
    205 RefuseJobs SHARED_ENGINES => engine::refuse(state, fx, it), Site;
    206 EndAllocation SHARED_ENGINES => engine::end_allocation(state, fx, it), Site;
    810 RecordStartup WORKLOADS => engine::record_startup(state, fx, it), Site;

    // Files, data sets and buckets.
    180 EnrolStore FILES [STORES if it.owner.is_some()]
        => files::stores::enrol(state, fx, it), Store(&it.name);
    181 UpdateStore FILES => files::stores::update(state, fx, it), Site;
    182 RemoveStore FILES => files::stores::remove(state, fx, it), Store(&it.name);
    183 RecordFolder FILES => files::parts::record(state, fx, it), Site;
    184 LoseFolders FILES => files::folders::lose(state, fx, it), Site;
    185 EvictFolders FILES => files::folders::evict(state, it), Site;
    186 DeleteJobFiles FILES => files::folders::delete_of_jobs(state, it), Jobs(&it.jobs);
    187 EndFileWaits FILES => files::waits::end(state, fx, it), Site;
    188 RequestSnapshots FILES => files::parts::request_snapshots(state, fx, it), Jobs(&it.jobs);
    189 SetStorageLimit FILES => files::folders::set_limit(state, it), Account(&it.account);
    300 DropCopies COPIES => files::copies::drop_copies(state, it), Site;
    341 DeleteRecovered COPIES => files::folders::delete_recovered(state, it), job(&it.job);
    902 BeginDataPush DATA => pushed_sets::begin(state, it), DataSet(it.push.name.clone());
    903 CommitDataPush DATA => pushed_sets::commit(state, fx, it), DataSet(it.push.name.clone());
    904 ChangeData(DataChange) DATA => pushed_sets::change(state, fx, it), DataSet(it.name.clone());
    905 DeleteData(DataDelete) DATA => pushed_sets::delete(state, fx, it), DataSet(it.name.clone());
    980 AddEndpoint(EndpointAdd) DATA => buckets::endpoints::add(state, it),
        Endpoint(&it.endpoint.name);
    981 RemoveEndpoint(EndpointRemove) DATA => buckets::endpoints::remove(state, it),
        Endpoint(&it.name);
    982 OpenImport DATA => buckets::tasks::open_import(state, it), Account(&it.import.account);
    983 ChangeExports DATA => buckets::tasks::change_exports(state, it), Jobs(&it.jobs);
    984 UpdateBucketTasks DATA => buckets::tries::update(state, fx, it), Site;
    1790 SetNotebooks(NotebookSettingsChange) ENDPOINTS => files::notebooks::set(state, it), Site;
    1791 DeleteNotebook(NotebookRemoval) ENDPOINTS => files::notebooks::delete(state, it.job),
        job(&it.job);

    // Usage and prices.
    210 ReviewMeters USAGE => metering::lifecycle::review(state, fx, it), Site;
    211 RecordTariff USAGE => metering::tariffs::record(state, it), Site;
    212 AnswerBatch USAGE => metering::batches::answer(state, fx, it), Site;
    213 SettleBatch USAGE => metering::batches::settle(state, fx, it), Site;
    214 SetBudget USAGE [BILLING if it.change.is_hard.is_some()]
        => metering::budgets::set(state, fx, it), Account(&it.account);
    215 SetSpentBudgets USAGE => metering::budgets::set_spent(state, fx, it), Site;
    340 RecoverUsage COPIES => metering::fetched::store(state, fx, it), Site;
    570 CountAllocations SHARED_ENGINES => metering::allocations::count(state, fx, it), Site;
    1520 CountReservations BILLING => metering::reservations::review(state, fx, it), Site;
    1540 MarkBudget BILLING => metering::budget_stops::mark(state, fx, it), Site;
    1560 SetPrices BILLING => metering::prices::set(state, fx, it),
        many(it.prices.iter().map(|price| Price(&price.scope)));
    1561 EnterCredit BILLING => metering::credits::enter(state, fx, it), Credit(&it.request);
    1590 CloseMonths BILLING [V35 if it.close.departed_at.is_some()]
        => metering::closes::store(state, fx, it), Site;

    // Users, keys and secrets.
    130 Audited USERS [SLURM_COMMANDS if it.attempt.is_some()]
        => Reply::NoOp("it cannot be nested"), Site;
    131 RecordRefusals USERS => Reply::NoOp("it cannot be nested"), Site;
    132 AddUser USERS [TENANTS if it.unix_name.is_some()]
        => access::users::add(state, fx, it), many([User(it.user.clone()), Key(it.token.key)]);
    133 UpdateUser USERS [BILLING if it.change.sets_notifications()]
        [KEY_ROTATION if it.change.follows_groups] [TENANTS if it.change.unix_name.is_some()]
        => access::users::update(state, fx, it), User(it.change.user.clone());
    134 RemoveUser USERS => access::users::remove(state, fx, it), user_and_jobs(state, it);
    135 AddUserToken USERS => access::keys::add_token(state, fx, it), Key(it.token.key);
    136 RevokeUserKey USERS => access::keys::revoke_user_key(state, fx, it),
        many(with_descendants(state, &it.user, it.key).into_iter().map(Key));
    137 RedeemLogin USERS => access::keys::redeem_login(state, it), Key(it.key);
    138 RecordKey USERS => access::keys::record(state, it), Key(it.key);
    139 RetireNodeKeys USERS => access::machines::retire_node_keys(state, fx, it), Node(&it.node);
    140 RevokeNode USERS => access::machines::revoke_node(state, fx, it), Node(&it.node);
    141 RevokeController USERS => access::machines::revoke_controller(state, fx, it),
        Controller(it.id);
    142 MergeRevocations USERS => access::merge::merge(state, fx, it), Site;
    143 RecordPeerRevocations USERS => access::revocations::record_of_peer(state, fx, it), Site;
    161 SetRegistryLogin IMAGES => credentials::set_login(state, fx, it), RegistryLogin(&it.key);
    190 SetSso SIGN_ON [KEY_ROTATION if it.change.has_later_fields()]
        => access::sso_settings::set(state, fx, it), Sso;
    191 SignIn SIGN_ON => access::sso::sign_in(state, fx, it),
        many([User(it.user.clone()), Key(it.token.key)]);
    192 EndSession SIGN_ON => access::sso::end_session(state, it), Key(it.key);
    420 SetSecret TENANT_SEPARATION => credentials::set_secret(state, fx, it), Secret(&it.key);
    421 RemoveSecret TENANT_SEPARATION => credentials::remove_secret(state, fx, it),
        Secret(&it.key);
    1300 LimitToGroups KEY_ROTATION => access::group_rights::limit_to_groups(state, fx, it),
        User(it.user.clone());
    1350 CreateApiToken KEY_ROTATION => access::api_tokens::create(state, fx, it), Key(it.key);
    1351 SetTokenLimit KEY_ROTATION => access::api_tokens::set_limit(state, it), Site;
    1352 ForgetExpiredTokens KEY_ROTATION => access::expired_tokens::forget(state, fx, it), Site;
    1370 PrepareAuthority KEY_ROTATION => access::authority::prepare(state, fx, it), Authority;
    1371 RotateAuthority KEY_ROTATION => access::authority::rotate(state, fx, it), Authority;
    1421 ResealCredential KEY_ROTATION => credentials::reseal(state, it), Site;
    1730 AddEndpointKey ENDPOINTS => access::endpoint_keys::add(state, it), EndpointKey(it.key);
    2060 ShareEndpoint V35 => access::shares::set(state, it), Share(&it.endpoint);
    1731 RemoveEndpointKey ENDPOINTS => access::endpoint_keys::remove(state, fx, it),
        EndpointKey(it.key);

    #[cfg(feature = "next")]
    1_000 Note REHEARSAL => next_release::note(state), Site;
}}}
pub(crate) use with_commands;

macro_rules! content {
    ($name:ident) => {
        $name
    };
    ($name:ident $other:ident) => {
        $other
    };
}

macro_rules! declare {
    (|$state:ident, $effects:ident, $it:ident| $(
        $(#[$cfg:meta])* $tag:literal $name:ident $(($other:ident))? $since:ident
        $([$later:ident if $condition:expr])* => $handler:expr, $subjects:expr;
    )*) => {
        specs::choice! {
            /// One entry of the log.
            pub enum Command {
                $( $(#[$cfg])* $tag => $name(content!($name $($other)?)), )*
            }
        }

        #[allow(unused_variables, reason = "a row need not read its command")]
        fn own_version(command: &Command) -> ClusterVersion {
            match command {
                $( $(#[$cfg])* Command::$name($it) => {
                    $( if $condition { return ClusterVersion::$later; } )*
                    ClusterVersion::$since
                } )*
            }
        }
    };
}
with_commands!(declare);

impl Command {
    /// The first version at which this command may enter the log.
    #[must_use]
    pub fn since(&self) -> ClusterVersion {
        let own = own_version(self);
        let Self::Audited(audited) = self else { return own };
        audited.commands.iter().map(Self::since).fold(own, Ord::max)
    }
}
