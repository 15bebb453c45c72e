//! A connection between two processes. Either end may call the other.

pub(crate) mod heartbeat;
pub(crate) mod renewal;
pub(crate) mod serve;
pub(crate) mod stream;

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};

use bytes::Bytes;
use fabric_core::frame::{
    FrameKind, RequestHeader, bounded_deadline, check_request_len, encode_frame,
};
use fabric_core::identity::Identity;
use fabric_core::join::Exporter;
use quinn::{ConnectionError, VarInt};
use specs::fault::{Fault, FaultCode};
use specs::id::{CallId, UserId};
use specs::unit::Millis;
use specs::wire::method::{Method, Plane, RESPONSE_MAX};

use crate::connection::heartbeat::Heartbeats;
use crate::connection::stream::{Reader, Writer};
use crate::env::Env;
use crate::lane::{End, Lane};
use crate::pki::{Credentials, KeyFacts};
use crate::trust::{TrustStore, rotation};

/// Code of a connection that was closed on purpose.
pub(crate) const CLOSED: VarInt = VarInt::from_u32(0);
/// Longest reason that is sent with a close, in bytes.
const REASON_MAX: usize = 200;

/// A call without an answer to return.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The other side answered with a fault, or the request broke a limit and was not sent.
    #[error(transparent)]
    Fault(#[from] Fault),
    /// The request was certainly not carried out: it never arrived whole.
    #[error("the request was not delivered: {0}")]
    Unreachable(String),
    /// The request was sent and no answer came: it may have been carried out.
    #[error("no response: {0}")]
    Unknown(String),
}

impl CallError {
    /// The fault to return to the original caller.
    #[must_use]
    pub fn into_fault(self) -> Fault {
        let code = match &self {
            Self::Fault(fault) => return fault.clone(),
            Self::Unreachable(_) => FaultCode::Unreachable,
            Self::Unknown(_) => FaultCode::OutcomeUnknown,
        };
        Fault::new(code, self.to_string())
    }
}

/// How a call is made.
#[derive(Debug, Clone, Default)]
pub struct CallOptions {
    /// The method's own deadline if none.
    pub deadline: Option<Millis>,
    /// A fresh id if none; name one to repeat a call.
    pub call: Option<CallId>,
    /// The user on whose behalf the call is made. Only controllers may set it.
    pub on_behalf: Option<UserId>,
}

/// One end of a connection. Clones share it; it lives until one side closes it or falls silent,
/// however many clones are dropped.
#[derive(Clone)]
pub struct Connection {
    inner: Arc<ConnectionInner>,
}

struct ConnectionInner {
    quinn: quinn::Connection,
    env: Env,
    id: u64,
    peer: Identity,
    peer_key: Option<KeyFacts>,
    build: String,
    class: String,
    dialed: bool,
    exporter: Exporter,
    controllers: Vec<String>,
    heartbeats: Heartbeats,
    /// Falls with each block of a file.
    block_priority: AtomicI32,
}

/// Measurements of a connection's network path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PathFacts {
    pub round_trip_micros: u64,
    /// The largest UDP payload that gets through.
    pub packet_bytes: u32,
    /// Packets since the connection came up.
    pub sent: u64,
    pub lost: u64,
}

/// The properties that are fixed when a connection is established.
pub(crate) struct Facts {
    pub(crate) id: u64,
    pub(crate) peer: Identity,
    pub(crate) peer_key: Option<KeyFacts>,
    pub(crate) build: String,
    pub(crate) class: String,
    pub(crate) dialed: bool,
    pub(crate) exporter: Exporter,
    /// From the welcome of a controller.
    pub(crate) controllers: Vec<String>,
    pub(crate) heartbeats: Heartbeats,
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection")
            .field("id", &self.inner.id)
            .field("peer", &self.inner.peer)
            .field("remote_address", &self.remote_address())
            .finish_non_exhaustive()
    }
}

impl PartialEq for Connection {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.inner, &other.inner)
    }
}

impl Eq for Connection {}

impl Connection {
    pub(crate) fn new(env: Env, quinn: quinn::Connection, facts: Facts) -> Self {
        let Facts { id, peer, peer_key, build, class, dialed, exporter, controllers, heartbeats } =
            facts;
        Self {
            inner: Arc::new(ConnectionInner {
                quinn,
                env,
                id,
                peer,
                peer_key,
                build,
                class,
                dialed,
                exporter,
                controllers,
                heartbeats,
                block_priority: AtomicI32::new(0),
            }),
        }
    }

    /// Calls the other side and waits for its answer.
    ///
    /// # Errors
    /// A fault, or none because the connection or the time ran out.
    pub async fn call(
        &self,
        method: Method,
        body: impl Into<Bytes>,
        deadline: Option<Millis>,
    ) -> Result<Bytes, CallError> {
        self.call_with(method, body, CallOptions { deadline, ..CallOptions::default() }).await
    }

    /// As [`Connection::call`], with options.
    ///
    /// # Errors
    /// As [`Connection::call`].
    pub async fn call_with(
        &self,
        method: Method,
        body: impl Into<Bytes>,
        options: CallOptions,
    ) -> Result<Bytes, CallError> {
        self.call_joined(method, &[], body.into(), options).await
    }

    /// As [`Connection::call_with`], for a request that is `prefix` followed by `body`. A large
    /// body is not copied.
    ///
    /// # Errors
    /// As [`Connection::call`].
    pub async fn call_joined(
        &self,
        method: Method,
        prefix: &[u8],
        body: Bytes,
        options: CallOptions,
    ) -> Result<Bytes, CallError> {
        check_request_len(method, prefix.len() + body.len())?;
        let deadline = bounded_deadline(method, options.deadline);
        let header = self.header(method, deadline, options, false);
        let sent = AtomicBool::new(false);
        let exchange = self.exchange(method, header, prefix, body, &sent);
        match self.inner.env.timeout(deadline, exchange).await {
            Ok(outcome) => outcome,
            Err(_) => {
                let message = format!("{method} took longer than {deadline} ms");
                Err(without_answer(&sent, message))
            }
        }
    }

    /// Opens a lane and waits until the other side has accepted it.
    ///
    /// # Errors
    /// As [`Connection::call`].
    pub async fn open_lane(&self, method: Method) -> Result<Lane, CallError> {
        let deadline = bounded_deadline(method, None);
        let header = self.header(method, deadline, CallOptions::default(), true);
        let open = async {
            let (mut writer, mut reader) = self.open(method).await?;
            let write = writer.raw(encode_frame(FrameKind::Request, &header));
            write.await.map_err(|error| CallError::Unreachable(self.why(&error)))?;
            match reader.answer(FrameKind::Answer, 0).await {
                Ok(Ok(_)) => {}
                Ok(Err(fault)) => return Err(fault.into()),
                Err(error) => return Err(CallError::Unreachable(self.why(&error))),
            }
            Ok(Lane::new(&self.inner.env, method, End::Opener, writer, reader.into_inner()))
        };
        match self.inner.env.timeout(deadline, open).await {
            Ok(outcome) => outcome,
            Err(_) => {
                let message = format!("the lane for {method} did not open in {deadline} ms");
                Err(CallError::Unreachable(message))
            }
        }
    }

    #[must_use]
    pub fn env(&self) -> &Env {
        &self.inner.env
    }

    /// The identity at the other end.
    #[must_use]
    pub fn peer(&self) -> &Identity {
        &self.inner.peer
    }

    /// The key of the other end; none if it showed no certificate.
    #[must_use]
    pub fn peer_key(&self) -> Option<&KeyFacts> {
        self.inner.peer_key.as_ref()
    }

    /// Adds the key chain that the other end has presented, if it continues that of `credentials`.
    #[must_use]
    pub fn add_key_chain(&self, credentials: Credentials) -> Credentials {
        let offered = rotation::presented(&serve::chain(self.quinn()).unwrap_or_default());
        if !rotation::accepts(&self.env().crypto, credentials.chain(), credentials.ca(), &offered) {
            return credentials;
        }
        credentials.with_chain(offered)
    }

    /// True if the other end's name proves nothing, because its issuer was replaced since the
    /// handshake. Only its key still identifies it.
    #[must_use]
    pub fn is_under_replaced_key(&self, trust: &TrustStore) -> bool {
        let chain = serve::chain(self.quinn()).unwrap_or_default();
        chain.first().is_some_and(|leaf| trust.is_under_replaced_key(&self.env().crypto, leaf))
    }

    /// The build that the other end reports; for logs.
    #[must_use]
    pub fn peer_build(&self) -> &str {
        &self.inner.build
    }

    /// The traffic class that the dialer named; empty if it named none.
    #[must_use]
    pub fn class(&self) -> &str {
        &self.inner.class
    }

    /// The transport's measurements of the path.
    #[must_use]
    pub fn path(&self) -> PathFacts {
        let path = self.inner.quinn.stats().path;
        PathFacts {
            round_trip_micros: u64::try_from(path.rtt.as_micros()).unwrap_or(u64::MAX),
            packet_bytes: path.current_mtu.into(),
            sent: path.sent_packets,
            lost: path.lost_packets,
        }
    }

    /// A count that grows with each keep-alive, heartbeat, acknowledgement and piece of data from the other end.
    /// Packets that fail authentication do not count.
    #[must_use]
    pub fn frames_received(&self) -> u64 {
        let frames = self.inner.quinn.stats().frame_rx;
        frames.ping + frames.acks + frames.stream + frames.datagram + self.heartbeats_received()
    }

    /// 32 bytes that only the two ends of this connection know, equal at both.
    #[must_use]
    pub fn exporter(&self) -> Exporter {
        self.inner.exporter
    }

    /// For a user's connection: the addresses of all controllers when it was opened.
    #[must_use]
    pub fn controllers(&self) -> &[String] {
        &self.inner.controllers
    }

    /// Identifies this connection at both ends. Unlike the exporter, it may be shown to others.
    #[must_use]
    pub fn fingerprint(&self) -> [u8; 32] {
        self.inner.env.crypto.hmac(&self.inner.exporter, b"spillway connection fingerprint")
    }

    /// Where the other end is.
    #[must_use]
    pub fn remote_address(&self) -> SocketAddr {
        let address = self.inner.quinn.remote_address();
        SocketAddr::new(address.ip().to_canonical(), address.port())
    }

    /// True if this end dialed.
    #[must_use]
    pub fn is_dialed(&self) -> bool {
        self.inner.dialed
    }

    /// Unique among the connections of one endpoint.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.inner.id
    }

    /// Lets the other side open as many streams as a store relays.
    pub fn widen_for_sessions(&self) {
        crate::settings::widen_for_sessions(&self.inner.quinn);
    }

    /// Closes the connection immediately. Unread data may be lost, so only the side that has read
    /// the last response should close.
    pub fn close(&self, reason: &str) {
        close(&self.inner.quinn, reason);
    }

    /// Waits until the connection is closed, and says why.
    pub async fn closed(&self) -> String {
        describe(&self.inner.quinn.closed().await)
    }

    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.inner.quinn.close_reason().is_some()
    }

    /// Why the connection is closed; none while it is up.
    #[must_use]
    pub fn close_reason(&self) -> Option<String> {
        self.inner.quinn.close_reason().as_ref().map(describe)
    }

    pub(crate) fn quinn(&self) -> &quinn::Connection {
        &self.inner.quinn
    }

    /// Streams of equal priority take turns on connections with a store. Blocks are sent in order
    /// instead, so that an interrupted transfer leaves whole ones.
    pub(crate) fn next_priority(&self, method: Method) -> i32 {
        if [Method::BlockGet, Method::BlockPut].contains(&method) {
            return self.inner.block_priority.fetch_sub(1, Ordering::Relaxed).min(0);
        }
        priority(method)
    }

    fn header(
        &self,
        method: Method,
        deadline: Millis,
        options: CallOptions,
        lane: bool,
    ) -> RequestHeader {
        let call = options.call.unwrap_or_else(|| CallId(self.inner.env.random_u128()));
        RequestHeader {
            method: method.number(),
            call,
            deadline,
            on_behalf: options.on_behalf,
            lane,
        }
    }

    async fn open(&self, method: Method) -> Result<(Writer, Reader), CallError> {
        let (send, recv) = self
            .inner
            .quinn
            .open_bi()
            .await
            .map_err(|error| CallError::Unreachable(describe(&error)))?;
        let writer = Writer::new(send);
        writer.prioritize(self.next_priority(method));
        Ok((writer, Reader::new(recv)))
    }

    async fn exchange(
        &self,
        method: Method,
        header: RequestHeader,
        prefix: &[u8],
        body: Bytes,
        sent: &AtomicBool,
    ) -> Result<Bytes, CallError> {
        let (mut writer, mut reader) = self.open(method).await?;
        // The other side acts on a whole body only, so that an error before its last byte is
        // written is certain.
        writer
            .raw(encode_frame(FrameKind::Request, &header))
            .await
            .map_err(|error| CallError::Unreachable(self.why(&error)))?;
        let written = writer.prefixed_frames(FrameKind::Body, prefix, [body]).await;
        if let Err(error) = written {
            // A refusal stops the stream before it has been read to its end.
            return match reader.answer(FrameKind::Answer, RESPONSE_MAX).await {
                Ok(Err(fault)) => Err(fault.into()),
                Ok(Ok(_)) | Err(_) => Err(CallError::Unreachable(self.why(&error))),
            };
        }
        sent.store(true, Ordering::Relaxed);
        writer.finish();
        match reader.answer(FrameKind::Answer, RESPONSE_MAX).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(fault)) => Err(fault.into()),
            Err(error) => Err(CallError::Unknown(self.why(&error))),
        }
    }

    /// Prefers the close reason of the connection, which is more specific than a stream error.
    fn why(&self, error: &dyn fmt::Display) -> String {
        self.close_reason().unwrap_or_else(|| error.to_string())
    }
}

fn without_answer(sent: &AtomicBool, message: String) -> CallError {
    if sent.load(Ordering::Relaxed) {
        CallError::Unknown(message)
    } else {
        CallError::Unreachable(message)
    }
}

/// The stream priority: Raft traffic is highest, and bulky job output lowest.
fn priority(method: Method) -> i32 {
    let large = [
        Method::PeerLogs,
        Method::PeerBatches,
        Method::NodeLogs,
        Method::PeerProbe,
        Method::NodeOutput,
        Method::PeerOutput,
        Method::OutputKeep,
        Method::OutputRead,
        Method::OutputList,
        Method::OutputFetch,
        Method::HistoryKeep,
        Method::AuditFetch,
        Method::UsageFetch,
    ];
    if large.contains(&method) {
        return 0;
    }
    match method.plane() {
        Plane::Raft => 2,
        Plane::Agent | Plane::Node | Plane::Peer | Plane::Store | Plane::Files | Plane::Relay => 1,
        Plane::Client | Plane::Token => 0,
    }
}

pub(crate) fn close(connection: &quinn::Connection, reason: &str) {
    let end = reason.floor_char_boundary(REASON_MAX);
    connection.close(CLOSED, &reason.as_bytes()[..end]);
}

/// Why a connection ended, in words.
pub(crate) fn describe(error: &ConnectionError) -> String {
    match error {
        ConnectionError::VersionMismatch => {
            "the other side speaks no common version of QUIC".into()
        }
        ConnectionError::TransportError(error) => format!("the connection broke: {error}"),
        ConnectionError::ConnectionClosed(close) => {
            format!("the other side aborted the connection: {close}")
        }
        ConnectionError::ApplicationClosed(close) => {
            format!("closed by the other side: {}", String::from_utf8_lossy(&close.reason))
        }
        ConnectionError::Reset => "the other side reset the connection".into(),
        ConnectionError::TimedOut => "the other side stopped responding".into(),
        ConnectionError::LocallyClosed => "closed by this side".into(),
        ConnectionError::CidsExhausted => "no connection id is left".into(),
    }
}
