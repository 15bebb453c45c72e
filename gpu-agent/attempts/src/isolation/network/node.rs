//! The agent's side of job networks: what it reports, and what the site has ordered.

use std::net::IpAddr;
use std::sync::Arc;

use gpu_agent_machine::network::resolve;
use specs::id::LeaseId;
use specs::isolation::network::{NetworkAccess, NetworkOrders, NodeNetwork};
use specs::unit::{Instant, Millis};

use super::addresses::describe;
use super::forwarding::restore_forwarding;
use super::host::guard_chains;
use super::probe::{FORWARD_PROBLEM, NetworkProbe};
use super::table::Table;

/// How often the addresses are read. InfiniBand interfaces may get theirs long after the boot.
const REFRESH_INTERVAL: Millis = Millis(5_000);

#[derive(Debug)]
pub struct NodeNetworks {
    advertised: String,
    resolved: Vec<IpAddr>,
    report: NodeNetwork,
    refreshed_at: Option<Instant>,
    orders: Option<NetworkOrders>,
    guard: Option<Table>,
}

impl NodeNetworks {
    /// Blocks on the name service and on a probe. The probe is not repeated, so a later change of
    /// the firewall never makes the node give up the separation.
    pub(crate) fn detect(advertised: &str, has_cgroup_v2: bool) -> Self {
        restore_forwarding();
        let obstacle = if has_cgroup_v2 {
            NetworkProbe::run().err().map(|problem| problem.detail).unwrap_or_default()
        } else {
            "no cgroup v2 hierarchy is writable".to_owned()
        };
        let resolved = resolve(advertised).unwrap_or_default();
        Self {
            advertised: advertised.to_owned(),
            report: NodeNetwork {
                can_filter: obstacle == FORWARD_PROBLEM,
                obstacle,
                ..describe(advertised, &resolved)
            },
            resolved,
            refreshed_at: None,
            orders: None,
            guard: None,
        }
    }

    pub fn report(&self) -> &NodeNetwork {
        &self.report
    }

    pub(crate) fn refresh(&mut self, now: Instant) {
        if self.refreshed_at.is_none_or(|at| now.since(at) >= REFRESH_INTERVAL) {
            self.refreshed_at = Some(now);
            let obstacle = self.report.obstacle.clone();
            let can_filter = self.report.can_filter;
            self.report =
                NodeNetwork { obstacle, can_filter, ..describe(&self.advertised, &self.resolved) };
        }
    }

    /// True if the site has this node separate networks.
    pub fn is_ordered(&self) -> bool {
        self.orders.is_some()
    }

    pub(crate) fn handle_orders(&mut self, table_name: &str, orders: Option<NetworkOrders>) {
        if orders.is_none() {
            self.guard = None;
        } else if !self.is_ordered() {
            let guard = Table::create(table_name, &guard_chains()).inspect_err(|error| {
                tracing::warn!(
                    %error,
                    "cannot filter the packets of gangs; they can send datagrams to this node's \
                     services while their tasks do not run here"
                );
            });
            self.guard = guard.ok();
        }
        self.orders = orders;
    }

    pub fn access(&self, lease: LeaseId) -> Option<Arc<NetworkAccess>> {
        let account =
            self.orders.as_ref()?.accounts.iter().find(|it| it.leases.contains(&lease))?;
        let mut access = account.access.clone();
        access.jobs.retain(|job| job.lease != lease);
        Some(Arc::new(access))
    }
}
