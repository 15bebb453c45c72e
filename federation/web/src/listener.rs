//! Accepts connections, with or without TLS, and speaks HTTP/1.1 on them.

pub(crate) mod tls;

use std::net::IpAddr;
use std::time::Duration;

use axum::Router;
use axum::http::{Extensions, Request};
use fabric_quic::env::Env;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use rustix::net::sockopt;
use specs::unit::Millis;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};

use crate::limits::ServerLimits;
use tls::Tls;

/// A connection's buffer in each direction, and so the largest head of a request.
const BUFFER_BYTES_MAX: usize = 128 << 10;
/// A caller that has vanished, or that reads nothing, holds its share for this long.
const UNRESPONSIVE_MILLIS: u32 = 600_000;
const KEEP_ALIVE_AFTER: Duration = Duration::from_secs(60);
/// The time for a handshake, and for the headers of a request. It also ends an idle connection.
const HEADER_SPAN: Millis = Millis(30_000);
/// The pause after the system could not accept a connection.
const ACCEPT_PAUSE: Millis = Millis(100);

/// The address from which a connection came.
#[derive(Clone, Copy)]
pub(crate) struct RemoteAddress(pub(crate) IpAddr);

pub(crate) async fn accept(
    env: &Env,
    listener: &TcpListener,
    tls: Option<&Tls>,
    limits: &ServerLimits,
    router: Router,
) {
    loop {
        let Ok((stream, address)) = listener.accept().await else {
            env.sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let Some(slot) = limits.connections.add() else { continue };
        set_options(&stream);
        let mut extensions = Extensions::new();
        extensions.insert(RemoteAddress(address.ip().to_canonical()));
        extensions.insert(slot.clone());
        let router = router.clone();
        let acceptor = tls.map(Tls::acceptor);
        let timer = env.clone();
        let serving = Box::pin(async move {
            let Some(acceptor) = acceptor else { return serve(stream, router, extensions).await };
            if let Ok(Ok(stream)) =
                timer.timeout(HEADER_SPAN, Box::pin(acceptor.accept(stream))).await
            {
                serve(stream, router, extensions).await;
            }
        });
        env.spawn(async move {
            tokio::select! {
                () = serving => {}
                () = slot.evicted() => {}
            }
        });
    }
}

fn set_options(stream: &TcpStream) {
    // Events and lines of output are small, and must not wait for each other.
    let _ = stream.set_nodelay(true);
    let _ = sockopt::set_socket_keepalive(stream, true);
    let _ = sockopt::set_tcp_keepidle(stream, KEEP_ALIVE_AFTER);
    let _ = sockopt::set_tcp_user_timeout(stream, UNRESPONSIVE_MILLIS);
}

async fn serve(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    router: Router,
    extensions: Extensions,
) {
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(Duration::from_millis(HEADER_SPAN.0));
    http.max_buf_size(BUFFER_BYTES_MAX);
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().extend(extensions.clone());
        router.call(request)
    });
    let connection = http.serve_connection(TokioIo::new(stream), service);
    // A caller that disconnects is no fault of the server.
    let _ = Box::pin(connection.with_upgrades()).await;
}
