//! The users of a node's network. Gangs and jobs with `spec.network: host` share its ports, so a
//! node that separates networks runs such jobs of only one account at a time.
//!
//! A gang with fixed ports counts as an account of its own. On any other node, it excludes only
//! other such gangs, whose tasks would join its rendezvous.

use alloc::vec::Vec;

use specs::id::{AccountId, SiteId};
use specs::job::JobSpec;
use specs::version::ClusterVersion;
use specs::wire::peer::Demand;

use super::network::separates;
use crate::state::{Job, Lease, Node, State};

/// The site version that introduces this rule.
pub const SINCE: ClusterVersion = ClusterVersion::TENANT_SEPARATION;

/// The party for which a job uses its nodes' networks.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum NetworkUser {
    /// An account of this site.
    Own(AccountId),
    Guest {
        home: SiteId,
        account: AccountId,
    },
    /// The account is not known, so the job shares a network with no other.
    Unknown,
    /// A grant on which a home of an earlier version may start the gang of any account.
    UncheckedGrant,
    /// A gang with fixed ports.
    FixedPorts,
    /// The same as the user of a node that does not separate networks. Such a node lists no others.
    FixedPortsOnSharedNode,
}

impl NetworkUser {
    /// None if the job has its own network. `spec` is its [`Job::placement_spec`].
    pub fn of(spec: &JobSpec) -> Option<Self> {
        if spec.has_fixed_ports() {
            return Some(Self::FixedPorts);
        }
        spec.uses_host_network().then(|| spec.account.clone().map_or(Self::Unknown, Self::Own))
    }

    /// None if the jobs have their own networks.
    pub fn of_demand(home: &SiteId, demand: &Demand) -> Option<Self> {
        if demand.has_fixed_ports {
            return Some(Self::FixedPorts);
        }
        if !demand.knows_networks {
            return (demand.nodes > 1 || demand.repair.is_some()).then_some(Self::Unknown);
        }
        Some(Self::Guest { home: home.clone(), account: demand.network_account.clone()? })
    }

    pub fn of_lease(state: &State, lease: &Lease) -> Option<Self> {
        if !lease.spec.uses_host_network() {
            return None;
        }
        if lease.spec.has_fixed_ports() {
            return Some(Self::FixedPorts);
        }
        let account = lease.network_account.as_ref().or(lease.spec.account.as_ref()).cloned();
        if state.is_own(&lease.home) {
            let account = account.or_else(|| state.jobs.get(&lease.job).map(Job::account));
            return Some(account.map_or(Self::Unknown, Self::Own));
        }
        let home = lease.home.clone();
        Some(account.map_or(Self::Unknown, |account| Self::Guest { home, account }))
    }

    pub fn shares_with(&self, other: &Self) -> bool {
        match self {
            Self::Own(_) | Self::Guest { .. } | Self::UncheckedGrant => self == other,
            Self::Unknown | Self::FixedPorts => false,
            Self::FixedPortsOnSharedNode => !other.has_fixed_ports(),
        }
    }

    pub fn has_fixed_ports(&self) -> bool {
        *self == Self::FixedPorts
    }

    /// The entry that this user adds to a node's [`users`], if any.
    pub fn entry_among(&self, users: Option<&Vec<Self>>) -> Option<Self> {
        if is_separating(users) {
            return Some(self.clone());
        }
        self.has_fixed_ports().then_some(Self::FixedPortsOnSharedNode)
    }
}

/// True if the rule can apply to a node of the site.
pub fn applies(state: &State) -> bool {
    state.isolation().network.is_separate
}

/// The account that a lease or a demand records for the job.
pub fn recorded_account(state: &State, spec: &JobSpec, account: &AccountId) -> Option<AccountId> {
    (state.version >= SINCE && spec.uses_host_network()).then(|| account.clone())
}

/// The users of the node's network, one for each lease. None if all accounts may use it at once.
pub fn users(state: &State, node: &Node) -> Option<Vec<NetworkUser>> {
    if !separates(state, node) {
        let gangs = with_fixed_ports(state, node).len();
        return (gangs > 0).then(|| alloc::vec![NetworkUser::FixedPortsOnSharedNode; gangs]);
    }
    Some(state.leases_of(&node.id).filter_map(|it| NetworkUser::of_lease(state, it)).collect())
}

/// True if these are the [`users`] of a node that separates networks.
pub fn is_separating(users: Option<&Vec<NetworkUser>>) -> bool {
    users.is_some_and(|users| users.first() != Some(&NetworkUser::FixedPortsOnSharedNode))
}

/// The leases that have to leave the node before a job of `user` starts there.
pub fn conflicts<'a>(state: &'a State, node: &Node, user: Option<&NetworkUser>) -> Vec<&'a Lease> {
    let Some(user) = user else { return Vec::new() };
    if !separates(state, node) {
        return if user.has_fixed_ports() { with_fixed_ports(state, node) } else { Vec::new() };
    }
    let others = state.leases_of(&node.id).filter(|lease| {
        NetworkUser::of_lease(state, lease).is_some_and(|other| !other.shares_with(user))
    });
    others.collect()
}

/// Like [`conflicts`], for a job of this site. `spec` is its [`Job::placement_spec`].
pub fn blockers<'a>(state: &'a State, node: &Node, spec: &JobSpec) -> Vec<&'a Lease> {
    conflicts(state, node, NetworkUser::of(spec).as_ref())
}

/// True if the node's network has a user that the home does not know from its own loans.
pub fn is_closed_to(state: &State, node: &Node, site: &SiteId) -> bool {
    if !separates(state, node) {
        return with_fixed_ports(state, node).iter().any(|lease| lease.home != *site);
    }
    state.leases_of(&node.id).any(|lease| {
        let user = NetworkUser::of_lease(state, lease);
        user.is_some_and(|user| lease.home != *site || user == NetworkUser::Unknown)
    })
}

/// A temporary node has only one job.
fn with_fixed_ports<'a>(state: &'a State, node: &Node) -> Vec<&'a Lease> {
    if !node.is_permanent() {
        return Vec::new();
    }
    state.leases_of(&node.id).filter(|lease| lease.spec.has_fixed_ports()).collect()
}
