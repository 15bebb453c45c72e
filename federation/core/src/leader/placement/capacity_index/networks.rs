//! The users of the nodes' own networks.
//!
//! A hash of the user is part of a node's shape, so a decision skips all nodes of other accounts at
//! once. It still compares the users of each node that it picks, because hashes can collide.

use alloc::vec::Vec;

use federation_state::rules::host_network::NetworkUser;

use super::CapacityIndex;
use super::bitset::at;
use super::types::{Ask, NodeIndex, Placement};

/// The hash of a network's user, in 24 bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NetworkTag(pub u32);

impl NetworkTag {
    /// The network admits no further user.
    pub(super) const CLOSED: Self = Self(0);
    /// The network admits any user. This tag is the last, so an account fills its nodes first.
    pub(super) const OPEN: Self = Self(0xff_ffff);

    /// The tag of the nodes that the user may join, besides the open ones.
    pub(super) fn of(user: &NetworkUser) -> Self {
        const MULTIPLIER: u32 = 65_599;
        let names = match user {
            NetworkUser::Own(account) => ["", account.as_str()],
            NetworkUser::Guest { home, account } => [home.as_str(), account.as_str()],
            NetworkUser::UncheckedGrant => ["", ""],
            NetworkUser::Unknown
            | NetworkUser::FixedPorts
            | NetworkUser::FixedPortsOnSharedNode => return Self::OPEN,
        };
        let bytes = names.into_iter().flat_map(str::bytes);
        let hash =
            bytes.fold(0u32, |hash, it| hash.wrapping_mul(MULTIPLIER).wrapping_add(it.into()));
        Self(1 + hash % (Self::OPEN.0 - 1))
    }

    fn of_all(users: &[NetworkUser]) -> Self {
        let Some(first) = users.first() else { return Self::OPEN };
        if users.iter().all(|user| user.shares_with(first)) {
            Self::of(first)
        } else {
            Self::CLOSED
        }
    }
}

/// Both lists are by node. Nodes beyond their end admit all users at once.
#[derive(Debug, Clone, Default)]
pub(super) struct NodeNetworks {
    users: Vec<Option<Vec<NetworkUser>>>,
    tags: Vec<NetworkTag>,
}

impl NodeNetworks {
    pub(super) fn tag(&self, node: u32) -> NetworkTag {
        self.tags.get(at(node)).copied().unwrap_or(NetworkTag::OPEN)
    }

    /// A lower bound for the tags of all nodes.
    pub(super) fn first_tag(&self) -> NetworkTag {
        if self.tags.is_empty() { NetworkTag::OPEN } else { NetworkTag::CLOSED }
    }
}

impl CapacityIndex {
    /// None if the node admits all users at once.
    pub(crate) fn network_users(&self, node: NodeIndex) -> Option<&Vec<NetworkUser>> {
        self.networks.users.get(at(node.0))?.as_ref()
    }

    /// Replaces the users of the node's network. With none, the node admits all users at once.
    pub fn set_network_users(&mut self, node: NodeIndex, users: Option<Vec<NetworkUser>>) {
        if !self.exists(node) || self.network_users(node) == users.as_ref() {
            return;
        }
        self.networks.users.resize(self.records.len(), None);
        self.networks.tags.resize(self.records.len(), NetworkTag::OPEN);
        self.networks.users[at(node.0)] = users;
        self.update_tag(node);
    }

    pub(crate) fn network_admits(&self, node: NodeIndex, user: &NetworkUser) -> bool {
        self.network_users(node).into_iter().flatten().all(|other| other.shares_with(user))
    }

    /// Adds a user. If the network has another one, it admits neither from then on.
    pub(crate) fn join_network(&mut self, node: NodeIndex, user: &NetworkUser) {
        let Some(entry) = user.entry_among(self.network_users(node)) else { return };
        let Some(Some(users)) = self.networks.users.get_mut(at(node.0)) else {
            return self.set_network_users(node, Some(alloc::vec![entry]));
        };
        users.push(entry);
        self.update_tag(node);
    }

    /// Undoes one [`Self::join_network`].
    pub(crate) fn leave_network(&mut self, node: NodeIndex, user: &NetworkUser) {
        let Some(Some(users)) = self.networks.users.get_mut(at(node.0)) else { return };
        let Some(entry) = user.entry_among(Some(users)) else { return };
        let Some(position) = users.iter().rposition(|other| *other == entry) else { return };
        users.remove(position);
        if users.is_empty() && entry == NetworkUser::FixedPortsOnSharedNode {
            self.networks.users[at(node.0)] = None;
        }
        self.update_tag(node);
    }

    /// Adds the request's user to the nodes that it does not fill, and returns those.
    pub(crate) fn join_networks(&mut self, ask: &Ask, placement: &Placement) -> Vec<NodeIndex> {
        let mut joined = Vec::new();
        let Some(user) = &ask.network else { return joined };
        for node in placement.parts.iter().map(|part| part.node) {
            let gpus = self.kinds[at(self.records[at(node.0)].kind)].gpus;
            let is_filled = gpus > 0 && gpus == ask.whole_gpus();
            if !is_filled && (user.has_fixed_ports() || self.network_users(node).is_some()) {
                self.join_network(node, user);
                joined.push(node);
            }
        }
        joined
    }

    fn update_tag(&mut self, node: NodeIndex) {
        let after = self.network_users(node).map_or(NetworkTag::OPEN, |it| NetworkTag::of_all(it));
        let before = core::mem::replace(&mut self.networks.tags[at(node.0)], after);
        let record = &self.records[at(node.0)];
        if before != after && record.is_listed() {
            let class = &mut self.classes[usize::from(self.kinds[at(record.kind)].class.0)];
            class.unlist(record, before, node.0);
            class.list(record, after, node.0);
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::{format, vec};
    use core::ops::ControlFlow;

    use super::super::{LOOKED_AT_MAX, NodeShape};
    use super::*;

    fn user(number: u32) -> NetworkUser {
        NetworkUser::Own(format!("account-{number}").parse().unwrap())
    }

    #[test]
    fn a_decision_visits_no_node_of_another_account() {
        let mut index = CapacityIndex::new();
        let shape = NodeShape { gpus: 8, ..NodeShape::default() };
        let open = index.add(&shape);
        for number in 1..2 * LOOKED_AT_MAX {
            let node = index.add(&shape);
            index.set_network_users(node, Some(vec![user(number)]));
        }
        let ask = Ask { network: Some(user(7)), ..Ask::whole(2, 1) };
        let mut visited = Vec::new();
        let _ = index.each(&index.classes[0], &ask, &mut |_, members, _| {
            visited.extend(members.iter());
            ControlFlow::Continue(())
        });
        assert_eq!(visited, [7, open.0]);
        assert!(index.violations().is_empty());
    }

    #[test]
    fn users_with_equal_tags_do_not_share_a_node() {
        let own = NetworkUser::Own("berlinacme".parse().unwrap());
        let guest = NetworkUser::Guest {
            home: "berlin".parse().unwrap(),
            account: "acme".parse().unwrap(),
        };
        assert_eq!(NetworkTag::of(&own), NetworkTag::of(&guest));
        let mut index = CapacityIndex::new();
        let node = index.add(&NodeShape { gpus: 8, ..NodeShape::default() });
        index.set_network_users(node, Some(vec![own]));
        assert_eq!(index.place(&Ask { network: Some(guest), ..Ask::whole(1, 1) }), None);
    }
}
