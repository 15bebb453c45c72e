//! Tells each node what its jobs may reach.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use federation_state::apply::ports::PORTS_PER_JOB;
use federation_state::rules::network;
use federation_state::state::table::Table;
use federation_state::state::{Lease, State};
use specs::id::{LeaseId, NodeId};
use specs::isolation::destination::{AddressRange, Destination};
use specs::isolation::network::{
    AccountNetwork, AssignedPorts, NetworkAccess, NetworkOrders, NodeNetwork,
};
use specs::job::JobClass;
use specs::site::each_address;
use specs::wire::agent::NodeReport;

/// The most jobs of its own account that a job can reach.
const REACHABLE_JOBS_MAX: usize = 256;
/// Further public subnets of nodes are closed only to the jobs on those nodes.
const SUBNETS_MAX: usize = 1_024;

/// Empty at a site that has never separated networks.
#[derive(Debug, Clone, Default)]
pub(super) struct NetworkIndex {
    seen: Table<LeaseId, Lease>,
    jobs: BTreeMap<JobKey, AssignedPorts>,
    /// The public subnets that nodes have had during this reign. None until the index is needed.
    subnets: Option<BTreeSet<AddressRange>>,
}

/// Sorts leases by account, and then by how likely other jobs connect to them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct JobKey {
    /// It identifies an account of this site or of a peer.
    pool_uid: u32,
    is_batch: bool,
    is_in_array: bool,
    lease: LeaseId,
}

impl NetworkIndex {
    /// Linear in the leases that have changed since the last call.
    pub(super) fn handle_report(&mut self, state: &State, report: &NodeReport) {
        if self.subnets.is_none() {
            if !has_orders(state, &report.node) {
                return;
            }
            self.add_subnets(state.nodes.values().filter_map(network::of_node));
        }
        let is_permanent = state.nodes.get(&report.node).is_some_and(|node| node.is_permanent());
        let reported = report.isolation.iter().filter(|_| is_permanent);
        self.add_subnets(reported.flat_map(|it| &it.network));
        let before = self.seen.clone();
        for id in state.leases.changes(&mut self.seen).keys {
            if let Some(lease) = before.get(&id) {
                self.jobs.remove(&JobKey::of(lease));
            }
            if let Some(lease) = state.leases.get(&id).filter(|lease| lease.pool_uid != 0)
                && let Some(ports) = assigned_ports(state, lease)
            {
                self.jobs.insert(JobKey::of(lease), ports);
            }
        }
    }

    fn add_subnets<'a>(&mut self, nodes: impl Iterator<Item = &'a NodeNetwork>) {
        let subnets = self.subnets.get_or_insert_default();
        for subnet in nodes.flat_map(|node| &node.public_subnets) {
            if subnets.len() < SUBNETS_MAX {
                subnets.insert(*subnet);
            }
        }
    }

    pub(super) fn orders(&self, state: &State, node: &NodeId) -> Option<NetworkOrders> {
        if !has_orders(state, node) {
            return None;
        }
        let mut accounts = BTreeMap::new();
        for lease in state.leases_of(node).filter(|lease| lease.network.is_some()) {
            let account = accounts.entry((&lease.home, lease.pool_uid)).or_insert_with(|| {
                AccountNetwork { leases: Vec::new(), access: self.access(state, lease) }
            });
            account.leases.push(lease.id);
        }
        Some(NetworkOrders { accounts: accounts.into_values().collect() })
    }

    fn access(&self, state: &State, lease: &Lease) -> NetworkAccess {
        let policy = &state.isolation().network;
        let services = services(state);
        let machines = services.iter().map(|it| Destination { ports: None, ..it.clone() });
        let closed = policy.site_networks.iter().cloned().chain(machines).collect();
        let allowed = if state.is_own(&lease.home) {
            policy.jobs_may_reach.iter().cloned().chain(services).collect()
        } else {
            policy.guests_may_reach.clone()
        };
        let pool_uid = lease.pool_uid;
        let first = JobKey { pool_uid, is_batch: false, is_in_array: false, lease: LeaseId(0) };
        let jobs = self.jobs.range(first..).take_while(|(key, _)| key.pool_uid == pool_uid);
        // A lease may have ended since the report arrived.
        let jobs =
            jobs.take(REACHABLE_JOBS_MAX).filter(|(key, _)| state.leases.contains(&key.lease));
        NetworkAccess {
            closed,
            closed_subnets: self.subnets.iter().flatten().copied().collect(),
            allowed,
            jobs: jobs.map(|(_, ports)| ports.clone()).collect(),
        }
    }
}

impl JobKey {
    fn of(lease: &Lease) -> Self {
        Self {
            pool_uid: lease.pool_uid,
            is_batch: lease.spec.class != JobClass::Service,
            is_in_array: lease.spec.array > 1,
            lease: lease.id,
        }
    }
}

/// A lease keeps its network when the site stops separating them.
fn has_orders(state: &State, node: &NodeId) -> bool {
    state.nodes.get(node).is_some_and(|node| network::separates(state, node))
        || state.leases_of(node).any(|lease| lease.network.is_some())
}

fn assigned_ports(state: &State, lease: &Lease) -> Option<AssignedPorts> {
    // The agent of a temporary node runs as the tenant, so it could name any address.
    let node = state.nodes.get(&lease.parts.first()?.node).filter(|node| node.is_permanent())?;
    let addresses = match network::of_node(node) {
        Some(network) => network.advertised.clone(),
        None => [node.address.parse().ok()?].into(),
    };
    // An exposed port is reached only through a gateway.
    let exposed = u32::from(lease.spec.expose.is_some());
    Some(AssignedPorts {
        lease: lease.id,
        addresses,
        first: lease.first_port + exposed,
        count: PORTS_PER_JOB - exposed,
    })
}

/// The addresses of the site's controllers and stores.
fn services(state: &State) -> Vec<Destination> {
    let controllers = state.controllers.values().map(|controller| &controller.address);
    let lists = controllers.chain(state.stores.values().map(|store| &store.address));
    lists.flat_map(|list| each_address(list)).filter_map(|it| it.parse().ok()).collect()
}
