//! Finds the TCP listeners and connections of this attempt. On the node's network, a port alone
//! does not identify its owner.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use gpu_agent_machine::process_table::{self, ExitProbe, Marks, Process};
use parking_lot::Mutex;
use specs::fault::{Fault, FaultCode};

use crate::isolation::network::listeners::tcp_listeners;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const TABLES: [&str; 2] = ["/proc/thread-self/net/tcp", "/proc/thread-self/net/tcp6"];
const STATE_LISTEN: &str = "0A";
/// One reading may miss a socket while others close, or while it passes to a child process.
const OWNER_READINGS: usize = 3;

/// A row of the kernel's table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct TcpSocket {
    local: SocketAddr,
    remote: SocketAddr,
    is_listener: bool,
    /// Zero while no process has the socket.
    inode: u64,
}

/// The process that holds each socket, by inode. Of several, it is the oldest.
type SocketHolders = BTreeMap<u64, SocketHolder>;

#[derive(Clone)]
struct SocketHolder {
    process: Process,
    /// The entry in `/proc/<pid>/fd`.
    descriptor: PathBuf,
}

/// Remembers the owners of listeners, so that only the first connection to one scans processes.
pub(super) struct PortConnector {
    /// Present if a Slurm cluster may start tasks of the attempt.
    slurm_marks: Option<Marks>,
    known: Mutex<SocketHolders>,
}

pub(super) struct JobConnection {
    pub(super) stream: TcpStream,
    /// None if the server has exited already.
    pub(super) server: Option<ExitProbe>,
}

impl PortConnector {
    pub(super) fn new(slurm_marks: Option<Marks>) -> Self {
        Self { slurm_marks, known: Mutex::default() }
    }

    /// No byte is sent before the owner of the other end is verified.
    pub(super) fn connect(&self, port: u32) -> Result<JobConnection, Fault> {
        let refused =
            Fault::new(FaultCode::NotFound, format!("the job does not listen on port {port}"));
        let sockets = listeners_on(port);
        let holders = self.holders_of(&sockets);
        let own = holders.keys().copied().collect();
        let listener = choose(&sockets, &own).ok_or_else(|| refused.clone())?;
        let server = holders.get(&listener.inode).and_then(|it| ExitProbe::open(&it.process));
        let stream = TcpStream::connect_timeout(&listener.destination(), CONNECT_TIMEOUT);
        let stream = stream.map_err(|error| {
            Fault::new(
                FaultCode::NotFound,
                format!("cannot connect to port {port} of the job: {error}"),
            )
        })?;
        let client = stream.local_addr().map_err(|_| refused.clone())?;
        let is_unchanged = choose(&listeners_on(port), &own) == Some(listener);
        if !is_unchanged && self.is_foreign(&listener, client, own) {
            return Err(refused);
        }
        Ok(JobConnection { stream, server })
    }

    /// The accepted connections whose other end is open in a process of the attempt.
    pub(super) fn own_connections(&self, mut accepted: Vec<TcpStream>) -> Vec<TcpStream> {
        let mut verified = Vec::new();
        for _ in 0..OWNER_READINGS {
            if accepted.is_empty() {
                break;
            }
            let own = self.scan();
            let mut sockets = all_sockets();
            sockets.retain(|socket| own.contains_key(&socket.inode));
            verified.extend(accepted.extract_if(.., |stream| has_other_end(stream, &sockets)));
        }
        verified
    }

    /// The port may have changed hands. A server may also have stopped listening because it takes
    /// only one connection.
    fn is_foreign(&self, listener: &TcpSocket, client: SocketAddr, mut own: BTreeSet<u64>) -> bool {
        let port = listener.local.port().into();
        let mut after = sockets_on(port);
        own.extend(self.scan().into_keys());
        let remaining = sockets_on(port);
        after.retain(|it| it.inode != 0 && !own.contains(&it.inode));
        after
            .iter()
            .any(|it| it.competes_with(listener) || (it.remote == client && remaining.contains(it)))
    }

    fn holders_of(&self, listeners: &[TcpSocket]) -> SocketHolders {
        let mut known = self.known.lock();
        let mut holders = select(&known, listeners);
        holders.retain(|inode, holder| socket_inode(&holder.descriptor) == Some(*inode));
        if listeners.is_empty() || choose(listeners, &holders.keys().copied().collect()).is_some() {
            return holders;
        }
        *known = self.scan();
        select(&known, listeners)
    }

    /// The sockets that the attempt's processes have open.
    fn scan(&self) -> SocketHolders {
        let all = process_table::processes();
        let mut alive = process_table::own_descendants(&all);
        if let Some(marks) = &self.slurm_marks {
            alive.extend(process_table::alive(&marks.matching(), &all));
        }
        alive.sort_by_key(|process| (process.started, process.pid));
        let mut holders = SocketHolders::new();
        for process in alive {
            let entries = fs::read_dir(format!("/proc/{}/fd", process.pid)).into_iter().flatten();
            for descriptor in entries.flatten().map(|entry| entry.path()) {
                let Some(inode) = socket_inode(&descriptor) else { continue };
                holders.entry(inode).or_insert(SocketHolder { process, descriptor });
            }
        }
        holders
    }
}

fn select(holders: &SocketHolders, listeners: &[TcpSocket]) -> SocketHolders {
    listeners.iter().filter_map(|it| Some((it.inode, holders.get(&it.inode)?.clone()))).collect()
}

/// A connection that was reset has no peer, so a later socket with its addresses does not count.
fn has_other_end(stream: &TcpStream, sockets: &[TcpSocket]) -> bool {
    let Ok(local) = stream.local_addr() else { return false };
    let Ok(peer) = stream.peer_addr() else { return false };
    sockets.iter().any(|socket| socket.local == peer && socket.remote == local)
}

/// An own listener whose connections no other listener can take.
fn choose(sockets: &[TcpSocket], own: &BTreeSet<u64>) -> Option<TcpSocket> {
    let foreign = sockets.iter().filter(|it| !own.contains(&it.inode));
    let mut listeners = sockets.iter().filter(|it| it.is_listener && own.contains(&it.inode));
    listeners.find(|listener| !foreign.clone().any(|it| it.competes_with(listener))).copied()
}

impl TcpSocket {
    /// The address at which this listener is reached from the node.
    fn destination(&self) -> SocketAddr {
        let ip = match self.local.ip() {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) if has_ipv6_loopback() => Ipv6Addr::LOCALHOST.into(),
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
            ip @ (IpAddr::V4(_) | IpAddr::V6(_)) => ip,
        };
        SocketAddr::new(ip, self.local.port())
    }

    fn competes_with(&self, listener: &Self) -> bool {
        self.is_listener
            && (self.local.ip().is_unspecified() || self.local == listener.destination())
    }
}

/// Servers also listen on `[::]` where IPv6 is disabled, and are then reached with IPv4.
fn has_ipv6_loopback() -> bool {
    TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok()
}

fn sockets_on(port: u32) -> Vec<TcpSocket> {
    all_sockets().into_iter().filter(|socket| u32::from(socket.local.port()) == port).collect()
}

fn all_sockets() -> Vec<TcpSocket> {
    let tables = TABLES.map(|path| fs::read_to_string(path).unwrap_or_default());
    tables.iter().flat_map(|table| table.lines()).filter_map(parse_row).collect()
}

/// Some kernels and sandboxes have no socket diagnostics.
fn listeners_on(port: u32) -> Vec<TcpSocket> {
    let Ok(mut listeners) = tcp_listeners() else {
        return sockets_on(port).into_iter().filter(|it| it.is_listener).collect();
    };
    listeners.retain(|_, local| u32::from(local.port()) == port);
    listeners
        .into_iter()
        .map(|(inode, local)| TcpSocket { local, remote: local, is_listener: true, inode })
        .collect()
}

fn socket_inode(descriptor: &Path) -> Option<u64> {
    let link = fs::read_link(descriptor).ok()?;
    link.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
}

fn parse_row(line: &str) -> Option<TcpSocket> {
    let fields: Vec<&str> = line.split_ascii_whitespace().collect();
    Some(TcpSocket {
        local: parse_address(fields.get(1)?)?,
        remote: parse_address(fields.get(2)?)?,
        is_listener: *fields.get(3)? == STATE_LISTEN,
        inode: fields.get(9)?.parse().ok()?,
    })
}

/// The kernel prints each four bytes of an address as a number in the machine's byte order.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let printed = hex::decode(ip).ok()?;
    let words = printed.as_chunks::<4>().0.iter();
    let bytes: Vec<u8> = words.flat_map(|word| u32::from_be_bytes(*word).to_ne_bytes()).collect();
    let ip = match <[u8; 4]>::try_from(bytes) {
        Ok(v4) => IpAddr::from(v4),
        Err(bytes) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_canonical(),
    };
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use std::os::fd::OwnedFd;
    use std::process::Command;

    use super::*;

    fn listener(address: &str, inode: u64) -> TcpSocket {
        let local = address.parse().unwrap();
        TcpSocket { local, remote: local, is_listener: true, inode }
    }

    #[test]
    fn listener_is_chosen_only_if_no_other_job_could_answer() {
        for (own, foreign, is_chosen) in [
            ("127.0.0.1:80", "127.0.0.2:80", true),
            ("[::1]:80", "127.0.0.1:80", true),
            ("0.0.0.0:80", "127.0.0.1:80", false),
            ("127.0.0.1:80", "127.0.0.1:80", false),
            ("0.0.0.0:80", "0.0.0.0:80", false),
        ] {
            let sockets = [listener(foreign, 2), listener(own, 1)];
            assert_eq!(choose(&sockets, &[1].into()), is_chosen.then_some(sockets[1]), "{own}");
        }
    }

    #[test]
    fn listener_is_found_in_the_kernels_table() {
        let listener = TcpListener::bind("127.0.0.3:0").unwrap();
        let address = listener.local_addr().unwrap();
        let inode = rustix::fs::fstat(&listener).unwrap().st_ino;
        for found in [sockets_on(address.port().into()), listeners_on(address.port().into())] {
            let own = choose(&found, &[inode].into());
            assert_eq!(own.map(|it| it.local), Some(address), "{found:?}");
        }
    }

    #[test]
    fn a_known_port_is_refused_after_it_has_changed_hands() {
        let listener = TcpListener::bind("127.0.0.4:0").unwrap();
        let address = listener.local_addr().unwrap();
        let mut child =
            Command::new("sleep").arg("600").stdin(OwnedFd::from(listener)).spawn().unwrap();
        let connector = PortConnector::new(None);
        let server = connector.connect(address.port().into()).unwrap().server.unwrap();
        assert!(!server.is_exiting());
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(server.is_exiting());
        let _foreign = TcpListener::bind(address).unwrap();
        assert!(connector.connect(address.port().into()).is_err());
    }
}
