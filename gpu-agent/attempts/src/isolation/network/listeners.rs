//! Finds the sockets that wait for connections or datagrams in a job's namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;

use rustix::net::netlink::SOCK_DIAG;
use rustix::net::sockopt::{set_ipv6_v6only, set_socket_reuseaddr};
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with};

use super::netlink::{DUMP, IPV4, IPV6, NetlinkSocket, Payload, TCP, UDP};
use super::rule::{Rule, rule};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// Sets of the kernel's TCP states, as bits. An unconnected UDP socket counts as closed.
const TCP_CLOSE: u32 = 1 << 7;
const TCP_LISTEN: u32 = 1 << 10;
/// `FIN_WAIT1`, `LAST_ACK` and `CLOSING`.
const TCP_UNACKNOWLEDGED_END: u32 = (1 << 4) | (1 << 9) | (1 << 11);
/// The size of `struct inet_diag_sockid`.
const SOCKET_ID_BYTES: usize = 48;
/// The position of `idiag_inode` in `struct inet_diag_msg`.
const INODE_OFFSET: usize = 68;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct JobListener {
    pub(super) protocol: u8,
    pub(super) address: SocketAddr,
}

/// The kernel's lists of the sockets of one namespace.
pub(super) struct SocketTables {
    diagnostics: NetlinkSocket,
    statistics: Vec<File>,
}

impl SocketTables {
    /// For the calling thread's namespace.
    pub(super) fn open() -> io::Result<Self> {
        let mut statistics = vec![File::open("/proc/thread-self/net/sockstat")?];
        statistics.extend(File::open("/proc/thread-self/net/sockstat6"));
        Ok(Self { diagnostics: NetlinkSocket::open(Some(SOCK_DIAG))?, statistics })
    }

    /// The numbers of sockets of each kind, which are much cheaper to read than the lists.
    pub(super) fn counts(&self) -> io::Result<Vec<u32>> {
        let mut counts = Vec::new();
        let mut buffer = [0; 1_024];
        for file in &self.statistics {
            let len = file.read_at(&mut buffer, 0)?;
            let text = String::from_utf8_lossy(&buffer[..len]);
            let words: Vec<&str> = text.split_ascii_whitespace().collect();
            let pairs = words.windows(2).filter(|pair| matches!(pair[0], "inuse" | "tw"));
            counts.extend(pairs.filter_map(|pair| pair[1].parse::<u32>().ok()));
        }
        Ok(counts)
    }

    pub(super) fn listeners(&self) -> io::Result<BTreeSet<JobListener>> {
        let mut found = BTreeSet::new();
        for family in [IPV4, IPV6] {
            found.extend(self.list(family, TCP, TCP_LISTEN)?);
            found.extend(self.list(family, UDP, TCP_CLOSE)?);
        }
        Ok(found)
    }

    /// True if the other end of a closed connection has not received all data yet.
    pub(super) fn has_unsent_data(&self) -> bool {
        let lists = [IPV4, IPV6].map(|family| self.list(family, TCP, TCP_UNACKNOWLEDGED_END));
        lists.into_iter().flatten().any(|sockets| !sockets.is_empty())
    }

    fn list(&self, family: u8, protocol: u8, states: u32) -> io::Result<Vec<JobListener>> {
        let answers = self.diagnostics.request(&dump_request(family, protocol, states))?;
        let addresses = answers.iter().filter_map(|answer| local_address(answer));
        Ok(addresses.map(|address| JobListener { protocol, address }).collect())
    }
}

impl JobListener {
    /// Matches its protocol and its port.
    pub(super) fn port_rule(self) -> Rule {
        let port = self.address.port();
        rule().protocol(self.protocol).ports(&(port..=port))
    }

    /// Matches the packets that it would receive.
    pub(super) fn rule(self) -> Rule {
        if self.address.ip().is_unspecified() {
            return self.port_rule().local_destination();
        }
        self.port_rule().destination(self.address.ip().into())
    }

    /// Binds the same address on the node, without listening. Fails if another program has it.
    pub(super) fn reserve(self) -> io::Result<OwnedFd> {
        let family =
            if self.address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
        let kind = if self.protocol == TCP { SocketType::STREAM } else { SocketType::DGRAM };
        let socket = socket_with(family, kind, SocketFlags::CLOEXEC, None)?;
        if self.address.is_ipv6() {
            set_ipv6_v6only(&socket, true)?;
        }
        // Connections in `TIME_WAIT` must not prevent this binding, but it must prevent later ones.
        set_socket_reuseaddr(&socket, self.protocol == TCP)?;
        bind(&socket, &self.address)?;
        set_socket_reuseaddr(&socket, false)?;
        Ok(socket)
    }
}

/// The TCP listeners of the calling thread's namespace by inode. Unlike with `/proc/net/tcp`, the
/// kernel visits no connection for it.
pub(crate) fn tcp_listeners() -> io::Result<BTreeMap<u64, SocketAddr>> {
    let diagnostics = NetlinkSocket::open(Some(SOCK_DIAG))?;
    let mut answers = diagnostics.request(&dump_request(IPV4, TCP, TCP_LISTEN))?;
    answers.extend(diagnostics.request(&dump_request(IPV6, TCP, TCP_LISTEN))?);
    Ok(answers.iter().filter_map(|answer| inode(answer).zip(local_address(answer))).collect())
}

fn dump_request(family: u8, protocol: u8, states: u32) -> Vec<u8> {
    let states = states.to_ne_bytes();
    Payload::with_header(&[&[family, protocol, 0, 0], &states, &[0; SOCKET_ID_BYTES]])
        .into_message(SOCK_DIAG_BY_FAMILY, DUMP)
}

fn inode(answer: &[u8]) -> Option<u64> {
    Some(u32::from_ne_bytes(*answer.get(INODE_OFFSET..)?.first_chunk()?).into())
}

/// Reads the beginning of a `struct inet_diag_msg`.
fn local_address(answer: &[u8]) -> Option<SocketAddr> {
    let [family, _, _, _, high, low, _, _, address @ ..] = answer else { return None };
    let address = match *family {
        IPV4 => IpAddr::from(*address.first_chunk::<4>()?),
        _ => IpAddr::from(*address.first_chunk::<16>()?).to_canonical(),
    };
    Some(SocketAddr::new(address, u16::from_be_bytes([*high, *low])))
}
