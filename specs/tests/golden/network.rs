//! Messages about the networks of jobs.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use specs::id::LeaseId;
use specs::isolation::destination::{AddressRange, Destination};
use specs::isolation::network::{
    AccountNetwork, AssignedPorts, DestinationList, LeaseNetwork, NetworkAccess, NetworkChange,
    NetworkOrders, NetworkPolicy, NodeNetwork,
};

use super::{Sample, sample};

const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 7));

pub(crate) fn all() -> Vec<Sample> {
    vec![
        sample(&subnet()),
        sample(&policy()),
        sample(&NetworkChange::from(policy())),
        sample(&DestinationList { entries: list("proxy:3128") }),
        sample(&node()),
        sample(&lease()),
        sample(&orders()),
        sample(&account()),
        sample(&account().access),
        sample(&account().access.jobs[0]),
    ]
}

pub(crate) fn policy() -> NetworkPolicy {
    NetworkPolicy {
        is_separate: true,
        site_networks: list("198.51.100.0/24"),
        jobs_may_reach: list("[fd00::/64]:9000-9001"),
        guests_may_reach: list("proxy:3128"),
    }
}

pub(crate) fn node() -> NodeNetwork {
    NodeNetwork {
        obstacle: "no nftables".to_owned(),
        advertised: vec![Ipv6Addr::LOCALHOST.into()],
        addresses: vec![ADDRESS],
        public_subnets: vec![subnet()],
        can_filter: true,
    }
}

pub(crate) fn lease() -> LeaseNetwork {
    LeaseNetwork { gang_addresses: vec![subnet()] }
}

pub(crate) fn orders() -> NetworkOrders {
    NetworkOrders { accounts: vec![account()] }
}

fn account() -> AccountNetwork {
    let lease = LeaseId(7);
    let access = NetworkAccess {
        closed: list("c1"),
        closed_subnets: vec![subnet()],
        allowed: list("c1:7100"),
        jobs: vec![AssignedPorts { lease, addresses: vec![ADDRESS], first: 20_119, count: 16 }],
    };
    AccountNetwork { leases: vec![lease], access }
}

fn subnet() -> AddressRange {
    AddressRange::of_prefix(ADDRESS, 24)
}

fn list(entry: &str) -> Vec<Destination> {
    vec![entry.parse().unwrap()]
}
