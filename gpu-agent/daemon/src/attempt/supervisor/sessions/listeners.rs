//! Connects to a TCP listener of this attempt. On the node's network, a port alone does not
//! identify its owner.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use specs::fault::{Fault, FaultCode};

use crate::attempt::process_table;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const TABLES: [&str; 2] = ["/proc/thread-self/net/tcp", "/proc/thread-self/net/tcp6"];
const STATE_LISTEN: &str = "0A";

/// A row of the kernel's table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct TcpSocket {
    local: SocketAddr,
    remote: SocketAddr,
    is_listener: bool,
    /// Zero while no process has the socket.
    inode: u64,
}

/// No byte is sent before the owner of the other end is verified.
pub(super) fn connect(port: u32) -> Result<TcpStream, Fault> {
    let refused =
        Fault::new(FaultCode::NotFound, format!("the job does not listen on port {port}"));
    let sockets = sockets_on(port);
    let mut own = own_inodes();
    let listener = choose(&sockets, &own).ok_or_else(|| refused.clone())?;
    let stream = TcpStream::connect_timeout(&listener.destination(), CONNECT_TIMEOUT);
    let stream = stream.map_err(|error| {
        Fault::new(
            FaultCode::NotFound,
            format!("cannot connect to port {port} of the job: {error}"),
        )
    })?;
    // The port may have changed hands meanwhile. A server may also have stopped listening because
    // it takes only one connection.
    let client = stream.local_addr().map_err(|_| refused.clone())?;
    let mut after = sockets_on(port);
    if choose(&after, &own) == Some(listener) {
        return Ok(stream);
    }
    own.extend(own_inodes());
    let remaining = sockets_on(port);
    after.retain(|it| it.inode != 0 && !own.contains(&it.inode));
    let is_foreign = after
        .iter()
        .any(|it| it.competes_with(&listener) || (it.remote == client && remaining.contains(it)));
    if is_foreign { Err(refused) } else { Ok(stream) }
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
    let tables = TABLES.map(|path| fs::read_to_string(path).unwrap_or_default());
    let sockets = tables.iter().flat_map(|table| table.lines()).filter_map(parse_row);
    sockets.filter(|socket| u32::from(socket.local.port()) == port).collect()
}

/// The sockets that the attempt's processes have open.
fn own_inodes() -> BTreeSet<u64> {
    let alive = process_table::own_descendants(&process_table::processes());
    let folders = alive.iter().filter_map(|it| fs::read_dir(format!("/proc/{}/fd", it.pid)).ok());
    let links = folders.flatten().filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
    links
        .filter_map(|it| it.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok())
        .collect()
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
        let found = sockets_on(address.port().into());
        assert!(found.iter().any(|it| it.is_listener && it.local == address), "{found:?}");
    }
}
