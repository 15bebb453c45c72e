//! A site's capacity, class by class, as its peers are told: sums that follow from the nodes, so that
//! a report costs as much as was written since the last one. Free GPUs count here also where their nodes
//! are reserved; the forecasts that peers are told leave those nodes out.
//!
//! # Invariant
//! Equal to [`crate::leader::orders::capacity`] of the same state, which walks all nodes.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use specs::id::{GpuClass, NodeId};
use specs::unit::GpuCount;
use specs::version::ClusterVersion;
use specs::wire::agent::NodeFacts;
use specs::wire::peer::ClassCapacity;

use crate::leader::orders;
use crate::rules::{self, resources};
use crate::state::cpu_memory::CpuMemory;
use crate::state::table::Table;
use crate::state::{Node, State};

/// Sums over all usable nodes.
#[derive(Debug, Clone, Default)]
pub(crate) struct Summary {
    /// The nodes that this follows.
    seen: Table<NodeId, Node>,
    /// CPU and memory that were left on each node when it was last looked at.
    left: BTreeMap<NodeId, CpuMemory>,
    classes: BTreeMap<GpuClass, Sums>,
}

/// GPUs of one class; of them that are fit.
#[derive(Debug, Clone, Copy, Default)]
struct GpuSums {
    total: GpuCount,
    free: GpuCount,
    granted: GpuCount,
    proven: GpuCount,
}

#[derive(Debug, Clone, Default)]
struct Sums {
    gpus: GpuSums,
    /// How many nodes have so many. Invariant: no entry is zero.
    nodes: BTreeMap<GpuCount, u32>,
    /// How many nodes have GPUs that carry so much CPU, and so much memory. Likewise.
    cpu: BTreeMap<u64, u32>,
    memory: BTreeMap<u64, u32>,
    /// CPU and memory of the nodes, and what is left of it.
    all: CpuMemory,
    left: CpuMemory,
    /// How many nodes have so much of each. Likewise.
    node_cpu: BTreeMap<u32, u32>,
    node_memory: BTreeMap<u32, u32>,
    /// How many nodes have each attribute. Likewise.
    attributes: BTreeMap<String, u32>,
}

/// CPU and memory of a node: for each GPU, and in all.
#[derive(Debug, Clone, Copy)]
struct CpuMemorySums<'a> {
    share: CpuMemory,
    facts: &'a NodeFacts,
    left: CpuMemory,
}

type Attributes = BTreeMap<String, String>;

fn attributes(node: Option<&Node>) -> Option<&Attributes> {
    node.map(|node| &node.facts.attributes)
}

/// One node less has that.
fn drop_one<K: Ord>(nodes: &mut BTreeMap<K, u32>, what: &K) {
    let Some(count) = nodes.get_mut(what) else { return };
    *count = count.saturating_sub(1);
    if *count == 0 {
        nodes.remove(what);
    }
}

impl Summary {
    /// Takes over what was written since the last time.
    pub(crate) fn follow(&mut self, state: &State) {
        let changes = state.nodes.changes(&mut self.seen);
        for id in changes.keys {
            let old = changes.before.get(&id);
            let new = state.nodes.get(&id);
            let had = old.map(of_node).unwrap_or_default();
            let has = new.map(of_node).unwrap_or_default();
            if let Some(node) = old {
                let left = self.left.remove(&id).unwrap_or_default();
                let beside =
                    CpuMemorySums { share: resources::share(node), facts: &node.facts, left };
                had.iter().for_each(|(class, gpus)| self.take(class, *gpus, beside));
            }
            if let Some(node) = new {
                let left = resources::left(state, node);
                let beside =
                    CpuMemorySums { share: resources::share(node), facts: &node.facts, left };
                has.iter().for_each(|(class, gpus)| self.add(class, *gpus, beside));
                self.left.insert(id, left);
            }
            if !had.keys().eq(has.keys()) || attributes(old) != attributes(new) {
                had.keys().for_each(|class| self.count(class, attributes(old), false));
                has.keys().for_each(|class| self.count(class, attributes(new), true));
                self.classes.retain(|_, sums| !sums.nodes.is_empty());
            }
        }
    }

    fn add(&mut self, class: &GpuClass, gpus: GpuSums, beside: CpuMemorySums<'_>) {
        let sums = self.classes.entry(class.clone()).or_default();
        sums.gpus.total = sums.gpus.total.plus(gpus.total);
        sums.gpus.free = sums.gpus.free.plus(gpus.free);
        sums.gpus.granted = sums.gpus.granted.plus(gpus.granted);
        sums.gpus.proven = sums.gpus.proven.plus(gpus.proven);
        *sums.nodes.entry(gpus.total).or_default() += 1;
        let CpuMemorySums { share, facts, left } = beside;
        *sums.cpu.entry(share.cpu_milli).or_default() += 1;
        *sums.memory.entry(share.memory_mib).or_default() += 1;
        (sums.all, sums.left) = (sums.all.plus(CpuMemory::of_node(facts)), sums.left.plus(left));
        *sums.node_cpu.entry(facts.cpu_milli).or_default() += 1;
        *sums.node_memory.entry(facts.memory_mib).or_default() += 1;
    }

    fn take(&mut self, class: &GpuClass, gpus: GpuSums, beside: CpuMemorySums<'_>) {
        let Some(sums) = self.classes.get_mut(class) else { return };
        sums.gpus.total = sums.gpus.total.minus(gpus.total);
        sums.gpus.free = sums.gpus.free.minus(gpus.free);
        sums.gpus.granted = sums.gpus.granted.minus(gpus.granted);
        sums.gpus.proven = sums.gpus.proven.minus(gpus.proven);
        drop_one(&mut sums.nodes, &gpus.total);
        let CpuMemorySums { share, facts, left } = beside;
        drop_one(&mut sums.cpu, &share.cpu_milli);
        drop_one(&mut sums.memory, &share.memory_mib);
        (sums.all, sums.left) = (sums.all.minus(CpuMemory::of_node(facts)), sums.left.minus(left));
        drop_one(&mut sums.node_cpu, &facts.cpu_milli);
        drop_one(&mut sums.node_memory, &facts.memory_mib);
    }

    /// Counts the attributes of a node of the class, or counts them no longer.
    fn count(&mut self, class: &GpuClass, attributes: Option<&Attributes>, is_there: bool) {
        let Some(sums) = self.classes.get_mut(class) else { return };
        for (name, value) in attributes.into_iter().flatten() {
            let attribute = rules::capacity::attribute(name, value);
            if is_there {
                *sums.attributes.entry(attribute).or_default() += 1;
            } else {
                drop_one(&mut sums.attributes, &attribute);
            }
        }
    }

    pub(crate) fn classes(&self, version: ClusterVersion) -> Vec<ClassCapacity> {
        let told = |(class, sums): (&GpuClass, &Sums)| {
            let (node_gpus_max, nodes) = sums.nodes.last_key_value()?;
            let most = |of: &BTreeMap<u64, u32>| of.last_key_value().map_or(0, |(most, _)| *most);
            let most = CpuMemory { cpu_milli: most(&sums.cpu), memory_mib: most(&sums.memory) };
            let carries = version >= ClusterVersion::DEMANDS;
            let shows = version >= ClusterVersion::PEER_PROOFS;
            let (gpu_cpu_milli, gpu_memory_mib) = if carries { most.numbers() } else { (0, 0) };
            let mut told = ClassCapacity {
                total: sums.gpus.total,
                free: sums.gpus.free,
                granted: sums.gpus.granted,
                node_gpus_max: *node_gpus_max,
                nodes: *nodes,
                gpu_cpu_milli,
                gpu_memory_mib,
                proven: if shows { sums.gpus.proven } else { GpuCount::ZERO },
                cpu_milli: sums.all.cpu_milli,
                cpu_milli_free: sums.left.cpu_milli,
                memory_mib: sums.all.memory_mib,
                memory_mib_free: sums.left.memory_mib,
                node_cpu_milli_max: sums.node_cpu.last_key_value().map_or(0, |(most, _)| *most),
                node_memory_mib_max: sums.node_memory.last_key_value().map_or(0, |(most, _)| *most),
                ..orders::nothing_of(class)
            };
            orders::tell(&mut told, sums.attributes.keys().cloned());
            Some(told)
        };
        self.classes.iter().filter_map(told).collect()
    }

    /// Sums that do not follow from the state. Linear in the nodes: for tests and for simulation.
    pub(crate) fn violations(&mut self, state: &State) -> Vec<String> {
        self.follow(state);
        let told = self.classes(state.version);
        let is = orders::capacity(state);
        if told == is {
            return Vec::new();
        }
        alloc::vec![alloc::format!("a peer is told {told:?}, and there is {is:?}")]
    }
}

/// The node's part of the sums; nothing if nothing may start there.
fn of_node(node: &Node) -> BTreeMap<&GpuClass, GpuSums> {
    let mut classes: BTreeMap<&GpuClass, GpuSums> = BTreeMap::new();
    if !node.is_usable() {
        return classes;
    }
    let one = GpuCount(1);
    for gpu in node.gpus.iter().filter(|gpu| gpu.is_fit()) {
        let sums = classes.entry(&gpu.info.class).or_default();
        sums.total = sums.total.plus(one);
        if gpu.proven.is_some() {
            sums.proven = sums.proven.plus(one);
        }
        if gpu.grant.is_some() {
            sums.granted = sums.granted.plus(one);
        } else if gpu.is_free() && node.alone.is_none() {
            sums.free = sums.free.plus(one);
        }
    }
    classes
}
