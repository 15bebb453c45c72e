//! The views of the isolation of jobs: the site's settings, each node, and the ids of guests.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use federation_state::rules;
use federation_state::state::{Node, State};
use specs::id::Incarnation;
use specs::isolation::destination::{AddressRange, Destination, Hosts};
use specs::isolation::{NodeIsolation, ResourceLimit, RunAs};
use specs::site::IsolationSettings;
use specs::version::ClusterVersion;
use specs::wire::client::{GuestUidView, NodeIsolationView};

/// The site's policy, and its effects. Linear in the nodes.
#[must_use]
pub fn isolation_settings(state: &State) -> IsolationSettings {
    let policy = state.isolation().clone();
    let registered =
        state.nodes.values().filter(|it| it.incarnation != Incarnation(0) && it.is_permanent());
    let closed_nodes = registered.filter(|node| node.bars_guests()).count();
    IsolationSettings {
        closed_nodes: u32::try_from(closed_nodes).unwrap_or(u32::MAX),
        is_range_used_up: state.spent_uids.next(policy.uids).is_none(),
        policy,
    }
}

/// The ids of the accounts of peers, by peer and account.
#[must_use]
pub fn guest_uid_views(state: &State) -> Vec<GuestUidView> {
    let mut views: Vec<GuestUidView> = Vec::new();
    for (guest, uid) in state.guest_uids.iter() {
        // The generations of one name are adjacent, the latest last.
        if let Some(previous) = views.last_mut() {
            previous.is_replaced = previous.home == guest.home && previous.account == guest.account;
        }
        views.push(GuestUidView {
            home: guest.home.clone(),
            account: guest.account.clone(),
            pool_uid: *uid,
            is_replaced: false,
        });
    }
    views
}

/// None if the site has no record of the node's isolation.
pub(super) fn of_node(state: &State, node: &Node) -> Option<NodeIsolationView> {
    if state.version < ClusterVersion::ISOLATION || node.incarnation == Incarnation(0) {
        return None;
    }
    let earlier_release = NodeIsolation {
        obstacle: "its agent is of an earlier release".into(),
        ..NodeIsolation::default()
    };
    let reported = node.isolation.as_deref().unwrap_or(&earlier_release);
    let site_default = &state.isolation().run_as;
    let run_as = reported.effective_run_as(site_default);
    let (limits, missing_limits): (Vec<ResourceLimit>, Vec<ResourceLimit>) = ResourceLimit::ALL
        .iter()
        .partition(|limit| run_as != RunAs::Agent && reported.enforces(**limit));
    let is_recorded = state.version >= ClusterVersion::TENANT_SEPARATION && node.is_permanent();
    let network_obstacle = reported.network_obstacle(site_default).filter(|_| is_recorded);
    let separates_networks = rules::network::separates(state, node);
    let unfiltered =
        state.leases_of(&node.id).filter(|it| separates_networks && it.network.is_none());
    Some(NodeIsolationView {
        run_as: run_as.to_string(),
        is_site_default: reported.obstacle.is_empty() && reported.run_as.is_empty(),
        cgroups: reported.cgroups.clone(),
        limits: limits.iter().map(ToString::to_string).collect(),
        missing_limits: missing_limits.iter().map(ToString::to_string).collect(),
        obstacle: obstacle(reported, site_default),
        bars_guests: node.bars_guests(),
        separates_networks,
        unfiltered_attempts: u32::try_from(unfiltered.count()).unwrap_or(u32::MAX),
        exposed_by: exposing_entry(state, node).map(ToString::to_string),
        network_obstacle: network_obstacle.unwrap_or_default().into(),
    })
}

/// A listed destination that has all ports of the node.
fn exposing_entry<'a>(state: &'a State, node: &Node) -> Option<&'a Destination> {
    let policy = &state.isolation().network;
    let addresses = &rules::network::of_node(node)?.addresses;
    let entries = policy.jobs_may_reach.iter().chain(&policy.guests_may_reach);
    entries.filter(|entry| entry.ports.is_none()).find(|entry| match &entry.hosts {
        Hosts::Name(name) => *name == node.address,
        Hosts::Address(address) => addresses.contains(address),
        Hosts::Network { address, prefix } => {
            addresses.iter().any(|own| AddressRange::of_prefix(*address, *prefix).contains(*own))
        }
    })
}

/// Why the node does not isolate jobs; empty if it does.
fn obstacle(reported: &NodeIsolation, site_default: &RunAs) -> String {
    if reported.isolates(site_default) {
        return String::new();
    }
    if !reported.obstacle.is_empty() {
        return reported.obstacle.clone();
    }
    if reported.effective_run_as(site_default) == RunAs::Agent {
        let setter = if reported.run_as.is_empty() { "the site" } else { "its agent" };
        return alloc::format!("{setter} is configured to run jobs as `agent`");
    }
    if reported.limits_obstacle.is_empty() {
        return "its agent reports no reason".into();
    }
    reported.limits_obstacle.clone()
}
