//! Routes each method to its handler. Requests are decoded and answers are encoded here, with the
//! types that the table of methods gives.

use std::sync::Arc;

use bytes::Bytes;
use fabric_quic::service::Request;
use federation_core::{State, limits_view};
use specs::codec::Blob;
use specs::fault::{Fault, FaultCode};
use specs::wire::client::{Empty, StaleAnswer, StaleRead};
use specs::wire::method::{Method, Rpc, rpc};

use super::{
    agent, api_tokens, audit, authority, backup, buckets, burn_in, cached_copies, controller,
    credentials, data_sets, endpoint_keys, enrol, events, exposed, files, invitation, job,
    job_check, job_status, lending, listed_sites, listing, login, logs, maintenance, network_check,
    notebooks, notifications, output, output_copies, overview, peer, peer_probe, prices, quota,
    recovered, renew, reserve, restart, script_change, script_list, sessions, settings, signals,
    site, sso, store_requests, stores, submit, upgrade, usage, user,
};
use crate::access::{audited, key_rotation, list_exchange, members};
use crate::history;
use crate::journals::answer_fetch;
use crate::reachability::controller_calls;
use crate::request::{ClientRequest, Encoded, IntoBody, decode};
use crate::shared::Shared;

/// A `match` on the method of a request. An arm `Name(pattern) => result` binds the decoded request
/// of `rpc::Name`, and yields its answer, plain or [`Encoded`]. The arms after `else` yield bytes.
macro_rules! route {
    ($request:ident { $( $name:ident($body:pat) => $answer:expr, )* } else { $( $arms:tt )* }) => {
        match $request.method {
            $( Method::$name => {
                let $body = decode::<<rpc::$name as Rpc>::Request>(&$request.body)?;
                $answer.map(IntoBody::<<rpc::$name as Rpc>::Answer>::into_body)
            } )*
            $( $arms )*
        }
    };
}

/// Answers an admitted request.
#[allow(clippy::too_many_lines, reason = "a table with a line for each method")]
pub(super) async fn dispatch(
    shared: &Arc<Shared>,
    request: &ClientRequest,
) -> Result<Bytes, Fault> {
    route!(request {
        PeerNudge(body) => peer::nudge(shared, request, body),
        PeerLogs(body) => logs::for_peer(shared, request, body).await,
        NodeOutput(body) => output::from_agent(shared, request, body).await,
        PeerOutput(body) => output::keep(shared, peer::calling_site(request)?, body).await,
        NodeLogStatus(body) => output::status_for_agent(shared, request, body).await,
        PeerLogStatus(body) => output::status(shared, peer::calling_site(request)?, body).await,
        NodeCacheCheck(body) =>
            Box::pin(cached_copies::for_node(shared, &request.caller, body)).await,
        StoreCacheCheck(body) => Box::pin(cached_copies::for_store(shared, body)).await,
        PeerCacheCheck(body) =>
            cached_copies::for_host(shared, peer::calling_site(request)?, body).await,
        PeerProbe(body) => peer_probe::answer_peer(shared, request, body).await,
        SiteProbe(body) => peer_probe::measure(shared, body).await,
        CertificateRenew(body) => renew::renew(shared, request, body).await,
        UserLogin(body) => login::log_in(shared, request, body).await,
        UserAdd(body) => user::add(shared, request, body).await,
        UserSet(body) => user::set(shared, request, body).await,
        UserRemove(body) => user::remove(shared, request, body).await,
        ApiTokenCreate(body) => Box::pin(api_tokens::create(shared, request, body)).await,
        ApiTokenList(Empty {}) => api_tokens::list(shared, request).await,
        ApiTokenRevoke(body) => Box::pin(api_tokens::revoke(shared, request, body)).await,
        EndpointKeyAdd(body) => Box::pin(endpoint_keys::add(shared, request, body)).await,
        EndpointKeyList(Empty {}) => endpoint_keys::list(shared, request).await,
        EndpointKeyRemove(body) => Box::pin(endpoint_keys::remove(shared, request, body)).await,
        ExposedSignIn(body) => Box::pin(endpoint_keys::sign_in(shared, request, body)).await,
        ExposedSignOut(Empty {}) => Box::pin(endpoint_keys::sign_out(shared, request)).await,
        ExposedVisitors(body) => endpoint_keys::visitors(shared, request, body).await,
        UserToken(body) => user::add_token(shared, request, body).await,
        SsoShow(Empty {}) => sso::show(shared, request).await,
        SsoSet(body) => Box::pin(sso::set(shared, request, body)).await,
        SsoSignIn(body) => Box::pin(sso::sign_in(shared, request, body)).await,
        SsoSignOut(Empty {}) => sso::sign_out(shared, request).await,
        AuditList(body) => audit::list(shared, body).await,
        AuditVerify(body) => audit::verify(shared, body).await,
        RevocationStatus(body) => list_exchange::status(shared, body).await,
        NodeRevocations(body) => list_exchange::merge(shared, request, body).await,
        PeerRevocations(body) => list_exchange::merge(shared, request, body).await,
        ControllerStatus(Empty {}) => Ok(controller::status(shared)),
        ControllerKey(Empty {}) => controller::record_key(shared, request).await,
        AuthorityFetch(Empty {}) => controller::send_authority(shared, request).await,
        AuthorityPrepare(body) => Box::pin(authority::prepare(shared, request, body)).await,
        AuthorityRotate(body) => Box::pin(authority::rotate(shared, request, body)).await,
        AuthorityStatus(Empty {}) => Box::pin(authority::status(shared)).await,
        ControllerList(Empty {}) => shared.confirm().await.map(|it| controller::views(shared, &it)),
        ControllerAdd(body) => controller::add(shared, request, body).await,
        ControllerRemove(body) => controller::remove(shared, request, body).await,
        ControllerTransfer(body) => controller::transfer(shared, request, body).await,
        ControllerMove(body) => controller::move_to(shared, request, body).await,
        JobSubmit(body) => submit::submit(shared, request, body).await,
        JobSet(body) => job::set(shared, request, body).await,
        JobRestart(body) => restart::restart(shared, request, body).await,
        JobCancel(body) => job::cancel(shared, request, body).await,
        JobList(body) => listing::list_any(shared, request, body).await,
        EventList(body) => events::list(shared, request, body).await,
        NotifyEvents(body) => Box::pin(notifications::events(shared, request, body)).await,
        NotifyJobs(body) => Box::pin(notifications::jobs(shared, request, body)).await,
        NotifyBudgets(body) => notifications::budgets(shared, request, body).await,
        JobOverview(body) => overview::jobs(shared, request, body).await,
        SiteOverview(body) => overview::site(shared, request, body).await,
        NodeShow(body) => overview::node(shared, request, body).await,
        HistoryShow(body) => history::show(shared, request, body).await,
        JobHistory(body) => Box::pin(overview::job_history(shared, request, body)).await,
        JobCount(body) => listing::count(shared, request, body).await,
        JobStatus(body) => job_status::answer(shared, request, body).await,
        JobShow(body) => job::show_any(shared, request, body).await,
        JobWait(body) => job::wait(shared, request, body).await,
        JobWhy(body) => job::why_not(shared, request, body).await,
        JobCheck(body) => job_check::check(shared, request, body).await,
        JobLogs(body) => Box::pin(logs::for_client(shared, request, body)).await,
        JobExec(body) => sessions::stores_for(shared, request, body).await,
        JobPortForward(body) => sessions::stores_for(shared, request, body).await,
        JobServe(body) => sessions::stores_for_replica(shared, request, body.job).await,
        ExposedShow(body) => exposed::show(shared, request, body).await,
        ExposedShare(body) => Box::pin(exposed::share(shared, request, body)).await,
        StorageList(body) => files::list_storage(shared, request, body).await,
        ExposedList(Empty {}) => exposed::list(shared, request).await,
        ExposedAnnounce(body) => exposed::announce(shared, request, body),
        ScriptList(body) => Box::pin(script_list::list(shared, request, body)).await,
        ScriptSite(body) => script_list::describe_site(shared, request, body).await,
        ScriptChange(body) => Box::pin(script_change::change(shared, request, body)).await,
        NodeDrain(body) => site::drain(shared, request, body).await,
        NodeRemove(body) => site::remove_node(shared, request, body).await,
        NodeFence(body) => site::fence(shared, request, body).await,
        NodeReboot(body) => maintenance::reboot(shared, request, body).await,
        NodeClearFailures(body) => maintenance::clear_failures(shared, request, body).await,
        NodeCheckNetwork(body) => network_check::run(shared, request, body).await,
        NodeRename(body) => maintenance::rename(shared, request, body).await,
        NodeName(body) => maintenance::new_name(shared, request, body).await,
        GpuWithhold(body) => site::withhold(shared, request, body).await,
        BurnInStart(body) => burn_in::start(shared, request, body).await,
        HealthLimitsSet(body) => burn_in::set_limits(shared, request, body).await,
        NodeEnroll(body) => enrol::one(shared, request, body).await,
        NodesEnroll(body) => enrol::many(shared, request, body).await,
        TokenRemove(body) => enrol::remove(shared, request, body).await,
        EnrolRedeem(body) => enrol::redeem(shared, request, body).await,
        NodeRoutes(body) => enrol::routes(shared, request, body).await,
        SiteInvite(body) => invitation::invite(shared, request, body).await,
        SiteJoin(body) => invitation::join(shared, request, body).await,
        JoinRedeem(body) => invitation::redeem(shared, request, body).await,
        SiteJoinListed(body) => Box::pin(listed_sites::set(shared, request, body)).await,
        JoinListed(body) => Box::pin(listed_sites::answer(shared, request, body)).await,
        SiteAccept(body) => Box::pin(settings::accept_country(shared, request, body)).await,
        SiteShow(Empty {}) => settings::show(shared).await,
        SiteSet(body) => settings::change(shared, request, body).await,
        UsageReport(body) => Box::pin(usage::report(shared, request, body)).await,
        UsageStatement(body) => Box::pin(usage::statement(shared, body)).await,
        QuotaSet(body) => quota::set(shared, request, body).await,
        QuotaRemove(body) => quota::remove(shared, request, body).await,
        AccountRemove(body) => quota::purge(shared, request, body).await,
        StoreEnrol(body) => stores::enrol(shared, request, body).await,
        ControllerStore(body) => stores::enrol_built_in(shared, request, body).await,
        StoreList(Empty {}) => stores::list(shared).await,
        StoreRemove(body) => stores::remove(shared, request, body).await,
        StoreReport(body) => store_requests::report(shared, request, body).await,
        StoreAccess(body) => store_requests::access(shared, request, body).await,
        StoreCopies(body) => store_requests::copies(shared, body).await,
        StoreRecord(body) => store_requests::record(shared, request, body).await,
        StoreSession(body) => sessions::open(shared, request, body).await,
        StoreSessionCheck(body) => sessions::check(shared, body).await,
        UploadPrepare(body) => files::prepare_upload(shared, request, body).await,
        FilesList(body) => files::list(shared, request, body).await,
        FilesSnapshot(body) => files::request_snapshots(shared, request, body).await,
        FilesExport(body) => buckets::change_exports(shared, request, body).await,
        EndpointAdd(body) => buckets::add_endpoint(shared, request, body).await,
        EndpointRemove(body) => buckets::remove_endpoint(shared, request, body).await,
        EndpointList(Empty {}) => buckets::list_endpoints(shared, request).await,
        ImportStart(body) => buckets::start_import(shared, request, body).await,
        ImportShow(body) => buckets::show_import(shared, request, body).await,
        NotebookList(Empty {}) => notebooks::list(shared, request).await,
        NotebookRemove(body) => notebooks::remove(shared, request, body).await,
        NotebookSet(body) => notebooks::set(shared, request, body).await,
        FilesRemove(body) => files::remove(shared, request, body).await,
        LendSet(body) => lending::set_rule(shared, request, body).await,
        LoanRecall(body) => lending::recall(shared, request, body).await,
        SitePause(body) => lending::set_stage(shared, request, body).await,
        SiteLeave(body) => lending::set_stage(shared, request, body).await,
        RegistryLogin(body) => credentials::log_in(shared, request, body).await,
        RegistryLogout(body) => credentials::log_out(shared, request, body).await,
        SecretSet(body) => credentials::set_secret(shared, request, body).await,
        SecretRemove(body) => credentials::remove_secret(shared, request, body).await,
        ReservationMake(body) => reserve::make(shared, request, body).await,
        ReservationEnd(body) => reserve::end(shared, request, body).await,
        SignalsSet(body) => signals::set(shared, request, body).await,
        PriceSet(body) => Box::pin(prices::set(shared, request, body)).await,
        PriceList(Empty {}) => prices::list(shared, request).await,
        CreditEnter(body) => Box::pin(prices::enter_credit(shared, request, body)).await,
        CreditList(Empty {}) => prices::list_credits(shared, request).await,
        WeightsSet(body) => signals::set_weights(shared, request, body).await,
        DataSetSet(body) => signals::set_data(shared, request, body).await,
        DataSetRemove(body) => signals::remove_data(shared, request, body).await,
        DataPrepare(body) => Box::pin(data_sets::prepare(shared, request, body)).await,
        DataCommit(body) => Box::pin(data_sets::commit(shared, request, body)).await,
        DataChange(body) => Box::pin(data_sets::change(shared, request, body)).await,
        DataDelete(body) => Box::pin(data_sets::delete(shared, request, body)).await,
        DataList(body) => Box::pin(data_sets::list(shared, request, body)).await,
        LinkSet(body) => signals::set_link(shared, request, body).await,
        UpgradeStatus(body) => upgrade::status(shared, body).await,
        UpgradeFinalize(body) => upgrade::finalize(shared, request, body).await,
        UpgradeRehearse(body) => upgrade::rehearse(shared, request, body).await,
        BackupOpen(body) => backup::open(shared, request, body).await,
        BackupRead(body) => backup::read(shared, body).await,
        BackupRecords(body) => backup::records(shared, body).await,
        RecoveredList(body) => recovered::list(shared, body).await,
        RecoveredRemove(body) => recovered::remove(shared, request, body).await,
        PeerBatches(body) => Box::pin(usage::batches_for_peer(shared, request, body)).await,
        StaleRead(body) => shared.run_long(|| stale(shared, request, body).map(Encoded::new)),
    } else {
        // A report that cannot be decoded raises an alarm, and orders have trailers.
        Method::NodeReport => agent::report(shared, request).await,
        Method::PeerReport => peer::report(shared, request).await,
        Method::PeerShortReport => peer::short_report(shared, request).await,
        Method::AuditRecord => {
            audit::commit(shared, decode(&request.body)?).await.map(|()| Bytes::new())
        }
        Method::NodeList | Method::GpuList | Method::SiteList | Method::Capacity
        | Method::GrantList | Method::LoanList | Method::QuotaList | Method::RegistryList
        | Method::ReservationList | Method::TokenList | Method::UserList | Method::UserWhoami
        | Method::HealthLimitsShow | Method::SecretList => {
            let state = shared.confirm().await?;
            shared.run_long(|| read(shared, request, &state))
        }
        Method::GatewayCall | Method::AuditFetch | Method::MemberCheck | Method::NodeRelay
        | Method::NodeShortReport | Method::NodeNudge | Method::NodeLogs | Method::RaftAppend
        | Method::RaftVote | Method::RaftPreVote | Method::RaftSnapshot | Method::RaftTransfer
        | Method::RaftTail | Method::RaftArchive | Method::RaftVerify | Method::OutputKeep
        | Method::OutputList | Method::OutputFetch | Method::MemberKeyStore | Method::MemberKeyFetch
        | Method::OutputRead | Method::PassOn | Method::Reach | Method::FolderOpen
        | Method::BlockGet | Method::FolderBegin | Method::FolderOffer | Method::BlockPut
        | Method::FolderCheck | Method::FolderCompare | Method::NodeJobCall | Method::PeerJobCall
        | Method::FolderCommit | Method::FolderHold | Method::Forward | Method::SessionOpen
        | Method::SessionEnter | Method::NodeDialStore | Method::UsageFetch | Method::HistoryKeep => {
            Err(not_for_us(request.method))
        }
    })
}

/// Answers from the given state, which may be confirmed or stale.
fn read(shared: &Shared, request: &ClientRequest, state: &State) -> Result<Bytes, Fault> {
    route!(request {
        JobList(body) => listing::list(shared, request, state, body),
        JobShow(body) => job::show(shared, request, state, body),
        NodeList(body) => site::nodes(shared, request, state, body),
        GpuList(body) => site::gpus(shared, request, state, body),
        SiteList(Empty {}) => site::sites(shared, request, state),
        Capacity(Empty {}) => site::sites(shared, request, state),
        GrantList(body) => site::grants(shared, state, body),
        LoanList(body) => site::loans(request, state, body),
        HealthLimitsShow(Empty {}) => Ok(limits_view(state)),
        QuotaList(body) => quota::list(shared, request, state, body),
        RegistryList(Empty {}) => credentials::list_logins(request, state),
        SecretList(Empty {}) => credentials::list_secrets(request, state),
        ReservationList(Empty {}) => reserve::list(shared, request, state),
        TokenList(Empty {}) => Ok(enrol::list(shared, state)),
        UserList(body) => user::list(state, body),
        UserWhoami(Empty {}) => user::whoami(shared, request, state),
        ControllerList(Empty {}) => Ok(controller::views(shared, state)),
    } else {
        method => {
            let message = format!("{method} cannot be answered without the other controllers");
            Err(Fault::new(FaultCode::InvalidArgument, message)
                .with_hint("repeat the command without --stale"))
        }
    })
}

/// Answers a call of another member that is not forwarded.
pub(super) async fn answer_member(shared: &Arc<Shared>, request: Request) -> Result<Bytes, Fault> {
    route!(request {
        OutputKeep(body) => output::store_locally(shared, body).await.map(|()| Empty {}),
        OutputList(body) => output_copies::list(shared, body).await,
        OutputFetch(body) => output_copies::page(shared, body).await,
        OutputRead(body) => output::read_locally(shared, body).await
            .ok_or_else(|| Fault::new(FaultCode::NotFound, "nothing was kept here")),
    } else {
        Method::PassOn => controller_calls::answer(shared, &request.body, request.deadline).await,
        Method::Reach => controller_calls::answer_reach(shared).await,
        Method::AuditFetch => answer_fetch(&shared.group.journals().audit, &request.body).await,
        Method::UsageFetch => answer_fetch(&shared.group.journals().usage, &request.body).await,
        Method::HistoryKeep => {
            history::keep_job_samples(shared, &request.body).await.map(|()| Bytes::new())
        }
        Method::MemberKeyStore => key_rotation::answer_store(shared, &request),
        Method::MemberKeyFetch => key_rotation::answer_fetch(shared, &request),
        Method::MemberCheck => members::answer_query(shared, &request.body),
        method => shared.group.handle_call(method, request.body).await,
    })
}

pub(super) fn not_for_us(method: Method) -> Fault {
    let message = format!("{method} is not for a controller to answer");
    Fault::new(FaultCode::Unimplemented, message)
}

/// Answers from this controller's local state, without contacting any other.
fn stale(
    shared: &Shared,
    request: &ClientRequest,
    StaleRead { method, body }: StaleRead,
) -> Result<StaleAnswer, Fault> {
    let inner = ClientRequest { method, body: Bytes::from(body.0), ..request.clone() };
    // Read before the state, so that the state is at least as new as reported.
    let heard = shared.group.heard();
    let state = shared.group.state();
    let answer = inner.principal()?.authorize(method).and_then(|()| read(shared, &inner, &state));
    if let Err(fault) = &answer
        && fault.code == FaultCode::Forbidden
    {
        audited::note_refusal(shared, &inner, "", fault.code);
    }
    let body = Blob(answer?.to_vec());
    let revision = state.revision;
    let controller = shared.id;
    Ok(StaleAnswer { body, revision, controller, heard })
}
