//! The lifetime of one connection: the hello exchange, serving requests, and revalidating the other
//! end's certificate.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use fabric_core::access::{allowed, allowed_on_behalf};
use fabric_core::frame::{
    FrameKind, HEADER_MAX, Hello, RequestHeader, Welcome, check_request_len, check_response_len,
    encode_frame,
};
use fabric_core::identity::{Identity, Role};
use fabric_core::join::EXPORTER_LABEL;
use fabric_core::trust::{Refusal, identify};
use parking_lot::Mutex;
use quinn::{AsyncUdpSocket, RecvStream, SendStream, ServerConfig};
use rustls::pki_types::CertificateDer;
use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::released::REVOKED;
use specs::unit::Millis;
use specs::wire::method::Method;
use tokio::sync::watch::Receiver;

use crate::connection::heartbeat::{HeartbeatSocket, Heartbeats};
use crate::connection::stream::{Reader, StreamError, Writer};
use crate::connection::{Connection, Facts, describe};
use crate::crypto::unix_time;
use crate::endpoint::ConnectError;
use crate::endpoint::tls::OwnCredentials;
use crate::endpoint::unfinished::UnfinishedHandshakes;
use crate::env::Env;
use crate::lane::{End, Lane};
use crate::pki::certificate;
use crate::pool::{BULK, SESSIONS, SPARSE};
use crate::service::{Request, Service};
use crate::settings::{
    ANSWER_SPAN, OUTLIVED_SPAN, RECHECK_SPAN, REQUEST_SPAN, REQUESTS_MAX, SPARSE_RECHECK_SPAN,
    widen, widen_for_files, widen_for_sessions,
};
use crate::trust::{Changes, Trust, TrustStore};
use crate::verify::{Usage, good_at, verify_chain};

/// What all connections of an endpoint share.
pub(crate) struct Shared {
    pub(crate) env: Env,
    pub(crate) socket: Arc<HeartbeatSocket>,
    pub(crate) own: Arc<OwnCredentials>,
    pub(crate) trust: Arc<TrustStore>,
    pub(crate) service: Arc<dyn Service>,
    pub(crate) next_id: AtomicU64,
    pub(crate) unfinished: Mutex<UnfinishedHandshakes>,
    /// The addresses at which this endpoint has dialed members of its own Raft group.
    pub(crate) members: Mutex<BTreeSet<SocketAddr>>,
    /// As a controller: how connections are accepted while there are many.
    pub(crate) crowded: OnceLock<Arc<ServerConfig>>,
}

/// Most addresses of members that are recorded.
const MEMBERS_MAX: usize = 64;
/// The span over which a controller closes connections that lack a record of its site's keys.
const REDIAL_SPREAD: Millis = Millis(1_000);
/// The same for the agents of a large site.
const SPARSE_REDIAL_SPREAD: Millis = Millis(120_000);

impl Shared {
    pub(crate) fn note_member(&self, address: SocketAddr) {
        let mut members = self.members.lock();
        if members.len() >= MEMBERS_MAX {
            members.clear();
        }
        members.insert(SocketAddr::new(address.ip().to_canonical(), address.port()));
    }

    pub(crate) fn is_member(&self, address: SocketAddr) -> bool {
        let members = self.members.lock();
        members.contains(&SocketAddr::new(address.ip().to_canonical(), address.port()))
    }
}

/// How the other end's certificate is revalidated while the connection is up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Watch {
    /// By the trust store, on each change and from time to time.
    Trust(Usage),
    /// Not at all: it was pinned for one exchange.
    Pinned,
}

fn build() -> &'static str {
    concat!("spillway ", env!("CARGO_PKG_VERSION"))
}

/// Sends the hello on an outgoing connection. Only the response proves that the other side accepted
/// our certificate.
pub(crate) async fn greet(
    shared: &Shared,
    quinn: quinn::Connection,
    class: &'static str,
) -> Result<Connection, ConnectError> {
    let exchange = async {
        let (send, recv) = quinn.open_bi().await.map_err(|_| StreamError::Ended)?;
        let mut writer = Writer::new(send);
        let mut reader = Reader::new(recv);
        let hello = encode_frame(FrameKind::Hello, &Hello::of(build(), class));
        writer.raw(hello).await.map_err(|_| StreamError::Ended)?;
        writer.finish();
        reader.answer(FrameKind::Welcome, HEADER_MAX).await
    };
    let answer = match exchange.await {
        Ok(answer) => answer,
        Err(error) => return Err(refused(&quinn, &error)),
    };
    let bytes = answer.map_err(ConnectError::Fault)?;
    let welcome = Welcome::decode(&bytes)
        .map_err(|error| ConnectError::Broken(format!("the welcome is unreadable: {error}")))?;
    let mut controllers = welcome.controllers;
    controllers.retain(|address| specs::address::check(address).is_ok());
    controllers.truncate(specs::wire::join::ADDRESSES_MAX);
    // An address of the other family is dialed from another socket.
    let is_own_family =
        shared.socket.local_addr().is_ok_and(|it| it.is_ipv6() == quinn.remote_address().is_ipv6());
    let listener_id = welcome.heartbeat_id.filter(|_| is_own_family);
    let heartbeats = listener_id.map(|id| Heartbeats::sent_through(shared.socket.clone(), id));
    let listener = Listener { controllers, heartbeats: heartbeats.unwrap_or_default() };
    up(shared, quinn, welcome.build, class.into(), Some(listener))
}

fn refused(quinn: &quinn::Connection, error: &StreamError) -> ConnectError {
    match quinn.close_reason() {
        Some(reason) => ConnectError::from_connection(&reason, None),
        None => ConnectError::Broken(error.to_string()),
    }
}

/// Answers the hello on a connection that this side accepted.
pub(crate) async fn welcome(
    shared: &Shared,
    quinn: quinn::Connection,
) -> Result<Connection, ConnectError> {
    let stream = quinn.accept_bi().await;
    let (send, recv) = stream.map_err(|error| ConnectError::from_connection(&error, None))?;
    let mut writer = Writer::new(send);
    let mut reader = Reader::new(recv);
    let bytes = reader.frame(FrameKind::Hello, HEADER_MAX).await.map_err(ConnectError::broken)?;
    let theirs = Hello::decode(&bytes)
        .map_err(|error| ConnectError::Broken(format!("the hello is unreadable: {error}")))?;
    let protocol = match Hello::of(build(), "").agree(theirs.oldest, theirs.newest) {
        Ok(protocol) => protocol,
        Err(fault) => {
            let _ = writer.fault(fault.clone()).await;
            writer.finish();
            // The other side reads the fault, then closes.
            let _ = quinn.closed().await;
            return Err(ConnectError::Fault(fault));
        }
    };
    let connection = up(shared, quinn, theirs.build, theirs.class, None)?;
    let caller = connection.peer();
    let is_own_user =
        matches!(caller, Identity::User { .. }) && caller.site() == shared.own.identity().site();
    let controllers = if is_own_user { shared.service.controllers() } else { Vec::new() };
    let heartbeat_id = (connection.class() == SPARSE).then(|| connection.id());
    let welcome = Welcome { protocol, build: build().into(), controllers, heartbeat_id };
    let written = writer.raw(encode_frame(FrameKind::Welcome, &welcome)).await;
    written.map_err(|error| ConnectError::Broken(error.to_string()))?;
    writer.finish();
    Ok(connection)
}

/// What a dialer has learned from the welcome.
#[derive(Default)]
struct Listener {
    controllers: Vec<String>,
    heartbeats: Heartbeats,
}

/// `listener` is none for an incoming connection.
fn up(
    shared: &Shared,
    quinn: quinn::Connection,
    build: String,
    class: String,
    listener: Option<Listener>,
) -> Result<Connection, ConnectError> {
    let chain = chain(&quinn);
    let peer = match &chain {
        None => Identity::Anonymous,
        Some(chain) => leaf_identity(chain).map_err(ConnectError::Untrusted)?,
    };
    let leaf = chain.as_ref().and_then(|chain| chain.first());
    let peer_key = leaf.map(|leaf| certificate::key_facts(&shared.env.crypto, leaf));
    let peer_key = peer_key.transpose().map_err(ConnectError::Untrusted)?;
    let mut exporter = [0; 32];
    quinn
        .export_keying_material(&mut exporter, EXPORTER_LABEL, b"")
        .map_err(|_| ConnectError::Broken("TLS gives no exporter".into()))?;
    let is_store = matches!(shared.own.identity(), Identity::Store { .. }) && peer_key.is_some();
    // Each allowed stream takes memory, and most of these connections never need many.
    let stays_narrow = class == SPARSE || shared.own.identity() == Identity::Anonymous;
    let is_server = matches!(peer, Identity::Controller { .. } | Identity::Store { .. });
    if is_store || (is_server && !stays_narrow) {
        widen(&quinn);
    } else if matches!(peer, Identity::User { .. }) {
        // At a crowded controller, every connection begins with the limit for agents.
        quinn.set_max_concurrent_bi_streams(REQUESTS_MAX.into());
    }
    if class == BULK && (is_store || matches!(peer, Identity::Store { .. })) {
        widen_for_files(&quinn, &shared.env.transfer_memory);
    }
    if class == SESSIONS && matches!(peer, Identity::Store { .. }) {
        widen_for_sessions(&quinn);
    }
    let id = shared.next_id.fetch_add(1, Ordering::Relaxed);
    let dialed = listener.is_some();
    let Listener { controllers, heartbeats } = listener.unwrap_or_default();
    let facts =
        Facts { id, peer, peer_key, build, class, dialed, exporter, controllers, heartbeats };
    Ok(Connection::new(shared.env.clone(), quinn, facts))
}

pub(super) fn chain(quinn: &quinn::Connection) -> Option<Vec<CertificateDer<'static>>> {
    let chain = quinn.peer_identity()?.downcast::<Vec<CertificateDer<'static>>>().ok()?;
    Some(*chain).filter(|chain| !chain.is_empty())
}

/// The handshake verified the chain; here its name is only read again.
fn leaf_identity(chain: &[CertificateDer<'static>]) -> Result<Identity, Refusal> {
    let leaf = chain.first().ok_or(Refusal::Missing)?;
    identify(&certificate::inspect(leaf)?)
}

/// Answers requests until the connection ends, or until the other side is trusted no longer.
/// `changes` must be older than the handshake, so that no change is missed.
pub(crate) async fn run(
    shared: Arc<Shared>,
    connection: Connection,
    watch: Watch,
    changes: Changes,
) {
    let _heartbeats = (connection.class() == SPARSE).then(|| shared.socket.register(&connection));
    // On a pinned connection this side is anonymous.
    let is_shared = watch != Watch::Pinned;
    if is_shared {
        shared.service.connected(&connection);
    }
    let Changes { first, receiver } = changes;
    let presented = shared.own.identity().site().map_or(0, |site| first.record_count(site));
    drop(first);
    tokio::select! {
        () = lacks_records(&shared, &connection, presented), if is_shared => {
            connection.close("the site has a new record of its keys");
        }
        reason = accept_requests(&shared, &connection) => {
            tracing::debug!(?connection, reason, "disconnected");
        }
        refusal = distrusted(&shared, &connection, watch, receiver) => {
            if refusal != Refusal::Replaced {
                tracing::warn!(
                    ?connection, %refusal,
                    "the remote certificate is no longer trusted; closing the connection"
                );
            }
            connection.close(&format!("{REVOKED}{refusal}"));
        }
    }
    if is_shared {
        shared.service.disconnected(&connection);
    }
}

async fn accept_requests(shared: &Arc<Shared>, connection: &Connection) -> String {
    loop {
        match connection.quinn().accept_bi().await {
            Ok((send, recv)) => {
                shared.env.spawn(answer(shared.clone(), connection.clone(), send, recv));
            }
            Err(error) => return describe(&error),
        }
    }
}

/// Ends at a controller once its site has more than the `presented` records. The other side
/// receives them in its next handshake.
async fn lacks_records(shared: &Shared, connection: &Connection, presented: usize) {
    let Identity::Controller { site, .. } = shared.own.identity() else {
        return std::future::pending().await;
    };
    let spread = match connection.peer() {
        Identity::Controller { site: other, .. } if *other != site => Millis::ZERO,
        Identity::Controller { .. } | Identity::Anonymous => return std::future::pending().await,
        Identity::Agent { .. } if connection.class() == SPARSE => SPARSE_REDIAL_SPREAD,
        Identity::Agent { .. } | Identity::Store { .. } | Identity::User { .. } => REDIAL_SPREAD,
    };
    shared.trust.chain_longer_than(&site, presented).await;
    shared.env.sleep(Millis(spread.0 / 4 + shared.env.random_u64() % (spread.0 + 1))).await;
}

/// Ends when the other side is trusted no longer, or its certificate ended long ago.
async fn distrusted(
    shared: &Shared,
    connection: &Connection,
    watch: Watch,
    mut changes: Receiver<Arc<Trust>>,
) -> Refusal {
    let mut verified = None;
    let recheck_span =
        if connection.class() == SPARSE { SPARSE_RECHECK_SPAN } else { RECHECK_SPAN };
    loop {
        tokio::select! {
            Ok(()) = changes.changed() => {}
            () = shared.env.sleep(recheck_span) => verified = None,
        }
        let trust = changes.borrow_and_update().clone();
        let key = connection.peer_key();
        if key.is_some_and(|key| trust.denied.is_revoked(connection.peer(), key.id)) {
            return Refusal::Denied;
        }
        if verified.replace(trust.generation) == Some(trust.generation) {
            continue;
        }
        let chain = chain(connection.quinn());
        let roles = [connection.peer().role(), shared.own.identity().role()];
        match recheck(shared, &trust, chain.as_deref(), watch) {
            Ok(()) => {}
            // Transfers and sessions outlast a rotation. A store authorises their ends by key.
            Err(Refusal::Replaced) if !roles.contains(&Role::Controller) => {}
            Err(refusal) => return refusal,
        }
    }
}

fn recheck(
    shared: &Shared,
    trust: &Trust,
    chain: Option<&[CertificateDer<'static>]>,
    watch: Watch,
) -> Result<(), Refusal> {
    match (watch, chain) {
        (Watch::Pinned, _) | (_, None) => Ok(()),
        (Watch::Trust(usage), Some(chain)) => {
            let leaf = chain.first().ok_or(Refusal::Missing)?;
            // A live holder has renewed its certificate by now, and presents the new one when it
            // redials.
            let at = good_at(leaf, shared.env.clock.wall(), OUTLIVED_SPAN)?;
            verify_chain(&shared.env.crypto, trust, chain, usage, None, unix_time(at)).map(drop)
        }
    }
}

/// A request that may be served.
struct Admitted {
    request: Request,
    lane: bool,
}

/// Why a request is not served.
enum Rejected {
    /// The fault is sent to the caller.
    Fault(Fault),
    /// The stream broke or is malformed, so no response is sent.
    Broken(StreamError),
}

impl From<Fault> for Rejected {
    fn from(fault: Fault) -> Self {
        Self::Fault(fault)
    }
}

impl From<StreamError> for Rejected {
    fn from(error: StreamError) -> Self {
        Self::Broken(error)
    }
}

async fn answer(shared: Arc<Shared>, connection: Connection, send: SendStream, recv: RecvStream) {
    let writer = Writer::new(send);
    let mut reader = Reader::new(recv);
    let admitted = shared.env.timeout(REQUEST_SPAN, admit(&shared, &connection, &mut reader)).await;
    let Admitted { request, lane } = match admitted {
        Ok(Ok(admitted)) => admitted,
        Ok(Err(Rejected::Fault(fault))) => return send_fault(&shared, writer, fault).await,
        Ok(Err(Rejected::Broken(error))) => {
            tracing::debug!(?connection, %error, "a request could not be read");
            return;
        }
        Err(_) => return,
    };
    if lane {
        return serve_lane(&shared, request, writer, reader).await;
    }
    let method = request.method;
    if method == Method::NodeLogs && connection.class() == SPARSE {
        widen(connection.quinn());
    }
    let deadline = request.deadline;
    writer.prioritize(request.connection.next_priority(method));
    let outcome = tokio::select! {
        outcome = shared.service.call(request) => outcome,
        () = shared.env.sleep(deadline) => {
            let message = format!("{method} took longer than {deadline} ms");
            Err(Fault::new(FaultCode::Timeout, message))
        }
        () = writer.done() => return,
    };
    let checked = outcome.and_then(|body| {
        check_response_len(method, body.len())?;
        Ok(body)
    });
    match checked {
        Ok(body) => send_answer(&shared, writer, body).await,
        Err(fault) => send_fault(&shared, writer, fault).await,
    }
}

/// Reads a request. The body of an unauthorised request is not read.
async fn admit(
    shared: &Shared,
    connection: &Connection,
    reader: &mut Reader,
) -> Result<Admitted, Rejected> {
    let header = reader.frame(FrameKind::Request, HEADER_MAX).await?;
    let header = RequestHeader::decode(&header).map_err(|error| {
        Fault::new(FaultCode::InvalidArgument, format!("the request is unreadable: {error}"))
    })?;
    let method = header.known_method()?;
    check_access(shared, connection.peer(), method, &header)?;
    let deadline = header.span(method);
    let body = if header.lane {
        if !shared.service.accepts_lane(method) {
            let message = format!("no lane for {method} is served here");
            return Err(Fault::new(FaultCode::Unimplemented, message).into());
        }
        Bytes::new()
    } else {
        read_body(reader, method).await?
    };
    let request = Request {
        caller: connection.peer().clone(),
        on_behalf: header.on_behalf,
        method,
        call: header.call,
        deadline,
        body,
        connection: connection.clone(),
    };
    Ok(Admitted { request, lane: header.lane })
}

fn check_access(
    shared: &Shared,
    caller: &Identity,
    method: Method,
    header: &RequestHeader,
) -> Result<(), Fault> {
    let own = shared.own.identity();
    let Some(site) = own.site() else {
        let message = format!("{method} is not served here");
        return Err(Fault::new(FaultCode::Forbidden, message));
    };
    allowed(method, caller, site, own.role())?;
    match header.on_behalf {
        Some(_) => allowed_on_behalf(method, caller),
        None => Ok(()),
    }
}

async fn read_body(reader: &mut Reader, method: Method) -> Result<Bytes, Rejected> {
    let head = reader.head().await?;
    check_request_len(method, head.len)?;
    Ok(reader.content(head, FrameKind::Body, method.request_max()).await?)
}

async fn serve_lane(shared: &Shared, request: Request, mut writer: Writer, reader: Reader) {
    let method = request.method;
    writer.prioritize(request.connection.next_priority(method));
    if writer.frames(FrameKind::Answer, [Bytes::new()]).await.is_err() {
        return;
    }
    let lane = Lane::new(&shared.env, method, End::Server, writer, reader.into_inner());
    shared.service.lane(request, lane).await;
}

async fn send_answer(shared: &Shared, mut writer: Writer, body: Bytes) {
    send(shared, ANSWER_SPAN, async {
        if writer.frames(FrameKind::Answer, [body]).await.is_ok() {
            writer.finish();
        }
    })
    .await;
}

async fn send_fault(shared: &Shared, mut writer: Writer, fault: Fault) {
    send(shared, ANSWER_SPAN, async {
        if writer.fault(fault).await.is_ok() {
            writer.finish();
        }
    })
    .await;
}

/// A caller that does not read must not hold a task for ever.
async fn send(shared: &Shared, span: Millis, writing: impl Future<Output = ()>) {
    let _ = shared.env.timeout(span, writing).await;
}
