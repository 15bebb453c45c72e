//! A controller's answers to requests. A request that only the leader can answer is forwarded to it,
//! whole, by whichever controller it reached; an agent's question only if its agent asks for it, since
//! agents find the leader.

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

use crate::reachability::connections::Connected;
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

/// A request, however it came here.
#[derive(Clone)]
pub(crate) struct ClientRequest {
    pub(crate) caller: Identity,
    pub(crate) method: Method,
    pub(crate) body: Bytes,
    /// Binds a proof to the connection that the asker itself made.
    pub(crate) exporter: [u8; 32],
    /// What is left to answer in.
    pub(crate) deadline: Millis,
    /// The same for all repetitions of a request. None if an earlier release forwarded it.
    pub(crate) call: Option<CallId>,
}

specs::message! {
    /// A request as one controller passes it to another.
    pub struct Forwarded {
        1 => method: Method,
        2 => body: Blob,
        /// The asker's identity, as a URI; empty for one without.
        3 => caller: String,
        4 => exporter: Blob,
        5 => call: Option<CallId>,
    }
}

/// The service of a controller's endpoint; it answers once the controller is up.
#[derive(Default)]
pub(crate) struct ControllerService {
    shared: OnceLock<Arc<Shared>>,
    /// Older than `shared`: others connect as soon as the socket is open.
    connected: Arc<Connected>,
}

impl ControllerService {
    /// All that are connected, also while the controller is starting.
    pub(crate) fn connections(&self) -> Arc<Connected> {
        self.connected.clone()
    }

    pub(crate) fn open(&self, shared: Arc<Shared>) {
        let _ = self.shared.set(shared);
    }

    fn shared(&self) -> Result<&Arc<Shared>, Fault> {
        let starting = || Fault::new(FaultCode::Busy, "this controller is starting");
        self.shared.get().ok_or_else(starting)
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
                return output::for_fellow(shared, request.method, &request.body).await;
            }
            if request.method == Method::Reach {
                return controller_calls::answer_reach(shared).await;
            }
            if request.method.plane() == Plane::Raft && request.method != Method::Forward {
                return shared.group.handle_call(request.method, request.body).await;
            }
            let asked = ClientRequest {
                exporter: request.connection.exporter(),
                deadline: request.deadline,
                call: Some(request.call),
                caller: request.caller,
                method: request.method,
                body: request.body,
            };
            if asked.method == Method::Forward {
                return answer(shared, unwrap(&asked)?).await;
            }
            if is_local(asked.method) {
                return answer(shared, asked).await;
            }
            answer_or_forward(shared, asked).await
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

/// Reads a request that a fellow controller passed on.
fn unwrap(asked: &ClientRequest) -> Result<ClientRequest, Fault> {
    let it = Forwarded::decode(&asked.body).map_err(|error| malformed(&error))?;
    let caller = if it.caller.is_empty() {
        Identity::Anonymous
    } else {
        it.caller.parse().map_err(|_| {
            Fault::new(FaultCode::InvalidArgument, "the forwarded identity cannot be read")
        })?
    };
    let exporter = it.exporter.0.try_into().map_err(|_| {
        Fault::new(FaultCode::InvalidArgument, "the forwarded exporter has a wrong length")
    })?;
    if it.method.plane() == Plane::Raft {
        return Err(Fault::new(FaultCode::Forbidden, "only users' requests are forwarded"));
    }
    let method = it.method;
    let body = Bytes::from(it.body.0);
    let deadline = asked.deadline;
    Ok(ClientRequest { caller, method, body, exporter, deadline, call: it.call })
}

/// True if whoever is asked answers: about itself, or from what it holds.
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

/// Answers as the leader. Whoever does not lead says so.
async fn answer(shared: &Arc<Shared>, asked: ClientRequest) -> Result<Bytes, Fault> {
    let method = asked.method;
    if method == Method::ControllerStatus {
        return Ok(controller::status(shared));
    }
    if !is_local(method) {
        shared.in_office().await;
    }
    if shared.group.state().site.is_none() {
        return Err(Fault::new(FaultCode::Busy, "the site is being founded"));
    }
    dispatch(shared, asked).await
}

#[allow(clippy::too_many_lines, reason = "a table with a line for each method")]
async fn dispatch(shared: &Arc<Shared>, asked: ClientRequest) -> Result<Bytes, Fault> {
    match asked.method {
        Method::NodeReport => agent::report(shared, &asked).await,
        Method::PeerReport => peer::report(shared, &asked).await,
        Method::PeerNudge => peer::nudge(shared, &asked),
        Method::PeerLogs => logs::for_peer(shared, &asked).await,
        Method::NodeOutput => output::from_agent(shared, &asked).await,
        Method::PeerOutput => output::from_peer(shared, &asked).await,
        Method::PeerProbe | Method::SiteProbe => peer_probe::answer(shared, &asked).await,
        Method::CertificateRenew => renew::renew(shared, &asked),
        Method::JobSubmit => submit::submit(shared, &asked).await,
        Method::JobSet | Method::JobCancel => job::change(shared, &asked).await,
        Method::JobList => listing::list_any(shared, &asked).await,
        Method::JobCount => listing::count(shared, &asked).await,
        Method::JobStatus => job_status::answer(shared, &asked).await,
        Method::JobShow => job::show_any(shared, &asked).await,
        Method::NodeList
        | Method::GpuList
        | Method::SiteList
        | Method::Capacity
        | Method::GrantList
        | Method::LoanList
        | Method::QuotaList
        | Method::ReservationList
        | Method::TokenList
        | Method::HealthLimitsShow => read(shared, &asked, &shared.confirm().await?),
        Method::JobWait => job::wait(shared, &asked).await,
        Method::JobWhy => job::why_not(shared, &asked).await,
        Method::JobCheck => job_check::check(shared, &asked).await,
        Method::JobLogs => logs::for_client(shared, &asked).await,
        Method::NodeDrain | Method::NodeRemove => site::change_node(shared, &asked).await,
        Method::NodeReboot => maintenance::reboot(shared, &asked).await,
        Method::NodeRename => maintenance::rename(shared, &asked).await,
        Method::NodeName => maintenance::new_name(shared, &asked).await,
        Method::AccountRemove => quota::remove_account(shared, &asked).await,
        Method::SiteSet => settings::change(shared, &asked).await,
        Method::NodeFence => site::fence(shared, &asked).await,
        Method::GpuWithhold => site::withhold(shared, &asked).await,
        Method::BurnInStart | Method::HealthLimitsSet => burn_in::change(shared, &asked).await,
        Method::EnrolRedeem | Method::NodeEnroll | Method::NodesEnroll | Method::TokenRemove => {
            enrol::answer(shared, &asked).await
        }
        Method::JoinRedeem | Method::SiteInvite | Method::SiteJoin => {
            invitation::answer(shared, &asked).await
        }
        Method::ControllerList => controller::list(shared).await,
        Method::ControllerAdd | Method::ControllerRemove => {
            controller::change(shared, &asked).await
        }
        Method::ControllerTransfer => controller::transfer(shared, &asked).await,
        Method::ControllerMove => controller::move_to(shared, &asked).await,
        Method::QuotaSet | Method::QuotaRemove => quota::change(shared, &asked).await,
        Method::ReservationMake | Method::ReservationEnd => reserve::change(shared, &asked).await,
        Method::SignalsSet
        | Method::WeightsSet
        | Method::DataSetSet
        | Method::DataSetRemove
        | Method::LinkSet => signals::answer(shared, &asked).await,
        Method::UpgradeStatus => upgrade::status(shared, &asked).await,
        Method::UpgradeFinalize | Method::UpgradeRehearse => upgrade::change(shared, &asked).await,
        Method::StaleRead => stale(shared, &asked),
        Method::BackupOpen | Method::BackupRead => backup::answer(shared, &asked).await,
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
        | Method::Forward => Err(not_for_us(asked.method)),
    }
}

fn not_for_us(method: Method) -> Fault {
    let message = format!("{method} is not for a controller to answer");
    Fault::new(FaultCode::Unimplemented, message)
}

/// Answers from a state, whoever vouches for it.
fn read(shared: &Arc<Shared>, asked: &ClientRequest, state: &State) -> Result<Bytes, Fault> {
    let method = asked.method;
    if method == Method::JobList {
        listing::list(shared, asked, state)
    } else if method == Method::JobShow {
        job::show(shared, asked, state)
    } else if method == Method::NodeList {
        site::nodes(shared, asked, state)
    } else if method == Method::GpuList {
        site::gpus(shared, asked, state)
    } else if method == Method::SiteList || method == Method::Capacity {
        Ok(site::sites(shared, state))
    } else if method == Method::GrantList {
        site::grants(shared, asked, state)
    } else if method == Method::LoanList {
        site::loans(asked, state)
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

/// Answers from what this controller holds, without asking anyone.
fn stale(shared: &Arc<Shared>, asked: &ClientRequest) -> Result<Bytes, Fault> {
    let StaleRead { method, body } = decode(asked)?;
    let inner = ClientRequest { method, body: Bytes::from(body.0), ..asked.clone() };
    // Before the state is read: what is applied meanwhile only makes it newer than it says.
    let heard = shared.group.heard();
    let state = shared.group.state();
    let body = Blob(read(shared, &inner, &state)?.to_vec());
    let revision = state.revision;
    let controller = shared.id;
    Ok(encode(&StaleAnswer { body, revision, controller, heard }))
}

/// Reads a request's body.
pub(crate) fn decode<M: Message>(asked: &ClientRequest) -> Result<M, Fault> {
    M::decode(&asked.body).map_err(|error| malformed(&error))
}

/// The bytes of an answer.
pub(crate) fn encode(message: &impl Message) -> Bytes {
    Bytes::from(message.encode())
}
