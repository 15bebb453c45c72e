//! The index of capacity that follows from the agreed state, as the leader keeps it. The state is
//! the truth: what was written since the last look is taken over, and what a plan takes for itself
//! is given back at its end.

pub(crate) mod plan_view;
pub(crate) mod proof_filter;

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use specs::id::{GpuClass, GpuIndex, NodeId};
use specs::job::{JobSpec, TopologyLevel};
use specs::signals::FreeNodes;
use specs::unit::GpuCount;
use specs::version::ClusterVersion;

use super::capacity_index::{
    Ask, AttributeIndex, Busy, CapacityIndex, ClassIndex, GpuAsk, GpuMask, NodeIndex, NodeShape,
    Shortage, TakenPart,
};
use super::fragmentation::JobMix;
use super::interner::{self, Names};
use crate::command::PartPlan;
use crate::rules::fits;
use crate::state::table::Table;
use crate::state::{Gpu, Node, State, cpu_memory};

/// An attribute of nodes whose GPUs are all of one class. In the fleet, who asks for a node for
/// himself asks for it, since what stands there twice is not seen to be free as a whole.
const UNMIXED: AttributeIndex = AttributeIndex(0);

/// The nodes of a site, by what is free on them. A machine with GPUs of several classes stands in
/// the fleet once for each.
#[derive(Debug, Clone, Default)]
pub(crate) struct Capacity {
    fleet: CapacityIndex,
    /// The nodes that the index follows.
    seen: Table<NodeId, Node>,
    known: BTreeMap<NodeId, KnownShapes>,
    /// By their numbers in the fleet.
    owners: Vec<NodeId>,
    classes: Vec<GpuClass>,
    class_of: BTreeMap<GpuClass, ClassIndex>,
    names: Names,
    /// Nodes on which nothing can start at present, or less than they have.
    awaited: usize,
    /// The mix of requests of the jobs here. Follows from the leases.
    demand: JobMix,
    /// The site's version; none before the first `follow`.
    version: Option<ClusterVersion>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct KnownShapes {
    /// It is usable, and so are all of its GPUs.
    is_whole: bool,
    shapes: Vec<(NodeIndex, NodeShape)>,
}

fn number(n: usize) -> u32 {
    u32::try_from(n).unwrap_or(u32::MAX)
}

impl Capacity {
    /// Takes over what was written since the last time. Costs as much as was written. A plan that took
    /// something has given it back.
    pub(crate) fn follow(&mut self, state: &State) {
        self.version = Some(state.version);
        let changes = state.nodes.changes(&mut self.seen);
        for id in changes.keys {
            self.renew(state, &id);
        }
        let class_of = &self.class_of;
        let index = |class: &GpuClass| class_of.get(class).map(|it| u32::from(it.0));
        self.demand.follow(state, index, || {
            let all = state.nodes.values().filter(|node| node.is_usable());
            all.fold((0, 0), |(cpu, gpus), node| {
                (cpu + u64::from(node.facts.cpu_milli), gpus + node.gpus.len() as u64)
            })
        });
    }

    fn renew(&mut self, state: &State, id: &NodeId) {
        let seen = self.seen.clone();
        let before = self.known.remove(id);
        self.awaited -= usize::from(before.as_ref().is_some_and(|known| !known.is_whole));
        let before = before.unwrap_or_default();
        let Some(node) = seen.get(id) else {
            for (at, _) in before.shapes {
                self.fleet.remove(at);
            }
            return;
        };
        let wanted = self.shapes(node);
        let is_same = before.shapes.iter().map(|(_, shape)| shape).eq(wanted.iter());
        let shapes = if is_same {
            before.shapes
        } else {
            for (at, _) in before.shapes {
                self.fleet.remove(at);
            }
            wanted.into_iter().map(|shape| (self.add(id, &shape), shape)).collect()
        };
        let usable = node.is_usable();
        let promised = fits::promised(state, id);
        for (at, shape) in &shapes {
            let class = &self.classes[usize::from(shape.class.0)];
            self.fleet.set_busy(*at, &busy(node, class, promised));
            self.fleet.set_usable(*at, usable);
        }
        let is_whole = usable && node.gpus.iter().all(Gpu::is_fit);
        self.awaited += usize::from(!is_whole);
        self.known.insert(id.clone(), KnownShapes { is_whole, shapes });
    }

    fn add(&mut self, id: &NodeId, shape: &NodeShape) -> NodeIndex {
        let at = self.fleet.add(shape);
        let place = usize::try_from(at.0).unwrap_or(usize::MAX);
        if place < self.owners.len() {
            self.owners[place] = id.clone();
        } else {
            self.owners.push(id.clone());
        }
        at
    }

    /// The node's shapes, class by class.
    fn shapes(&mut self, node: &Node) -> Vec<NodeShape> {
        let mut gpus: BTreeMap<&GpuClass, usize> = BTreeMap::new();
        for gpu in node.gpus.iter().filter(|gpu| gpu.is_fit()) {
            *gpus.entry(&gpu.info.class).or_default() += 1;
        }
        let facts = &node.facts;
        let mut plain = self.names.shape(facts);
        if gpus.len() == 1 {
            plain.attributes.push(UNMIXED);
        }
        let mut shapes = Vec::new();
        for (class, count) in gpus {
            shapes.push(NodeShape {
                class: self.class(class),
                gpus: number(count),
                cpu_milli: facts.cpu_milli,
                memory_mib: facts.memory_mib,
                machine_gpus: number(node.gpus.len()),
                ..plain.clone()
            });
        }
        shapes
    }

    fn class(&mut self, name: &GpuClass) -> ClassIndex {
        if let Some(known) = self.class_of.get(name) {
            return *known;
        }
        let class = ClassIndex(u16::try_from(self.classes.len()).unwrap_or(u16::MAX));
        self.classes.push(name.clone());
        self.class_of.insert(name.clone(), class);
        class
    }

    /// The classes of those names that any node has or had; all, in the order of their names, if
    /// none is named.
    fn numbers(&self, names: &[GpuClass]) -> Vec<ClassIndex> {
        if names.is_empty() {
            return self.class_of.values().copied().collect();
        }
        names.iter().filter_map(|name| self.class_of.get(name)).copied().collect()
    }

    /// As [`Self::numbers`], with every class that one of the names covers, in the order of preference.
    fn covered_by(&self, names: &[GpuClass]) -> Vec<ClassIndex> {
        let version = self.version.unwrap_or(ClusterVersion::FIRST);
        let mut classes = Vec::new();
        for class in names.iter().flat_map(|name| name.covered(version)) {
            if !classes.contains(&class) {
                classes.push(class);
            }
        }
        self.numbers(&classes)
    }

    /// The job's request to a site; none if no class would do.
    pub(crate) fn ask(&self, spec: &JobSpec) -> Option<Ask> {
        let classes = self.covered_by(&spec.gpu_classes);
        if classes.is_empty() {
            return None;
        }
        let needs = &spec.needs;
        let mut attributes = self.names.asked(needs);
        if needs.exclusive {
            attributes.push(UNMIXED);
        }
        let gpus = match u16::try_from(needs.gpu_milli) {
            Ok(milli) if milli > 0 => GpuAsk::Milli(milli),
            _ => GpuAsk::Whole(spec.gpus_per_node.0),
        };
        Some(Ask {
            nodes: spec.nodes,
            gpus,
            cpu_milli: needs.cpu_milli,
            memory_mib: needs.memory_mib,
            classes,
            unordered: spec.gpu_classes.is_empty(),
            attributes,
            exclusive: needs.exclusive,
            together: interner::together(needs),
            fill: interner::fill(needs),
            lent: false,
            entire: false,
        })
    }

    /// Neighbours by rank are neighbours in the hall.
    fn in_order(&self, spec: &JobSpec, parts: &mut [PartPlan]) {
        if let Some(together) = spec.needs.together.as_ref() {
            parts.sort_by_key(|part| self.place(&part.node, together.level));
        }
    }

    fn place(&self, node: &NodeId, level: TopologyLevel) -> Option<(&str, &str)> {
        self.seen.get(node).and_then(|node| fits::place_of(&node.facts, level))
    }

    /// The job's request for classes that are not closed to it.
    fn ask_beside(&self, spec: &JobSpec, closed: &[GpuClass]) -> Option<Ask> {
        let mut ask = self.ask(spec)?;
        ask.classes.retain(|class| !closed.contains(&self.classes[usize::from(class.0)]));
        (!ask.classes.is_empty()).then_some(ask)
    }

    fn class_at(&self, at: NodeIndex) -> Option<&GpuClass> {
        self.classes.get(usize::from(self.fleet.class(at)?.0))
    }

    fn part(&self, part: &TakenPart) -> Option<PartPlan> {
        let owner = self.owners.get(usize::try_from(part.node.0).ok()?)?;
        let class = self.class_at(part.node)?;
        let of_class = of_class(self.seen.get(owner)?, class).zip(0u8..);
        let gpus = part.share.map_or(part.gpus, |(gpu, _)| GpuMask::one(gpu));
        let taken = of_class.filter(|(_, place)| GpuMask::one(*place).is_within(gpus));
        let gpus: Vec<GpuIndex> = taken.map(|(gpu, _)| gpu.info.index).collect();
        Some(PartPlan { node: owner.clone(), gpus })
    }

    /// GPUs of the class that are free on usable nodes.
    pub(crate) fn free(&self, class: &GpuClass) -> GpuCount {
        let class = self.class_of.get(class);
        GpuCount(class.map_or(0, |class| self.fleet.totals(*class).free))
    }

    /// Nodes of the class by the whole GPUs that are free on them, without those that have none.
    pub(crate) fn free_nodes(&self, class: &GpuClass) -> Vec<FreeNodes> {
        let Some(class) = self.class_of.get(class) else { return Vec::new() };
        let by_free = self.fleet.totals(*class).by_free;
        let some = by_free.into_iter().zip(0..).filter(|(nodes, gpus)| *nodes > 0 && *gpus > 0);
        some.map(|(nodes, gpus)| FreeNodes { gpus: GpuCount(gpus), nodes }).collect()
    }

    pub(crate) fn free_by_class(&self) -> Vec<(GpuClass, Vec<FreeNodes>)> {
        self.classes().map(|class| (class.clone(), self.free_nodes(class))).collect()
    }

    /// GPUs of each class on usable nodes, taken or not.
    pub(crate) fn totals(&self) -> impl Iterator<Item = (GpuClass, u64)> + '_ {
        let gpus = |class: &ClassIndex| u64::from(self.fleet.totals(*class).gpus);
        self.class_of.iter().map(move |(name, class)| (name.clone(), gpus(class)))
    }

    pub(crate) fn classes(&self) -> impl Iterator<Item = &GpuClass> {
        self.class_of.keys()
    }

    /// True if the job could stand here if nothing were taken.
    pub(crate) fn could_hold(&self, spec: &JobSpec) -> bool {
        self.ask(spec).is_some_and(|ask| self.fleet.could_hold(&ask))
    }

    /// True if the job could stand here on GPUs of that class if nothing were taken.
    pub(crate) fn could_hold_on(&self, spec: &JobSpec, class: &GpuClass) -> bool {
        let (Some(ask), Some(number)) = (self.ask(spec), self.class_of.get(class)) else {
            return false;
        };
        ask.classes.contains(number)
            && self.fleet.could_hold(&Ask { classes: alloc::vec![*number], ..ask })
    }

    /// The shortage that keeps the job from a place on classes that are not closed to it; none if there is
    /// room.
    pub(crate) fn shortage(&self, spec: &JobSpec, closed: &[GpuClass]) -> Option<Shortage> {
        match self.ask_beside(spec, closed) {
            Some(ask) => self.fleet.shortage(&ask),
            None => Some(Shortage::NoNode { of_class: 0 }),
        }
    }

    /// True if there are nodes of which more may be known later.
    pub(crate) fn awaits_nodes(&self) -> bool {
        self.awaited > 0
    }

    /// Entries that do not follow from the state. Linear in the nodes: for tests and for
    /// simulation.
    pub(crate) fn violations(&mut self, state: &State) -> Vec<String> {
        self.follow(state);
        let mut found = self.fleet.violations();
        let mut again = Self::default();
        again.follow(state);
        if self.known.len() != again.known.len() || self.awaited != again.awaited {
            found.push("the nodes known are others".into());
        }
        for (id, known) in &self.known {
            let told = again.known.get(id).map(|known| again.told(known)).unwrap_or_default();
            if self.told(known) != told {
                found.push(alloc::format!("{id}: {:?}, and is {told:?}", self.told(known)));
            }
        }
        found
    }

    /// A node in words that do not depend on when it came.
    fn told(&self, known: &KnownShapes) -> Vec<String> {
        let tell = |(at, shape): &(NodeIndex, NodeShape)| {
            let usable = if self.fleet.is_usable(*at) { "usable" } else { "not usable" };
            let class = self.class_at(*at);
            let free = self.fleet.free_of(*at);
            alloc::format!("{usable}, {} of {class:?}, free {free:?}", shape.gpus)
        };
        known.shapes.iter().map(tell).collect()
    }
}

/// The GPUs of which a node's shape is made: what is not fit is not there.
fn of_class<'a>(node: &'a Node, class: &'a GpuClass) -> impl Iterator<Item = &'a Gpu> {
    node.gpus.iter().filter(move |gpu| gpu.info.class == *class && gpu.is_fit())
}

/// The node's GPUs of the class that are not free, and CPU and memory promised of the rest.
fn busy(node: &Node, class: &GpuClass, promised: cpu_memory::CpuMemory) -> Busy {
    let (cpu_milli, memory_mib) = promised.numbers();
    let exclusive = node.alone.is_some();
    let mut busy = Busy { cpu_milli, memory_mib, exclusive, ..Busy::default() };
    for (gpu, place) in of_class(node, class).zip(0u8..) {
        if !gpu.is_free() && gpu.shares.is_empty() {
            busy.gpus = busy.gpus.with(GpuMask::one(place));
        }
        let shares = gpu.shares.iter().filter_map(|share| u16::try_from(share.milli).ok());
        busy.shares.extend(shares.map(|milli| (place, milli)));
    }
    busy
}
