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
use federation_core::State;
use specs::codec::{Blob, DecodeError, Message};
use specs::fault::{Fault, FaultCode};
use specs::id::CallId;
use specs::unit::Millis;
use specs::wire::client::{StaleAnswer, StaleRead};
use specs::wire::method::{Method, Plane};

use crate::reachability::connections::Connections;
use crate::reachability::controller_calls;
use crate::shared::Shared;

mod agent;
mod backup;
mod burn_in;
mod controller;
mod dependencies;
mod enrol;
mod forward;
mod invitation;
mod job;
mod job_check;
mod job_status;
mod listing;
mod logs;
mod lookup;
mod maintenance;
pub(crate) mod output;
mod pages;
mod peer;
mod peer_probe;
mod quota;
mod renew;
mod reserve;
mod settings;
mod signals;
mod signatures;
mod site;
mod submit;
mod upgrade;

/// A request that was received directly or forwarded.
#[derive(Clone)]
pub(crate) struct ClientRequest {
    pub(crate) caller: Identity,
    pub(crate) method: Method,
    pub(crate) body: Bytes,
    /// Binds a proof to the connection of the original caller.
    pub(crate) exporter: [u8; 32],
    /// The time left to answer.
    pub(crate) deadline: Millis,
    /// The same for all repetitions of a request. None if an earlier release forwarded it.
    pub(crate) call: Option<CallId>,
}

specs::message! {
    /// A request as one controller forwards it to another.
    pub struct Forwarded {
        1 => method: Method,
        2 => body: Blob,
        /// The caller's identity as a URI; empty for an anonymous caller.
        3 => caller: String,
        4 => exporter: Blob,
        5 => call: Option<CallId>,
    }
}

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
pub(crate) use peer_probe::{link_errors, remark};

impl Service for ControllerService {
    fn call(&self, request: Request) -> BoxFuture<'_, Result<Bytes, Fault>> {
        Box::pin(async move {
            let shared = self.shared()?;
            if request.method == Method::PassOn {
                return controller_calls::answer(shared, &request.body, request.deadline).await;
            }
            if request.method == Method::OutputKeep || request.method == Method::OutputRead {
                return output::for_controller(shared, request.method, &request.body).await;
            }
            if request.method == Method::Reach {
                return controller_calls::answer_reach(shared).await;
            }
            if request.method.plane() == Plane::Raft && request.method != Method::Forward {
                return shared.group.handle_call(request.method, request.body).await;
            }
            let request = ClientRequest {
                exporter: request.connection.exporter(),
                deadline: request.deadline,
                call: Some(request.call),
                caller: request.caller,
                method: request.method,
                body: request.body,
            };
            if request.method == Method::Forward {
                return answer(shared, decode_forwarded(&request)?).await;
            }
            if is_local(request.method) {
                return answer(shared, request).await;
            }
            answer_or_forward(shared, request).await
        })
    }

    fn accepts_lane(&self, method: Method) -> bool {
        method == Method::RaftAppend || method == Method::JobSubmit
    }

    fn lane(&self, request: Request, lane: Lane) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let Ok(shared) = self.shared() else { return };
            if request.method == Method::JobSubmit {
                submit::lane(shared, &job::user(&request.caller), lane).await;
            } else {
                shared.group.handle_lane(lane).await;
            }
        })
    }

    fn connected(&self, connection: &Connection) {
        self.connected.connected(connection);
    }

    fn disconnected(&self, connection: &Connection) {
        self.connected.disconnected(connection);
    }
}

/// Decodes a request that another controller has forwarded.
fn decode_forwarded(request: &ClientRequest) -> Result<ClientRequest, Fault> {
    let args = Forwarded::decode(&request.body).map_err(|error| malformed(&error))?;
    let caller = if args.caller.is_empty() {
        Identity::Anonymous
    } else {
        args.caller.parse().map_err(|_| {
            Fault::new(FaultCode::InvalidArgument, "the forwarded identity cannot be read")
        })?
    };
    let exporter = args.exporter.0.try_into().map_err(|_| {
        Fault::new(FaultCode::InvalidArgument, "the forwarded exporter has a wrong length")
    })?;
    if args.method.plane() == Plane::Raft {
        return Err(Fault::new(FaultCode::Forbidden, "only users' requests are forwarded"));
    }
    let method = args.method;
    let body = Bytes::from(args.body.0);
    let deadline = request.deadline;
    Ok(ClientRequest { caller, method, body, exporter, deadline, call: args.call })
}

/// True for methods that the receiving controller answers itself, from local data.
fn is_local(method: Method) -> bool {
    let local = [
        Method::ControllerStatus,
        Method::StaleRead,
        Method::BackupOpen,
        Method::BackupRead,
        Method::PeerProbe,
        Method::NodeOutput,
        Method::PeerOutput,
    ];
    local.contains(&method)
}

pub(crate) fn malformed(error: &DecodeError) -> Fault {
    Fault::new(FaultCode::InvalidArgument, format!("the request cannot be read: {error}"))
}

/// Answers a request on this controller. A follower returns `NotLeader` unless the method is local.
async fn answer(shared: &Arc<Shared>, request: ClientRequest) -> Result<Bytes, Fault> {
    let method = request.method;
    if method == Method::ControllerStatus {
        return Ok(controller::status(shared));
    }
    if !is_local(method) {
        shared.wait_until_active().await;
    }
    if shared.group.state().site.is_none() {
        return Err(Fault::new(FaultCode::Busy, "the site is being founded"));
    }
    dispatch(shared, request).await
}

#[allow(clippy::too_many_lines, reason = "a table with a line for each method")]
async fn dispatch(shared: &Arc<Shared>, request: ClientRequest) -> Result<Bytes, Fault> {
    match request.method {
        Method::NodeReport => agent::report(shared, &request).await,
        Method::PeerReport => peer::report(shared, &request).await,
        Method::PeerNudge => peer::nudge(shared, &request),
        Method::PeerLogs => logs::for_peer(shared, &request).await,
        Method::NodeOutput => output::from_agent(shared, &request).await,
        Method::PeerOutput => output::from_peer(shared, &request).await,
        Method::PeerProbe | Method::SiteProbe => peer_probe::answer(shared, &request).await,
        Method::CertificateRenew => renew::renew(shared, &request),
        Method::JobSubmit => submit::submit(shared, &request).await,
        Method::JobSet | Method::JobCancel => job::change(shared, &request).await,
        Method::JobList => listing::list_any(shared, &request).await,
        Method::JobCount => listing::count(shared, &request).await,
        Method::JobStatus => job_status::answer(shared, &request).await,
        Method::JobShow => job::show_any(shared, &request).await,
        Method::NodeList
        | Method::GpuList
        | Method::SiteList
        | Method::Capacity
        | Method::GrantList
        | Method::LoanList
        | Method::QuotaList
        | Method::ReservationList
        | Method::TokenList
        | Method::HealthLimitsShow => read(shared, &request, &shared.confirm().await?),
        Method::JobWait => job::wait(shared, &request).await,
        Method::JobWhy => job::why_not(shared, &request).await,
        Method::JobCheck => job_check::check(shared, &request).await,
        Method::JobLogs => logs::for_client(shared, &request).await,
        Method::NodeDrain | Method::NodeRemove => site::change_node(shared, &request).await,
        Method::NodeReboot => maintenance::reboot(shared, &request).await,
        Method::NodeRename => maintenance::rename(shared, &request).await,
        Method::NodeName => maintenance::new_name(shared, &request).await,
        Method::AccountRemove => quota::remove_account(shared, &request).await,
        Method::SiteSet => settings::change(shared, &request).await,
        Method::NodeFence => site::fence(shared, &request).await,
        Method::GpuWithhold => site::withhold(shared, &request).await,
        Method::BurnInStart | Method::HealthLimitsSet => burn_in::change(shared, &request).await,
        Method::EnrolRedeem | Method::NodeEnroll | Method::NodesEnroll | Method::TokenRemove => {
            enrol::answer(shared, &request).await
        }
        Method::JoinRedeem | Method::SiteInvite | Method::SiteJoin => {
            invitation::answer(shared, &request).await
        }
        Method::ControllerList => controller::list(shared).await,
        Method::ControllerAdd | Method::ControllerRemove => {
            controller::change(shared, &request).await
        }
        Method::ControllerTransfer => controller::transfer(shared, &request).await,
        Method::ControllerMove => controller::move_to(shared, &request).await,
        Method::QuotaSet | Method::QuotaRemove => quota::change(shared, &request).await,
        Method::ReservationMake | Method::ReservationEnd => reserve::change(shared, &request).await,
        Method::SignalsSet
        | Method::WeightsSet
        | Method::DataSetSet
        | Method::DataSetRemove
        | Method::LinkSet => signals::answer(shared, &request).await,
        Method::UpgradeStatus => upgrade::status(shared, &request).await,
        Method::UpgradeFinalize | Method::UpgradeRehearse => {
            upgrade::change(shared, &request).await
        }
        Method::StaleRead => stale(shared, &request),
        Method::BackupOpen | Method::BackupRead => backup::answer(shared, &request).await,
        Method::ControllerStatus
        | Method::NodeRelay
        | Method::NodeNudge
        | Method::NodeLogs
        | Method::RaftAppend
        | Method::RaftVote
        | Method::RaftPreVote
        | Method::RaftSnapshot
        | Method::RaftTransfer
        | Method::RaftTail
        | Method::RaftArchive
        | Method::RaftVerify
        | Method::OutputKeep
        | Method::OutputRead
        | Method::PassOn
        | Method::Reach
        | Method::Forward => Err(not_for_us(request.method)),
    }
}

fn not_for_us(method: Method) -> Fault {
    let message = format!("{method} is not for a controller to answer");
    Fault::new(FaultCode::Unimplemented, message)
}

/// Answers from the given state, which may be confirmed or stale.
fn read(shared: &Arc<Shared>, request: &ClientRequest, state: &State) -> Result<Bytes, Fault> {
    let method = request.method;
    if method == Method::JobList {
        listing::list(shared, request, state)
    } else if method == Method::JobShow {
        job::show(shared, request, state)
    } else if method == Method::NodeList {
        site::nodes(shared, request, state)
    } else if method == Method::GpuList {
        site::gpus(shared, request, state)
    } else if method == Method::SiteList || method == Method::Capacity {
        Ok(site::sites(shared, state))
    } else if method == Method::GrantList {
        site::grants(shared, request, state)
    } else if method == Method::LoanList {
        site::loans(request, state)
    } else if method == Method::HealthLimitsShow {
        Ok(burn_in::limits(state))
    } else if method == Method::QuotaList {
        Ok(quota::list(shared, state))
    } else if method == Method::ReservationList {
        Ok(reserve::list(shared, state))
    } else if method == Method::TokenList {
        Ok(enrol::list(shared, state))
    } else if method == Method::ControllerList {
        Ok(controller::views(shared, state))
    } else {
        let message = format!("{method} cannot be answered without the other controllers");
        Err(Fault::new(FaultCode::InvalidArgument, message).with_hint("ask without --stale"))
    }
}

/// Answers from this controller's local state, without contacting any other.
fn stale(shared: &Arc<Shared>, request: &ClientRequest) -> Result<Bytes, Fault> {
    let StaleRead { method, body } = decode(request)?;
    let inner = ClientRequest { method, body: Bytes::from(body.0), ..request.clone() };
    // Read before the state, so that the state is at least as new as reported.
    let heard = shared.group.heard();
    let state = shared.group.state();
    let body = Blob(read(shared, &inner, &state)?.to_vec());
    let revision = state.revision;
    let controller = shared.id;
    Ok(encode(&StaleAnswer { body, revision, controller, heard }))
}

/// Decodes a request's body.
pub(crate) fn decode<M: Message>(request: &ClientRequest) -> Result<M, Fault> {
    M::decode(&request.body).map_err(|error| malformed(&error))
}

/// Encodes an answer.
pub(crate) fn encode(message: &impl Message) -> Bytes {
    Bytes::from(message.encode())
}
