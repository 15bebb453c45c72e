//! What the leader tells nodes about the networks of their jobs.

use std::net::IpAddr;

use federation_core::isolation_settings;
use specs::codec::OrDefault;
use specs::isolation::destination::AddressRange;
use specs::isolation::network::{NetworkChange, NodeNetwork};

use super::*;

fn address(number: u8) -> IpAddr {
    [192, 0, 2, number].into()
}

fn separating(number: u8) -> Option<NodeIsolation> {
    let network = NodeNetwork {
        obstacle: String::new(),
        can_filter: false,
        advertised: vec![address(number)],
        addresses: vec![address(number)],
        public_subnets: vec![address(number).into()],
    };
    Some(NodeIsolation { network: Some(network), ..complete() })
}

fn set_separate(site: &mut Site, is_separate: bool) {
    let network = NetworkChange { is_separate: Some(is_separate), ..Default::default() };
    let change = IsolationChange { network: OrDefault(network), ..Default::default() };
    assert_eq!(set(site, change), Reply::Done);
}

/// The first node separates networks.
fn two_nodes(second: Option<NodeIsolation>) -> Site {
    let mut site = site_at("berlin", ClusterVersion::TENANT_SEPARATION);
    set_policy(&mut site, RunAs::Pool, GuestPolicy::Isolated);
    add_node(&mut site, "n1", separating(1));
    add_node(&mut site, "n2", second);
    set_separate(&mut site, true);
    site
}

fn first_orders(site: &mut Site) -> NodeOrders {
    site.poll();
    report(site, "n1", separating(1), Vec::new())
}

#[test]
fn gang_keeps_its_filter_when_the_site_stops_separating() {
    let mut site = two_nodes(separating(2));
    site.submit(1, job("acme", 2, 8));
    site.poll();
    set_separate(&mut site, false);
    let orders = first_orders(&mut site);
    let network = orders.leases[0].launch.as_ref().unwrap().network.as_ref().unwrap();
    assert_eq!(network.gang_addresses, [AddressRange { first: address(1), last: address(2) }]);
    let subnets = [1, 2].map(|number| AddressRange::from(address(number)));
    assert_eq!(orders.network.unwrap().accounts[0].access.closed_subnets, subnets);
    site.finish(1);
    assert_eq!(first_orders(&mut site).network, None);
}

#[test]
fn earlier_agent_takes_no_guests_and_leaves_its_gangs_unfiltered() {
    let mut site = two_nodes(Some(complete()));
    assert_eq!(isolation_settings(&site.state).closed_nodes, 1);
    site.submit(1, job("acme", 2, 8));
    assert_eq!(first_orders(&mut site).leases[0].launch.as_ref().unwrap().network, None);
    set_separate(&mut site, false);
    assert_eq!(isolation_settings(&site.state).closed_nodes, 0);
}

#[test]
fn orders_list_only_the_running_jobs_of_the_same_account() {
    let mut site = two_nodes(separating(2));
    site.set_quota("beta", None, 0, 999);
    for (id, account) in [(1, "acme"), (2, "beta"), (3, "acme"), (4, "acme")] {
        site.submit(id, job(account, 1, 1));
    }
    first_orders(&mut site);
    site.finish(4);
    let accounts = first_orders(&mut site).network.unwrap().accounts;
    assert_eq!(accounts.iter().map(|it| it.leases.len()).collect::<Vec<_>>(), [2, 1]);
    for account in accounts {
        let reachable: Vec<_> = account.access.jobs.iter().map(|job| job.lease).collect();
        assert_eq!(reachable, account.leases);
    }
}

#[test]
fn earlier_site_version_stores_no_addresses() {
    let mut site = site_at("berlin", ClusterVersion::COPIES);
    add_node(&mut site, "n1", separating(1));
    let node = site.state.nodes.values().next().unwrap();
    assert_eq!(node.isolation.as_deref(), Some(&complete()));
}
