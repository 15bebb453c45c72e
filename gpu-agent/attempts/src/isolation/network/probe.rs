//! Tests with real connections whether the node can separate networks. No packet leaves the machine:
//! a second namespace stands in for the outside.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use specs::unit::Instant;

use super::access::{AccessList, FilterTarget, JobPorts};
use super::addresses::{describe, private_ranges, routable};
use super::dns_relay::{exchange, name_servers};
use super::forwarding::can_forward_ipv6;
use super::host::{HostFilter, abstract_socket_scope};
use super::link::{GATEWAY, PROBE_LINKS, VethLink, transit_address};
use super::netlink::IPV4;
use super::private::PrivateNetwork;
use super::routing::Routing;

/// It allows one repeated SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);
/// A query for the address of `localhost`, which a resolver answers itself.
const DNS_QUERY: &[u8] = b"sw\x01\0\0\x01\0\0\0\0\0\0\x09localhost\0\0\x01\0\x01";
pub const KERNEL_ADVICE: &str = "use Linux 5.15 or later with nftables and cgroup v2; in a \
    container, add CAP_NET_ADMIN and a writable /proc/sys/net";
pub(super) const FORWARD_PROBLEM: &str = "a firewall drops forwarded packets";
const FORWARD_ADVICE: &str = "allow forwarding for the interfaces `spw+`; beside Docker, add \
    the three rules `iptables -I DOCKER-USER …` from the manual's page \"Isolation\"";

pub struct NetworkProblem {
    pub detail: String,
    pub advice: &'static str,
}

/// A job's network that has reached the outside.
pub struct NetworkProbe {
    network: PrivateNetwork,
    addresses: Vec<IpAddr>,
}

impl NetworkProblem {
    fn new(detail: &str, advice: &'static str) -> Self {
        Self { detail: detail.to_owned(), advice }
    }
}

impl From<io::Error> for NetworkProblem {
    fn from(error: io::Error) -> Self {
        Self::new(&error.to_string(), KERNEL_ADVICE)
    }
}

impl NetworkProbe {
    /// # Errors
    /// Why the node cannot separate networks.
    pub fn run() -> Result<Self, NetworkProblem> {
        let addresses = routable(&describe("", &[]).addresses);
        let seed = std::process::id().into();
        let mut network = PrivateNetwork::create(&addresses, None, seed)?;
        // These two calls show that the kernel has all modules. No socket has the cgroup.
        network.follow_listeners(Instant(0), &(0..=0))?;
        let filter = HostFilter {
            cgroup: 0,
            users: &[],
            gang_addresses: &[],
            remote_shell_port: None,
            mark: !1,
        };
        network.link.namespace.run(|| filter.create("spillway-probe"))??;

        let outside = VethLink::create(&PROBE_LINKS, &[], seed)?;
        if !addresses.iter().any(IpAddr::is_ipv4) {
            // NAT needs an address of the node.
            Routing::open()?.add_address(&outside.name, transit_address(IPV4, GATEWAY + 1))?;
        }
        let listed = outside.namespace.run(|| TcpListener::bind((outside.transit[0], 0)))??;
        let unlisted = outside.namespace.run(|| TcpListener::bind((outside.transit[0], 0)))??;
        let mut probe = Self { network, addresses };
        probe.allow(listed.local_addr()?)?;
        if !probe.reaches(listed.local_addr()?)? {
            return Err(NetworkProblem::new(FORWARD_PROBLEM, FORWARD_ADVICE));
        }
        if probe.reaches(unlisted.local_addr()?)? {
            return Err(NetworkProblem::new("a job has reached a closed address", KERNEL_ADVICE));
        }
        Ok(probe)
    }

    /// Returns a summary.
    ///
    /// # Errors
    /// What jobs in separate networks would lack.
    pub fn check_services(mut self) -> Result<String, NetworkProblem> {
        let mut summary = "a job's network reaches the outside and no closed address".to_owned();
        let service = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        self.allow(service.local_addr()?)?;
        if !self.reaches(service.local_addr()?)? {
            let detail = "a firewall keeps jobs from the allowed services of this node";
            return Err(NetworkProblem::new(detail, "accept input from the interfaces `spw+`"));
        }
        let loopback = name_servers().into_iter().filter(IpAddr::is_loopback);
        for server in loopback.filter(|server| exchange(*server, DNS_QUERY).is_ok()) {
            self.network.link.namespace.run(|| exchange(server, DNS_QUERY))??;
            summary += &format!("; the resolver {server} answers it");
        }
        if self.addresses.iter().any(IpAddr::is_ipv6) && !can_forward_ipv6() {
            let advice = "set net.ipv6.conf.all.forwarding=1, and accept_ra=2 on interfaces that \
                          need router advertisements";
            return Err(NetworkProblem::new(
                "jobs on one node reach no other machine by IPv6",
                advice,
            ));
        }
        if abstract_socket_scope().is_none() {
            let detail = "gangs can reach the abstract Unix sockets of the node's services";
            return Err(NetworkProblem::new(detail, "use Linux 6.12 or later, with Landlock"));
        }
        Ok(summary)
    }

    fn allow(&mut self, address: SocketAddr) -> io::Result<()> {
        let allowed = vec![FilterTarget::port(address.ip(), address.port())];
        let closed =
            private_ranges().map(|addresses| FilterTarget { addresses, ports: None }).into();
        self.network.set_access(&AccessList { allowed, closed }, &JobPorts::default())
    }

    fn reaches(&self, address: SocketAddr) -> io::Result<bool> {
        let namespace = &self.network.link.namespace;
        namespace.run(|| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_ok())
    }
}
