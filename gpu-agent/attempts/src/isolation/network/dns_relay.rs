//! Serves the node's loopback resolvers at the same addresses in a job's namespace. NAT would not
//! do: systemd-resolved and dnsmasq answer only on the loopback interface.

#![expect(clippy::disallowed_methods, reason = "the sockets belong to given namespaces")]

use std::fs;
use std::io::{self, PipeReader, PipeWriter};
use std::net::{IpAddr, Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, poll};

use super::routing::NetworkNamespace;

pub(super) const DNS_PORT: u16 = 53;
const TIMEOUT: Duration = Duration::from_secs(5);
/// Further queries are dropped, and their clients repeat them.
const OPEN_QUERIES_MAX: usize = 256;
const MESSAGE_BYTES_MAX: usize = 4_096;

/// Dropping it ends the thread.
pub(super) struct DnsRelay {
    pub(super) server: IpAddr,
    _stop: PipeWriter,
}

struct RelaySockets {
    server: SocketAddr,
    udp: UdpSocket,
    tcp: TcpListener,
}

/// The resolvers that the C library uses.
pub(super) fn name_servers() -> Vec<IpAddr> {
    let bytes = fs::read("/etc/resolv.conf").unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let values =
        text.lines().filter_map(|it| it.strip_prefix("nameserver")?.split_whitespace().next());
    let servers: Vec<IpAddr> =
        values.filter_map(|it| it.split(['%', '#', ';']).next()?.parse().ok()).collect();
    if servers.is_empty() { vec![Ipv4Addr::LOCALHOST.into()] } else { servers }
}

/// Sends one query to a loopback resolver of the calling thread's namespace.
pub(super) fn exchange(server: IpAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let source = if server.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { server };
    let socket = UdpSocket::bind((source, 0))?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.connect((server, DNS_PORT))?;
    socket.send(query)?;
    let mut answer = vec![0; MESSAGE_BYTES_MAX];
    let len = socket.recv(&mut answer)?;
    answer.truncate(len);
    Ok(answer)
}

impl DnsRelay {
    pub(super) fn start_all(namespace: &NetworkNamespace) -> io::Result<Vec<Self>> {
        let mut relays = Vec::new();
        for server in name_servers().into_iter().filter(IpAddr::is_loopback) {
            // A server may be listed twice, or IPv6 may be disabled.
            let Ok(sockets) = namespace.run(|| RelaySockets::bind(server))? else { continue };
            let (stopped, stop) = io::pipe()?;
            thread::Builder::new().name("dns".into()).spawn(move || sockets.run(&stopped))?;
            relays.push(Self { server, _stop: stop });
        }
        Ok(relays)
    }
}

impl RelaySockets {
    fn bind(server: IpAddr) -> io::Result<Arc<Self>> {
        let server = SocketAddr::new(server, DNS_PORT);
        let udp = UdpSocket::bind(server)?;
        let tcp = TcpListener::bind(server)?;
        udp.set_nonblocking(true)?;
        tcp.set_nonblocking(true)?;
        Ok(Arc::new(Self { server, udp, tcp }))
    }

    fn run(self: Arc<Self>, stopped: &PipeReader) {
        let mut buffer = [0; MESSAGE_BYTES_MAX];
        loop {
            let mut events = [
                PollFd::new(stopped, PollFlags::IN),
                PollFd::new(&self.udp, PollFlags::IN),
                PollFd::new(&self.tcp, PollFlags::IN),
            ];
            if poll(&mut events, None).is_ok() && !events[0].revents().is_empty() {
                return;
            }
            if let Ok((len, client)) = self.udp.recv_from(&mut buffer) {
                let query = buffer[..len].to_vec();
                self.spawn(move |sockets| sockets.relay_datagram(query, client));
            }
            if let Ok((client, _)) = self.tcp.accept() {
                self.spawn(move |sockets| sockets.relay_stream(&client));
            }
        }
    }

    fn spawn(self: &Arc<Self>, work: impl FnOnce(&Self) -> io::Result<()> + Send + 'static) {
        if Arc::strong_count(self) <= OPEN_QUERIES_MAX {
            let sockets = self.clone();
            // The client repeats its query.
            let _ = thread::Builder::new().name("dns-query".into()).spawn(move || work(&sockets));
        }
    }

    fn relay_datagram(&self, query: Vec<u8>, client: SocketAddr) -> io::Result<()> {
        let answer = exchange(self.server.ip(), &query).unwrap_or_else(|_| server_failure(query));
        self.udp.send_to(&answer, client).map(drop)
    }

    fn relay_stream(&self, client: &TcpStream) -> io::Result<()> {
        let server = TcpStream::connect_timeout(&self.server, TIMEOUT)?;
        thread::scope(|scope| {
            let thread = thread::Builder::new().name("dns-query".into());
            thread.spawn_scoped(scope, || copy(client, &server))?;
            copy(&server, client)
        })
    }
}

/// The answer `SERVFAIL`, after which a client tries its next resolver at once.
fn server_failure(mut query: Vec<u8>) -> Vec<u8> {
    if let [_, _, flags, code, ..] = &mut query[..] {
        *flags |= 0x80;
        *code = 2;
    }
    query
}

fn copy(mut from: &TcpStream, mut to: &TcpStream) -> io::Result<()> {
    from.set_read_timeout(Some(TIMEOUT))?;
    to.set_write_timeout(Some(TIMEOUT))?;
    io::copy(&mut from, &mut to)?;
    to.shutdown(Shutdown::Write)
}
