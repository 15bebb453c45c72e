//! The client of a site's controllers. It tries each controller in turn until one responds or the
//! timeout expires. A retried request reuses its id, so that it takes effect once.

mod batch;
pub(crate) mod lane;
mod request;
pub(crate) mod turns;

use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use fabric_quic::connection::{CallError, CallOptions, Connection};
use fabric_quic::endpoint::{Endpoint, EndpointConfig};
use fabric_quic::env::Env;
use fabric_quic::pki::Credentials;
use fabric_quic::pool::{CONTROL, Pool};
use fabric_quic::reach::Unreached;
use fabric_quic::renew::{ask_late, is_due_for_user};
use fabric_quic::service::NoService;
use fabric_quic::token::Token;
use fabric_quic::trust::TrustStore;
use fabric_quic::verify::Expect;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use specs::backoff::Backoff;
use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode, FaultDetail};
use specs::id::{CallId, ControllerId, KeyId, Revision, SiteId};
use specs::text::error_chain;
use specs::unit::{Instant, Millis};
use specs::version::ClusterVersion;
use specs::wire::client::{StaleAnswer, StaleRead, UpgradeStatus};
use specs::wire::listing::VersionList;
use specs::wire::method::{Method, Rpc, rpc};

use crate::{ClientError, ClientResult, Observer, Unobserved};
use request::{Call, Effect, GatewaySigner, OpenConnection, put_first};
use turns::CallTurns;

/// How long a request is retried by default.
pub const BUDGET: Millis = Millis(15_000);
/// How long one controller may take to respond before another is tried.
const TRY_SPAN: Millis = Millis(5_000);
/// The delay between dials of successive controllers, so that one that is down costs little.
const STAGGER: Millis = Millis(300);
/// The backoff after a round without a response.
const BACKOFF: Backoff = Backoff { base: Millis(50), cap: Millis(1_000) };
/// How often a running command checks the expiry of its certificate.
const RENEWAL_INTERVAL: Millis = Millis(60_000);
/// How long to wait for the closing packet to be sent.
const CLOSE_SPAN: Millis = Millis(5);

/// The site to connect to, and the user's credentials.
#[derive(Debug, Clone)]
pub struct Target {
    pub servers: Vec<String>,
    pub credentials: Credentials,
    /// How long to try.
    pub budget: Millis,
    /// Accept the local copy of any controller, however old.
    pub is_stale: bool,
    /// The file that caches the addresses at which host names were reached.
    pub names: Option<PathBuf>,
}

/// The origin and the age of a response that no leader confirmed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stale {
    pub controller: ControllerId,
    pub revision: Revision,
    /// Time since the controller's last contact with a leader. `None` if it had none since it
    /// started.
    pub heard: Option<Millis>,
}

/// The user whose requests a gateway passes on.
pub struct GatewayCaller {
    /// A reusable token.
    pub token: Token,
    /// The caller's address, for the audit log.
    pub address: String,
}

/// Why no controller was reached.
struct DialFailure {
    /// Decides whether to retry: a silent controller may return, although another has refused.
    last: Fault,
    refusal: Option<Box<Fault>>,
}

impl From<Unreached> for DialFailure {
    fn from(unreached: Unreached) -> Self {
        let is_refusal = unreached.is_refusal() || unreached.error.awaits_renewal();
        let last = unreached.into_fault();
        Self { refusal: is_refusal.then(|| Box::new(last.clone())), last }
    }
}

/// A user's connection to a site. Clones share it, and each has one request in flight at a time.
#[derive(Clone)]
pub struct Client {
    env: Env,
    site: SiteId,
    budget: Millis,
    /// In the order in which they are tried.
    servers: VecDeque<String>,
    /// The addresses that a controller has named last, shared by all clones. None for a client that
    /// uses only the given ones.
    announced: Option<Arc<Mutex<Vec<String>>>>,
    live: Option<Arc<OpenConnection>>,
    is_stale: bool,
    /// Set if the last response was stale.
    stale: Option<Stale>,
    /// The last fault was returned by a controller, and is not a failure to reach one.
    is_from_controller: bool,
    /// A refusal in the last dial, if that failed. The silence of other controllers would hide it.
    refusal: Option<Box<Fault>>,
    endpoint: Endpoint,
    credentials: Credentials,
    /// When the certificate's expiry is checked next.
    renewal_at: Instant,
    pub(crate) observer: Arc<dyn Observer>,
    /// Set if this client is a gateway's, and passes on the requests of another user.
    caller: Option<Arc<GatewayCaller>>,
    turns: Option<CallTurns>,
    /// Replaces `endpoint` for stores, which know no gateways.
    store_endpoint: Option<Endpoint>,
    /// The only controller that may receive requests.
    controller_key: Option<KeyId>,
    /// Shared by its clones, which read the streams of one log.
    pub(crate) log_pool: Arc<OnceLock<Pool>>,
}

impl Client {
    pub fn new(env: &Env, target: Target) -> ClientResult<Self> {
        let Target { servers, credentials, budget, is_stale, names } = target;
        let site = credentials.identity().site().cloned();
        let site = site.ok_or_else(|| ClientError::internal("the certificate names no site"))?;
        let trust = Arc::new(TrustStore::new());
        trust
            .trust(&site, credentials.ca())
            .map_err(|error| ClientError::new(FaultCode::Forbidden, error_chain(&error)))?;
        let endpoint = bind(env, Ipv4Addr::UNSPECIFIED.into(), &credentials, &trust)
            .or_else(|_| bind(env, Ipv6Addr::UNSPECIFIED.into(), &credentials, &trust))?;
        if let Some(names) = &names {
            endpoint.keep_names_in(names);
        }
        endpoint.renew_at(servers.clone());
        let renewal_at = env.clock.now().after(RENEWAL_INTERVAL);
        let client = Self::over(env, endpoint, site, credentials, servers);
        Ok(Self { budget, is_stale, renewal_at, ..client })
    }

    /// A client on the endpoint of a daemon, which renews its certificate itself.
    pub fn over(
        env: &Env,
        endpoint: Endpoint,
        site: SiteId,
        credentials: Credentials,
        servers: Vec<String>,
    ) -> Self {
        Self {
            env: env.clone(),
            site,
            budget: BUDGET,
            servers: servers.into(),
            announced: None,
            live: None,
            is_stale: false,
            stale: None,
            is_from_controller: false,
            refusal: None,
            endpoint,
            credentials,
            renewal_at: Instant(u64::MAX),
            observer: Arc::new(Unobserved),
            caller: None,
            turns: None,
            store_endpoint: None,
            controller_key: None,
            log_pool: Arc::default(),
        }
    }

    #[must_use]
    pub fn observed_by(self, observer: Arc<dyn Observer>) -> Self {
        Self { observer, ..self }
    }

    /// Makes the client and its clones also use the controllers that the site names in a handshake.
    #[must_use]
    pub fn learning_controllers(self) -> Self {
        Self { announced: Some(Arc::default()), ..self }
    }

    /// Makes this client of a gateway act as the caller.
    #[must_use]
    pub fn on_behalf_of(self, caller: Arc<GatewayCaller>) -> Self {
        Self { caller: Some(caller), ..self }
    }

    /// Sends requests only to the controller with this key, whichever certificates others have.
    #[must_use]
    pub fn only_to(self, key: KeyId) -> Self {
        Self { controller_key: Some(key), live: None, ..self }
    }

    /// Presents the certificate of `user` to stores.
    pub fn reach_stores_as(&mut self, user: &Self) {
        self.store_endpoint = Some(user.endpoint.clone());
        self.log_pool = user.log_pool.clone();
    }

    /// Passes a message to the observer.
    pub fn note(&self, text: &str) {
        self.observer.note(text);
    }

    /// The addresses of the controllers, in the order in which they are tried.
    pub fn servers(&self) -> Vec<String> {
        let mut servers: Vec<String> = self.servers.clone().into();
        servers.extend(self.unknown_controllers());
        servers
    }

    fn unknown_controllers(&self) -> Vec<String> {
        let Some(announced) = &self.announced else { return Vec::new() };
        announced.lock().iter().filter(|it| !self.servers.contains(it)).cloned().collect()
    }

    fn learn_controllers(&mut self, connection: &Connection) {
        let Some(announced) = &self.announced else { return };
        if !connection.controllers().is_empty() {
            *announced.lock() = connection.controllers().to_vec();
        }
        let found = self.unknown_controllers();
        if !found.is_empty() {
            self.observer.found_controllers(&found);
            self.servers.extend(found);
        }
    }

    /// Replaces the addresses. The preferred controller stays first if it is among them.
    pub fn set_servers(&mut self, servers: Vec<String>) {
        self.announced = None;
        let preferred = self.servers.pop_front();
        self.servers = servers.into();
        if !preferred.is_some_and(|server| put_first(&mut self.servers, &server)) {
            self.live = None;
        }
    }

    /// Adopts the connection of a clone, so that later clones do not repeat its failover.
    pub fn adopt_connection(&mut self, clone: &Self) {
        // Its connection presents a certificate that has been renewed since.
        if clone.credentials.not_after() < self.credentials.not_after() {
            return;
        }
        if let Some(server) = clone.servers.front()
            && !put_first(&mut self.servers, server)
        {
            self.servers.push_front(server.clone());
        }
        self.live.clone_from(&clone.live);
        self.credentials = clone.credentials.clone();
        self.renewal_at = self.renewal_at.max(clone.renewal_at);
    }

    /// Records that the endpoint has a renewed certificate. The next request presents it.
    pub fn handle_renewal(&mut self, credentials: Credentials) {
        self.credentials = credentials;
        self.live = None;
    }

    /// Connects unless a connection is open. Its handshake brings the records of the site's keys.
    pub async fn connect(&mut self) -> Result<(), Fault> {
        Box::pin(self.connection()).await.map(drop)
    }

    /// Makes the next request use a new connection, which has its own limit of concurrent requests.
    pub fn disconnect(&mut self) {
        self.live = None;
    }

    pub fn env(&self) -> &Env {
        &self.env
    }

    pub fn site(&self) -> &SiteId {
        &self.site
    }

    /// How long a request is retried.
    pub fn budget(&self) -> Millis {
        self.budget
    }

    /// The certificate of the site's authority, DER.
    pub fn ca(&self) -> Vec<u8> {
        self.informed_credentials().newest_ca().to_vec()
    }

    /// The certificate of the site's first key, DER.
    pub fn founding_ca(&self) -> Vec<u8> {
        self.informed_credentials().founding_ca().to_vec()
    }

    /// The credentials with all records of the site's keys that the endpoint has received.
    fn informed_credentials(&self) -> Credentials {
        self.credentials.clone().with_chain(self.endpoint.trust().chain(&self.site))
    }

    /// For connections to the site's stores. They end with this client.
    pub fn pool(&self) -> Pool {
        Pool::new(self.store_endpoint.as_ref().unwrap_or(&self.endpoint).clone())
    }

    /// Sends a request, and retries it until it is answered.
    pub async fn call<R: Rpc>(&mut self, rpc: R, request: &R::Request) -> ClientResult<R::Answer> {
        if !R::METHOD.changes_state() {
            return self.query(rpc, request).await;
        }
        decode(R::METHOD, &self.change(R::METHOD, request.encode()).await?)
    }

    /// Like [`Client::call`], for a request that is encoded already. The answer is never stale.
    pub async fn call_encoded(&mut self, method: Method, body: Vec<u8>) -> ClientResult<Vec<u8>> {
        let answer = if method.changes_state() {
            self.change(method, body).await?
        } else {
            self.send(method, body, Effect::Reads, Millis::ZERO, TRY_SPAN).await?
        };
        Ok(answer.into())
    }

    /// Like [`Client::call`], for a request that changes nothing whatever its method: a dry run.
    pub async fn query<R: Rpc>(&mut self, rpc: R, request: &R::Request) -> ClientResult<R::Answer> {
        if !self.is_stale {
            return self.poll(rpc, request, Millis::ZERO).await;
        }
        let request = StaleRead { method: R::METHOD, body: Blob(request.encode()) };
        let StaleAnswer { body, revision, controller, heard } =
            self.poll(rpc::StaleRead, &request, Millis::ZERO).await?;
        self.stale = Some(Stale { controller, revision, heard });
        decode(R::METHOD, &body.0)
    }

    /// Sends a request to one controller, without retries. After a failure, the next request goes
    /// to another.
    pub async fn call_once<R: Rpc>(
        &mut self,
        _: R,
        request: &R::Request,
    ) -> Result<R::Answer, Fault> {
        let connection = Box::pin(self.connection()).await?;
        let body = Bytes::from(request.encode());
        let answer = connection.call_with(R::METHOD, body, CallOptions::default()).await;
        decode(R::METHOD, &self.settle(answer)?).map_err(|error| error.fault)
    }

    /// Sends a request to one specific controller, without retries or failover.
    pub async fn call_at<R: Rpc>(
        &self,
        server: &str,
        _: R,
        request: &R::Request,
        span: Millis,
    ) -> ClientResult<R::Answer> {
        let body = Bytes::from(request.encode());
        let calling = async {
            let connection = self.dial_one(server).await.map_err(|failure| failure.last)?;
            let options = CallOptions { deadline: Some(span), ..CallOptions::default() };
            let answer = connection.call_with(R::METHOD, body, options).await;
            connection.close("done");
            answer.map_err(CallError::into_fault)
        };
        let answer = self.env.timeout(span, calling).await.map_err(|_| {
            let message = format!("{server} did not answer in {} ms", span.0);
            ClientError::new(FaultCode::Timeout, message)
        })??;
        decode(R::METHOD, &answer)
    }

    /// Makes later reads accept the local copy of any controller.
    pub fn accept_stale(&mut self) {
        self.is_stale = true;
    }

    pub fn is_stale(&self) -> bool {
        self.is_stale
    }

    /// Reads from the leader, also if stale data is accepted. It may hold the response for `wait`.
    pub async fn poll<R: Rpc>(
        &mut self,
        _: R,
        request: &R::Request,
        wait: Millis,
    ) -> ClientResult<R::Answer> {
        let answer = self.send(R::METHOD, request.encode(), Effect::Reads, wait, TRY_SPAN).await?;
        decode(R::METHOD, &answer)
    }

    /// Refuses a feature that controllers of an earlier release would ignore or misreport.
    /// `feature` is a singular noun phrase.
    pub async fn require_version(
        &mut self,
        needed: ClusterVersion,
        feature: &str,
    ) -> ClientResult<()> {
        let request = VersionList { site_only: true };
        let UpgradeStatus { version, .. } =
            self.poll(rpc::UpgradeStatus, &request, Millis::ZERO).await?;
        Ok(version.require(needed, feature)?)
    }

    /// Sets how long each request is retried.
    #[must_use]
    pub fn within(mut self, budget: Millis) -> Self {
        self.budget = budget;
        self
    }

    /// Sends a request that changes state. It must be idempotent.
    async fn change(&mut self, method: Method, body: Vec<u8>) -> ClientResult<Bytes> {
        if self.is_stale {
            let failure = ClientError::usage(format!("{method} changes something"));
            return Err(failure.with_hint("--stale applies only to commands that read; remove it"));
        }
        // A slow method, such as one that calls another site, must not time out too early.
        let span = if method.deadline() > Millis(10_000) { method.deadline() } else { TRY_SPAN };
        let answer = self.send(method, body, Effect::Changes, Millis::ZERO, span).await?;
        self.observer.changed();
        Ok(answer)
    }

    /// Closes the connections. Returns the staleness of the last response, if it was stale.
    pub async fn close(self) -> Option<Stale> {
        self.endpoint.close("done");
        self.env.sleep(CLOSE_SPAN).await;
        self.stale
    }

    async fn send(
        &mut self,
        method: Method,
        body: Vec<u8>,
        effect: Effect,
        wait: Millis,
        span: Millis,
    ) -> ClientResult<Bytes> {
        let id = CallId(self.env.random_u128());
        let gateway =
            self.caller.clone().map(|caller| GatewaySigner { env: self.env.clone(), caller });
        let call = Call { method, body: body.into(), id, effect, wait, span, gateway };
        // Boxed: every command holds this future.
        let answer = Box::pin(self.send_with_retries(&call)).await;
        answer.map_err(|failure| failure.with_request(id.to_string()))
    }

    fn fail_over(&mut self) {
        self.live = None;
        self.servers.rotate_left(1);
    }

    /// Renews the certificate of a command that runs for days. The site refuses an expired one on
    /// open connections too.
    async fn renew_if_due(&mut self) {
        let now = self.env.clock.now();
        if now < self.renewal_at {
            return;
        }
        self.renewal_at = now.after(RENEWAL_INTERVAL);
        if !is_due_for_user(self.credentials.not_after(), self.env.clock.wall()) {
            return;
        }
        let servers = self.servers();
        let own = self.informed_credentials();
        let renewal = self.env.timeout(TRY_SPAN, ask_late(&self.env, &own, &servers));
        if let Ok(Ok(renewed)) = Box::pin(renewal).await
            && self.endpoint.set_credentials(&renewed).is_ok()
        {
            self.observer.renewed(&renewed);
            self.handle_renewal(renewed);
        }
    }

    async fn connection(&mut self) -> Result<Connection, Fault> {
        self.servers.extend(self.unknown_controllers());
        self.renew_if_due().await;
        if let Some(live) = self.live.as_ref().filter(|live| !live.0.is_closed()) {
            return Ok(live.0.clone());
        }
        let dialed = self.dial().await;
        self.refusal = dialed.as_ref().err().and_then(|failure| failure.refusal.clone());
        let (server, connection) = dialed.map_err(|failure| failure.last)?;
        put_first(&mut self.servers, &server);
        self.learn_controllers(&connection);
        self.live = Some(Arc::new(OpenConnection(connection.clone())));
        Ok(connection)
    }

    /// Dials all controllers at staggered times, and returns the first connection that succeeds.
    async fn dial(&self) -> Result<(String, Connection), DialFailure> {
        let mut dials = FuturesUnordered::new();
        for (nth, server) in (0..).zip(&self.servers) {
            dials.push(async move {
                self.env.sleep(STAGGER.times(nth)).await;
                self.dial_one(server).await.map(|connection| (server.clone(), connection))
            });
        }
        let mut last = Fault::new(FaultCode::Unreachable, "there is no controller to ask");
        let mut refusal = None;
        while let Some(outcome) = dials.next().await {
            let failure = match outcome {
                Ok(found) => return Ok(found),
                Err(failure) => failure,
            };
            last = failure.last;
            refusal = failure.refusal.or(refusal);
        }
        Err(DialFailure { last, refusal })
    }

    async fn dial_one(&self, server: &str) -> Result<Connection, DialFailure> {
        let expect = Expect::Controller { site: self.site.clone() };
        let connection = self.endpoint.reach(server, &expect, CONTROL).await?;
        let found = connection.peer_key().map(|key| key.id);
        if self.controller_key.is_some_and(|expected| found != Some(expected)) {
            connection.close("another controller is wanted");
            let message = format!("{server} lacks the key of the chosen controller");
            let last = Fault::new(FaultCode::Unreachable, message);
            return Err(DialFailure { last, refusal: None });
        }
        Ok(connection)
    }

    fn timeout_failure(
        &self,
        method: Method,
        effect: Effect,
        spent: Millis,
        last: Fault,
        is_unsure: bool,
    ) -> ClientError {
        let site = &self.site;
        if is_unsure && effect == Effect::Changes {
            let message = format!("no controller of {site} confirmed {method}: {}", last.message);
            return ClientError::new(FaultCode::OutcomeUnknown, message)
                .with_hint("the request may have taken effect; check before you retry");
        }
        let is_unknown = last.code == FaultCode::OutcomeUnknown;
        let code = if is_unknown { FaultCode::Timeout } else { last.code };
        let spent = spent.0.div_ceil(1_000);
        if self.is_from_controller && last.code == FaultCode::Unreachable {
            // This site responded. Another site or a node did not.
            let message = format!("{}, tried for {spent} s", last.message);
            return ClientError::new(code, message).with_hint(last.hint);
        }
        let refusal = self.refusal.as_deref().filter(|_| code == FaultCode::Unreachable);
        let last = refusal.cloned().unwrap_or(last);
        let message = format!("no answer from {site} in {spent} s: {}", last.message);
        if !last.hint.is_empty() && !matches!(last.detail(), Some(FaultDetail::Redirect(_))) {
            return ClientError::new(code, message).with_hint(last.hint);
        }
        let servers = self.servers().join(", ");
        let asked = format!(
            "check that the controllers run (`federation serve`); tried: {servers}; if they have \
             moved, run `federation context set --server HOST:PORT`"
        );
        let hint = match effect {
            Effect::Reads if method.may_be_stale() => {
                format!("{asked}; if only some of them run, add --stale to read outdated data")
            }
            Effect::Reads | Effect::Changes => asked,
        };
        Fault::new(code, message).with_hint(hint).with_detail(&FaultDetail::NoAnswer(())).into()
    }
}

fn decode<A: Message>(method: Method, answer: &[u8]) -> ClientResult<A> {
    A::decode(answer).map_err(|error| {
        let message = format!("the answer to {method} cannot be read: {error}");
        ClientError::new(FaultCode::VersionMismatch, message)
    })
}

fn bind(
    env: &Env,
    address: IpAddr,
    credentials: &Credentials,
    trust: &Arc<TrustStore>,
) -> ClientResult<Endpoint> {
    let config = EndpointConfig {
        listen: (address, 0).into(),
        credentials: Some(credentials.clone()),
        trust: trust.clone(),
    };
    Endpoint::bind(env, config, Arc::new(NoService))
        .map_err(|error| ClientError::internal(error_chain(&error)))
}

#[cfg(test)]
mod tests;
