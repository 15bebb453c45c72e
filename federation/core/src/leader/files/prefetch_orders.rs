//! The messages about prefetches: orders for this site's nodes and for hosts, and reports to homes.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use federation_state::state::{Node, State};
use specs::id::{NodeId, SiteId};
use specs::job::files::FolderId;
use specs::unit::{Instant, Millis};
use specs::wire::agent::NodeReport;
use specs::wire::peer::PeerOrders;
use specs::wire::prefetch::{HostCache, InputKey, LISTED_INPUTS_MAX, LargeInput, PrefetchOrder};

use crate::leader::Leader;
use crate::leader::placement::node_caches::KeyedInput;
use crate::leader::placement::prefetches::Prefetches;

/// A home's orders end after this long without its answer.
const HOME_SILENCE: Millis = Millis(30_000);
/// Most folders in the prefetch orders of one message, not counting its last input.
const ORDERED_FOLDERS_MAX: usize = 4_096;

type InputsByNode = BTreeMap<NodeId, BTreeMap<InputKey, Arc<LargeInput>>>;

/// What the nodes of this site are to fetch.
#[derive(Debug, Clone, Default)]
pub(crate) struct PrefetchOrders {
    own: InputsByNode,
    homes: BTreeMap<SiteId, HomePrefetches>,
    /// The nodes with orders that they have not been told about.
    wakeups: BTreeSet<NodeId>,
    /// The homes that have not been told about a completed copy.
    uninformed_homes: BTreeSet<SiteId>,
}

specs::collections!(PrefetchOrders: own, homes, wakeups, uninformed_homes);

#[derive(Debug, Clone, Default)]
struct HomePrefetches {
    heard_at: Instant,
    inputs: InputsByNode,
}

impl PrefetchOrders {
    /// A home may begin copies of its own folders, on nodes that it could use now. They end with
    /// its last grant on the node, because a node evicts no ordered entry.
    pub(crate) fn handle_peer_orders(&mut self, now: Instant, state: &State, orders: &PeerOrders) {
        if orders.hold {
            return;
        }
        let home = &orders.home;
        let before = self.homes.remove(home).unwrap_or_default().inputs;
        let mut inputs = InputsByNode::new();
        for order in &orders.prefetch {
            let is_own = order.input.folders.iter().all(|folder| folder.id.home == *home);
            let input = LargeInput::of(order.input.folders.clone()).filter(|_| is_own);
            let Some(input) = input.map(KeyedInput::new) else { continue };
            for node in order.nodes.iter().filter_map(|id| state.nodes.get(id)) {
                let has_begun =
                    before.get(&node.id).is_some_and(|it| it.get(&input.key) == Some(&input.input));
                if (has_begun && has_grant(state, node, home)) || has_idle_grant(state, node, home)
                {
                    add(&mut inputs, &node.id, &input);
                }
            }
        }
        self.wakeups.extend(nodes_with_more(&inputs, &before));
        if !inputs.is_empty() {
            self.homes.insert(home.clone(), HomePrefetches { heard_at: now, inputs });
        }
    }

    pub(super) fn for_node(&self, node: &NodeId) -> Vec<LargeInput> {
        within_limit(self.inputs_of(node).take(LISTED_INPUTS_MAX).cloned(), |input| input)
    }

    fn inputs_of(&self, node: &NodeId) -> impl Iterator<Item = &LargeInput> {
        let all = core::iter::once(&self.own).chain(self.homes.values().map(|home| &home.inputs));
        all.filter_map(move |inputs| inputs.get(node)).flat_map(BTreeMap::values).map(Arc::as_ref)
    }
}

impl Leader {
    /// True if the node has an order to fetch the folder. It may then read it without a lease.
    #[must_use]
    pub fn may_prefetch(&self, node: &NodeId, id: &FolderId) -> bool {
        let inputs = self.files.prefetch_orders.inputs_of(node);
        inputs.flat_map(|input| &input.folders).any(|folder| folder.id == *id)
    }

    /// The nodes with new orders for a prefetch or a network check. The shell wakes them.
    pub fn take_wakeups(&mut self) -> BTreeSet<NodeId> {
        let mut nodes = self.network_checks.take_wakeups();
        nodes.append(&mut self.files.prefetch_orders.wakeups);
        nodes
    }

    /// The homes whose copies have completed since the last call. The shell reports to them at once,
    /// because their jobs wait for that.
    pub fn take_homes_with_news(&mut self) -> BTreeSet<SiteId> {
        core::mem::take(&mut self.files.prefetch_orders.uninformed_homes)
    }

    pub(in crate::leader) fn handle_cache_report(&mut self, state: &State, report: &NodeReport) {
        let orders = &mut self.files.prefetch_orders;
        let known = self.scheduler.prefetches.cache_of(state, None, &report.node);
        let complete = report.input_cache.iter().flat_map(|cache| &cache.complete);
        for key in complete.filter(|key| known.is_none_or(|it| !it.complete.contains(key))) {
            let homes = orders.homes.iter().filter(|(_, ordered)| {
                ordered.inputs.get(&report.node).is_some_and(|inputs| inputs.contains_key(key))
            });
            orders.uninformed_homes.extend(homes.map(|(home, _)| home.clone()));
        }
        self.scheduler.prefetches.handle_node_report(state, report);
    }

    pub(crate) fn prefetches(&self) -> &Prefetches {
        &self.scheduler.prefetches
    }

    /// Updates the orders after a scheduling round.
    pub(in crate::leader) fn poll_prefetch_orders(&mut self, now: Instant, state: &State) {
        let orders = &mut self.files.prefetch_orders;
        orders
            .homes
            .retain(|home, it| state.peers.contains(home) && now.since(it.heard_at) < HOME_SILENCE);
        if !self.scheduler.prefetches.take_changed() {
            return;
        }
        let own = inputs_at(&self.scheduler.prefetches, None);
        orders.wakeups.extend(nodes_with_more(&own, &orders.own));
        orders.own = own;
        if state.peers.keys().any(|host| self.prefetches().at(Some(host)).next().is_some()) {
            self.scheduler.wake_hosts();
        }
    }

    /// As a home: what the nodes of a host are to fetch.
    pub(in crate::leader) fn prefetch_orders_for(&self, host: &SiteId) -> Vec<PrefetchOrder> {
        let mut orders: BTreeMap<InputKey, PrefetchOrder> = BTreeMap::new();
        for (node, inputs) in inputs_at(self.prefetches(), Some(host)) {
            for (key, input) in inputs {
                let order = orders.entry(key).or_insert_with(|| PrefetchOrder {
                    input: LargeInput::clone(&input),
                    nodes: Vec::new(),
                });
                order.nodes.push(node.clone());
            }
        }
        within_limit(orders.into_values(), |order| &order.input)
    }

    /// As a host: the home's inputs on the nodes that it could use now, or that fetch for it.
    pub(super) fn caches_for(&self, state: &State, home: &SiteId) -> Vec<HostCache> {
        if state.stores.is_empty() {
            return Vec::new();
        }
        let slots = state.grants.values().filter(|it| it.home == *home).flat_map(|it| &it.slots);
        let granted = slots.filter_map(|slot| state.nodes.get(&slot.node));
        let idle = granted.filter(|node| has_idle_grant(state, node, home)).map(|node| &node.id);
        let ordered = self.files.prefetch_orders.homes.get(home);
        let nodes: BTreeSet<&NodeId> =
            idle.chain(ordered.into_iter().flat_map(|it| it.inputs.keys())).collect();
        let caches = nodes.into_iter().filter_map(|node| {
            let mut cache = self.prefetches().cache_of(state, None, node)?.clone();
            cache.complete.retain(|key| key.is_from(home));
            cache.fills.retain(|fill| fill.key.is_from(home));
            Some(HostCache { node: node.clone(), cache })
        });
        caches.collect()
    }
}

fn has_grant(state: &State, node: &Node, home: &SiteId) -> bool {
    node.gpus
        .iter()
        .filter_map(|gpu| state.grants.get(&gpu.grant?))
        .any(|grant| grant.home == *home)
}

fn has_idle_grant(state: &State, node: &Node, home: &SiteId) -> bool {
    let idle = node.gpus.iter().filter(|gpu| gpu.lease.is_none());
    idle.filter_map(|gpu| state.grants.get(&gpu.grant?)).any(|grant| grant.home == *home)
}

fn inputs_at(prefetches: &Prefetches, peer: Option<&SiteId>) -> InputsByNode {
    let mut inputs = InputsByNode::new();
    for prefetch in prefetches.at(peer) {
        for node in &prefetch.target.nodes {
            prefetch.inputs.iter().for_each(|input| add(&mut inputs, node, input));
        }
    }
    inputs
}

fn add(inputs: &mut InputsByNode, node: &NodeId, input: &KeyedInput) {
    let of_node = inputs.entry(node.clone()).or_default();
    if of_node.len() < LISTED_INPUTS_MAX {
        of_node.insert(input.key, input.input.clone());
    }
}

fn nodes_with_more(after: &InputsByNode, before: &InputsByNode) -> impl Iterator<Item = NodeId> {
    let changed = after.iter().filter(move |(node, inputs)| {
        before.get(*node).is_none_or(|known| inputs.keys().any(|key| !known.contains_key(key)))
    });
    changed.map(|(node, _)| node.clone())
}

/// The first orders that fit into a message, which also renews leases.
fn within_limit<T>(orders: impl Iterator<Item = T>, input_of: fn(&T) -> &LargeInput) -> Vec<T> {
    let mut folders = 0;
    let fitting = orders.take_while(|order| {
        let fits = folders < ORDERED_FOLDERS_MAX;
        folders += input_of(order).folders.len();
        fits
    });
    fitting.collect()
}
