//! Keeps the GPUs of repairs from other jobs. Claimed nodes stay in their pools, so a gang in a
//! reservation has its claim too, and other jobs can use the rest of a node.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use federation_state::command::PartPlan;
use federation_state::rules::cpu_jobs;
use federation_state::rules::host_network::NetworkUser;
use federation_state::state::State;
use specs::id::{GpuClass, NodeId};
use specs::job::JobSpec;

use super::{JoinedNetworks, PlanView, Pool};
use crate::leader::placement::capacity_index::{CapacityIndex, NodeIndex, Placement, TakenPart};
use crate::leader::queue::claims::RepairClaim;

/// A node's entry in the index of its pool.
#[derive(Debug, Clone)]
struct PoolEntry {
    /// None for the shared pool.
    pool: Option<Pool>,
    number: NodeIndex,
}

#[derive(Debug)]
pub(super) struct HeldEntry {
    entry: PoolEntry,
    /// None if the whole node is hidden.
    allocation: Option<TakenPart>,
    /// The claimant, if it uses the node's network.
    user: Option<NetworkUser>,
}

impl PlanView<'_> {
    /// Allocates the resources of one rank on each claimed node, or hides the node until they are
    /// free. Replaces all earlier claims.
    pub(crate) fn hold_claims<'c>(
        &mut self,
        state: &State,
        claims: impl IntoIterator<Item = &'c RepairClaim>,
    ) {
        self.release_claims();
        for claim in claims.into_iter().filter(|claim| claim.peer.is_none()) {
            self.clear_proof_filter();
            // A job is cancelled in the hypothetical states of `job why`.
            if state.jobs.get(&claim.job).is_none_or(|job| job.cancel) {
                continue;
            }
            let vacated = claim.held.iter().filter(|id| !claim.still_runs_on(state, id));
            if self.is_for_cpu_jobs() {
                let nodes = vacated.filter_map(|id| state.nodes.get(id));
                let needed = nodes.filter(|node| cpu_jobs::can_delay(node, &claim.spec));
                self.hide(needed.map(|node| &node.id));
                continue;
            }
            let numbers = vacated.filter_map(|id| self.number_of(id, &claim.class)).collect();
            self.hold(numbers, Some(&claim.spec));
        }
    }

    /// Keeps the networks of the nodes from all other users until the plan ends.
    pub(crate) fn hold_networks(&mut self, ids: &[NodeId], user: &NetworkUser) {
        if !self.separates_networks && !user.has_fixed_ports() {
            return;
        }
        let nodes: Vec<NodeIndex> = self.node_numbers(ids).collect();
        if nodes.iter().any(|number| !self.index.is_usable(*number)) {
            let pooled = self.pooled_entries();
            for entry in nodes.iter().filter_map(|number| pooled.get(number)) {
                self.index_of(entry).join_network(entry.number, user);
            }
        }
        for number in &nodes {
            self.capacity.index.join_network(*number, user);
        }
        self.joined.push(JoinedNetworks { user: user.clone(), nodes });
    }

    /// Hides the nodes until the claims are replaced.
    pub(crate) fn hide<'n>(&mut self, nodes: impl Iterator<Item = &'n NodeId>) {
        let numbers = nodes.flat_map(|id| self.node_numbers(core::slice::from_ref(id))).collect();
        self.hold(numbers, None);
    }

    pub(crate) fn release_claims(&mut self) {
        if self.held.is_empty() {
            return;
        }
        self.clear_proof_filter();
        self.pools.values_mut().for_each(|nodes| nodes.full.clear());
        while let Some(HeldEntry { entry, allocation, user }) = self.held.pop() {
            let index = self.index_of(&entry);
            if let Some(user) = &user {
                index.leave_network(entry.number, user);
            }
            match allocation {
                Some(part) => index.free_part(&part),
                None => index.set_usable(entry.number, true),
            }
        }
    }

    /// The node's free GPUs of the class, if it is in the shared pool.
    pub(crate) fn free_on(&self, node: &NodeId, class: &GpuClass) -> u32 {
        self.number_of(node, class).map_or(0, |number| self.index.available_gpus(number).count())
    }

    /// Allocates GPUs of one node in the shared pool.
    pub(crate) fn take_on(
        &mut self,
        node: &NodeId,
        class: &GpuClass,
        gpus: u32,
    ) -> Option<PartPlan> {
        let part = self.index.lowest_free(self.number_of(node, class)?, gpus)?;
        let plan = self.part(&part)?;
        if !self.capacity.index.take(&part) {
            return None;
        }
        self.taken.push(Placement { parts: core::iter::once(part).collect() });
        Some(plan)
    }

    fn hold(&mut self, numbers: Vec<NodeIndex>, spec: Option<&JobSpec>) {
        let mut pooled = self.pooled_entries();
        for number in numbers {
            let entry = pooled.remove(&number).unwrap_or(PoolEntry { pool: None, number });
            let index = self.index_of(&entry);
            if !index.is_usable(entry.number) {
                continue;
            }
            let allocation = spec.and_then(|spec| allocate(index, entry.number, spec));
            if allocation.is_none() {
                index.set_usable(entry.number, false);
            }
            let user = spec.and_then(NetworkUser::of);
            if let Some(user) = &user {
                index.join_network(entry.number, user);
            }
            self.held.push(HeldEntry { entry, allocation, user });
        }
    }

    /// The entries outside the shared pool, by their numbers in the site's index.
    fn pooled_entries(&self) -> BTreeMap<NodeIndex, PoolEntry> {
        let mut entries = BTreeMap::new();
        for (pool, nodes) in &self.pools {
            for (member, number) in nodes.members.iter().zip((0..).map(NodeIndex)) {
                entries.insert(*member, PoolEntry { pool: Some(pool.clone()), number });
            }
        }
        entries
    }

    fn index_of(&mut self, entry: &PoolEntry) -> &mut CapacityIndex {
        match entry.pool.as_ref().and_then(|pool| self.pools.get_mut(pool)) {
            Some(nodes) => &mut nodes.index,
            None => &mut self.capacity.index,
        }
    }

    fn number_of(&self, node: &NodeId, class: &GpuClass) -> Option<NodeIndex> {
        let mut numbers = self.node_numbers(core::slice::from_ref(node));
        numbers.find(|number| self.class_at(*number) == Some(class))
    }
}

fn allocate(index: &mut CapacityIndex, node: NodeIndex, spec: &JobSpec) -> Option<TakenPart> {
    let part = TakenPart {
        cpu_milli: spec.needs.cpu_milli,
        memory_mib: spec.needs.memory_mib,
        exclusive: spec.needs.exclusive,
        ..index.lowest_free(node, spec.gpus_per_node.0)?
    };
    index.take(&part).then_some(part)
}
