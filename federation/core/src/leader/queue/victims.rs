//! Chooses the jobs to preempt so that a gang fits, at the least cost: the least lost GPU time, and
//! for equal losses the fewest GPUs. A gang is preempted as a whole and costs as a whole.
//!
//! The search clears the cheapest node first, solving a knapsack problem over the jobs on it. GPUs
//! that a preempted gang frees on other nodes count at once. At the end, victims that turn out to
//! be unnecessary are spared. The result is optimal if the waiting job or all victims have one
//! node, and close to optimal otherwise. If CPU or memory is also short, further jobs that hold
//! some are preempted, the cheapest first. If the job uses the node's network, the other accounts'
//! jobs on that network are preempted before all others, also those without GPUs. A waiting job
//! without GPUs preempts only such jobs, and only where it has its CPU and memory already.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::cmp::Reverse;

use federation_state::rules::cpu_jobs::CpuJobCapacity;
use federation_state::rules::fits::{self, NodeRequests};
use federation_state::rules::host_network::{self, NetworkUser};
use federation_state::rules::{self, cpu_jobs, network, recall};
use federation_state::state::cpu_memory::CpuMemory;
use federation_state::state::{Lease, Node, State};
use specs::id::{GpuClass, LeaseId, NodeId};
use specs::job::JobSpec;
use specs::unit::Timestamp;

use super::displacement::Displaceable;
use crate::leader::nodes::checkpoints::CheckpointTimes;
use crate::leader::placement::capacity::no_gpus;

/// The cost of a preemption. Fields are compared in order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PreemptionCost {
    /// The work to repeat plus the time to restart, in GPU-milliseconds.
    lost_work: u64,
    gpus: u64,
    /// Lower for fewer displaced jobs, and for those with more service.
    displacement: u64,
}

impl PreemptionCost {
    fn of(lease: &Lease, at: Timestamp, saved_at: Option<Timestamp>) -> Self {
        let gpus = u64::from(lease.spec.gpus().0);
        Self { lost_work: recall::lost_work(lease, at, saved_at), gpus, displacement: 0 }
    }

    /// A job that may yield saves its work when it is stopped.
    fn of_displaceable(lease: &Lease, at: Timestamp, level: u32) -> Self {
        let displacement = u64::from(u64::BITS.saturating_sub(level));
        Self { displacement, ..Self::of(lease, at, Some(at)) }
    }

    fn plus(self, other: Self) -> Self {
        Self {
            lost_work: self.lost_work.saturating_add(other.lost_work),
            gpus: self.gpus.saturating_add(other.gpus),
            displacement: self.displacement.saturating_add(other.displacement),
        }
    }
}

/// A running job that could be preempted.
#[derive(Debug, Clone)]
pub(crate) struct Victim<'a> {
    pub lease: &'a Lease,
    cost: PreemptionCost,
    /// Its nodes, as indexes into [`VictimSearch::nodes`].
    nodes: Vec<usize>,
}

impl Victim<'_> {
    pub(crate) fn lost_work(&self) -> u64 {
        self.cost.lost_work
    }

    /// The CPU and memory that it holds on each node beside its GPUs.
    fn cpu_memory(&self) -> CpuMemory {
        let spec = &self.lease.spec;
        if spec.is_cpu_only() { CpuMemory::default() } else { CpuMemory::asked(&spec.needs) }
    }
}

/// The use of a node's GPUs of one class, or of its room for jobs without GPUs.
#[derive(Debug, Clone)]
struct NodeOccupancy<'a> {
    record: &'a Node,
    /// None for that room.
    class: Option<&'a GpuClass>,
    free: u32,
    /// The GPUs of leases that are being stopped.
    freeing: u32,
    stopping: Vec<LeaseId>,
    /// The index of each victim on this node, and its GPUs here.
    victims: Vec<(usize, u32)>,
    /// The GPUs that earlier searches have claimed.
    claimed: u32,
    /// The CPU and memory that will be free once the stopping leases have ended.
    cpu_memory: CpuMemory,
    /// The requests of jobs without GPUs. No job is preempted for them.
    cpu_jobs: CpuMemory,
}

/// A job that uses or will use a node's network.
#[derive(Debug, Clone)]
struct NetworkOccupant {
    user: NetworkUser,
    /// None if the job has yet to start.
    lease: Option<LeaseId>,
}

impl NodeOccupancy<'_> {
    /// True if a job with that many GPUs would be alone on the node.
    fn is_filled_by(&self, gpus: u32) -> bool {
        self.record.gpus.len() == gpus as usize && self.cpu_jobs == CpuMemory::default()
    }
}

/// The nodes on which jobs may start, and the jobs that could be preempted there.
#[derive(Debug, Clone, Default)]
pub(crate) struct VictimSearch<'a> {
    nodes: Vec<NodeOccupancy<'a>>,
    victims: Vec<Victim<'a>>,
    victim_of: BTreeMap<LeaseId, usize>,
    by_class: BTreeMap<GpuClass, Vec<usize>>,
    /// For each node with a restricted network, the jobs on it that are not stopping.
    networks: BTreeMap<&'a NodeId, Vec<NetworkOccupant>>,
}

/// The resources that a waiting job needs.
#[derive(Debug, Clone)]
pub(crate) struct PreemptionGoal<'a> {
    pub class: &'a GpuClass,
    pub nodes: usize,
    pub gpus: u32,
    pub spec: &'a JobSpec,
    /// The nodes that the job must not use.
    pub excluded: &'a [NodeId],
    /// The nodes that the claims of other jobs keep from it.
    pub claimed: &'a BTreeSet<&'a NodeId>,
}

/// The nodes for a gang and the victims to preempt, as indexes into the [`VictimSearch`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct VictimSet {
    nodes: Vec<usize>,
    pub members: Vec<usize>,
}

impl<'a> VictimSearch<'a> {
    /// `assigned` counts the GPUs that the last plan allocated on each node. The search serves
    /// jobs without GPUs only with `has_cpu_jobs`.
    pub(crate) fn of(
        state: &'a State,
        at: Timestamp,
        checkpoints: &CheckpointTimes,
        assigned: &BTreeMap<NodeId, u32>,
        has_cpu_jobs: bool,
    ) -> Self {
        let mut search = Self::default();
        let usable = state.nodes.values().filter(|node| node.is_usable());
        // GPUs that are freed on reserved nodes would benefit other accounts.
        for record in usable.filter(|node| !rules::reservation::is_reserved(state, &node.id)) {
            if host_network::users(state, record).is_some() {
                search.networks.insert(&record.id, network_occupants(state, record));
            }
            let first = search.nodes.len();
            for gpu in record.gpus.iter().filter(|gpu| gpu.grant.is_none() && gpu.is_fit()) {
                let node = search.node_entry(state, first, record, Some(&gpu.info.class));
                let Some(id) = record.alone.or(gpu.lease) else {
                    // Preempting one job does not free a shared GPU.
                    search.nodes[node].free += u32::from(gpu.is_free());
                    continue;
                };
                if let Some(lease) = state.leases.get(&id) {
                    search.count_lease(node, lease, 1, at, checkpoints);
                }
            }
            let assigned = assigned.get(&record.id).copied().unwrap_or_default();
            for node in &mut search.nodes[first..] {
                node.free = node.free.saturating_sub(assigned);
            }
            if has_cpu_jobs && record.alone.is_none() {
                let node = search.node_entry(state, first, record, None);
                search.nodes[node].cpu_memory = CpuJobCapacity::of(state, record).left();
                search.nodes[node].cpu_jobs = CpuMemory::default();
            }
            if search.networks.contains_key(&record.id) {
                let leases = state.leases_of(&record.id).filter(|lease| lease.spec.is_cpu_only());
                for lease in leases.filter(|lease| lease.spec.uses_host_network()) {
                    for node in first..search.nodes.len() {
                        search.count_lease(node, lease, 0, at, checkpoints);
                    }
                }
            }
        }
        for (index, node) in search.nodes.iter().enumerate() {
            let class = node.class.map_or_else(no_gpus, GpuClass::clone);
            search.by_class.entry(class).or_default().push(index);
            for (victim, _) in &node.victims {
                search.victims[*victim].nodes.push(index);
            }
        }
        search
    }

    /// Finds or adds the entry for one class of a node. The node's entries start at `first`.
    fn node_entry(
        &mut self,
        state: &State,
        first: usize,
        record: &'a Node,
        class: Option<&'a GpuClass>,
    ) -> usize {
        if let Some(offset) = self.nodes[first..].iter().position(|node| node.class == class) {
            return first + offset;
        }
        let requests = requests_after_stops(state, record);
        self.nodes.push(NodeOccupancy {
            record,
            class,
            free: 0,
            freeing: 0,
            stopping: Vec::new(),
            victims: Vec::new(),
            claimed: 0,
            cpu_memory: CpuMemory::of_node(&record.facts).minus(requests.promised),
            cpu_jobs: requests.cpu_jobs,
        });
        self.nodes.len() - 1
    }

    fn count_lease(
        &mut self,
        node: usize,
        lease: &'a Lease,
        gpus: u32,
        at: Timestamp,
        checkpoints: &CheckpointTimes,
    ) {
        let node = &mut self.nodes[node];
        if lease.stop.is_some() {
            node.freeing += gpus;
            if node.stopping.last() != Some(&lease.id) {
                node.stopping.push(lease.id);
            }
            return;
        }
        let victim = *self.victim_of.entry(lease.id).or_insert_with(|| {
            let cost = PreemptionCost::of(lease, at, checkpoints.of(lease));
            self.victims.push(Victim { lease, cost, nodes: Vec::new() });
            self.victims.len() - 1
        });
        match node.victims.iter_mut().find(|(other, _)| *other == victim) {
            Some((_, sum)) => *sum += gpus,
            None => node.victims.push((victim, gpus)),
        }
    }

    /// Records that a job is about to start on the node.
    pub(crate) fn promise_network(&mut self, node: &NodeId, spec: &JobSpec) {
        if let Some(occupants) = self.networks.get_mut(node) {
            occupants
                .extend(NetworkUser::of(spec).map(|user| NetworkOccupant { user, lease: None }));
        }
    }

    /// Sets the costs of the victims that may yield.
    pub(crate) fn discount(&mut self, displaceable: &Displaceable, at: Timestamp) {
        for victim in &mut self.victims {
            if let Some(level) = displaceable.level_of(victim.lease.id) {
                victim.cost = PreemptionCost::of_displaceable(victim.lease, at, level);
            }
        }
    }

    pub(crate) fn victims(&self) -> &[Victim<'a>] {
        &self.victims
    }

    pub(crate) fn classes_for(&self, spec: &JobSpec) -> impl Iterator<Item = &GpuClass> {
        self.by_class.keys().filter(|class| (**class == no_gpus()) == spec.is_cpu_only())
    }

    pub(crate) fn node_ids(&self, victims: &VictimSet) -> Vec<NodeId> {
        victims.nodes.iter().map(|node| self.nodes[*node].record.id.clone()).collect()
    }

    /// The number of the victim's nodes that the set needs.
    pub(crate) fn nodes_taken(&self, victims: &VictimSet, victim: usize) -> u32 {
        let own = &self.victims[victim].nodes;
        victims.nodes.iter().map(|node| u32::from(own.binary_search(node).is_ok())).sum()
    }

    /// The leases that are already being stopped on the set's nodes.
    pub(crate) fn stopping(&self, victims: &VictimSet) -> impl Iterator<Item = LeaseId> {
        victims.nodes.iter().flat_map(|node| self.nodes[*node].stopping.iter().copied())
    }

    pub(crate) fn cost(&self, victims: &VictimSet) -> PreemptionCost {
        let costs = victims.members.iter().map(|victim| self.victims[*victim].cost);
        costs.fold(PreemptionCost::default(), PreemptionCost::plus)
    }

    /// Marks the victims as stopping and claims the job's resources, so that later searches do not
    /// count on them.
    pub(crate) fn claim(&mut self, victims: &VictimSet, spec: &JobSpec) {
        for index in &victims.members {
            let victim = &self.victims[*index];
            for node in &victim.nodes {
                let node = &mut self.nodes[*node];
                if let Some(occupants) = self.networks.get_mut(&node.record.id) {
                    occupants.retain(|it| it.lease != Some(victim.lease.id));
                }
                if let Some(position) = node.victims.iter().position(|(other, _)| other == index) {
                    node.freeing += node.victims.swap_remove(position).1;
                    node.cpu_memory = node.cpu_memory.plus(victim.cpu_memory());
                }
            }
        }
        for node in &victims.nodes {
            let node = &mut self.nodes[*node];
            node.claimed += spec.gpus_per_node.0;
            node.cpu_memory = node.cpu_memory.minus(CpuMemory::asked(&spec.needs));
            let record = node.record;
            self.promise_network(&record.id, spec);
        }
    }

    /// The cheapest set that reaches the goal. `eligible` marks the victims that may be chosen.
    pub(crate) fn find(&self, goal: &PreemptionGoal<'_>, eligible: &[bool]) -> Option<VictimSet> {
        let mut nodes = self.by_class.get(goal.class)?.clone();
        nodes.retain(|node| {
            let node = &self.nodes[*node];
            !goal.excluded.contains(&node.record.id)
                && !goal.claimed.contains(&node.record.id)
                && (!goal.spec.needs.exclusive || node.is_filled_by(goal.gpus))
                && fits::has_attributes(&goal.spec.needs, &node.record.facts)
        });
        let together = goal.spec.needs.together.as_ref().filter(|it| it.required && goal.nodes > 1);
        let Some(together) = together else { return self.find_on(&nodes, goal, eligible) };
        // The whole gang has to be in one hall, rack or domain. Choose the cheapest.
        let mut places: BTreeMap<(&str, &str), Vec<usize>> = BTreeMap::new();
        for node in nodes {
            if let Some(place) = fits::place_of(&self.nodes[node].record.facts, together.level) {
                places.entry(place).or_default().push(node);
            }
        }
        places
            .values()
            .filter(|nodes| nodes.len() >= goal.nodes)
            .filter_map(|nodes| self.find_on(nodes, goal, eligible))
            .min_by_key(|victims| self.cost(victims))
    }

    /// `nodes` must be sorted.
    fn find_on(
        &self,
        nodes: &[usize],
        goal: &PreemptionGoal<'_>,
        eligible: &[bool],
    ) -> Option<VictimSet> {
        let mut selection = Selection::new(self, goal, eligible);
        let mut ready: BTreeSet<usize> =
            nodes.iter().copied().filter(|node| selection.is_ready(*node)).collect();
        let mut by_cost: BTreeSet<(PreemptionCost, usize)> = BTreeSet::new();
        let mut by_node: BTreeMap<usize, NodeVictims> = BTreeMap::new();
        let mut changed: Vec<usize> = nodes.to_vec();
        while ready.len() < goal.nodes {
            for node in changed.drain(..).filter(|node| nodes.binary_search(node).is_ok()) {
                if let Some(outdated) = by_node.remove(&node) {
                    by_cost.remove(&(outdated.cost, node));
                }
                if selection.is_ready(node) {
                    ready.insert(node);
                } else if let Some(cheapest) = selection.cheapest(node) {
                    by_cost.insert((cheapest.cost, node));
                    by_node.insert(node, cheapest);
                }
            }
            if ready.len() >= goal.nodes {
                break;
            }
            let (_, node) = by_cost.pop_first()?;
            for victim in by_node.remove(&node)?.victims {
                selection.add(victim);
                changed.extend(&self.victims[victim].nodes);
            }
        }
        selection.spare_unneeded(&mut ready, goal.nodes);
        let mut nodes: Vec<usize> = ready.into_iter().collect();
        nodes.sort_by_key(|node| (Reverse(self.nodes[*node].free), *node));
        nodes.truncate(goal.nodes);
        Some(VictimSet { nodes, members: selection.chosen.into_iter().collect() })
    }
}

fn network_occupants(state: &State, node: &Node) -> Vec<NetworkOccupant> {
    let staying = state.leases_of(&node.id).filter(|lease| lease.stop.is_none());
    let users = network::separates(state, node).then(Vec::new);
    let occupants = staying.filter_map(|lease| {
        let user = NetworkUser::of_lease(state, lease)?.entry_among(users.as_ref())?;
        Some(NetworkOccupant { user, lease: Some(lease.id) })
    });
    occupants.collect()
}

/// The requests for a node's CPU and memory once its stopping leases have ended.
fn requests_after_stops(state: &State, node: &Node) -> NodeRequests {
    let mut requests = fits::requests(state, &node.id);
    let stopping = state.leases_of(&node.id).filter(|lease| lease.stop.is_some());
    for lease in stopping.filter(|lease| state.is_own(&lease.home)) {
        let sum = requests.sum_for(&lease.spec);
        *sum = sum.minus(CpuMemory::asked(&lease.spec.needs));
    }
    requests
}

/// The victims that would clear one node.
#[derive(Clone)]
struct NodeVictims {
    cost: PreemptionCost,
    victims: Vec<usize>,
}

/// The resources that the chosen victims free on one node.
#[derive(Clone, Copy, Default)]
struct Freed {
    gpus: u32,
    cpu_memory: CpuMemory,
}

/// The victims that one search has chosen so far.
struct Selection<'s, 'a> {
    search: &'s VictimSearch<'a>,
    eligible: &'s [bool],
    /// The GPUs that the job needs on each node.
    gpus: u32,
    spec: &'s JobSpec,
    user: Option<NetworkUser>,
    chosen: BTreeSet<usize>,
    freed: BTreeMap<usize, Freed>,
}

impl<'s, 'a> Selection<'s, 'a> {
    fn new(search: &'s VictimSearch<'a>, goal: &PreemptionGoal<'s>, eligible: &'s [bool]) -> Self {
        Self {
            search,
            eligible,
            gpus: goal.gpus,
            spec: goal.spec,
            user: NetworkUser::of(goal.spec),
            chosen: BTreeSet::new(),
            freed: BTreeMap::new(),
        }
    }

    fn missing_gpus(&self, node: usize) -> u32 {
        let freed = self.freed.get(&node).map_or(0, |freed| freed.gpus);
        let node = &self.search.nodes[node];
        (self.gpus + node.claimed).saturating_sub(node.free + node.freeing + freed)
    }

    fn free_cpu_memory(&self, node: usize) -> CpuMemory {
        let freed = self.freed.get(&node).copied().unwrap_or_default();
        self.search.nodes[node].cpu_memory.plus(freed.cpu_memory)
    }

    /// The CPU and memory that have to be free on the node.
    fn needed(&self, node: usize) -> CpuMemory {
        let node = &self.search.nodes[node];
        let asked = CpuMemory::asked(&self.spec.needs);
        if node.cpu_jobs == CpuMemory::default() {
            return asked;
        }
        asked.plus(cpu_jobs::counted_against(node.record, self.spec, node.cpu_jobs))
    }

    fn is_ready(&self, node: usize) -> bool {
        self.missing_gpus(node) == 0
            && self.free_cpu_memory(node).covers(self.needed(node))
            && self.network_victims(node).is_some_and(|victims| victims.is_empty())
    }

    /// The further victims that have to leave the node's network. None if a job there must stay.
    fn network_victims(&self, node: usize) -> Option<Vec<usize>> {
        let mut victims = Vec::new();
        let Some(user) = &self.user else { return Some(victims) };
        let occupants = self.search.networks.get(&self.search.nodes[node].record.id);
        for occupant in occupants.into_iter().flatten().filter(|it| !it.user.shares_with(user)) {
            let victim = *self.search.victim_of.get(&occupant.lease?)?;
            let is_here = self.search.nodes[node].victims.iter().any(|(it, _)| *it == victim);
            if !self.eligible[victim] || !is_here {
                return None;
            }
            if !self.chosen.contains(&victim) {
                victims.push(victim);
            }
        }
        Some(victims)
    }

    fn gpus_of(&self, victim: usize, node: usize) -> u32 {
        let mut victims = self.search.nodes[node].victims.iter();
        victims.find(|(other, _)| *other == victim).map_or(0, |(_, gpus)| *gpus)
    }

    fn add(&mut self, index: usize) {
        self.chosen.insert(index);
        let victim = &self.search.victims[index];
        for node in &victim.nodes {
            let gpus = self.gpus_of(index, *node);
            let freed = self.freed.entry(*node).or_default();
            freed.gpus += gpus;
            freed.cpu_memory = freed.cpu_memory.plus(victim.cpu_memory());
        }
    }

    fn remove(&mut self, index: usize) {
        self.chosen.remove(&index);
        let victim = &self.search.victims[index];
        for node in &victim.nodes {
            let gpus = self.gpus_of(index, *node);
            let freed = self.freed.entry(*node).or_default();
            freed.gpus = freed.gpus.saturating_sub(gpus);
            freed.cpu_memory = freed.cpu_memory.minus(victim.cpu_memory());
        }
    }

    /// The cheapest additional victims with which the job fits on the node, if there are any.
    fn cheapest(&self, node: usize) -> Option<NodeVictims> {
        let all = &self.search.victims;
        let required = self.network_victims(node)?;
        let required_gpus = required.iter().map(|victim| self.gpus_of(*victim, node)).sum();
        let required_costs = required.iter().map(|victim| all[*victim].cost);
        let cost = required_costs.fold(PreemptionCost::default(), PreemptionCost::plus);
        let candidates =
            self.search.nodes[node].victims.iter().filter(|(it, _)| !required.contains(it));
        let candidates = candidates
            .filter(|(victim, _)| self.eligible[*victim] && !self.chosen.contains(victim));
        // `best[n]` is the cheapest way to free `n` GPUs. The last entry also covers more than
        // that.
        let missing =
            usize::try_from(self.missing_gpus(node).saturating_sub(required_gpus)).ok()?;
        let mut best: Vec<Option<NodeVictims>> = alloc::vec![None; missing + 1];
        best[0] = Some(NodeVictims { cost, victims: required.clone() });
        for (victim, gpus) in candidates.clone() {
            let gpus = usize::try_from(*gpus).ok()?;
            for before in (0..missing).rev() {
                let Some(base) = &best[before] else { continue };
                let cost = base.cost.plus(all[*victim].cost);
                let after = (before + gpus).min(missing);
                if best[after].as_ref().is_none_or(|known| cost < known.cost) {
                    let victims = [base.victims.as_slice(), &[*victim]].concat();
                    best[after] = Some(NodeVictims { cost, victims });
                }
            }
        }
        let NodeVictims { mut cost, mut victims } = best.pop().flatten()?;
        let freed = victims.iter().map(|victim| all[*victim].cpu_memory());
        let mut free = freed.fold(self.free_cpu_memory(node), CpuMemory::plus);
        let mut others: Vec<usize> = candidates
            .map(|(victim, _)| *victim)
            .filter(|it| !victims.contains(it) && all[*it].cpu_memory() != CpuMemory::default())
            .collect();
        others.sort_by_key(|victim| (all[*victim].cost, *victim));
        for other in others {
            if free.covers(self.needed(node)) {
                break;
            }
            free = free.plus(all[other].cpu_memory());
            cost = cost.plus(all[other].cost);
            victims.push(other);
        }
        free.covers(self.needed(node)).then_some(NodeVictims { cost, victims })
    }

    /// Removes victims, the most costly first, as long as `wanted` nodes stay ready.
    fn spare_unneeded(&mut self, ready: &mut BTreeSet<usize>, wanted: usize) {
        let all = &self.search.victims;
        let mut by_cost: Vec<usize> = self.chosen.iter().copied().collect();
        by_cost.sort_by_key(|victim| Reverse((all[*victim].cost, *victim)));
        for victim in by_cost {
            self.remove(victim);
            let nodes = all[victim].nodes.iter();
            let lost: Vec<&usize> =
                nodes.filter(|node| ready.contains(node) && !self.is_ready(**node)).collect();
            if ready.len() - lost.len() < wanted {
                self.add(victim);
                continue;
            }
            for node in lost {
                ready.remove(node);
            }
        }
    }
}
