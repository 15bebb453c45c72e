//! The leader's index of the site's capacity, derived from the agreed state.
//!
//! The state is authoritative. [`Capacity::follow`] applies the changes since its last call, and a
//! plan's own allocations are released when the plan ends.
//!
//! Jobs without GPUs have an index of their own ([`Capacity::for_cpu_jobs`]), in which a node's free
//! CPU and memory are its room for such jobs.

mod node_load;
pub(crate) mod plan_view;
pub(crate) mod proof_filter;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use federation_state::command::PartPlan;
use federation_state::rules::host_network::{self, NetworkUser};
use federation_state::rules::{cpu_jobs, fits, network};
use federation_state::state::cpu_memory::CpuMemory;
use federation_state::state::table::Table;
use federation_state::state::{Gpu, Node, State};
use specs::gpu::SOCKETS_ATTRIBUTE;
use specs::id::{GpuClass, GpuIndex, NodeId};
use specs::isolation::RunAs;
use specs::job::script_resources::NodeSize;
use specs::job::{JobSpec, NodeRequirements};
use specs::signals::FreeNodes;
use specs::unit::GpuCount;
use specs::version::ClusterVersion;

use super::capacity_index::{
    Ask, AttributeIndex, CapacityIndex, ClassIndex, GpuAsk, GpuMask, NodeIndex, NodeShape,
    Placement, Shortage, TakenPart, number,
};
use super::fragmentation::JobMix;
use super::interner::{self, Interner};
use node_load::NodeLoad;

/// The attribute of nodes whose GPUs are all of one class. Exclusive requests require it, because
/// the index cannot tell whether a node with several entries is completely free.
/// In the index for jobs without GPUs, it is the attribute of nodes without GPUs.
const UNMIXED: AttributeIndex = AttributeIndex(0);
/// The attribute of nodes that separate networks.
const SEPARATING: AttributeIndex = AttributeIndex(u32::MAX - 1);

/// The nodes of a site, indexed by their free resources. A node with GPUs of several classes has
/// one index entry per class.
#[derive(Debug, Clone, Default)]
pub(crate) struct Capacity {
    index: CapacityIndex,
    /// The nodes as of the last `follow`.
    seen: Table<NodeId, Node>,
    entries: BTreeMap<NodeId, NodeEntries>,
    /// The node of each [`NodeIndex`].
    owners: Vec<NodeId>,
    classes: Vec<GpuClass>,
    class_of: BTreeMap<GpuClass, ClassIndex>,
    interner: Interner,
    /// The number of nodes that are unusable or have unfit GPUs.
    degraded: usize,
    /// The nodes that the site's policy closes to guests.
    barring_guests: BTreeSet<NodeId>,
    job_mix: JobMix,
    /// The site's version; none before the first `follow`.
    version: Option<ClusterVersion>,
    /// The site's default user as of the last `follow`. It decides who may share a GPU.
    run_as: Option<RunAs>,
    /// The site separated networks as of the last `follow`.
    separates_networks: bool,
    is_for_cpu_jobs: bool,
}

specs::collections!(Capacity: entries, barring_guests);

/// The index entries of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct NodeEntries {
    /// True if the node and all of its GPUs are usable.
    is_whole: bool,
    shapes: Vec<(NodeIndex, NodeShape)>,
}

/// The class that stands for the room for jobs without GPUs.
pub(crate) fn no_gpus() -> GpuClass {
    GpuClass::new("none").expect("the constant is a valid class")
}

impl Capacity {
    /// An empty index for jobs without GPUs.
    pub(crate) fn for_cpu_jobs() -> Self {
        Self { is_for_cpu_jobs: true, ..Self::default() }
    }

    pub(crate) fn is_for_cpu_jobs(&self) -> bool {
        self.is_for_cpu_jobs
    }

    /// Applies the changes since the last call, in time linear in their number.
    pub(crate) fn follow(&mut self, state: &State) {
        self.version = Some(state.version);
        let mut changed = state.nodes.changes(&mut self.seen).keys;
        let run_as = &state.isolation().run_as;
        let separates = host_network::applies(state);
        let is_switched = core::mem::replace(&mut self.separates_networks, separates) != separates;
        if (is_switched || self.run_as.as_ref() != Some(run_as))
            && self.run_as.replace(run_as.clone()).is_some()
        {
            changed.extend(state.nodes.keys().cloned());
        }
        for id in changed {
            self.update_node(state, &id);
        }
        if !self.is_for_cpu_jobs {
            self.job_mix.follow(state, &self.class_of);
        }
    }

    fn update_node(&mut self, state: &State, id: &NodeId) {
        let seen = self.seen.clone();
        let before = self.entries.remove(id);
        self.degraded -= usize::from(before.as_ref().is_some_and(|entry| !entry.is_whole));
        let before = before.unwrap_or_default();
        if seen.get(id).is_some_and(|node| node.bars_guests()) {
            self.barring_guests.insert(id.clone());
        } else {
            self.barring_guests.remove(id);
        }
        // An engine counts as a missing node until it has reported.
        let node =
            seen.get(id).filter(|it| it.is_permanent() || it.is_engine && it.source.is_none());
        let Some(node) = node else {
            for (at, _) in before.shapes {
                self.index.remove(at);
            }
            return;
        };
        let mut wanted = if self.is_for_cpu_jobs {
            alloc::vec![self.cpu_shape(node)]
        } else {
            self.shapes(node)
        };
        if network::separates(state, node) {
            wanted.iter_mut().for_each(|shape| shape.attributes.push(SEPARATING));
        }
        let is_same = before.shapes.iter().map(|(_, shape)| shape).eq(wanted.iter());
        let shapes = if is_same {
            before.shapes
        } else {
            for (at, _) in before.shapes {
                self.index.remove(at);
            }
            wanted.into_iter().map(|shape| (self.add(id, &shape), shape)).collect()
        };
        let usable = node.is_usable();
        for (at, shape) in &shapes {
            let class = &self.classes[usize::from(shape.class.0)];
            NodeLoad::of(state, node, class, self.is_for_cpu_jobs).set(&mut self.index, *at);
            self.index.set_usable(*at, usable);
            self.index.set_avoided(*at, node.history.is_offender);
        }
        let is_whole = usable && node.gpus.iter().all(Gpu::is_fit);
        self.degraded += usize::from(!is_whole);
        self.entries.insert(id.clone(), NodeEntries { is_whole, shapes });
    }

    fn add(&mut self, id: &NodeId, shape: &NodeShape) -> NodeIndex {
        let at = self.index.add(shape);
        let position = usize::try_from(at.0).unwrap_or(usize::MAX);
        if position < self.owners.len() {
            self.owners[position] = id.clone();
        } else {
            self.owners.push(id.clone());
        }
        at
    }

    /// The node's shapes, one per class.
    fn shapes(&mut self, node: &Node) -> Vec<NodeShape> {
        let mut gpus: BTreeMap<&GpuClass, usize> = BTreeMap::new();
        for gpu in node.gpus.iter().filter(|gpu| gpu.is_fit()) {
            *gpus.entry(&gpu.info.class).or_default() += 1;
        }
        let facts = &node.facts;
        let mut base = self.interner.shape(facts);
        if gpus.len() == 1 {
            base.attributes.push(UNMIXED);
        }
        let mut shapes = Vec::new();
        for (class, count) in gpus {
            shapes.push(NodeShape {
                class: self.intern_class(class),
                gpus: number(count),
                cpu_milli: facts.cpu_milli,
                memory_mib: facts.memory_mib,
                machine_gpus: number(node.gpus.len()),
                sockets: sockets(node, class),
                ..base.clone()
            });
        }
        shapes
    }

    /// The node's shape in the index for jobs without GPUs.
    fn cpu_shape(&mut self, node: &Node) -> NodeShape {
        let facts = &node.facts;
        let mut shape = self.interner.shape(facts);
        if node.gpus.is_empty() {
            shape.attributes.push(UNMIXED);
        }
        let class = self.intern_class(&no_gpus());
        NodeShape { class, cpu_milli: facts.cpu_milli, memory_mib: facts.memory_mib, ..shape }
    }

    fn intern_class(&mut self, name: &GpuClass) -> ClassIndex {
        if let Some(known) = self.class_of.get(name) {
            return *known;
        }
        let class = ClassIndex(u16::try_from(self.classes.len()).unwrap_or(u16::MAX));
        self.classes.push(name.clone());
        self.class_of.insert(name.clone(), class);
        class
    }

    /// The numbers of the named classes that any node has or had. If `names` is empty, returns all
    /// classes, sorted by name.
    fn class_numbers(&self, names: &[GpuClass]) -> Vec<ClassIndex> {
        if names.is_empty() {
            return self.class_of.values().copied().collect();
        }
        names.iter().filter_map(|name| self.class_of.get(name)).copied().collect()
    }

    /// Like [`Self::class_numbers`], for every class that a name covers, in order of preference.
    fn covered_by(&self, names: &[GpuClass]) -> Vec<ClassIndex> {
        let version = self.version.unwrap_or(ClusterVersion::FIRST);
        let mut classes = Vec::new();
        for class in names.iter().flat_map(|name| name.covered(version)) {
            if !classes.contains(&class) {
                classes.push(class);
            }
        }
        self.class_numbers(&classes)
    }

    /// The numbers of all index entries of the nodes.
    fn node_numbers(&self, nodes: &[NodeId]) -> impl Iterator<Item = NodeIndex> {
        let entries = nodes.iter().filter_map(|id| self.entries.get(id));
        entries.flat_map(|entry| &entry.shapes).map(|(at, _)| *at)
    }

    /// Converts a job's [`placement_spec`](federation_state::state::Job::placement_spec) to a request to the
    /// index; none if the site has none of its classes.
    fn ask(&self, spec: &JobSpec) -> Option<Ask> {
        let classes = self.covered_by(&spec.gpu_classes);
        if classes.is_empty() {
            return None;
        }
        let needs = &spec.needs;
        let gpus = match u16::try_from(needs.gpu_milli) {
            Ok(milli) if milli > 0 => GpuAsk::Milli(milli),
            _ => GpuAsk::Whole(spec.gpus_per_node.0),
        };
        let mut ask = Ask {
            nodes: spec.nodes,
            gpus,
            cpu_milli: needs.cpu_milli,
            memory_mib: needs.memory_mib,
            classes,
            unordered: spec.gpu_classes.is_empty(),
            attributes: self.attributes(needs),
            excluded_attributes: self.interner.excluded_attributes(needs.platform.as_deref()),
            exclusive: needs.exclusive,
            together: self.interner.together(needs, spec.nodes),
            fill: interner::fill(needs),
            lent: false,
            entire: spec.takes_all_gpus() && !spec.is_cpu_only(),
            account: spec.account.as_ref().filter(|_| needs.gpu_milli > 0).cloned(),
            network: NetworkUser::of(spec)
                .filter(|it| self.separates_networks || it.has_fixed_ports()),
        };
        ask.entire = ask.entire && !self.needs_mixed_sizes(&ask);
        Some(ask)
    }

    /// True if the site has nodes of the requested size, but too few of it and of each larger size.
    fn needs_mixed_sizes(&self, ask: &Ask) -> bool {
        if self.index.could_hold(ask) {
            return false;
        }
        let mut larger = self.index.node_sizes().filter(|size| size.gpus > ask.whole_gpus());
        self.index.could_hold(&Ask { nodes: 1, together: None, ..ask.clone() })
            && !larger.any(|size| {
                self.index.could_hold(&Ask { gpus: GpuAsk::Whole(size.gpus), ..ask.clone() })
            })
    }

    /// Like [`Self::ask`], without the classes in `closed`.
    fn ask_except(&self, spec: &JobSpec, closed: &[GpuClass]) -> Option<Ask> {
        let mut ask = self.ask(spec)?;
        ask.classes.retain(|class| !closed.contains(&self.classes[usize::from(class.0)]));
        (!ask.classes.is_empty()).then_some(ask)
    }

    fn attributes(&self, needs: &NodeRequirements) -> Vec<AttributeIndex> {
        let mut attributes = self.interner.required_attributes(needs);
        if needs.exclusive {
            attributes.push(UNMIXED);
        }
        attributes
    }

    /// Sorts a colocated gang so that adjacent ranks are in the same hall, rack or domain.
    fn sort_by_topology(&self, spec: &JobSpec, parts: &mut [PartPlan]) {
        if spec.nodes > 1 && self.interner.together(&spec.needs, spec.nodes).is_some() {
            let level = interner::rank_level(&spec.needs);
            parts.sort_by_key(|part| fits::place_of(&self.seen.get(&part.node)?.facts, level));
        }
    }

    /// Converts allocations in the index to their class and to named GPUs, sorted by node.
    fn resolve(&self, taken: &[TakenPart]) -> Option<(GpuClass, Vec<PartPlan>)> {
        let class = self.class_at(taken.first()?.node)?.clone();
        let mut parts: Vec<PartPlan> = taken.iter().filter_map(|part| self.part(part)).collect();
        parts.sort_by(|one, other| one.node.cmp(&other.node));
        Some((class, parts))
    }

    fn class_at(&self, at: NodeIndex) -> Option<&GpuClass> {
        self.classes.get(usize::from(self.index.class(at)?.0))
    }

    fn part(&self, part: &TakenPart) -> Option<PartPlan> {
        let owner = self.owners.get(usize::try_from(part.node.0).ok()?)?;
        let class = self.class_at(part.node)?;
        let mask = part.share.map_or(part.gpus, |(gpu, _)| GpuMask::one(gpu));
        let gpus: Vec<GpuIndex> = fit_gpus(self.seen.get(owner)?, class)
            .zip(0u8..)
            .filter(|(_, position)| GpuMask::one(*position).is_within(mask))
            .map(|(gpu, _)| gpu.info.index)
            .collect();
        Some(PartPlan { node: owner.clone(), gpus })
    }

    /// The free GPUs of the class on usable nodes.
    pub(crate) fn free(&self, class: &GpuClass) -> GpuCount {
        let class = self.class_of.get(class);
        GpuCount(class.map_or(0, |class| self.index.totals(*class).free))
    }

    /// Counts the nodes of the class by their free whole GPUs, omitting nodes that have none.
    pub(crate) fn free_nodes(&self, class: &GpuClass) -> Vec<FreeNodes> {
        let Some(class) = self.class_of.get(class) else { return Vec::new() };
        let by_free = self.index.totals(*class).by_free;
        let counts = by_free.into_iter().zip(0..).filter(|(nodes, gpus)| *nodes > 0 && *gpus > 0);
        counts.map(|(nodes, gpus)| FreeNodes { gpus: GpuCount(gpus), nodes }).collect()
    }

    pub(crate) fn free_by_class(&self) -> Vec<(GpuClass, Vec<FreeNodes>)> {
        self.classes().map(|class| (class.clone(), self.free_nodes(class))).collect()
    }

    /// The GPUs of each class on usable nodes, allocated or not.
    pub(crate) fn totals(&self) -> impl Iterator<Item = (GpuClass, u64)> + '_ {
        let classes = self.class_of.iter();
        classes.map(|(name, class)| (name.clone(), u64::from(self.index.totals(*class).gpus)))
    }

    pub(crate) fn classes(&self) -> impl Iterator<Item = &GpuClass> {
        self.class_of.keys()
    }

    /// True if the job would fit if nothing were allocated.
    pub(crate) fn could_hold(&self, spec: &JobSpec) -> bool {
        self.ask(spec).is_some_and(|ask| self.index.could_hold(&ask))
    }

    /// What the job lacks now, by the counts of the index; none if it appears to fit.
    pub(crate) fn shortage(&self, spec: &JobSpec) -> Option<Shortage> {
        match self.ask(spec) {
            Some(ask) => self.index.shortage(&ask),
            None => Some(Shortage::NoNode { of_class: 0 }),
        }
    }

    /// Like [`Self::could_hold`], on GPUs of one class.
    pub(crate) fn could_hold_on(&self, spec: &JobSpec, class: &GpuClass) -> bool {
        let (Some(ask), Some(number)) = (self.ask(spec), self.class_of.get(class)) else {
            return false;
        };
        ask.classes.contains(number)
            && self.index.could_hold(&Ask { classes: alloc::vec![*number], ..ask })
    }

    /// Like [`Self::could_hold`], without the classes in `never`.
    pub(crate) fn could_hold_except(&self, spec: &JobSpec, never: &[GpuClass]) -> bool {
        if never.is_empty() {
            return self.could_hold(spec);
        }
        self.classes().any(|class| !never.contains(class) && self.could_hold_on(spec, class))
    }

    /// Like [`Self::could_hold`], for a job without GPUs while all GPUs of the site are idle.
    pub(crate) fn could_hold_beside_idle_gpus(&self, spec: &JobSpec) -> bool {
        let Some(ask) = self.ask(spec) else { return false };
        let asked = CpuMemory::asked(&spec.needs);
        let (cpu_milli, memory_mib) = cpu_jobs::node_for_allowance(asked).numbers();
        self.index.could_hold(&on_unmixed_nodes(&ask))
            || self.index.could_hold(&Ask { cpu_milli, memory_mib, ..ask })
    }

    /// The sizes that nodes have or had. In the index for jobs without GPUs, no node has a GPU.
    pub(crate) fn node_sizes(&self) -> Vec<NodeSize> {
        self.index.node_sizes().collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// True if a node may offer more GPUs later than it does now.
    pub(crate) fn awaits_nodes(&self) -> bool {
        self.degraded > 0
    }

    /// Lists entries that contradict the state. Linear in the nodes: for tests and simulation.
    pub(crate) fn violations(&mut self, state: &State) -> Vec<String> {
        self.follow(state);
        let mut found = self.index.violations();
        let mut rebuilt = Self { is_for_cpu_jobs: self.is_for_cpu_jobs, ..Self::default() };
        rebuilt.follow(state);
        if self.entries.len() != rebuilt.entries.len() || self.degraded != rebuilt.degraded {
            found.push("the nodes known are others".into());
        }
        for (id, entry) in &self.entries {
            let actual = self.describe(entry);
            let expected = rebuilt.entries.get(id).map(|entry| rebuilt.describe(entry));
            let expected = expected.unwrap_or_default();
            if actual != expected {
                found.push(alloc::format!("{id}: {actual:?}, and is {expected:?}"));
            }
        }
        found
    }

    /// Describes a node independently of the order in which nodes were added.
    fn describe(&self, entry: &NodeEntries) -> Vec<String> {
        let lines = entry.shapes.iter().map(|(at, shape)| {
            let usable = if self.index.is_usable(*at) { "usable" } else { "not usable" };
            let class = self.class_at(*at);
            let free = self.index.free_of(*at);
            let restriction = (self.index.restriction_of(*at), self.index.network_users(*at));
            alloc::format!("{usable}, {} of {class:?}, free {free:?}, {restriction:?}", shape.gpus)
        });
        lines.collect()
    }
}

/// The GPUs that make up a node's shape for the class. Unfit GPUs are not indexed.
fn fit_gpus<'a>(node: &'a Node, class: &'a GpuClass) -> impl Iterator<Item = &'a Gpu> {
    node.gpus.iter().filter(move |gpu| gpu.info.class == *class && gpu.is_fit())
}

/// The positions among [`fit_gpus`] on each CPU socket.
fn sockets(node: &Node, class: &GpuClass) -> Vec<GpuMask> {
    let Some(digits) = node.facts.attributes.get(SOCKETS_ATTRIBUTE) else { return Vec::new() };
    let mut sockets: BTreeMap<Option<&u8>, GpuMask> = BTreeMap::new();
    for (position, gpu) in (0..=u8::MAX).zip(fit_gpus(node, class)) {
        let socket = digits.as_bytes().get(usize::from(gpu.info.index.0));
        let mask = sockets.entry(socket).or_default();
        *mask = mask.with(GpuMask::one(position));
    }
    sockets.into_values().collect()
}

fn on_unmixed_nodes(ask: &Ask) -> Ask {
    let mut ask = ask.clone();
    ask.attributes.push(UNMIXED);
    ask
}

/// Allocates a request. A gang prefers nodes that separate networks, because it has no filter if
/// one of its nodes does not.
fn place(index: &mut CapacityIndex, ask: &Ask) -> Option<Placement> {
    if ask.nodes > 1 && ask.network.is_some() {
        let mut separated = ask.clone();
        separated.attributes.push(SEPARATING);
        if let Some(placement) = place_by_gpus(index, &separated) {
            return Some(placement);
        }
    }
    place_by_gpus(index, ask)
}

/// A job without GPUs prefers nodes without GPUs.
fn place_by_gpus(index: &mut CapacityIndex, ask: &Ask) -> Option<Placement> {
    if ask.gpus == GpuAsk::Whole(0)
        && let Some(placement) = index.place_avoiding(&on_unmixed_nodes(ask))
    {
        return Some(placement);
    }
    index.place_avoiding(ask)
}
