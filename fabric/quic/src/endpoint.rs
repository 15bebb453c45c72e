//! The one endpoint of a process: dials and accepts on one UDP port.

mod accept;
pub(crate) mod address_cache;
mod catch_up;
pub(crate) mod tls;
pub(crate) mod unfinished;

use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use fabric_core::identity::{Identity, Role};
use fabric_core::trust::Refusal;
use parking_lot::Mutex;
use quinn::ConnectionError;
use specs::fault::{Fault, FaultCode};
use specs::released::REVOKED;
use specs::unit::{Instant, Millis};

use crate::connection::heartbeat::HeartbeatSocket;
use crate::connection::serve::{self, Shared, Watch};
use crate::connection::{CLOSED, Connection, close, describe};
use crate::endpoint::address_cache::Names;
use crate::endpoint::tls::OwnCredentials;
use crate::env::Env;
use crate::pki::Credentials;
use crate::pool::SPARSE;
use crate::service::Service;
use crate::settings::{
    FAR_KEEP_ALIVE_SPAN, HANDSHAKE_SPAN, KEEP_ALIVE_SPAN, SPARSE_KEEP_ALIVE_SPAN, client_config,
    crowded_server_config, endpoint_config, server_config,
};
use crate::trust::TrustStore;
use crate::verify::{Expect, Usage, Verifier, unwrap_refusal};

/// TLS requires a server name. The verifier ignores it.
const SERVER_NAME: &str = "spillway";
/// Codes of a connection that TLS has closed.
const TLS_ALERTS: std::ops::Range<u64> = 0x100..0x200;
/// How long a stop waits for the other ends to learn of it.
const STOP_SPAN: Millis = Millis(1_000);

/// How an endpoint is set up.
#[derive(Debug, Clone)]
pub struct EndpointConfig {
    /// Port zero takes any free port.
    pub listen: SocketAddr,
    /// The identity of this process. Without any, it can only redeem a token. Controllers and
    /// agents accept connections, users do not.
    pub credentials: Option<Credentials>,
    pub trust: Arc<TrustStore>,
}

/// Why an endpoint does not come up.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    #[error("cannot listen on {address}: the port is in use")]
    InUse { address: SocketAddr },
    #[error("cannot listen on {address}: no network interface of this machine has the address")]
    NotHere { address: SocketAddr },
    #[error("cannot listen on {address}")]
    Io {
        address: SocketAddr,
        #[source]
        source: io::Error,
    },
    #[error("TLS cannot be set up: {0}")]
    Tls(String),
}

/// Why a connection does not come up.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConnectError {
    #[error("no answer in {} s", HANDSHAKE_SPAN.0 / 1_000)]
    Timeout,
    /// This side does not trust the other.
    #[error("the other side is not trusted: {0}")]
    Untrusted(#[source] Refusal),
    /// The other side does not trust this one.
    #[error("refused by the other side: {0}")]
    Rejected(String),
    /// The other side accepts no connections: it is stopping, starting or at its limit.
    #[error("the other side accepts no connections at the moment")]
    Closed,
    /// The other side sent a fault, for example because there is no common version.
    #[error(transparent)]
    Fault(Fault),
    #[error("the connection broke: {0}")]
    Broken(String),
    #[error("the endpoint is closed")]
    Stopped,
    /// No address is known for the name.
    #[error("{0}")]
    Unnamed(String),
    #[error("that is this process's own address")]
    Itself,
}

impl ConnectError {
    /// The hash of the other side's key, if that is not the pinned one.
    #[must_use]
    pub fn presented_key(&self) -> Option<[u8; 32]> {
        if let Self::Untrusted(Refusal::Pin { found }) = self { *found } else { None }
    }

    pub(crate) fn broken(error: impl fmt::Display) -> Self {
        Self::Broken(error.to_string())
    }

    pub(crate) fn from_connection(error: &ConnectionError, refusal: Option<&Refusal>) -> Self {
        if let Some(refusal) = refusal {
            return Self::Untrusted(refusal.clone());
        }
        match error {
            // Only TLS authenticates the dialer.
            ConnectionError::ConnectionClosed(close)
                if TLS_ALERTS.contains(&u64::from(close.error_code)) =>
            {
                Self::Rejected(unwrap_refusal(&String::from_utf8_lossy(&close.reason)).to_owned())
            }
            ConnectionError::ApplicationClosed(close)
                if close.reason.starts_with(REVOKED.as_bytes()) =>
            {
                Self::Rejected(String::from_utf8_lossy(&close.reason).into_owned())
            }
            ConnectionError::ConnectionClosed(_) | ConnectionError::ApplicationClosed(_) => {
                Self::Closed
            }
            ConnectionError::TimedOut => Self::Timeout,
            // A restarted process resets the connections of its predecessor.
            ConnectionError::Reset
            | ConnectionError::VersionMismatch
            | ConnectionError::TransportError(_)
            | ConnectionError::LocallyClosed
            | ConnectionError::CidsExhausted => Self::Broken(describe(error)),
        }
    }

    /// True if the other side's certificate is not valid at this machine's time.
    #[must_use]
    pub fn is_outside_validity(&self) -> bool {
        matches!(self, Self::Untrusted(Refusal::Expired | Refusal::NotValidYet))
    }

    /// True if one side has yet to renew its certificate after a rotation.
    #[must_use]
    pub fn awaits_renewal(&self) -> bool {
        if let Self::Rejected(reason) = self {
            return reason.ends_with(&Refusal::Replaced.to_string());
        }
        *self == Self::Untrusted(Refusal::Replaced)
    }

    /// The fault code for the caller that requested the connection.
    ///
    /// # Errors
    /// The fault that the other side sent.
    pub fn code(&self) -> Result<FaultCode, Fault> {
        match self {
            Self::Timeout
            | Self::Closed
            | Self::Broken(_)
            | Self::Stopped
            | Self::Unnamed(_)
            | Self::Itself => Ok(FaultCode::Unreachable),
            Self::Untrusted(_) | Self::Rejected(_) if self.awaits_renewal() => {
                Ok(FaultCode::Unreachable)
            }
            Self::Untrusted(_) | Self::Rejected(_) => Ok(FaultCode::Forbidden),
            Self::Fault(fault) => Err(fault.clone()),
        }
    }
}

/// Dials and accepts. Clones share it; when the last one is dropped, everything is closed.
#[derive(Clone)]
pub struct Endpoint {
    inner: Arc<EndpointInner>,
}

/// An endpoint as its own service holds it. It does not keep the endpoint open.
pub struct WeakEndpoint(Weak<EndpointInner>);

impl WeakEndpoint {
    #[must_use]
    pub fn upgrade(&self) -> Option<Endpoint> {
        self.0.upgrade().map(|inner| Endpoint { inner })
    }
}

struct EndpointInner {
    quinn: quinn::Endpoint,
    /// Dials addresses of the family that the first one does not reach; none where the machine has
    /// no such addresses.
    other: OnceLock<Option<quinn::Endpoint>>,
    names: Names,
    shared: Arc<Shared>,
    local_address: SocketAddr,
    listening: AtomicBool,
    catch_up: catch_up::CatchUp,
}

impl EndpointInner {
    fn close(&self, reason: &[u8]) {
        self.quinn.close(CLOSED, reason);
        if let Some(Some(other)) = self.other.get() {
            other.close(CLOSED, reason);
        }
    }
}

impl Drop for EndpointInner {
    fn drop(&mut self) {
        self.close(b"the process ends");
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Endpoint")
            .field("local_address", &self.inner.local_address)
            .field("identity", &self.identity())
            .finish_non_exhaustive()
    }
}

impl Endpoint {
    /// Opens the socket. Must be called inside the runtime that the environment stands on.
    ///
    /// # Errors
    /// The port is in use, or the system or TLS refuses.
    pub fn bind(
        env: &Env,
        config: EndpointConfig,
        service: Arc<dyn Service>,
    ) -> Result<Self, BindError> {
        let address = config.listen;
        let socket = env.sockets.bind(address).map_err(|error| bind_error(address, error))?;
        let local_address = socket.local_addr().map_err(|error| bind_error(address, error))?;
        let socket = HeartbeatSocket::new(socket);
        let secret = config.credentials.as_ref().and_then(|it| it.lasting_secret(env));
        let role = config.credentials.as_ref().map_or(Role::Anonymous, |it| it.identity().role());
        let quinn = quinn::Endpoint::new_with_abstract_socket(
            endpoint_config(env, secret, role),
            None,
            socket.clone(),
            env.runtime.clone(),
        )
        .map_err(|error| bind_error(address, error))?;
        let shared = Arc::new(Shared {
            env: env.clone(),
            socket,
            own: Arc::new(OwnCredentials::new(config.trust.clone())),
            trust: config.trust,
            service,
            next_id: AtomicU64::new(1),
            unfinished: Mutex::default(),
            members: Mutex::default(),
            crowded: OnceLock::new(),
        });
        let listening = AtomicBool::new(false);
        let other = OnceLock::new();
        let names = Names::default();
        let inner = EndpointInner {
            quinn,
            other,
            names,
            shared,
            local_address,
            listening,
            catch_up: catch_up::CatchUp::default(),
        };
        let endpoint = Self { inner: Arc::new(inner) };
        env.spawn(accept::run(endpoint.inner.quinn.clone(), endpoint.inner.shared.clone()));
        if let Some(credentials) = config.credentials {
            endpoint.set_credentials(&credentials)?;
        }
        Ok(endpoint)
    }

    /// Sets or renews the credentials. Established connections continue with the old certificate.
    ///
    /// # Errors
    /// TLS refuses.
    pub fn set_credentials(&self, credentials: &Credentials) -> Result<(), BindError> {
        let shared = &self.inner.shared;
        self.adopt(credentials);
        match credentials.identity().role() {
            Role::Controller | Role::Agent | Role::Store => {}
            Role::User | Role::Anonymous => return Ok(()),
        }
        if self.inner.listening.swap(true, Ordering::Relaxed) {
            return Ok(());
        }
        let crypto = shared.env.crypto.clone();
        let verifier = Verifier::of_clients(crypto, shared.trust.clone());
        let tls = tls::server(&shared.env, shared.own.clone(), verifier)
            .map_err(|error| BindError::Tls(error.to_string()))?;
        let config = server_config(&shared.env, tls, credentials.identity().role())
            .map_err(|error| BindError::Tls(error.to_string()))?;
        if credentials.identity().role() == Role::Controller {
            let _ = shared.crowded.set(Arc::new(crowded_server_config(&config, Role::Controller)));
        }
        self.inner.quinn.set_server_config(Some(config));
        Ok(())
    }

    /// Connects to the expected identity at an address. When this returns, both sides trust each
    /// other and have agreed on a version.
    ///
    /// # Errors
    /// The address does not respond, or one side does not trust the other.
    pub async fn connect(
        &self,
        address: SocketAddr,
        expect: Expect,
    ) -> Result<Connection, ConnectError> {
        self.connect_for(address, expect, "").await
    }

    /// As [`Endpoint::connect`], for a class of calls.
    pub(crate) async fn connect_for(
        &self,
        address: SocketAddr,
        expect: Expect,
        class: &'static str,
    ) -> Result<Connection, ConnectError> {
        if matches!(expect, Expect::Pin(_)) {
            return self.dial_in_time(address, expect, class).await;
        }
        if self.outdated_credentials().is_none() {
            let outcome = self.dial_in_time(address, expect.clone(), class).await;
            if self.outdated_credentials().is_none() {
                return outcome;
            }
            if let Ok(connection) = outcome {
                connection.close("the site has replaced its key");
            }
        }
        Box::pin(self.renew_before_dial(address, &expect)).await?;
        self.dial_in_time(address, expect, class).await
    }

    async fn dial_in_time(
        &self,
        address: SocketAddr,
        expect: Expect,
        class: &'static str,
    ) -> Result<Connection, ConnectError> {
        let env = &self.inner.shared.env;
        match env.timeout(HANDSHAKE_SPAN, self.dial(address, expect, class)).await {
            Ok(outcome) => outcome,
            Err(_) => Err(ConnectError::Timeout),
        }
    }

    /// The keep-alive interval. It is shorter for peers and users, whose connections cross gateways
    /// that expire idle mappings.
    fn keep_alive(&self, expect: &Expect) -> Millis {
        let own = self.identity();
        let is_far = match expect {
            Expect::Controller { site } => own.role() == Role::User || own.site() != Some(site),
            Expect::Store { site, .. } => own.role() == Role::User || own.site() != Some(site),
            Expect::Member { .. } | Expect::Agent { .. } | Expect::Pin(_) => false,
        };
        if is_far { FAR_KEEP_ALIVE_SPAN } else { KEEP_ALIVE_SPAN }
    }

    #[must_use]
    pub fn downgrade(&self) -> WeakEndpoint {
        WeakEndpoint(Arc::downgrade(&self.inner))
    }

    /// Where this endpoint listens.
    #[must_use]
    pub fn local_address(&self) -> SocketAddr {
        self.inner.local_address
    }

    /// The identity of this process.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.inner.shared.own.identity()
    }

    #[must_use]
    pub fn env(&self) -> &Env {
        &self.inner.shared.env
    }

    #[must_use]
    pub fn trust(&self) -> &Arc<TrustStore> {
        &self.inner.shared.trust
    }

    /// Persists the resolved addresses of names in a file, and loads those of an earlier process.
    pub fn keep_names_in(&self, file: &Path) {
        self.inner.names.keep_in(file);
    }

    /// The last time that an incoming handshake from this address timed out on our response. This
    /// indicates a path that works only towards this endpoint.
    #[must_use]
    pub fn unfinished_from(&self, name: &str) -> Option<Instant> {
        let address = name.parse().ok().or_else(|| self.names().get(name))?;
        self.inner.shared.unfinished.lock().last_from(address.ip())
    }

    /// Closes all connections and accepts no more.
    pub fn close(&self, reason: &str) {
        self.inner.close(reason.as_bytes());
    }

    /// As [`Endpoint::close`], and gives the other ends a moment to learn of it.
    pub async fn shutdown(&self, reason: &str) {
        self.close(reason);
        let idle = async {
            self.inner.quinn.wait_idle().await;
            if let Some(Some(other)) = self.inner.other.get() {
                other.wait_idle().await;
            }
        };
        let _ = self.inner.shared.env.timeout(STOP_SPAN, idle).await;
    }

    pub(crate) fn names(&self) -> &Names {
        &self.inner.names
    }

    /// True if an address is that of this endpoint.
    pub(crate) fn is_itself(&self, address: SocketAddr) -> bool {
        let own = self.inner.local_address;
        own.port() == address.port()
            && (own.ip() == address.ip()
                || (own.ip().is_unspecified() && self.is_of_this_machine(address.ip())))
    }

    /// True if a device of this machine has an address.
    #[must_use]
    pub fn is_of_this_machine(&self, ip: IpAddr) -> bool {
        // No other machine's address can be bound here.
        self.env().sockets.bind(SocketAddr::new(ip, 0)).is_ok()
    }

    /// The socket from which an address can be dialed.
    fn dialer(&self, address: SocketAddr) -> Result<&quinn::Endpoint, ConnectError> {
        let own = self.inner.local_address;
        let is_of_both = own.is_ipv6() && own.ip().is_unspecified();
        if is_of_both || own.is_ipv6() == address.is_ipv6() {
            return Ok(&self.inner.quinn);
        }
        let role = self.identity().role();
        let other = self.inner.other.get_or_init(|| match bind_other(self.env(), address, role) {
            Ok(other) => Some(other),
            Err(error) => {
                tracing::debug!(%address, %error, "no socket for addresses of this family");
                None
            }
        });
        other.as_ref().ok_or_else(|| {
            ConnectError::Broken("this machine has no address of that family".into())
        })
    }

    async fn dial(
        &self,
        address: SocketAddr,
        expect: Expect,
        class: &'static str,
    ) -> Result<Connection, ConnectError> {
        let shared = &self.inner.shared;
        let keep_alive =
            if class == SPARSE { SPARSE_KEEP_ALIVE_SPAN } else { self.keep_alive(&expect) };
        if matches!(expect, Expect::Member { .. }) {
            shared.note_member(address);
        }
        let (own, watch) = match expect {
            Expect::Pin(_) => (None, Watch::Pinned),
            Expect::Controller { .. }
            | Expect::Member { .. }
            | Expect::Agent { .. }
            | Expect::Store { .. } => (Some(shared.own.clone()), Watch::Trust(Usage::Server)),
        };
        let changes = shared.trust.changes();
        let crypto = shared.env.crypto.clone();
        let verifier = Verifier::of_server(crypto, shared.trust.clone(), expect);
        let refusal = verifier.refusal();
        let tls = tls::client(&shared.env, own, verifier).map_err(ConnectError::broken)?;
        let config = client_config(tls, keep_alive, self.identity().role(), class)
            .map_err(ConnectError::broken)?;
        let connecting =
            self.dialer(address)?.connect_with(config, address, SERVER_NAME).map_err(|error| {
                if error == quinn::ConnectError::EndpointStopping {
                    ConnectError::Stopped
                } else {
                    ConnectError::broken(error)
                }
            })?;
        let quinn = connecting.await.map_err(|error| explain(&error, &refusal))?;
        let guard = CloseUnlessUp(Some(quinn.clone()));
        let connection = serve::greet(shared, quinn, class).await?;
        guard.up();
        shared.env.spawn_home(serve::run(shared.clone(), connection.clone(), watch, changes));
        Ok(connection)
    }
}

fn bind_error(address: SocketAddr, source: io::Error) -> BindError {
    if source.kind() == io::ErrorKind::AddrInUse {
        return BindError::InUse { address };
    }
    if source.kind() == io::ErrorKind::AddrNotAvailable {
        return BindError::NotHere { address };
    }
    BindError::Io { address, source }
}

/// Binds an outgoing-only socket for the address family of `address`.
fn bind_other(env: &Env, address: SocketAddr, role: Role) -> io::Result<quinn::Endpoint> {
    let any = match address {
        SocketAddr::V4(_) => IpAddr::from(Ipv4Addr::UNSPECIFIED),
        SocketAddr::V6(_) => IpAddr::from(Ipv6Addr::UNSPECIFIED),
    };
    let socket = env.sockets.bind(SocketAddr::new(any, 0))?;
    let config = endpoint_config(env, None, role);
    quinn::Endpoint::new_with_abstract_socket(config, None, socket, env.runtime.clone())
}

fn explain(error: &ConnectionError, refusal: &OnceLock<Refusal>) -> ConnectError {
    ConnectError::from_connection(error, refusal.get())
}

/// Closes a connection whose opening is given up, so that the other end need not wait for it.
struct CloseUnlessUp(Option<quinn::Connection>);

impl CloseUnlessUp {
    fn up(mut self) {
        self.0 = None;
    }
}

impl Drop for CloseUnlessUp {
    fn drop(&mut self) {
        if let Some(connection) = self.0.take() {
            close(&connection, "the connection was not opened in time");
        }
    }
}
