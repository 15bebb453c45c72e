//! A network that falls silent.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use fabric_quic::endpoint::{BindError, Endpoint, EndpointConfig};
use fabric_quic::env::{BoxFuture, Env, Sockets};
use fabric_quic::service::NoService;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use specs::unit::Millis;
use specs::wire::method::Method;

use crate::support::{ANY_PORT, Site, controller, expect_controller, user};

/// Sockets whose packets can be made to vanish.
#[derive(Debug)]
struct Cable {
    real: Arc<dyn Sockets>,
    cut: Arc<AtomicBool>,
}

#[derive(Debug)]
struct CableSocket {
    real: Arc<dyn AsyncUdpSocket>,
    cut: Arc<AtomicBool>,
}

impl Sockets for Cable {
    fn bind(&self, address: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        Ok(Arc::new(CableSocket { real: self.real.bind(address)?, cut: self.cut.clone() }))
    }

    fn resolve<'a>(&'a self, host: &'a str) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
        self.real.resolve(host)
    }
}

impl AsyncUdpSocket for CableSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        self.real.clone().create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        if self.cut.load(Ordering::SeqCst) { Ok(()) } else { self.real.try_send(transmit) }
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.real.poll_recv(cx, bufs, meta)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.real.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.real.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.real.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.real.may_fragment()
    }
}

pub(crate) fn env_with_cable() -> (Env, Arc<AtomicBool>) {
    let mut env = Env::system();
    let cut = Arc::new(AtomicBool::new(false));
    env.sockets = Arc::new(Cable { real: env.sockets.clone(), cut: cut.clone() });
    (env, cut)
}

#[tokio::test]
async fn restarted_process_resets_its_old_connections() {
    let (env, cut) = env_with_cable();
    let berlin = Site::with_env(env, "berlin");
    let credentials = berlin.credentials(&controller("berlin", 1));
    let server = berlin.bind(Some(credentials.clone()), Arc::new(NoService));
    let listen = server.local_address();
    let unharmed = Env::system();
    let bind = |listen, credentials| {
        let config =
            EndpointConfig { listen, credentials: Some(credentials), trust: berlin.trust.clone() };
        Endpoint::bind(&unharmed, config, Arc::new(NoService))
    };
    let client = bind(ANY_PORT, berlin.credentials(&user("berlin", "admin"))).unwrap();
    let connection = client.connect(listen, expect_controller("berlin")).await.unwrap();

    // As if it were killed: nothing that it says at its end arrives.
    cut.store(true, Ordering::SeqCst);
    drop(server);
    let _next = loop {
        match bind(listen, credentials.clone()) {
            Ok(next) => break next,
            Err(BindError::InUse { .. }) => unharmed.sleep(Millis(5)).await,
            Err(error) => panic!("{error}"),
        }
    };
    assert_eq!(connection.close_reason(), None);
    let error = connection.call(Method::JobSubmit, "", None).await.unwrap_err();
    assert!(error.to_string().contains("reset the connection"), "{error}");
}
