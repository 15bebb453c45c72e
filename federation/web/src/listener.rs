//! Accepts connections, with or without TLS, and speaks HTTP/1.1 on them.

pub(crate) mod tls;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::{Extension, Router};
use fabric_quic::env::Env;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use specs::unit::Millis;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

use tls::Tls;

/// Further connections wait until one ends.
const CONNECTIONS_MAX: usize = 4_096;
/// The time for a handshake, and for the headers of a request. It also ends an idle connection.
const HEADER_SPAN: Millis = Millis(30_000);
/// The pause after the system could not accept a connection.
const ACCEPT_PAUSE: Millis = Millis(100);

/// The address from which a connection came.
#[derive(Clone, Copy)]
pub(crate) struct RemoteAddress(pub(crate) IpAddr);

pub(crate) async fn accept(env: &Env, listener: &TcpListener, tls: Option<&Tls>, router: Router) {
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    while let Ok(slot) = slots.clone().acquire_owned().await {
        let Ok((stream, address)) = listener.accept().await else {
            env.sleep(ACCEPT_PAUSE).await;
            continue;
        };
        // Events and lines of output are small, and must not wait for each other.
        let _ = stream.set_nodelay(true);
        let router = router.clone().layer(Extension(RemoteAddress(address.ip().to_canonical())));
        let acceptor = tls.map(Tls::acceptor);
        let timer = env.clone();
        env.spawn(async move {
            let _slot = slot;
            let Some(acceptor) = acceptor else { return serve(stream, router).await };
            if let Ok(Ok(stream)) =
                timer.timeout(HEADER_SPAN, Box::pin(acceptor.accept(stream))).await
            {
                serve(stream, router).await;
            }
        });
    }
}

async fn serve(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static, router: Router) {
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(Duration::from_millis(HEADER_SPAN.0));
    let connection = http.serve_connection(TokioIo::new(stream), TowerToHyperService::new(router));
    // A caller that disconnects is no fault of the server.
    let _ = Box::pin(connection.with_upgrades()).await;
}
