//! One session to a replica, with a pool of HTTP connections.

use std::io;
use std::sync::Arc;

use axum::body::Body;
use axum::http::{Request, Response, StatusCode, header};
use fabric_quic::env::Env;
use federation_client::jobs::session::OpenSession;
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use specs::fault::{Fault, FaultCode};
use specs::unit::{Instant, Millis};
use tokio::sync::oneshot;

use super::headers::ReplicaHeaders;
use super::keep_alive::{IDLE_MAX, Idleness, KeepAlive};
use super::stream_io::byte_stream;

const CONNECT_SPAN: Millis = Millis(12_000);
/// The buffer of a connection. It also limits the headers of a response.
const BUFFER_BYTES_MAX: usize = 64 << 10;

pub(super) struct ReplicaLink {
    env: Env,
    session: OpenSession,
    pub(super) headers: ReplicaHeaders,
    pool: Mutex<ConnectionPool>,
}

#[derive(Default)]
struct ConnectionPool {
    /// The oldest comes first.
    idle: Vec<IdleConnection>,
    keep_alive: KeepAlive,
    is_closed: bool,
}

struct IdleConnection {
    connection: HttpConnection,
    since: Instant,
    follows_events: bool,
}

pub(super) struct HttpConnection {
    sender: SendRequest<Body>,
    /// Its drop ends the connection, also during an upload.
    _open: oneshot::Sender<()>,
}

/// A connection that carries a response. Dropping it closes it.
pub(crate) struct BusyConnection {
    link: Arc<ReplicaLink>,
    connection: HttpConnection,
    status: StatusCode,
    has_events: bool,
}

pub(crate) struct ReplicaAnswer {
    pub(crate) response: Response<Incoming>,
    pub(crate) connection: BusyConnection,
}

pub(crate) struct SendFailure {
    pub(crate) fault: Fault,
    /// The request, if no byte of it has left.
    pub(crate) unsent: Option<Request<Body>>,
}

pub(crate) type SendResult = Result<ReplicaAnswer, Box<SendFailure>>;

impl ReplicaLink {
    pub(super) fn new(env: &Env, session: OpenSession, headers: ReplicaHeaders) -> Self {
        Self { env: env.clone(), session, headers, pool: Mutex::default() }
    }

    /// An unsent request has its own headers again, because it goes to another job next.
    pub(super) async fn send(self: &Arc<Self>, mut request: Request<Body>) -> SendResult {
        let original = request.headers().clone();
        self.headers.adapt_request(request.headers_mut());
        let mut answer = self.send_adapted(request).await.map_err(|mut failure| {
            if let Some(unsent) = &mut failure.unsent {
                *unsent.headers_mut() = original;
            }
            failure
        })?;
        self.headers.adapt_response(answer.response.headers_mut());
        Ok(answer)
    }

    async fn send_adapted(self: &Arc<Self>, mut request: Request<Body>) -> SendResult {
        while let Some(connection) = self.take_reusable() {
            let mut failure = match self.send_on(connection, request).await {
                Ok(answer) => return Ok(answer),
                Err(failure) => failure,
            };
            let Some(unsent) = failure.unsent.take() else {
                self.pool.lock().keep_alive = KeepAlive::default();
                return Err(failure);
            };
            request = unsent;
        }
        match Box::pin(self.connect()).await {
            Ok(connection) => self.send_on(connection, request).await,
            Err(fault) => Err(Box::new(SendFailure { fault, unsent: Some(request) })),
        }
    }

    pub(super) async fn send_on(
        self: &Arc<Self>,
        mut connection: HttpConnection,
        request: Request<Body>,
    ) -> SendResult {
        let response = connection.sender.try_send_request(request).await.map_err(|mut error| {
            let unsent = error.take_message();
            Box::new(SendFailure { fault: broken(&error.into_error()), unsent })
        })?;
        let media_type = response.headers().get(header::CONTENT_TYPE);
        let has_events =
            media_type.is_some_and(|it| it.as_bytes().starts_with(b"text/event-stream"));
        let status = response.status();
        let connection = BusyConnection { link: self.clone(), connection, status, has_events };
        Ok(ReplicaAnswer { response, connection })
    }

    pub(super) async fn connect(&self) -> Result<HttpConnection, Fault> {
        let opening = self.env.timeout(CONNECT_SPAN, Box::pin(self.session.connect_exposed()));
        let stream = opening
            .await
            .map_err(|_| Fault::new(FaultCode::Timeout, "it accepts no connection"))??;
        let bytes = TokioIo::new(byte_stream(&self.env, stream));
        let mut http = http1::Builder::new();
        http.max_buf_size(BUFFER_BYTES_MAX);
        let (sender, driver) =
            http.handshake::<_, Body>(bytes).await.map_err(|error| broken(&error))?;
        let (open, dropped) = oneshot::channel::<()>();
        let driver = Box::pin(driver.with_upgrades());
        self.env.spawn(async move {
            // An error reaches the request or its body.
            tokio::select! {
                _ = driver => {}
                _ = dropped => {}
            }
        });
        Ok(HttpConnection { sender, _open: open })
    }

    /// An idle connection of any age, for a request that may be repeated.
    pub(super) fn take_any(&self) -> Option<HttpConnection> {
        let mut pool = self.pool.lock();
        pool.review(self.env.clock.now());
        pool.idle.pop().map(|idle| idle.connection)
    }

    fn take_reusable(&self) -> Option<HttpConnection> {
        self.pool.lock().take_reusable(self.env.clock.now())
    }

    pub(super) fn close_expired(&self) {
        self.pool.lock().review(self.env.clock.now());
    }

    /// Closes the idle connections, and the others as their responses end.
    pub(super) fn close(&self) {
        *self.pool.lock() = ConnectionPool { is_closed: true, ..ConnectionPool::default() };
    }
}

impl ConnectionPool {
    fn review(&mut self, now: Instant) {
        self.idle.retain(|idle| !idle.connection.sender.is_closed());
        for idle in self.idle.iter().filter(|idle| idle.connection.sender.is_ready()) {
            self.keep_alive.observe_open(idle.at(now));
        }
        self.idle.retain(|idle| idle.at(now).age < IDLE_MAX);
    }

    fn take_reusable(&mut self, now: Instant) -> Option<HttpConnection> {
        self.review(now);
        let newest = self.idle.iter().rposition(|idle| {
            idle.connection.sender.is_ready() && self.keep_alive.allows(idle.at(now))
        });
        if let Some(position) = newest {
            return Some(self.idle.remove(position).connection);
        }
        // An idle connection may occupy the server's thread that the next one needs.
        self.idle.retain(|idle| self.keep_alive.is_on_trial(idle.at(now)));
        self.idle.truncate(1);
        None
    }
}

impl IdleConnection {
    fn at(&self, now: Instant) -> Idleness {
        Idleness { age: now.since(self.since), follows_events: self.follows_events }
    }
}

impl BusyConnection {
    /// Returns the connection to the pool, after the end of its response.
    pub(crate) fn release(self) {
        let Self { link, connection, status, has_events } = self;
        let mut pool = link.pool.lock();
        // After an exception, servers close the connection without saying so.
        if !pool.is_closed && status != StatusCode::INTERNAL_SERVER_ERROR {
            let since = link.env.clock.now();
            pool.idle.push(IdleConnection { connection, since, follows_events: has_events });
        }
    }
}

fn broken(error: &hyper::Error) -> Fault {
    let cause = std::error::Error::source(error).and_then(|it| it.downcast_ref::<io::Error>());
    let message = match cause {
        Some(cause) => cause.to_string(),
        None if error.is_parse() => format!("its answer is not HTTP/1: {error}"),
        None => error.to_string(),
    };
    Fault::new(FaultCode::OutcomeUnknown, message)
}
