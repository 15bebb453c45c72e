//! The controller's request handlers. Any controller forwards a request that only the leader can
//! answer. An agent's report is forwarded only on request, because agents find the leader
//! themselves.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use fabric_quic::connection::Connection;
use fabric_quic::env::BoxFuture;
use fabric_quic::identity::Identity;
use fabric_quic::lane::Lane;
use fabric_quic::service::{Request, Service};
use fabric_quic::short_report::ShortResponse;
use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::id::NodeId;
use specs::site::SiteSetRequest;
use specs::wire::client::GatewayCall;
use specs::wire::method::{Method, Plane};

use self::dispatch::{answer_member, dispatch, not_for_us};
use self::job_calls::RoutedCall;
use crate::access::authenticate::{self, Consistency};
use crate::access::{audited, key_rotation, members};
use crate::reachability::connections::Connections;
use crate::request::{ClientRequest, decode};
use crate::shared::Shared;

mod agent;
mod api_tokens;
mod audit;
mod authority;
mod backup;
mod buckets;
mod burn_in;
mod cached_copies;
mod controller;
mod credentials;
mod data_sets;
mod dependencies;
mod dispatch;
mod endpoint_keys;
mod enrol;
mod events;
mod exposed;
mod files;
mod forward;
mod invitation;
mod job;
mod job_calls;
mod job_check;
mod job_status;
mod kept_log;
mod lending;
pub(crate) mod listed_sites;
mod listing;
mod login;
mod logs;
mod lookup;
mod maintenance;
mod network_check;
mod node_proofs;
mod notebooks;
mod notifications;
pub(crate) mod output;
pub(crate) mod output_copies;
mod overview;
mod pages;
mod peer;
mod peer_probe;
mod prices;
mod quota;
mod recovered;
mod renew;
mod request_tokens;
mod reruns;
mod reserve;
mod restart;
mod script_change;
mod script_list;
mod sessions;
mod settings;
mod signals;
mod signatures;
mod site;
mod sso;
mod store_requests;
mod stores;
mod submit;
mod upgrade;
mod usage;
mod user;

/// The service of a controller's endpoint; it answers once the controller is up.
#[derive(Default)]
pub(crate) struct ControllerService {
    shared: OnceLock<Arc<Shared>>,
    /// Exists before `shared`: others connect as soon as the socket is open.
    connected: Arc<Connections>,
}

impl ControllerService {
    /// The registry of connections. It is also filled while the controller is starting.
    pub(crate) fn connections(&self) -> Arc<Connections> {
        self.connected.clone()
    }

    pub(crate) fn open(&self, shared: Arc<Shared>) {
        let _ = self.shared.set(shared);
    }

    fn shared(&self) -> Result<&Arc<Shared>, Fault> {
        self.shared.get().ok_or_else(|| Fault::new(FaultCode::Busy, "this controller is starting"))
    }
}

pub(crate) use forward::answer_or_forward;
pub(crate) use peer_probe::link_errors;
pub use sso::check_provider;

impl Service for ControllerService {
    fn call(&self, request: Request) -> BoxFuture<'_, Result<Bytes, Fault>> {
        // A large site has thousands of these in progress, and the future below has 10 KB.
        if request.method == Method::NodeShortReport {
            return Box::pin(async move { answer_short_report(self.shared()?, request).await });
        }
        Box::pin(async move {
            let shared = self.shared()?;
            check_member(shared, &request).await?;
            if request.method == Method::Forward {
                return answer(shared, ClientRequest::from(request).into_inner()?).await;
            }
            if request.method.plane() == Plane::Raft {
                return answer_member(shared, request).await;
            }
            if request.method.is_local() {
                return answer(shared, request.into()).await;
            }
            Box::pin(answer_or_forward(shared, request.into())).await
        })
    }

    fn accepts_lane(&self, method: Method) -> bool {
        method == Method::RaftAppend || method == Method::JobSubmit
    }

    fn lane(&self, request: Request, lane: Lane) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let Ok(shared) = self.shared() else { return };
            if check_member(shared, &request).await.is_err() {
                return;
            }
            if request.method == Method::JobSubmit {
                submit::lane(shared, &request.into(), lane).await;
            } else {
                shared.group.handle_lane(lane).await;
            }
        })
    }

    fn controllers(&self) -> Vec<String> {
        let Ok(shared) = self.shared() else { return Vec::new() };
        shared.group.inspect(federation_core::own_addresses)
    }

    fn connected(&self, connection: &Connection) {
        self.connected.connected(connection);
    }

    fn disconnected(&self, connection: &Connection) {
        self.connected.disconnected(connection);
    }
}

/// Answers an agent's short report like the whole one that it stands for. It is never forwarded.
async fn answer_short_report(shared: &Arc<Shared>, request: Request) -> Result<Bytes, Fault> {
    let Identity::Agent { node, .. } = &request.caller else {
        return Err(not_for_us(request.method));
    };
    if !shared.group.leadership().borrow().own {
        return Err(shared.not_leader());
    }
    shed_if_overloaded(shared, node).await?;
    let channel = shared.connected.channels.get_or_new(node, &request.connection);
    let _answering = channel.answering.read().await;
    let mut exchange = channel.exchange.lock().clone();
    let Some(expanded) = exchange.expand(&request.body, Method::NodeReport.request_max())? else {
        return Ok(ShortResponse::unknown_base().into());
    };
    let mut whole = ClientRequest {
        method: Method::NodeReport,
        body: Bytes::from_owner(expanded.report.clone()),
        channel: Some(channel.clone()),
        ..request.into()
    };
    admit(shared, &mut whole).await?;
    let response = exchange.respond(expanded, &agent::report(shared, &whole).await?);
    *channel.exchange.lock() = exchange;
    shared.connected.channels.insert(channel.clone());
    Ok(response.into())
}

/// Refuses a report of a large site while tasks wait long for their thread.
async fn shed_if_overloaded(shared: &Shared, node: &NodeId) -> Result<(), Fault> {
    if !shared.is_large_site() {
        return Ok(());
    }
    let begun = shared.env.clock.now();
    tokio::task::yield_now().await;
    let now = shared.env.clock.now();
    shared.agent_load.admit(now, node, now.since(begun)).map_err(|pause| {
        Fault::new(FaultCode::Busy, "the leader is overloaded").with_retry_after(pause)
    })
}

/// Refuses a caller that has a controller's certificate of this site and is not a member.
async fn check_member(shared: &Shared, request: &Request) -> Result<(), Fault> {
    let Identity::Controller { site, id } = &request.caller else { return Ok(()) };
    let Some(key) = request.connection.peer_key().filter(|_| *site == shared.site) else {
        return Ok(());
    };
    let Err(fault) = members::check(shared, *id, key, request.method).await else { return Ok(()) };
    audited::note_refusal(shared, &request.clone().into(), "", fault.code);
    shared.alarms.note_unknown(shared.env.clock.now(), &request.caller);
    Err(forward::refusal_of_controller(shared, request.method, fault))
}

/// Answers a request on this controller. A follower returns `NotLeader` unless the method is local.
async fn answer(shared: &Arc<Shared>, mut request: ClientRequest) -> Result<Bytes, Fault> {
    if is_read_of_settings(&request) {
        request.method = Method::SiteShow;
    }
    admit(shared, &mut request).await?;
    if request.method == Method::GatewayCall {
        let call: GatewayCall = decode(&request.body)?;
        let state = shared.confirm().await?;
        request = authenticate::unwrap_gateway_call(shared, &state, &request, &call)?;
    }
    if [Method::NodeJobCall, Method::PeerJobCall].contains(&request.method) {
        request = match Box::pin(job_calls::route(shared, &request)).await? {
            RoutedCall::Here(inner) => *inner,
            RoutedCall::Answered(answer) => return Ok(answer),
        };
    }
    let answer = dispatch(shared, &request).await;
    if let Err(fault) = &answer
        && is_refusal(request.method, fault.code)
    {
        audited::note_refusal(shared, &request, "", fault.code);
    }
    answer
}

/// Waits until this controller can answer the request, and authorises its sender.
async fn admit(shared: &Shared, request: &mut ClientRequest) -> Result<(), Fault> {
    let mut consistency = Consistency::Local;
    if !request.method.is_local() {
        shared.wait_until_active().await;
        // A follower's state may lack a new key, so it must not refuse one.
        shared.check_leads()?;
        consistency = Consistency::Leader;
    }
    let state = shared.group.state();
    if request.method != Method::ControllerStatus {
        shared.check_founded(&state)?;
        key_rotation::check_current(shared, &state)?;
    }
    let admitted = authenticate::admit(shared, &state, request, consistency).await;
    if admitted.as_ref().is_err_and(|fault| fault.code == FaultCode::NotFound) {
        shared.alarms.note_unknown(shared.env.clock.now(), &request.caller);
    }
    admitted
}

/// Clients read the settings with a `site.set` that changes nothing, as earlier releases require.
fn is_read_of_settings(request: &ClientRequest) -> bool {
    request.method == Method::SiteSet
        && SiteSetRequest::decode(&request.body).is_ok_and(|it| it == SiteSetRequest::default())
}

/// True if a handler's fault denies access to a user or to the holder of a token.
fn is_refusal(method: Method, code: FaultCode) -> bool {
    let codes = [
        FaultCode::Forbidden,
        FaultCode::TokenInvalid,
        FaultCode::TokenExpired,
        FaultCode::TokenUsed,
    ];
    // These methods record their refusals with more detail.
    let is_recorded =
        [Method::StaleRead, Method::UserLogin, Method::CertificateRenew, Method::SsoSignIn]
            .contains(&method);
    // A copy of a controller is refused each second. That is a fault of the setup, not of access.
    let is_displaced = method == Method::ControllerMove;
    matches!(method.plane(), Plane::Client | Plane::Token)
        && codes.contains(&code)
        && !is_recorded
        && !is_displaced
}
