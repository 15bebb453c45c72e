//! Turns the site's orders into the addresses and ports that an attempt may or may not reach.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;

use gpu_agent_machine::network::resolve;
use specs::isolation::destination::{AddressRange, Destination, Hosts};
use specs::isolation::network::{AssignedPorts, NetworkAccess, NodeNetwork};
use specs::unit::{Instant, Millis};
use specs::wire::agent::Launch;

use super::addresses::private_ranges;
use super::dns_relay::{DNS_PORT, name_servers};
use super::netlink::family_of;
use super::rule::{Rule, rule};

/// How long the addresses of a name are reused.
pub(super) const NAME_LIFETIME: Millis = Millis(30_000);

#[derive(Default, PartialEq, Eq)]
pub(super) struct AccessList {
    /// It takes precedence.
    pub(super) allowed: Vec<FilterTarget>,
    pub(super) closed: Vec<FilterTarget>,
}

#[derive(Clone, PartialEq, Eq)]
pub(super) struct FilterTarget {
    pub(super) addresses: AddressRange,
    pub(super) ports: Option<RangeInclusive<u16>>,
}

#[derive(Default)]
pub(super) struct JobPorts {
    pub(super) assigned: Option<RangeInclusive<u16>>,
    /// The assigned ports except an exposed one, which only gateways may reach.
    pub(super) published: Option<RangeInclusive<u16>>,
}

#[derive(Default)]
pub(super) struct NameCache(BTreeMap<String, ResolvedName>);

#[derive(Default)]
struct ResolvedName {
    addresses: Vec<IpAddr>,
    at: Option<Instant>,
}

impl JobPorts {
    pub(super) fn of(launch: &Launch) -> Self {
        let exposed = u32::from(launch.spec.expose.is_some());
        let first = launch.master_port.saturating_add(exposed);
        Self {
            assigned: port_range(launch.master_port, launch.ports),
            published: port_range(first, launch.ports.saturating_sub(exposed)),
        }
    }
}

impl FilterTarget {
    pub(super) fn port(address: IpAddr, port: u16) -> Self {
        Self { addresses: address.into(), ports: Some(port..=port) }
    }

    /// Only an entry that names a loopback address opens it, and `0.0.0.0/0` does not.
    fn around_loopback(self) -> Vec<Self> {
        let AddressRange { first, last } = self.addresses;
        if first.is_loopback() {
            return vec![self];
        }
        let parts = [
            AddressRange { first, last: last.min(Ipv4Addr::new(126, 255, 255, 255).into()) },
            AddressRange {
                first: first.max(Ipv4Addr::new(128, 0, 0, 0).into()),
                last: last.min(Ipv4Addr::BROADCAST.into()),
            },
            AddressRange { first: first.max(Ipv6Addr::from(2).into()), last },
        ];
        let parts = parts.into_iter().filter(|part| part.first <= part.last);
        parts.map(|addresses| Self { addresses, ports: self.ports.clone() }).collect()
    }

    /// Matches the packets to this target.
    pub(super) fn rule(&self) -> Rule {
        let rule = rule().destination(self.addresses);
        match &self.ports {
            Some(ports) => rule.ports(ports),
            None => rule,
        }
    }
}

impl NameCache {
    /// May block on the name service.
    pub(super) fn resolve(
        &mut self,
        now: Instant,
        access: &NetworkAccess,
        node: &NodeNetwork,
    ) -> AccessList {
        let servers = name_servers().into_iter().map(|server| FilterTarget::port(server, DNS_PORT));
        let mut allowed: Vec<FilterTarget> = servers.collect();
        let listed = access.allowed.iter().flat_map(|it| self.targets(now, it));
        allowed.extend(listed.flat_map(FilterTarget::around_loopback));
        allowed.extend(access.jobs.iter().flat_map(|job| job_targets(job, node)));

        let mut subnets =
            [&private_ranges()[..], &access.closed_subnets, &node.public_subnets].concat();
        // One invalid report must not make the rules of all nodes fail.
        subnets.retain(|it| family_of(it.first) == family_of(it.last));
        subnets.sort_unstable();
        subnets.dedup();
        let subnets = subnets.into_iter().map(|addresses| FilterTarget { addresses, ports: None });
        let listed = access.closed.iter().flat_map(|it| self.targets(now, it));
        AccessList { allowed, closed: subnets.chain(listed).collect() }
    }

    fn targets(&mut self, now: Instant, destination: &Destination) -> Vec<FilterTarget> {
        let ranges = match &destination.hosts {
            Hosts::Name(name) => AddressRange::fold(self.look_up(now, name)),
            Hosts::Address(address) => vec![(*address).into()],
            Hosts::Network { address, prefix } => vec![AddressRange::of_prefix(*address, *prefix)],
        };
        let ports = &destination.ports;
        ranges
            .into_iter()
            .map(|addresses| FilterTarget { addresses, ports: ports.clone() })
            .collect()
    }

    /// A name keeps its last addresses while the name service fails.
    fn look_up(&mut self, now: Instant, name: &str) -> Vec<IpAddr> {
        let entry = self.0.entry(name.to_owned()).or_default();
        if entry.at.is_none_or(|at| now.since(at) >= NAME_LIFETIME) {
            entry.at = Some(now);
            if let Ok(addresses) = resolve(name) {
                entry.addresses = addresses;
            }
        }
        entry.addresses.clone()
    }
}

/// None if there are no ports.
fn port_range(first: u32, count: u32) -> Option<RangeInclusive<u16>> {
    let last = first.checked_add(count.checked_sub(1)?)?;
    Some(u16::try_from(first).ok()?..=u16::try_from(last).ok()?)
}

/// Another machine may have an address of this one, such as 127.0.1.1 or that of Docker's bridge.
/// Here it would lead to another account's job with the same ports.
fn job_targets(job: &AssignedPorts, node: &NodeNetwork) -> Vec<FilterTarget> {
    let Some(ports) = port_range(job.first, job.count) else { return Vec::new() };
    let mut addresses = job.addresses.clone();
    addresses.retain(|address| !address.is_loopback() && !node.addresses.contains(address));
    if addresses.is_empty() {
        addresses.clone_from(&job.addresses);
    }
    let ranges = addresses.into_iter().map(AddressRange::from);
    ranges.map(|addresses| FilterTarget { addresses, ports: Some(ports.clone()) }).collect()
}

#[cfg(test)]
mod tests {
    use specs::id::LeaseId;

    use super::*;

    /// Those of the addresses at which the port 20000 is allowed, on the node 10.0.0.1.
    fn allowed<'a>(access: &NetworkAccess, candidates: &'a str) -> Vec<&'a str> {
        let node =
            NodeNetwork { addresses: addresses("10.0.0.1 172.17.0.1"), ..NodeNetwork::default() };
        let mut targets = NameCache::default().resolve(Instant(0), access, &node).allowed;
        targets.retain(|target| target.ports.as_ref().is_none_or(|ports| ports.contains(&20_000)));
        let candidates = candidates.split(' ');
        candidates
            .filter(|text| targets.iter().any(|it| it.addresses.contains(text.parse().unwrap())))
            .collect()
    }

    fn addresses(text: &str) -> Vec<IpAddr> {
        text.split(' ').map(|address| address.parse().unwrap()).collect()
    }

    #[test]
    fn wide_entry_does_not_open_loopback() {
        let listed = ["0.0.0.0/0", "::/0", "127.0.0.2:20000"].map(|it| it.parse().unwrap());
        let access = NetworkAccess { allowed: listed.into(), ..NetworkAccess::default() };
        let found = allowed(&access, "10.0.0.1 127.0.0.1 127.0.0.2 192.0.2.1 ::1 fd00::1");
        assert_eq!(found, ["10.0.0.1", "127.0.0.2", "192.0.2.1", "fd00::1"]);
    }

    #[test]
    fn job_on_another_machine_opens_no_port_of_this_one() {
        let other = "127.0.1.1 10.0.0.2 172.17.0.1";
        let job = AssignedPorts {
            lease: LeaseId(1),
            addresses: addresses(other),
            first: 20_000,
            count: 16,
        };
        let access = NetworkAccess { jobs: vec![job], ..NetworkAccess::default() };
        assert_eq!(allowed(&access, other), ["10.0.0.2"]);
    }
}
