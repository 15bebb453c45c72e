//! A network that falls silent.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use fabric_quic::endpoint::{BindError, Endpoint, EndpointConfig};
use fabric_quic::env::{BoxFuture, Env, Sockets};
use fabric_quic::identity::Identity;
use fabric_quic::pki::Credentials;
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

/// A controller of `berlin` that can end without a last packet.
pub(crate) struct KillableController {
    site: Site,
    credentials: Credentials,
    cut: Arc<AtomicBool>,
    pub(crate) endpoint: Endpoint,
}

impl KillableController {
    pub(crate) fn start() -> Self {
        let (env, cut) = env_with_cable();
        let site = Site::with_env(env, "berlin");
        let credentials = site.credentials(&controller("berlin", 1));
        let endpoint = site.bind(Some(credentials.clone()), Arc::new(NoService));
        Self { site, credentials, cut, endpoint }
    }

    /// Another process of the site, which the kill does not affect.
    pub(crate) fn bind_other(&self, identity: &Identity) -> Endpoint {
        bind_without_cable(&self.site, ANY_PORT, self.site.credentials(identity)).unwrap()
    }

    pub(crate) async fn kill_and_restart(self) -> Endpoint {
        let listen = self.endpoint.local_address();
        self.cut.store(true, Ordering::SeqCst);
        drop(self.endpoint);
        loop {
            match bind_without_cable(&self.site, listen, self.credentials.clone()) {
                Ok(next) => return next,
                Err(BindError::InUse { .. }) => self.site.env.sleep(Millis(5)).await,
                Err(error) => panic!("{error}"),
            }
        }
    }
}

fn bind_without_cable(
    site: &Site,
    listen: SocketAddr,
    credentials: Credentials,
) -> Result<Endpoint, BindError> {
    let credentials = Some(credentials);
    let config = EndpointConfig { listen, credentials, trust: site.trust.clone() };
    Endpoint::bind(&Env::system(), config, Arc::new(NoService))
}

#[tokio::test]
async fn restarted_process_resets_its_old_connections() {
    let listener = KillableController::start();
    let client = listener.bind_other(&user("berlin", "admin"));
    let address = listener.endpoint.local_address();
    let connection = client.connect(address, expect_controller("berlin")).await.unwrap();

    let _next = listener.kill_and_restart().await;
    assert_eq!(connection.close_reason(), None);
    let error = connection.call(Method::JobSubmit, "", None).await.unwrap_err();
    assert!(error.to_string().contains("reset the connection"), "{error}");
}
