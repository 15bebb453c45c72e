//! The only function that changes agreed state: one `match`, one line per arm, total and without a
//! clock.

pub mod access;
pub mod address;
pub mod archive;
mod attempt_end;
pub mod blame;
pub mod breaker;
mod buckets;
pub mod burn_in;
mod costs;
pub mod credentials;
mod dependency;
pub mod effect;
mod elastic;
mod engine;
mod engine_hooks;
pub mod era;
pub mod eviction;
pub(crate) mod features;
mod files;
pub mod gang_driver;
pub mod health;
pub mod image;
pub mod invariant;
mod isolation;
pub mod job;
pub mod lease;
mod metering;
mod network_faults;
#[cfg(feature = "next")]
mod next_release;
pub mod node;
pub mod node_failures;
pub mod peering;
pub mod ports;
pub mod preemption;
mod purge;
mod pushed_sets;
pub mod quota;
pub mod reboot;
pub mod remove_node;
mod rename_node;
pub mod repair;
pub mod reservation;
mod reshape;
mod restart;
pub mod restore;
mod retry;
pub mod rollback;
mod script_number;
mod service;
pub mod site;
mod sized_classes;
mod stall;
pub mod start_wait;
mod terms;
mod time_limit;
pub(crate) mod uid_pool;
mod usage;
mod user_signal;
pub mod version;
mod yielding;

use alloc::vec::Vec;

use specs::id::Revision;

use crate::command::{Command, Reply};
use crate::state::State;
use effect::{Effect, Effects, JournalRecords};

/// Applies one command. The same state and command produce the same result on every member.
pub fn apply(state: &mut State, command: &Command) -> (Reply, Vec<Effect>) {
    apply_with_journals(state, command, &mut JournalRecords::default())
}

/// As [`apply()`], and appends the resulting entries of the journals to `records`.
pub fn apply_with_journals(
    state: &mut State,
    command: &Command,
    records: &mut JournalRecords,
) -> (Reply, Vec<Effect>) {
    next_revision(state);
    let mut effects = Effects::default();
    let reply = if let Command::Audited(it) = command {
        access::audit::apply_audited(state, &mut effects, it, &mut records.audit)
    } else if let Command::RecordRefusals(it) = command {
        access::audit::record_refusals(state, it, &mut records.audit)
    } else {
        dispatch(state, &mut effects, command)
    };
    for event in effects.secret_uses.drain(..) {
        records.audit.push(access::audit::record_secret_use(state, event));
    }
    records.usage.append(&mut effects.usage);
    (reply, effects.into_sorted())
}

fn next_revision(state: &mut State) {
    state.agreed.revision = Revision(state.agreed.revision.0 + 1);
}

#[allow(clippy::too_many_lines, reason = "a table with a line for each command")]
fn dispatch(state: &mut State, fx: &mut Effects, command: &Command) -> Reply {
    match command {
        Command::FoundSite(it) => site::found(state, fx, it),
        Command::AdmitJobs(it) => job::admit(state, fx, it),
        Command::AdmitDependentJobs(it) => dependency::admit(state, fx, it),
        Command::CancelJob(it) => job::cancel(state, fx, it.job, it.at),
        Command::CancelJobs(it) => job::cancel_all(state, fx, it),
        Command::GrowJob(it) => restart::grow(state, fx, it),
        Command::RestartJob(it) => restart::restart(state, fx, it),
        Command::RequeueJob(it) => restart::requeue(state, fx, it),
        Command::ReshapeJobs(it) => reshape::apply(state, fx, it),
        Command::SetTimeLimit(it) => time_limit::set(state, fx, it),
        Command::ArchiveJobs(it) => archive::archive(state, it),
        Command::SignalJob(it) => user_signal::send(state, fx, it),
        Command::HoldJobs(it) => start_wait::hold(state, fx, it),
        Command::ReachStartTime(it) => start_wait::reach(state, fx, it),
        Command::RegisterNode(it) => node::register(state, fx, it),
        Command::SuspectNode(it) => node::suspect(state, it),
        Command::ClearNodeSuspicion(it) => node::clear_suspicion(state, fx, it),
        Command::ReclaimNode(it) => node::reclaim(state, fx, it),
        Command::DrainNode(it) => node::drain(state, fx, it),
        Command::MarkNode(it) => node::mark(state, fx, it),
        Command::RecordFeatures(it) => features::record(state, fx, it),
        Command::RemoveNode(it) => remove_node::remove(state, fx, it),
        Command::RequestReboots(it) => reboot::request(state, fx, it),
        Command::AdvanceReboots(it) => reboot::advance(state, fx, it.at),
        Command::OrderReboot(it) => reboot::order(state, fx, it),
        Command::EndReboot(it) => reboot::end(state, fx, it),
        Command::RenameNode(it) => rename_node::rename(state, fx, it),
        Command::RemoveAccount(it) => purge::purge(state, fx, it),
        Command::EvictJobs(it) => eviction::evict(state, fx, it),
        Command::RecordParts(it) => node::record_parts(state, fx, it),
        Command::CommitPlan(it) => lease::commit_plan(state, fx, it),
        Command::PreemptJobs(it) => preemption::preempt(state, fx, it),
        Command::PreemptLoans(it) => preemption::preempt_loans(state, fx, it),
        Command::SetRepairPolicy(it) => repair::set_policy(state, it),
        Command::CallBackJobs(it) => yielding::call_back(state, fx, it),
        Command::IssueToken(it) => site::issue_token(state, it),
        Command::AcceptPeer(it) => site::accept_peer(state, fx, it),
        Command::AddPeer(it) => site::add_peer(state, fx, it),
        Command::AcceptNode(it) => site::accept_node(state, it),
        Command::IssueNodesToken(it) => site::issue_nodes_token(state, it),
        Command::EnrolNode(it) => site::enrol_node(state, it),
        Command::RemoveToken(it) => site::remove_token(state, it),
        Command::SetSite(it) => terms::set(state, fx, it),
        Command::SetIsolation(it) => isolation::set(state, fx, it),
        Command::RecordIsolation(it) => isolation::record(state, fx, it),
        Command::RecordGpuFault(it) => blame::record_gpu_fault(state, it),
        Command::ReviewFailures(it) => node_failures::review::apply(state, it.at),
        Command::ClearNodeFailures(it) => node_failures::clear(state, it),
        Command::RecordCheckpoint(it) => blame::record_checkpoint(state, it),
        Command::StopStalledLease(it) => stall::stop(state, fx, it),
        Command::SetNetworkChecks(it) => network_faults::set_checks(state, it),
        Command::RecordNetworkCheck(it) => network_faults::record_check(state, fx, it),
        Command::RecordPortFault(it) => network_faults::record_port(state, fx, it),
        Command::StopUnstartedGang(it) => network_faults::stop_gang(state, fx, it),
        Command::RecordImage(it) => image::record(state, fx, it),
        Command::AddEndpoint(it) => buckets::endpoints::add(state, it),
        Command::RemoveEndpoint(it) => buckets::endpoints::remove(state, it),
        Command::OpenImport(it) => buckets::tasks::open_import(state, it),
        Command::ChangeExports(it) => buckets::tasks::change_exports(state, it),
        Command::UpdateBucketTasks(it) => buckets::tries::update(state, fx, it),
        Command::SetRegistryLogin(it) => credentials::set_login(state, fx, it),
        Command::SetSecret(it) => credentials::set_secret(state, fx, it),
        Command::ResealCredential(it) => credentials::reseal(state, it),
        Command::RecordPeerKeys(it) => peering::keys::record(state, fx, it),
        Command::RemoveSecret(it) => credentials::remove_secret(state, fx, it),
        Command::RecallGuests(it) => peering::recall::recall(state, fx, it),
        Command::SetLendRule(it) => peering::lend_rules::set(state, fx, it),
        Command::SetDefaultNotice(it) => peering::lend_rules::set_default_notice(state, it),
        Command::SetPeering(it) => peering::stages::set(state, fx, it),
        Command::SetYieldingHomes(it) => peering::stages::set_yielding(state, it),
        Command::WithdrawJobs(it) => peering::stages::withdraw_jobs(state, fx, it),
        Command::RemovePeer(it) => peering::stages::remove(state, fx, it),
        Command::EnrolStore(it) => files::stores::enrol(state, fx, it),
        Command::UpdateStore(it) => files::stores::update(state, fx, it),
        Command::RemoveStore(it) => files::stores::remove(state, fx, it),
        Command::RecordFolder(it) => files::parts::record(state, fx, it),
        Command::DropCopies(it) => files::copies::drop_copies(state, it),
        Command::LoseFolders(it) => files::folders::lose(state, fx, it),
        Command::EvictFolders(it) => files::folders::evict(state, it),
        Command::DeleteJobFiles(it) => files::folders::delete_of_jobs(state, it),
        Command::EndFileWaits(it) => files::waits::end(state, fx, it),
        Command::RequestSnapshots(it) => files::parts::request_snapshots(state, fx, it),
        Command::SetStorageLimit(it) => files::folders::set_limit(state, it),
        Command::CountAllocations(it) => metering::allocations::count(state, fx, it),
        Command::CountReservations(it) => metering::reservations::review(state, fx, it),
        Command::RecordEngine(it) => engine::record(state, fx, it),
        Command::CreateRequests(it) => engine::create(state, fx, it),
        Command::EnrolTemporaryNode(it) => engine::enrol(state, fx, it),
        Command::RefuseJobs(it) => engine::refuse(state, fx, it),
        Command::RecordStartup(it) => engine::record_startup(state, fx, it),
        Command::EndAllocation(it) => engine::end_allocation(state, fx, it),
        Command::CloseRequest(it) => engine::close(state, fx, it),
        Command::DeleteRequest(it) => engine::delete(state, fx, it),
        Command::ReviewMeters(it) => metering::lifecycle::review(state, fx, it),
        Command::RecordTariff(it) => metering::tariffs::record(state, it),
        Command::AnswerBatch(it) => metering::batches::answer(state, fx, it),
        Command::SettleBatch(it) => metering::batches::settle(state, fx, it),
        Command::CloseMonths(it) => metering::closes::store(state, fx, it),
        Command::RecoverUsage(it) => metering::fetched::store(state, fx, it),
        Command::SetNotebooks(it) => files::notebooks::set(state, it),
        Command::DeleteNotebook(it) => files::notebooks::delete(state, it.job),
        Command::DeleteRecovered(it) => files::folders::delete_recovered(state, it),
        Command::SetPrices(it) => metering::prices::set(state, fx, it),
        Command::EnterCredit(it) => metering::credits::enter(state, fx, it),
        Command::SetBudget(it) => metering::budgets::set(state, fx, it),
        Command::MarkBudget(it) => metering::budget_stops::mark(state, fx, it),
        Command::SetSpentBudgets(it) => metering::budgets::set_spent(state, fx, it),
        Command::FenceNode(it) => node::fence(state, fx, it),
        Command::ReclaimJobs(it) => node::reclaim_jobs(state, fx, it),
        Command::EndOldTerms(it) => terms::end_old(state, it),
        Command::AddController(it) => site::add_controller(state, fx, it),
        Command::RemoveController(it) => site::remove_controller(state, fx, it),
        Command::MoveController(it) => address::move_controller(state, fx, it),
        Command::MovePeer(it) => address::move_peer(state, it),
        Command::EndRecovery(it) => restore::end_recovery(state, fx, it),
        Command::RecoverFromRollback(it) => rollback::recover(state, fx, it),
        Command::CreateGrant(it) => peering::host::create_grant(state, fx, it),
        Command::RecallGrant(it) => peering::host::recall_grant(state, fx, it),
        Command::ReclaimGpus(it) => peering::reclaim::reclaim(state, fx, it),
        Command::ExpireGrant(it) => peering::host::expire_grant(state, fx, it),
        Command::RecordPeer(it) => peering::home::record_peer(state, fx, it),
        Command::RecordProofs(it) => peering::proofs::record(state, fx, it),
        Command::ReturnGrant(it) => peering::home::return_grant(state, fx, it),
        Command::SuspectPeer(it) => peering::home::suspect_peer(state, it),
        Command::ClearPeerSuspicion(it) => peering::home::clear_suspicion(state, fx, it),
        Command::WithdrawLoans(it) => peering::home::withdraw_loans(state, fx, it),
        Command::ReclaimLoans(it) => peering::home::reclaim_loans(state, fx, it),
        Command::ApplyPeerOrders(it) => peering::host::apply_orders(state, fx, it),
        Command::SetQuota(it) => quota::set(state, fx, it),
        Command::RemoveQuota(it) => quota::remove(state, fx, it),
        Command::SetCpuQuota(it) => quota::set_cpus(state, fx, it),
        Command::SetPriorities(it) => quota::set_priorities(state, fx, it),
        Command::SetVersion(it) => version::set(state, it),
        Command::SetTrust(it) => health::set_trust(state, fx, it),
        Command::RecordHealth(it) => health::record(state, fx, it),
        Command::CordonGpu(it) => health::cordon(state, fx, it),
        Command::RequestBurnIns(it) => burn_in::request(state, fx, it),
        Command::PermitBurnIns(it) => burn_in::permit(state, fx, it),
        Command::EndPermits(it) => burn_in::end(state, fx, it),
        Command::SetHealthLimits(it) => breaker::set_limits(state, fx, it),
        Command::SetCosts(it) => costs::set(state, fx, it),
        Command::SetWeights(it) => costs::set_weights(state, fx, it),
        Command::BeginDataPush(it) => pushed_sets::begin(state, it),
        Command::CommitDataPush(it) => pushed_sets::commit(state, fx, it),
        Command::ChangeData(it) => pushed_sets::change(state, fx, it),
        Command::DeleteData(it) => pushed_sets::delete(state, fx, it),
        Command::SetDataSet(it) => costs::set_data(state, fx, it),
        Command::RemoveDataSet(it) => costs::remove_data(state, fx, it),
        Command::SetLink(it) => costs::set_link(state, fx, it),
        Command::CreateReservation(it) => reservation::create(state, fx, it),
        Command::DeleteReservation(it) => reservation::end(state, fx, it),
        Command::Audited(_) | Command::RecordRefusals(_) => Reply::NoOp("it cannot be nested"),
        Command::AddUser(it) => access::users::add(state, fx, it),
        Command::UpdateUser(it) => access::users::update(state, fx, it),
        Command::RemoveUser(it) => access::users::remove(state, fx, it),
        Command::AddUserToken(it) => access::keys::add_token(state, fx, it),
        Command::CreateApiToken(it) => access::api_tokens::create(state, fx, it),
        Command::AddEndpointKey(it) => access::endpoint_keys::add(state, it),
        Command::RemoveEndpointKey(it) => access::endpoint_keys::remove(state, fx, it),
        Command::SetTokenLimit(it) => access::api_tokens::set_limit(state, it),
        Command::ForgetExpiredTokens(it) => access::expired_tokens::forget(state, fx, it),
        Command::RevokeUserKey(it) => access::keys::revoke_user_key(state, fx, it),
        Command::SetSso(it) => access::sso_settings::set(state, fx, it),
        Command::LimitToGroups(it) => access::group_rights::limit_to_groups(state, fx, it),
        Command::SignIn(it) => access::sso::sign_in(state, fx, it),
        Command::EndSession(it) => access::sso::end_session(state, it),
        Command::RedeemLogin(it) => access::keys::redeem_login(state, it),
        Command::RecordKey(it) => access::keys::record(state, it),
        Command::RetireNodeKeys(it) => access::machines::retire_node_keys(state, fx, it),
        Command::RevokeNode(it) => access::machines::revoke_node(state, fx, it),
        Command::PrepareAuthority(it) => access::authority::prepare(state, fx, it),
        Command::RotateAuthority(it) => access::authority::rotate(state, fx, it),
        Command::RevokeController(it) => access::machines::revoke_controller(state, fx, it),
        Command::MergeRevocations(it) => access::merge::merge(state, fx, it),
        Command::RecordPeerRevocations(it) => access::revocations::record_of_peer(state, fx, it),
        #[cfg(feature = "next")]
        Command::Note(_) => next_release::note(state),
    }
}
