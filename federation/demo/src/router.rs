//! The router of a demo site, with which the demo cuts the link between sites without root.
//!
//! Each site has two loopback addresses. Its servers listen on the private one and advertise the
//! public one. The router forwards UDP datagrams between the two, like a NAT gateway. While a flag
//! file exists, it drops the traffic of other sites. The site's own servers, nodes and users still
//! get through.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use fabric_quic::env::Env;
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use futures::future::try_join_all;
use futures::stream::{FuturesOrdered, FuturesUnordered};
use futures::{FutureExt, StreamExt};
use specs::unit::Millis;
use tokio::net::UdpSocket;

/// The flag file in the demo's directory.
pub(super) const LINK_DOWN_FILE: &str = "link-down";
/// A flow without a response for this long is closed.
const FLOW_IDLE_TIMEOUT: Millis = Millis(60_000);
const DATAGRAM_BYTES_MAX: usize = 65_536;

/// The third byte of a site's loopback addresses.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Subnet(pub(super) u8);

impl Subnet {
    pub(super) fn private(self) -> Ipv4Addr {
        Ipv4Addr::new(127, 0, self.0, 2)
    }

    pub(super) fn public(self) -> Ipv4Addr {
        Ipv4Addr::new(127, 0, self.0, 1)
    }
}

#[derive(Debug, Args)]
pub struct RouterArgs {
    /// The third byte of the site's addresses
    #[arg(long)]
    subnet: u8,
    /// Traffic of other sites is dropped while this file exists
    #[arg(long)]
    link_down_file: PathBuf,
    /// The milliseconds by which datagrams from other sites are delayed
    #[arg(long, default_value_t = 0)]
    delay_ms: u64,
    /// The ports of the site's servers
    ports: Vec<u16>,
}

/// The forwarding of one port.
struct Route<'a> {
    env: &'a Env,
    public: UdpSocket,
    server: SocketAddr,
    link_down_file: &'a Path,
    delay: Millis,
}

struct DelayedDatagram {
    flow: Arc<UdpSocket>,
    bytes: Vec<u8>,
}

pub async fn run(app: &App, args: RouterArgs) -> Outcome<()> {
    let routes = args.ports.iter().map(|port| serve(app.env(), &args, *port));
    let outcome = try_join_all(routes).await;
    outcome.map(drop).map_err(|error| Failure::internal(format!("cannot forward: {error}")))
}

async fn serve(env: &Env, args: &RouterArgs, port: u16) -> io::Result<()> {
    let subnet = Subnet(args.subnet);
    let route = Route {
        env,
        public: bind((subnet.public(), port).into()).await?,
        server: (subnet.private(), port).into(),
        link_down_file: &args.link_down_file,
        delay: Millis(args.delay_ms),
    };
    route.forward_requests().await
}

impl Route<'_> {
    /// Sends each client's datagrams to the server, from a socket of its own.
    async fn forward_requests(&self) -> io::Result<()> {
        let mut flows: BTreeMap<SocketAddr, Arc<UdpSocket>> = BTreeMap::new();
        let mut responders = FuturesUnordered::new();
        let mut delayed = FuturesOrdered::new();
        let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
        loop {
            let (length, client) = tokio::select! {
                received = self.public.recv_from(&mut buffer) => received?,
                Some(DelayedDatagram { flow, bytes }) = delayed.next() => {
                    let _ = flow.send_to(&bytes, self.server).await;
                    continue;
                }
                Some(idle) = responders.next() => {
                    flows.remove(&idle);
                    continue;
                }
            };
            if self.is_blocked(client) {
                continue;
            }
            let flow = match flows.get(&client) {
                Some(flow) => flow,
                None => {
                    let flow = Arc::new(bind((Ipv4Addr::LOCALHOST, 0).into()).await?);
                    responders.push(self.forward_responses(Arc::clone(&flow), client));
                    &*flows.entry(client).or_insert(flow)
                }
            };
            if self.delay > Millis::ZERO && self.is_other_site(client) {
                let datagram =
                    DelayedDatagram { flow: flow.clone(), bytes: buffer[..length].to_vec() };
                delayed.push_back(self.env.sleep(self.delay).map(|()| datagram));
                continue;
            }
            // QUIC retransmits what is lost.
            let _ = flow.send_to(&buffer[..length], self.server).await;
        }
    }

    /// Returns `client` when its flow is idle.
    async fn forward_responses(&self, flow: Arc<UdpSocket>, client: SocketAddr) -> SocketAddr {
        let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
        while let Ok(Ok(length)) = self.env.timeout(FLOW_IDLE_TIMEOUT, flow.recv(&mut buffer)).await
        {
            if !self.is_blocked(client) {
                let _ = self.public.send_to(&buffer[..length], client).await;
            }
        }
        client
    }

    fn is_blocked(&self, client: SocketAddr) -> bool {
        self.is_other_site(client) && self.link_down_file.exists()
    }

    /// Users send from 127.0.0.1, and the processes of a site from its private address.
    fn is_other_site(&self, client: SocketAddr) -> bool {
        let local = [self.server.ip(), IpAddr::from(Ipv4Addr::LOCALHOST)];
        !local.contains(&client.ip())
    }
}

#[expect(clippy::disallowed_methods, reason = "the router never runs in the simulator")]
async fn bind(address: SocketAddr) -> io::Result<UdpSocket> {
    UdpSocket::bind(address).await
}
