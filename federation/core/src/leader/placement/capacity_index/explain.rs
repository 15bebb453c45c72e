//! Read-only queries of the index: why a request does not fit, and the totals of a class.

use alloc::vec::Vec;

use specs::job::script_resources::NodeSize;

use super::bitset::{at, number};
use super::choose::{ChosenNode, FoundNodes};
use super::node_record::NodeRecord;
use super::shape::{Class, Kind};
use super::types::{Ask, ClassIndex, GpuAsk, Level};
use super::{CapacityIndex, GPU_MILLI, GpuMask, NodeIndex, TakenPart};

/// Why a request does not fit, in the class that comes closest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Shortage {
    /// No usable node has a requested class, or none has the attributes.
    NoNode { of_class: u32 },
    /// No node is large enough when it is empty.
    NodeTooSmall { gpus: u32, cpu_milli: u32, memory_mib: u32 },
    /// Too few nodes are large enough when they are empty.
    TooFewNodes { nodes: u32 },
    /// No hall, rack or domain is large enough when it is empty.
    GroupTooSmall { level: Level, nodes: u32, wanted: u32 },
    /// Too few nodes have the GPUs free; `free` GPUs of `total` are.
    Gpus { nodes: u32, free: u32, total: u32 },
    /// Enough nodes have the GPUs free, but only `nodes` of them also have the CPU and memory, or
    /// are empty for an exclusive request.
    Rest { nodes: u32 },
    /// Enough nodes meet the request, but no hall, rack or domain has enough of them.
    Group { level: Level, nodes: u32, wanted: u32, free: u32 },
}

/// The totals of a class.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClassTotals {
    pub gpus: u32,
    /// Whole GPUs.
    pub free: u32,
    pub nodes: u32,
    /// Most GPUs of a node.
    pub node_gpus_max: u32,
    /// Nodes with that many.
    pub largest_nodes: u32,
    /// Nodes by their free whole GPUs.
    pub by_free: Vec<u32>,
}

impl CapacityIndex {
    /// True if the gang would fit on the usable nodes if nothing were allocated.
    #[must_use]
    pub fn could_hold(&self, ask: &Ask) -> bool {
        ask.is_sound() && self.asked(ask).any(|class| self.never(class, ask).is_none())
    }

    /// The size of each kind of node.
    pub(crate) fn node_sizes(&self) -> impl Iterator<Item = NodeSize> {
        self.kinds.iter().map(|kind| NodeSize {
            gpus: kind.gpus,
            cpus: kind.cpu / 1_000,
            memory_mib: kind.memory,
        })
    }

    /// Why the request does not fit; none if it appears to fit without trying to allocate it.
    /// Linear in the racks for a colocated gang, so it is used for explanations, not for decisions.
    #[must_use]
    pub fn shortage(&self, ask: &Ask) -> Option<Shortage> {
        let mut nearest = Shortage::NoNode { of_class: 0 };
        for class in self.asked(ask) {
            let shortage = self.never(class, ask).or_else(|| self.at_present(class, ask))?;
            nearest = nearest.max(shortage);
        }
        Some(nearest)
    }

    /// The totals of a class, on usable nodes. Linear in kinds, not in nodes.
    #[must_use]
    pub fn totals(&self, class: ClassIndex) -> ClassTotals {
        let mut totals = ClassTotals::default();
        let Some(class) = self.classes.get(at(class.0.into())) else { return totals };
        for kind in self.kinds_of(class) {
            if kind.usable == 0 {
                continue;
            }
            totals.gpus += kind.gpus * kind.usable;
            totals.free += kind.free;
            totals.nodes += kind.usable;
            if kind.gpus > totals.node_gpus_max {
                totals.node_gpus_max = kind.gpus;
                totals.largest_nodes = 0;
            }
            if kind.gpus == totals.node_gpus_max {
                totals.largest_nodes += kind.usable;
            }
            if totals.by_free.len() < kind.at_level.len() {
                totals.by_free.resize(kind.at_level.len(), 0);
            }
            for (sum, nodes) in totals.by_free.iter_mut().zip(&kind.at_level) {
                *sum += nodes;
            }
        }
        totals
    }

    /// Nodes that exist and are not usable.
    #[must_use]
    pub fn unusable(&self) -> u32 {
        self.unusable
    }

    fn asked<'a>(&'a self, ask: &'a Ask) -> impl Iterator<Item = &'a Class> {
        let any = if ask.classes.is_empty() { self.classes.len() } else { 0 };
        let named = ask.classes.iter().filter_map(|class| self.classes.get(at(class.0.into())));
        named.chain(self.classes.iter().take(any))
    }

    pub(super) fn kinds_of(&self, class: &Class) -> impl Iterator<Item = &Kind> + Clone {
        class.kinds.iter().map(|kind| &self.kinds[at(*kind)])
    }

    /// The record of a node that exists.
    pub(super) fn record(&self, node: NodeIndex) -> Option<&NodeRecord> {
        self.records.get(at(node.0)).filter(|record| record.status.exists())
    }

    /// The shortage that would remain if nothing were allocated.
    fn never(&self, class: &Class, ask: &Ask) -> Option<Shortage> {
        let of_class = self.kinds_of(class).map(|kind| kind.usable).sum();
        let fitting = self.kinds_of(class).filter(|kind| kind.usable > 0 && kind.will_do(ask));
        let largest = fitting.clone().map(|kind| (kind.gpus, kind.cpu, kind.memory)).max();
        let Some((gpus, cpu_milli, memory_mib)) = largest else {
            return Some(Shortage::NoNode { of_class });
        };
        let least = ask.gpus_of_node();
        let large = fitting.filter(|kind| {
            kind.gpus >= least && kind.cpu >= ask.cpu_milli && kind.memory >= ask.memory_mib
        });
        let nodes: u32 = large.map(|kind| kind.usable).sum();
        if nodes == 0 {
            return Some(Shortage::NodeTooSmall { gpus, cpu_milli, memory_mib });
        }
        if nodes < ask.nodes {
            return Some(Shortage::TooFewNodes { nodes });
        }
        let (level, wanted) = ask.must_stand_together()?;
        let largest = class.totals[level.place()].largest(least).map_or(0, |(_, nodes)| nodes);
        (largest < wanted).then_some(Shortage::GroupTooSmall { level, nodes: largest, wanted })
    }

    fn at_present(&self, class: &Class, ask: &Ask) -> Option<Shortage> {
        let fitting = self.kinds_of(class).filter(|kind| kind.will_do(ask));
        let least = ask.whole_gpus();
        let levels = fitting.clone().filter_map(|kind| kind.at_level.get(at(least)..));
        let with_gpus: u32 = levels.flatten().sum();
        let nodes = self.with_all(class, ask);
        let is_shared = matches!(ask.gpus, GpuAsk::Milli(_));
        if with_gpus < ask.nodes || (is_shared && nodes < ask.nodes) {
            let free = fitting.clone().map(|kind| kind.free).sum();
            let total = fitting.map(|kind| kind.gpus * kind.usable).sum();
            return Some(Shortage::Gpus { nodes: with_gpus.min(nodes), free, total });
        }
        if nodes < ask.nodes {
            return Some(Shortage::Rest { nodes });
        }
        let (level, wanted) = ask.must_stand_together()?;
        let counts = &class.free_groups[level.place()];
        if counts.has_room(least, ask.nodes, wanted) {
            return None;
        }
        let nodes = counts.each(least).max().unwrap_or(0);
        Some(Shortage::Group { level, nodes, wanted, free: counts.most_gpus() })
    }

    /// Counts the nodes that meet the request, up to the number that it needs.
    fn with_all(&self, class: &Class, ask: &Ask) -> u32 {
        let mut found = FoundNodes::for_nodes(ask.nodes, ask);
        let _ = self.each(class, ask, &mut |_, members, shared| {
            found.add(self.admitting(ask, members, shared))
        });
        number(found.chosen.len())
    }

    /// Checks whether one particular node meets the request.
    pub(super) fn try_node(&self, class: usize, ask: &Ask, node: u32) -> Option<ChosenNode> {
        let record = self.records.get(at(node)).filter(|record| record.is_listed())?;
        let kind = &self.kinds[at(record.kind)];
        let free = &record.free;
        let fits = at(kind.class.0.into()) == class
            && kind.will_do(ask)
            && free.cpu >= kind.cpu_memory(ask).0
            && free.memory >= kind.cpu_memory(ask).1
            && (!ask.exclusive || *free == kind.empty());
        if !fits {
            return None;
        }
        match ask.gpus {
            GpuAsk::Whole(gpus) => {
                let chosen = ChosenNode { node, shared: None };
                (free.count() >= gpus && self.admits(ask, chosen)).then_some(chosen)
            }
            GpuAsk::Milli(milli) => {
                let shared = free.shared().iter().map(|(left, _)| *left).filter(|it| *it >= milli);
                let lefts = shared.chain((free.count() > 0).then_some(GPU_MILLI));
                let mut choices = lefts.map(|left| ChosenNode { node, shared: Some(left) });
                choices.find(|chosen| self.admits(ask, *chosen))
            }
        }
    }

    /// The free part of these GPUs of a node, as allocations that would use it up.
    pub(crate) fn free_parts(&self, node: NodeIndex, gpus: GpuMask) -> Vec<TakenPart> {
        let Some(record) = self.record(node) else { return Vec::new() };
        let empty = TakenPart {
            node,
            gpus: GpuMask(0),
            share: None,
            cpu_milli: 0,
            memory_mib: 0,
            exclusive: false,
        };
        let mut parts = Vec::new();
        let whole = record.free.whole().both(gpus);
        if whole != GpuMask(0) {
            parts.push(TakenPart { gpus: whole, ..empty });
        }
        for &(left, gpu) in record.free.shared() {
            if GpuMask::one(gpu).is_within(gpus) {
                parts.push(TakenPart { share: Some((gpu, left)), ..empty });
            }
        }
        parts
    }

    /// The node's free whole GPUs, by their positions.
    #[must_use]
    pub fn free_gpus(&self, node: NodeIndex) -> GpuMask {
        self.record(node).map_or(GpuMask(0), |record| record.free.whole())
    }

    /// The node's free resources, and whether an exclusive job holds it.
    pub(crate) fn free_of(&self, node: NodeIndex) -> impl core::fmt::Debug {
        self.record(node).map(|record| (&record.free, record.status.is_alone()))
    }

    /// The free whole GPUs of a node on which jobs may be placed.
    pub(crate) fn available_gpus(&self, node: NodeIndex) -> GpuMask {
        let record = self.record(node).filter(|it| it.status.is_usable() && !it.status.is_alone());
        record.map_or(GpuMask(0), |record| record.free.whole())
    }

    /// The first `gpus` of [`Self::available_gpus`], without allocating them.
    pub(crate) fn lowest_free(&self, node: NodeIndex, gpus: u32) -> Option<TakenPart> {
        let free = Some(self.available_gpus(node)).filter(|free| free.count() >= gpus)?;
        self.free_parts(node, free.lowest(gpus)).pop()
    }

    /// True if jobs may be placed on the node.
    #[must_use]
    pub fn is_usable(&self, node: NodeIndex) -> bool {
        self.record(node).is_some_and(|record| record.status.is_usable())
    }

    /// The class of a node that exists.
    #[must_use]
    pub fn class(&self, node: NodeIndex) -> Option<ClassIndex> {
        Some(self.kinds[at(self.record(node)?.kind)].class)
    }

    /// The number of nodes that exist.
    #[must_use]
    pub fn nodes(&self) -> u32 {
        number(self.records.len() - self.spare.len())
    }
}

impl Ask {
    /// GPUs that an empty node must have.
    fn gpus_of_node(&self) -> u32 {
        match self.gpus {
            GpuAsk::Whole(gpus) => gpus,
            GpuAsk::Milli(_) => 1,
        }
    }

    /// The level at which the gang must be colocated, and the size of its groups.
    fn must_stand_together(&self) -> Option<(Level, u32)> {
        let together = self.together.filter(|together| together.required)?;
        let nodes = self.group_nodes();
        (nodes > 1).then_some((together.level, nodes))
    }
}
