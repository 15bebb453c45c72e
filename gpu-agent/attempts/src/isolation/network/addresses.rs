//! The node's addresses, and those that are closed to jobs at every site.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use nix::ifaddrs::getifaddrs;
use nix::sys::socket::SockaddrStorage;
use specs::isolation::destination::{AddressRange, octets};
use specs::isolation::network::{NODE_ADDRESSES_MAX, NodeNetwork};

pub(super) const JOB_LINK_PREFIX: &str = "spw";
pub(super) const PROBE_LINK_PREFIX: &str = "spillway";
/// Azure serves a machine's protected settings at this public address.
const AZURE_WIRE_SERVER: Ipv4Addr = Ipv4Addr::new(168, 63, 129, 16);

/// An address that other machines can use.
pub(super) struct InterfaceAddress {
    pub(super) interface: String,
    pub(super) address: IpAddr,
    prefix: u32,
}

/// The private, shared, link-local and multicast addresses of RFC 6890 and RFC 4291, and the
/// metadata services outside them.
pub(super) fn private_ranges() -> [AddressRange; 10] {
    [
        ipv4_network(0, 0, 8),
        ipv4_network(10, 0, 8),
        ipv4_network(100, 64, 10),
        ipv4_loopback(),
        IpAddr::from(AZURE_WIRE_SERVER).into(),
        ipv4_network(169, 254, 16),
        ipv4_network(172, 16, 12),
        ipv4_network(192, 168, 16),
        ipv4_network(224, 0, 3),
        AddressRange::of_prefix(Ipv6Addr::new(0xfc00, 0, 0, 0, 0, 0, 0, 0).into(), 6),
    ]
}

pub(super) fn ipv4_loopback() -> AddressRange {
    ipv4_network(127, 0, 8)
}

/// `resolved` is what the node's advertised address stands for.
pub(super) fn describe(advertised: &str, resolved: &[IpAddr]) -> NodeNetwork {
    let found = interface_addresses();
    // An advertised address may be on no interface, as behind the NAT of a cloud.
    let external = resolved.iter().copied().filter(|address| is_routable(*address));
    let addresses = distinct(external.clone().chain(found.iter().map(|it| it.address)));
    let subnets = found.iter().map(|it| AddressRange::of_prefix(it.address, it.prefix));
    let translated = external.clone().filter(|it| found.iter().all(|own| own.address != *it));
    let subnets = subnets.chain(translated.map(AddressRange::from));
    // Debian and Ubuntu map a machine's own name to 127.0.1.1, but other machines do not.
    let is_unknown = advertised.parse::<IpAddr>().is_err() && external.count() == 0;
    let assumed = addresses.iter().filter(|address| is_unknown && is_routable(**address));
    NodeNetwork {
        obstacle: String::new(),
        can_filter: false,
        advertised: distinct(resolved.iter().chain(assumed).copied()),
        public_subnets: distinct(subnets.filter(|subnet| !is_private(subnet.first))),
        addresses,
    }
}

pub(super) fn interface_addresses() -> Vec<InterfaceAddress> {
    let found = getifaddrs().into_iter().flatten().filter_map(|entry| {
        let address =
            ip_of(&entry.address?).filter(|it| is_for_gangs(&entry.interface_name, *it))?;
        let prefix = octets(ip_of(&entry.netmask?)?).iter().map(|byte| byte.count_ones()).sum();
        // An address may have a label, such as `eth0:1`.
        let interface = entry.interface_name.split(':').next()?.to_owned();
        Some(InterfaceAddress { interface, address, prefix })
    });
    found.collect()
}

fn ip_of(address: &SockaddrStorage) -> Option<IpAddr> {
    let ipv4 = address.as_sockaddr_in().map(|it| it.ip().into());
    ipv4.or_else(|| Some(address.as_sockaddr_in6()?.ip().into()))
}

pub(super) fn routable(addresses: &[IpAddr]) -> Vec<IpAddr> {
    addresses.iter().copied().filter(|address| is_routable(*address)).collect()
}

/// NCCL uses link-local addresses on InfiniBand and on direct cables. Other interfaces have such an
/// IPv6 address too, and come and go with containers.
fn is_for_gangs(interface: &str, address: IpAddr) -> bool {
    let is_direct = address.is_ipv4() && !address.is_loopback() && !is_own_link(interface);
    is_routable(address) || is_direct || interface.starts_with("ib")
}

pub(super) fn is_own_link(interface: &str) -> bool {
    [JOB_LINK_PREFIX, PROBE_LINK_PREFIX].iter().any(|prefix| interface.starts_with(prefix))
}

fn is_routable(address: IpAddr) -> bool {
    let is_link_local = match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    !is_link_local && !address.is_loopback()
}

fn is_private(address: IpAddr) -> bool {
    private_ranges().iter().any(|range| range.contains(address))
}

fn ipv4_network(first: u8, second: u8, prefix: u32) -> AddressRange {
    AddressRange::of_prefix(Ipv4Addr::new(first, second, 0, 0).into(), prefix)
}

/// Keeps the order, because the first address of a family is the job's main address.
fn distinct<T: PartialEq>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut kept = Vec::new();
    for item in items {
        if kept.len() < NODE_ADDRESSES_MAX && !kept.contains(&item) {
            kept.push(item);
        }
    }
    kept
}
