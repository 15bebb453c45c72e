//! The networks of jobs: a site's policy, what a node reports, and what it is ordered to allow.
//! `specs/decisions/isolation.md` has the protocol.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::IpAddr;

use super::destination::{AddressRange, Destination, Hosts};
use crate::id::LeaseId;

/// The most entries of each list of a [`NetworkPolicy`].
pub const DESTINATIONS_MAX: usize = 256;
/// The most entries of each list of a [`NodeNetwork`].
pub const NODE_ADDRESSES_MAX: usize = 64;

crate::message! {
    /// What the isolated jobs of a site can reach.
    #[derive(Default)]
    pub struct NetworkPolicy {
        /// False if all jobs use their nodes' networks without a filter.
        1 => is_separate: bool,
        /// The public networks that are closed, besides those of the site's nodes.
        2 => site_networks: Vec<Destination>,
        /// The exceptions for the site's own jobs.
        3 => jobs_may_reach: Vec<Destination>,
        4 => guests_may_reach: Vec<Destination>,
    }

    /// New values of some settings of a [`NetworkPolicy`].
    #[derive(Default)]
    pub struct NetworkChange {
        1 => is_separate: Option<bool>,
        2 => site_networks: Option<DestinationList>,
        3 => jobs_may_reach: Option<DestinationList>,
        4 => guests_may_reach: Option<DestinationList>,
    }

    pub struct DestinationList {
        1 => entries: Vec<Destination>,
    }

    /// A node's addresses, and whether it can separate the networks of jobs.
    #[derive(Default)]
    pub struct NodeNetwork {
        /// Why it cannot; empty if it can.
        1 => obstacle: String,
        /// The addresses that its advertised address stands for.
        2 => advertised: Vec<IpAddr>,
        /// All of its addresses that other machines can use.
        3 => addresses: Vec<IpAddr>,
        /// The subnets of its interfaces, except for private ones.
        4 => public_subnets: Vec<AddressRange>,
        /// Despite the obstacle, it can filter all jobs as it filters gangs.
        5 => can_filter: bool,
    }

    /// The record that all nodes of a lease separate its network.
    #[derive(Default)]
    pub struct LeaseNetwork {
        /// The addresses of a gang's nodes. Empty for one node.
        1 => gang_addresses: Vec<AddressRange>,
    }

    /// The orders for a node that separates networks.
    #[derive(Default)]
    pub struct NetworkOrders {
        1 => accounts: Vec<AccountNetwork>,
    }

    /// The orders for the leases of one account on a node.
    pub struct AccountNetwork {
        1 => leases: Vec<LeaseId>,
        2 => access: NetworkAccess,
    }

    /// What an attempt can reach besides its own tasks. Private addresses are always closed.
    #[derive(Default)]
    pub struct NetworkAccess {
        1 => closed: Vec<Destination>,
        2 => closed_subnets: Vec<AddressRange>,
        /// The exceptions, like the next field.
        3 => allowed: Vec<Destination>,
        /// The running jobs of its account.
        4 => jobs: Vec<AssignedPorts>,
    }

    /// The ports of a lease on its first node.
    pub struct AssignedPorts {
        1 => lease: LeaseId,
        /// See [`NodeNetwork::advertised`].
        2 => addresses: Vec<IpAddr>,
        3 => first: u32,
        4 => count: u32,
    }
}

impl NetworkPolicy {
    /// The policy of a site that has set none.
    pub const SHARED: Self = Self {
        is_separate: false,
        site_networks: Vec::new(),
        jobs_may_reach: Vec::new(),
        guests_may_reach: Vec::new(),
    };

    /// The value of `--job-networks`.
    #[must_use]
    pub fn mode(&self) -> &'static str {
        if self.is_separate { "separate" } else { "shared" }
    }

    /// # Errors
    /// The rule that a list breaks.
    pub fn check(&self) -> Result<(), String> {
        for list in [&self.site_networks, &self.jobs_may_reach, &self.guests_may_reach] {
            if list.len() > DESTINATIONS_MAX {
                return Err(format!(
                    "{} destinations are more than {DESTINATIONS_MAX}; list networks instead of \
                     hosts",
                    list.len()
                ));
            }
        }
        let mut allowed = self.jobs_may_reach.iter().chain(&self.guests_may_reach);
        match allowed.find(|it| it.ports.is_none() && is_loopback(&it.hosts)) {
            Some(entry) => Err(format!("`{entry}` is also each job's own address; add a port")),
            None => Ok(()),
        }
    }
}

fn is_loopback(hosts: &Hosts) -> bool {
    match hosts {
        Hosts::Name(name) => name == "localhost",
        Hosts::Address(address) | Hosts::Network { address, .. } => address.is_loopback(),
    }
}

/// A list in the syntax of its flag.
#[must_use]
pub fn list_text(entries: &[Destination]) -> String {
    if entries.is_empty() {
        return "none".into();
    }
    entries.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

impl NetworkChange {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Applies the change to a policy.
    #[must_use]
    pub fn onto(&self, before: &NetworkPolicy) -> NetworkPolicy {
        NetworkPolicy {
            is_separate: self.is_separate.unwrap_or(before.is_separate),
            site_networks: replaced(&before.site_networks, self.site_networks.as_ref()),
            jobs_may_reach: replaced(&before.jobs_may_reach, self.jobs_may_reach.as_ref()),
            guests_may_reach: replaced(&before.guests_may_reach, self.guests_may_reach.as_ref()),
        }
    }
}

fn replaced(before: &[Destination], change: Option<&DestinationList>) -> Vec<Destination> {
    change.map_or(before, |list| &list.entries).to_vec()
}

impl From<NetworkPolicy> for NetworkChange {
    fn from(policy: NetworkPolicy) -> Self {
        if policy == NetworkPolicy::SHARED {
            return Self::default();
        }
        Self {
            is_separate: Some(policy.is_separate),
            site_networks: Some(DestinationList { entries: policy.site_networks }),
            jobs_may_reach: Some(DestinationList { entries: policy.jobs_may_reach }),
            guests_may_reach: Some(DestinationList { entries: policy.guests_may_reach }),
        }
    }
}
