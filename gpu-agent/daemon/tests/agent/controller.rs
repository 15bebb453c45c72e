//! A fake controller: it enrols nodes and returns the orders that a test sets.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use fabric_quic::connection::{CallError, Connection};
use fabric_quic::endpoint::{Endpoint, EndpointConfig};
use fabric_quic::env::{BoxFuture, Env};
use fabric_quic::identity::Identity;
use fabric_quic::pki::Authority;
use fabric_quic::redeem;
use fabric_quic::service::{Request, Service};
use fabric_quic::short_report::{LastExchange, ShortResponse};
use fabric_quic::token::{Token, TokenKind};
use fabric_quic::trust::TrustStore;
use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::gpu::BurnInPermit;
use specs::id::{ControllerId, Epoch, LeaseId, NodeId, Revision};
use specs::job::JobSpec;
use specs::unit::{Millis, Timestamp};
use specs::wire::agent::{
    AttemptPhase, AttemptReport, DesiredState, Launch, LeaseOrder, LeaseValidity, LogChunk,
    LogStream, NodeLogs, NodeOrders, NodeRelay, NodeReport, UnreachedController, ValidityKind,
    Wakeup,
};
use specs::wire::join::EnrolRequest;
use specs::wire::method::Method;

use crate::agent::support::{eventually, job_id, launch, node, site};

/// How the controller responds to reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Behaviour {
    Leads,
    /// Leaves the connection open and never responds.
    Silent,
    Refuses(Fault),
}

/// The state that a test sets and inspects.
pub(crate) struct ControllerState {
    pub(crate) behaviour: Behaviour,
    pub(crate) lease_term: Millis,
    /// Zero for the agent's default.
    pub(crate) report_after: Millis,
    pub(crate) orders: BTreeMap<LeaseId, LeaseOrder>,
    pub(crate) last: Option<NodeReport>,
    pub(crate) reports: u64,
    /// Also counts reports that get no orders.
    pub(crate) requests: u64,
    pub(crate) connection: Option<Connection>,
    pub(crate) expired: bool,
    /// True if GPUs are to prove themselves.
    pub(crate) prove: bool,
    /// The digest of the key that used the token.
    pub(crate) used_by: Option<[u8; 32]>,
    /// Enrolments that are carried out and not answered.
    pub(crate) swallow: u32,
    /// The leader to which reports are relayed.
    pub(crate) relays_to: Option<Controller>,
    /// False for a controller of an earlier release.
    pub(crate) takes_short_reports: bool,
    pub(crate) exchange: LastExchange,
    /// The size of the last request with a report.
    pub(crate) request_bytes: usize,
    pub(crate) spread: Millis,
    /// None if the agent needs no permits for burn-ins.
    pub(crate) permits: Option<Vec<BurnInPermit>>,
    revision: u64,
}

#[derive(Clone)]
pub(crate) struct Controller {
    env: Env,
    authority: Authority,
    token: Arc<Mutex<Option<Token>>>,
    state: Arc<Mutex<ControllerState>>,
    endpoint: Arc<Mutex<Option<Endpoint>>>,
    /// The controller addresses that nodes receive at their enrolment.
    addresses: Arc<Mutex<Vec<String>>>,
}

struct Serve(Controller);

impl Controller {
    pub(crate) fn start() -> Self {
        Self::start_in(&Env::system())
    }

    pub(crate) fn start_in(env: &Env) -> Self {
        let authority = Authority::create(env, &site()).unwrap();
        Self::member(env, &authority, 1)
    }

    /// Another controller of the same site.
    pub(crate) fn other_member(&self, id: u64) -> Self {
        Self::member(&Env::system(), &self.authority, id)
    }

    fn member(env: &Env, authority: &Authority, id: u64) -> Self {
        let controller = Self {
            env: env.clone(),
            authority: authority.clone(),
            token: Arc::default(),
            state: Arc::new(Mutex::new(ControllerState::new())),
            endpoint: Arc::default(),
            addresses: Arc::default(),
        };
        let identity = Identity::Controller { site: site(), id: ControllerId(id) };
        let trust = TrustStore::new();
        trust.trust(&site(), authority.certificate()).unwrap();
        let config = EndpointConfig {
            listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
            credentials: Some(authority.credentials(env, &identity).unwrap()),
            trust: Arc::new(trust),
        };
        let endpoint = Endpoint::bind(env, config, Arc::new(Serve(controller.clone()))).unwrap();
        *controller.endpoint.lock().unwrap() = Some(endpoint);
        *controller.addresses.lock().unwrap() = vec![controller.address()];
        controller
    }

    pub(crate) fn address(&self) -> String {
        self.endpoint.lock().unwrap().as_ref().unwrap().local_address().to_string()
    }

    pub(crate) fn advertise_addresses(&self, addresses: Vec<String>) {
        *self.addresses.lock().unwrap() = addresses;
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, ControllerState> {
        self.state.lock().unwrap()
    }

    /// A token for the node of these tests.
    pub(crate) fn mint(&self) -> Token {
        self.mint_for(&node())
    }

    pub(crate) fn mint_for(&self, node: &NodeId) -> Token {
        let expires = Timestamp(self.env.clock.wall().0 + 3_600_000);
        let bound = Some(node.to_string());
        let addresses = vec![self.address()];
        let token =
            redeem::mint(&self.env, TokenKind::Enrol, &self.authority, addresses, expires, bound);
        *self.token.lock().unwrap() = Some(token.clone());
        token
    }

    /// Adds the attempt of a lease to all further orders.
    pub(crate) fn order(&self, lease: LeaseId, spec: JobSpec) {
        self.order_launch(lease, launch(spec));
    }

    pub(crate) fn order_launch(&self, lease: LeaseId, launch: Launch) {
        let mut state = self.state();
        state.revision += 1;
        let order = LeaseOrder {
            is_set_up: false,
            lease,
            home: site(),
            job: job_id(),
            epoch: Epoch(u32::try_from(lease.0).unwrap()),
            want: DesiredState::Run,
            validity: LeaseValidity { kind: ValidityKind::NodeLease, remaining: Millis::ZERO },
            launch: Some(launch),
            time_limit: None,
            signals: Vec::new(),
            image: None,
        };
        state.orders.insert(lease, order);
    }

    pub(crate) fn change(&self, lease: LeaseId, change: impl FnOnce(&mut LeaseOrder)) {
        let mut state = self.state();
        state.revision += 1;
        change(state.orders.get_mut(&lease).unwrap());
    }

    pub(crate) fn withdraw(&self, lease: LeaseId) {
        let mut state = self.state();
        state.revision += 1;
        state.orders.remove(&lease);
    }

    /// Waits for a report that matches.
    pub(crate) fn wait<T>(&self, what: &str, look: impl Fn(&NodeReport) -> Option<T>) -> T {
        eventually(what, || self.state().last.as_ref().and_then(&look))
    }

    pub(crate) fn wait_for_phase(&self, lease: LeaseId, phase: AttemptPhase) -> AttemptReport {
        self.wait(&format!("{lease} {phase}"), |report| {
            report.attempts.iter().find(|it| it.lease == lease && it.phase == phase).cloned()
        })
    }

    pub(crate) async fn nudge(&self) {
        let connection = self.state().connection.clone().unwrap();
        connection.call(Method::NodeNudge, Wakeup {}.encode(), None).await.unwrap();
    }

    pub(crate) async fn logs(&self, asked: &NodeLogs) -> Result<LogChunk, Fault> {
        let connection = self.state().connection.clone().unwrap();
        let answer = connection.call(Method::NodeLogs, asked.encode(), None).await;
        let answer = answer.map_err(CallError::into_fault)?;
        Ok(LogChunk::decode(&answer).unwrap())
    }
}

/// A request for the beginning of a task's output.
pub(crate) fn logs_of(lease: LeaseId) -> NodeLogs {
    NodeLogs {
        home: site(),
        job: job_id(),
        epoch: Epoch(u32::try_from(lease.0).unwrap()),
        task: 0,
        stream: LogStream::Stdout,
        offset: 0,
        max_bytes: 65_536,
        wait: Millis::ZERO,
        tail_lines: 0,
    }
}

impl ControllerState {
    fn new() -> Self {
        Self {
            behaviour: Behaviour::Leads,
            lease_term: Millis(300_000),
            report_after: Millis::ZERO,
            orders: BTreeMap::new(),
            last: None,
            reports: 0,
            requests: 0,
            connection: None,
            expired: false,
            prove: false,
            used_by: None,
            swallow: 0,
            relays_to: None,
            takes_short_reports: true,
            exchange: LastExchange::default(),
            request_bytes: 0,
            spread: Millis::ZERO,
            permits: None,
            revision: 1,
        }
    }

    fn answer(&mut self, report: NodeReport) -> NodeOrders {
        self.reports += 1;
        let known = |lease| report.attempts.iter().any(|it| it.lease == lease);
        let leases = self.orders.values().cloned().map(|mut order| {
            order.launch = order.launch.filter(|_| !known(order.lease));
            order
        });
        let orders = NodeOrders {
            node: report.node.clone(),
            incarnation: report.incarnation,
            question: report.question,
            revision: Revision(self.revision),
            lease_term: self.lease_term,
            leases: leases.collect(),
            engine: None,
            is_released: false,
            pair: None,
            hold: false,
            prove: self.prove,
            withheld: Vec::new(),
            released: Vec::new(),
            permits_only: self.permits.is_some(),
            permits: self.permits.clone().unwrap_or_default(),
            send_history: false,
            known_results: Vec::new(),
            defers_results: false,
            network: None,
            postpones_dials: false,
            reboot: None,
            controllers: Vec::new(),
            report_after: self.report_after,
            files: None,
            spread: self.spread,
        };
        self.last = Some(report);
        orders
    }
}

impl Service for Serve {
    fn call(&self, request: Request) -> BoxFuture<'_, Result<Bytes, Fault>> {
        Box::pin(async move {
            if request.method == Method::EnrolRedeem {
                return self.enrol(&request).await;
            }
            if request.method == Method::NodeRelay {
                return self.relay(&request);
            }
            if [Method::NodeRoutes, Method::NodeLogStatus, Method::NodeCacheCheck]
                .contains(&request.method)
            {
                return Err(Fault::new(FaultCode::Unimplemented, "an earlier release"));
            }
            if request.method == Method::NodeOutput {
                return Ok(Bytes::new());
            }
            if request.method == Method::NodeShortReport {
                return self.short_report(&request).await;
            }
            assert_eq!(request.method, Method::NodeReport);
            self.report(&request, &request.body).await
        })
    }
}

impl Serve {
    async fn report(&self, request: &Request, report: &[u8]) -> Result<Bytes, Fault> {
        let report = NodeReport::decode(report).unwrap();
        assert_eq!(request.caller.to_string(), format!("spiffe://berlin/agent/{}", report.node));
        self.admit(request).await?;
        Ok(self.0.state().answer(report).encode().into())
    }

    async fn admit(&self, request: &Request) -> Result<(), Fault> {
        let behaviour = {
            let mut state = self.0.state();
            state.connection = Some(request.connection.clone());
            state.requests += 1;
            state.request_bytes = request.body.len();
            state.behaviour.clone()
        };
        match behaviour {
            Behaviour::Leads => Ok(()),
            Behaviour::Silent => std::future::pending().await,
            Behaviour::Refuses(fault) => Err(fault),
        }
    }

    async fn short_report(&self, request: &Request) -> Result<Bytes, Fault> {
        if !self.0.state().takes_short_reports {
            return Err(Fault::new(FaultCode::Unimplemented, "an earlier release"));
        }
        self.admit(request).await?;
        let expanded = self.0.state().exchange.expand(&request.body, usize::MAX).unwrap();
        let Some(expanded) = expanded else { return Ok(ShortResponse::unknown_base().into()) };
        let orders = self.report(request, expanded.report.as_ref()).await?;
        Ok(self.0.state().exchange.respond(expanded, &orders).into())
    }

    /// Like a controller of an earlier release, unless a test overrides it.
    fn relay(&self, request: &Request) -> Result<Bytes, Fault> {
        let Some(leader) = self.0.state().relays_to.clone() else {
            return Err(Fault::new(FaultCode::Unimplemented, "an earlier release"));
        };
        let relay = NodeRelay::decode(&request.body).unwrap();
        let is_unreached = |it: &UnreachedController| it.address == leader.address();
        assert!(relay.unreached.iter().any(is_unreached), "{:?}", relay.unreached);
        let report = NodeReport::decode(&relay.report.0).unwrap();
        Ok(leader.state().answer(report).encode().into())
    }

    async fn enrol(&self, request: &Request) -> Result<Bytes, Fault> {
        let Controller { env, authority, .. } = &self.0;
        let asked = EnrolRequest::decode(&request.body).unwrap();
        let token = self.0.token.lock().unwrap().clone();
        let token = token.filter(|token| token.id == asked.token);
        let unknown = || Fault::new(FaultCode::TokenInvalid, "the token is not valid");
        let key = redeem::token_key(&env.crypto, &token.ok_or_else(unknown)?.secret);
        let exporter = request.connection.exporter();
        redeem::check_enrol(&env.crypto, &key, &exporter, &asked)?;
        let digest = env.crypto.sha256(&asked.csr.0);
        let swallow = {
            let mut state = self.0.state();
            if state.expired {
                return Err(Fault::new(FaultCode::TokenExpired, "the token has expired"));
            }
            if state.used_by.is_some_and(|used_by| used_by != digest) {
                return Err(Fault::new(FaultCode::TokenUsed, "the token was used"));
            }
            state.used_by = Some(digest);
            let swallow = state.swallow > 0;
            state.swallow = state.swallow.saturating_sub(1);
            swallow
        };
        if swallow {
            std::future::pending::<()>().await;
        }
        let identity = Identity::Agent { site: site(), node: asked.node.clone() };
        let leaf = authority.issue(env, &identity, &asked.csr.0).unwrap();
        let addresses = self.0.addresses.lock().unwrap().clone();
        let ca = authority.certificate();
        let accept =
            redeem::enrol_accept(&env.crypto, &key, &exporter, &asked, &leaf, ca, &addresses);
        Ok(accept.encode().into())
    }
}
