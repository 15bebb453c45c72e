//! The own network of a job on one node. The filter is in the job's namespace, where the job has no
//! right to change it. The node's table only translates addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::os::fd::OwnedFd;

use specs::unit::{Instant, Millis};

use super::access::{AccessList, FilterTarget, JobPorts};
use super::addresses::ipv4_loopback;
use super::dns_relay::{DNS_PORT, DnsRelay};
use super::forwarding::{Forwarding, can_forward_ipv6};
use super::host::tagged;
use super::link::{GATEWAY, JOB_LINKS, TO_NODE_MARK, VethLink, transit_address};
use super::listeners::{JobListener, SocketTables};
use super::netlink::{IPV6, family_of};
use super::routing::{JOB_INTERFACE, LOOPBACK, Routing};
use super::rule::{INVALID, NEW, Rule, rejection, rule};
use super::table::{Chain, Hook, Table};

/// How often the listeners are listed while the numbers of sockets stay the same.
const SCAN_INTERVAL: Millis = Millis(1_000);
/// The most listeners of a job that take precedence over ports of the node.
const SHADOWING_MAX: usize = 256;

pub(super) struct PrivateNetwork {
    /// It is dropped before its guard in `node_table`, and that before the link's name is free.
    _forwarding: Option<Forwarding>,
    node_table: Table,
    job_table: Table,
    relays: Vec<DnsRelay>,
    sockets: SocketTables,
    initial_counts: Vec<u32>,
    last_scan: Option<Scan>,
    /// The listeners on assigned ports, with the sockets that reserve them on the node.
    published: BTreeMap<JobListener, OwnedFd>,
    /// The ports at which the job's own addresses may lead to the node.
    node_ports: Vec<RangeInclusive<u16>>,
    /// The job's listeners on those ports.
    shadowing: Vec<JobListener>,
    /// The targets in the chain `closed`, which rarely change. None while it refuses everything.
    closed: Option<Vec<FilterTarget>>,
    pub(super) link: VethLink,
}

struct Scan {
    at: Instant,
    counts: Vec<u32>,
}

impl PrivateNetwork {
    /// It reaches nothing until [`Self::set_access`] is called.
    pub(super) fn create(
        addresses: &[IpAddr],
        forwarding: Option<Forwarding>,
        seed: u64,
    ) -> io::Result<Self> {
        let link = VethLink::create(&JOB_LINKS, addresses, seed)?;
        link.copy_interface_names()?;
        let job_table = link.namespace.run(|| Table::create("spillway", &job_chains(&link)))??;
        let mut chains = node_chains(&link);
        chains.extend(forwarding.iter().flat_map(Forwarding::guard));
        let node_table = Table::create(&format!("spillway-{}", link.name), &chains)?;
        forwarding.iter().try_for_each(Forwarding::enable)?;
        let relays = DnsRelay::start_all(&link.namespace)?;
        let sockets = link.namespace.run(SocketTables::open)??;
        Ok(Self {
            _forwarding: forwarding,
            node_table,
            job_table,
            relays,
            initial_counts: sockets.counts()?,
            sockets,
            last_scan: None,
            published: BTreeMap::new(),
            node_ports: Vec::new(),
            shadowing: Vec::new(),
            closed: None,
            link,
        })
    }

    pub(super) fn set_access(&mut self, access: &AccessList, own: &JobPorts) -> io::Result<()> {
        let incoming = own.published.iter().map(|ports| rule().ports(ports).accept());
        self.node_ports = access.allowed.iter().filter_map(|target| target.ports.clone()).collect();
        let mut local =
            Vec::from_iter(own.assigned.iter().map(|ports| rule().ports(ports).accept()));
        local.push(rule().jump("shadowing"));
        local.push(rule().destination(IpAddr::from(Ipv6Addr::LOCALHOST).into()).accept());
        local.extend(
            self.relays.iter().map(|it| FilterTarget::port(it.server, DNS_PORT).rule().accept()),
        );
        local.push(rule().goto("services"));

        // Each job of the account is among these, and loading rules delays the start of an attempt.
        let services = access.allowed.iter().filter(|target| target.ports.is_some());
        let hosts = access.allowed.iter().filter(|target| target.ports.is_none());
        let mut outgoing = Vec::from_iter(hosts.map(|target| target.rule().accept()));
        outgoing.extend([rule().jump("services"), rule().goto("closed")]);
        let mut chains = vec![
            Chain::new("local", local),
            Chain::new("services", services.map(|target| target.rule().goto("to-service"))),
            Chain::new("outgoing", outgoing),
            Chain::new("assigned", incoming),
        ];
        if self.closed.as_ref() != Some(&access.closed) {
            let closed = access.closed.iter().map(|target| target.rule().goto("refuse"));
            chains.push(Chain::new("closed", closed));
        }
        self.job_table.replace(&chains)?;
        self.closed = Some(access.closed.clone());
        Ok(())
    }

    /// True if no socket of a job is left, not even in `TIME_WAIT`.
    pub(super) fn is_unused(&self) -> bool {
        self.published.is_empty()
            && self.shadowing.is_empty()
            && self.sockets.counts().is_ok_and(|it| it == self.initial_counts)
    }

    pub(super) fn has_unsent_data(&self) -> bool {
        !self.is_unused() && self.sockets.has_unsent_data()
    }

    /// Adapts the rules to the job's listeners. `ports` are those that others may reach.
    pub(super) fn follow_listeners(
        &mut self,
        now: Instant,
        ports: &RangeInclusive<u16>,
    ) -> io::Result<()> {
        let counts = self.sockets.counts()?;
        let recent = self.last_scan.as_ref().filter(|scan| now.since(scan.at) < SCAN_INTERVAL);
        if recent.is_some_and(|scan| scan.counts == counts) {
            return Ok(());
        }
        self.last_scan = Some(Scan { at: now, counts });
        let found = self.sockets.listeners()?;
        self.shadow(&found)?;
        self.publish(found, ports)
    }

    /// Lets the job reach its own server on a port that it may also reach on the node.
    fn shadow(&mut self, found: &BTreeSet<JobListener>) -> io::Result<()> {
        let shadowing = found.iter().copied().filter(|listener| {
            let port = listener.address.port();
            port != DNS_PORT && self.node_ports.iter().any(|ports| ports.contains(&port))
        });
        let shadowing: Vec<JobListener> = shadowing.take(SHADOWING_MAX).collect();
        if shadowing != self.shadowing {
            let rules = shadowing.iter().map(|listener| listener.rule().accept());
            self.job_table.replace(&[Chain::new("shadowing", rules)])?;
            self.shadowing = shadowing;
        }
        Ok(())
    }

    /// Makes the listeners on these ports reachable as if they were on the node. A port without a
    /// listener stays free, because another site on the machine may assign it too.
    fn publish(
        &mut self,
        found: BTreeSet<JobListener>,
        ports: &RangeInclusive<u16>,
    ) -> io::Result<()> {
        let assigned =
            found.into_iter().filter(|listener| ports.contains(&listener.address.port()));
        let wanted: Vec<JobListener> = assigned.flat_map(by_family).collect();
        let before: Vec<JobListener> = self.published.keys().copied().collect();
        self.published.retain(|listener, _| wanted.contains(listener));
        for listener in wanted.into_iter().filter(|listener| !before.contains(listener)) {
            self.published.extend(listener.reserve().map(|socket| (listener, socket)));
        }
        if self.published.keys().eq(&before) {
            return Ok(());
        }
        self.load_published().inspect_err(|_| self.published.clear())
    }

    fn load_published(&self) -> io::Result<()> {
        let mut in_job = Vec::new();
        // The connections of a gang are for its own tasks.
        let mut on_node = Vec::from(tagged().map(Rule::accept));
        on_node.push(rule().destination(IpAddr::from(Ipv6Addr::LOCALHOST).into()).accept());
        for listener in self.published.keys() {
            let address = listener.address.ip();
            let family = family_of(address);
            let transit = self.link.transit.iter().find(|it| family_of(**it) == family);
            on_node.extend(transit.map(|transit| listener.rule().dnat(*transit)));
            // An answer to a datagram has to come from the address at which that has arrived.
            let bound = if address.is_unspecified() {
                self.link.main_address(family)
            } else {
                Some(address)
            };
            in_job.extend(bound.map(|bound| listener.port_rule().dnat(bound)));
        }
        self.job_table.replace(&[Chain::new("published", in_job)])?;
        self.node_table.replace(&[Chain::new("published", on_node)])
    }
}

impl Drop for PrivateNetwork {
    fn drop(&mut self) {
        if self.has_unsent_data() {
            // Otherwise the link stays until TCP gives up.
            let _ = Routing::open().and_then(|node| node.remove_link(&self.link.name));
        }
    }
}

/// A listener on `[::]` usually takes IPv4 too.
fn by_family(listener: JobListener) -> Vec<JobListener> {
    if listener.address.ip() != Ipv6Addr::UNSPECIFIED {
        return vec![listener];
    }
    let address = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), listener.address.port());
    vec![listener, JobListener { address, ..listener }]
}

fn job_chains(link: &VethLink) -> Vec<Chain> {
    let mut output = vec![
        rule().connection_mark(TO_NODE_MARK).set_mark(TO_NODE_MARK).accept(),
        rule().output_interface(LOOPBACK).state(NEW).goto("local"),
        rule().output_interface(LOOPBACK).accept(),
        rule().state(INVALID).discard(),
    ];
    if !can_forward_ipv6() {
        output.push(rule().family(IPV6).state(NEW).goto("refuse"));
    }
    output.push(rule().state(NEW).goto("outgoing"));
    let input = rule().input_interface(JOB_INTERFACE).state(NEW).goto("incoming");
    let source = link.transit.iter().map(|it| rule().output_interface(JOB_INTERFACE).snat(*it));
    let to_node = rule().output_interface(LOOPBACK).set_connection_mark(TO_NODE_MARK);
    vec![
        Chain::new("output", output).at(Hook::REROUTE),
        Chain::new("input", [input]).at(Hook::INPUT),
        Chain::new("postrouting", source).at(Hook::SNAT),
        Chain::new("published", []).at(Hook::INCOMING_DNAT),
        Chain::new("local", []),
        Chain::new("shadowing", []),
        Chain::new("services", []),
        Chain::new("to-service", [to_node.set_mark(TO_NODE_MARK), rule().accept()]),
        Chain::new("outgoing", rejection()),
        Chain::new("closed", rejection()),
        Chain::new("incoming", [rule().jump("assigned"), rule().goto("refuse")]),
        Chain::new("assigned", []),
        Chain::new("refuse", rejection()),
    ]
}

fn node_chains(link: &VethLink) -> Vec<Chain> {
    let jobs = JOB_LINKS.pattern();
    let mut source = Vec::new();
    for transit in &link.transit {
        // The job has the node's addresses too, so it could not answer them.
        let gateway = transit_address(family_of(*transit), GATEWAY);
        source.push(rule().output_interface(&link.name).local_source().snat(gateway));
    }
    source.push(rule().output_interface(&jobs).accept());
    source.extend(link.transit.iter().map(|it| rule().source((*it).into()).masquerade()));
    let prerouting = [
        rule().input_interface(&jobs).goto("published"),
        // Another machine could send packets with such a destination.
        rule().destination(ipv4_loopback()).accept(),
        rule().goto("published"),
    ];
    vec![
        Chain::new("prerouting", prerouting).at(Hook::INCOMING_DNAT),
        Chain::new("output", [rule().goto("published")]).at(Hook::OUTGOING_DNAT),
        Chain::new("forward", [rule().input_interface(&link.name).syn().clamp_mss()])
            .at(Hook::FORWARD),
        Chain::new("postrouting", source).at(Hook::SNAT),
        Chain::new("published", []),
    ]
}
