//! The node's addresses and network interfaces. The functions may block on the name service.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener, ToSocketAddrs, UdpSocket};

use nix::ifaddrs::getifaddrs;

/// Any port: only its address is looked up, and nothing is sent.
const PORT: u16 = 9;

/// The name of this machine.
#[must_use]
pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// The addresses of a host name, as a job gets them.
pub fn resolve(host: &str) -> io::Result<Vec<IpAddr>> {
    let found = (host.trim_matches(['[', ']']), PORT).to_socket_addrs()?;
    Ok(found.map(|address| address.ip()).collect())
}

/// Listens on the node's address if that is an IP address of this machine, and otherwise on all
/// addresses: a host name may resolve to another address here than on the other nodes.
pub fn listen(address: &str, port: u16) -> io::Result<TcpListener> {
    let any = IpAddr::from(Ipv6Addr::UNSPECIFIED);
    let listener = TcpListener::bind((address.parse().unwrap_or(any), port))
        .or_else(|_| TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)))?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// The interface of this machine that has the address.
pub fn interface_with(address: IpAddr) -> Option<String> {
    let found = getifaddrs().ok()?.find(|interface| {
        let Some(own) = interface.address else { return false };
        own.as_sockaddr_in().is_some_and(|own| own.ip() == address)
            || own.as_sockaddr_in6().is_some_and(|own| own.ip() == address)
    });
    Some(found?.interface_name)
}

/// The interface on which a gang reaches the node with this rank: the one with the node's address,
/// or else the one with the route to another node. None if all are on the loopback interface.
pub fn gang_interface(hosts: &[String], rank: usize) -> Option<String> {
    let other = hosts.get(usize::from(rank == 0))?;
    if let Some(interface) = external(hosts.get(rank)?).find_map(interface_with) {
        return Some(interface);
    }
    external(other).filter_map(source_address).find_map(interface_with)
}

/// Debian and Ubuntu map a machine's own name to 127.0.1.1.
fn external(host: &str) -> impl Iterator<Item = IpAddr> {
    resolve(host).unwrap_or_default().into_iter().filter(|address| !address.is_loopback())
}

/// The address from which this machine sends to `target`.
#[expect(clippy::disallowed_methods, reason = "the socket only queries the routing table")]
fn source_address(target: IpAddr) -> Option<IpAddr> {
    let any: IpAddr = match target {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((target, PORT)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gang_uses_the_interface_of_its_address_or_of_its_route() {
        let loopback = ["127.0.1.1".to_owned(), "127.0.0.1".to_owned()];
        assert_eq!(gang_interface(&loopback, 0), None);
        let mut addresses =
            getifaddrs().unwrap().filter_map(|it| Some(it.address?.as_sockaddr_in()?.ip()));
        let Some(own) = addresses.find(|address| !address.is_loopback()) else {
            return federation_harness::skip("needs a network interface with an IPv4 address");
        };
        let expected = interface_with(own.into());
        assert!(expected.is_some());
        let hosts = ["127.0.1.1".to_owned(), own.to_string()];
        assert_eq!(gang_interface(&hosts, 1), expected, "by its address");
        assert_eq!(gang_interface(&hosts, 0), expected, "by the route to the second node");
        assert_eq!(gang_interface(&hosts[1..], 0), None, "one node is no gang");
    }
}
