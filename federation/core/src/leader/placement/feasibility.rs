//! Finds the rule that keeps a job from a site's nodes, empty or as they are, with its number. The rules
//! are those by which leases are checked ([`fits`]).

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use specs::gpu::InventorySource;
use specs::id::{GpuClass, Incarnation, LeaseId, NodeId};
use specs::job::{GPU_MILLI, JobSpec, TopologyLevel};

use super::pending_jobs::ask;
use crate::apply::peering;
use crate::rules::{fits, resources};
use crate::state::cpu_memory::CpuMemory;
use crate::state::table::Table;
use crate::state::{Gpu, Node, State};

/// Answers that are kept for jobs that ask for the same.
const KNOWN_MAX: usize = 256;

/// The rule that leaves a job too few nodes: `nodes` is how many it leaves. With several classes, the
/// one whose nodes keep the most rules counts, so the order is that in which rules are looked at.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum UnmetRule {
    /// Nodes with GPUs of a class that will do.
    Class {
        nodes: u32,
    },
    Attribute {
        nodes: u32,
        name: String,
        value: String,
    },
    /// Nodes whose GPUs are all of one class. A job that wants nodes for itself needs such.
    OneClass {
        nodes: u32,
    },
    /// `most` is what the largest of the nodes has that keep the rules before, here and below.
    /// `is_mixed` tells that it has GPUs of other classes, too.
    Gpus {
        nodes: u32,
        most: u32,
        is_mixed: bool,
    },
    /// Nodes whose GPUs have a proof, or could be burnt in.
    Proof {
        nodes: u32,
    },
    /// Nodes on which nothing runs.
    Alone {
        nodes: u32,
    },
    CpuMilli {
        nodes: u32,
        most: u32,
    },
    MemoryMib {
        nodes: u32,
        most: u32,
    },
    /// The job needs groups of `wanted` nodes that stand together. The largest place has `nodes`.
    Group {
        nodes: u32,
        wanted: u32,
        level: TopologyLevel,
    },
}

/// The part of a node that counts.
#[derive(Debug, Clone, Copy)]
pub(crate) enum NodeView<'a> {
    /// All of it, as if nothing ran there.
    Whole,
    /// The same, without GPUs that are out of service.
    Sound,
    /// The GPUs, CPU and memory that will be free once these leases have ended.
    After(&'a State, &'a BTreeSet<LeaseId>),
}

impl NodeView<'_> {
    /// True if the job could use the GPU.
    pub(crate) fn has(self, spec: &JobSpec, node: &Node, gpu: &Gpu) -> bool {
        let (state, gone) = match self {
            Self::Whole => return true,
            Self::Sound => return gpu.is_fit(),
            Self::After(state, gone) => (state, gone),
        };
        let stays = |lease: &LeaseId| !gone.contains(lease);
        // A granted GPU that is idle goes back to its owner.
        let is_lent = gpu.grant.is_some() && state.version < peering::reclaim::SINCE;
        if !gpu.is_fit() || is_lent || node.alone.iter().chain(&gpu.lease).any(stays) {
            return false;
        }
        let shares = gpu.shares.iter().filter(|share| stays(&share.lease));
        let used = shares.fold(0u32, |sum, share| sum.saturating_add(share.milli));
        let asked = if spec.needs.gpu_milli == 0 { GPU_MILLI } else { spec.needs.gpu_milli };
        used.saturating_add(asked) <= GPU_MILLI
    }

    /// CPU and memory that the job could have.
    fn beside(self, node: &Node) -> CpuMemory {
        let all = CpuMemory::of_node(&node.facts);
        let Self::After(state, gone) = self else { return all };
        if node.alone.is_some_and(|lease| !gone.contains(&lease)) {
            return CpuMemory::default();
        }
        let is_lent = |gpu: &Gpu| {
            state.version < peering::reclaim::SINCE
                || gpu.lease.is_some_and(|it| !gone.contains(&it))
        };
        let own = state.leases_of(&node.id).filter(|it| state.is_own(&it.home));
        let own = own.filter(|it| !gone.contains(&it.id));
        own.fold(all.minus(resources::carried(node, is_lent)), |left, lease| {
            left.minus(CpuMemory::asked(&lease.spec.needs))
        })
    }

    /// True if nobody else is on the node.
    fn is_empty(self, node: &Node) -> bool {
        let Self::After(state, gone) = self else { return true };
        let is_lent = state.version < peering::reclaim::SINCE
            && node.gpus.iter().any(|it| it.grant.is_some());
        !is_lent && state.leases_of(&node.id).all(|lease| gone.contains(&lease.id))
    }
}

fn number(n: usize) -> u32 {
    u32::try_from(n).unwrap_or(u32::MAX)
}

/// The nodes on which the job could stand, each by itself, if there are enough of them.
///
/// # Errors
/// The rule that leaves too few.
pub(crate) fn able<'a>(
    spec: &JobSpec,
    nodes: &[&'a Node],
    sight: NodeView<'_>,
) -> Result<Vec<&'a Node>, UnmetRule> {
    let mut lack = UnmetRule::Class { nodes: 0 };
    let mut able = Vec::new();
    for class in classes(spec, nodes) {
        match of_class(spec, &class, nodes, sight) {
            Ok(nodes) => able.extend(nodes),
            Err(other) => lack = lack.max(other),
        }
    }
    if able.is_empty() { Err(lack) } else { Ok(able) }
}

/// The classes of the nodes' GPUs that will do.
pub(crate) fn classes(spec: &JobSpec, nodes: &[&Node]) -> BTreeSet<GpuClass> {
    let gpus = nodes.iter().flat_map(|node| &node.gpus);
    let there: BTreeSet<&GpuClass> = gpus.map(|gpu| &gpu.info.class).collect();
    there.into_iter().filter(|class| fits::class_will_do(spec, class)).cloned().collect()
}

/// A node, and how many GPUs of the class it has.
type NodeGpus<'a> = (&'a Node, u32);

/// The nodes that are left of those looked at so far.
struct RemainingNodes<'a> {
    wanted: u32,
    nodes: Vec<NodeGpus<'a>>,
}

impl<'a> RemainingNodes<'a> {
    /// # Errors
    /// How many nodes keep the rule, and the most that any had before, if they are too few.
    fn keep(
        &mut self,
        rule: impl Fn(&NodeGpus<'a>) -> bool,
        most: impl Fn(&NodeGpus<'a>) -> u32,
    ) -> Result<(), (u32, u32)> {
        let largest = self.nodes.iter().map(most).max().unwrap_or(0);
        self.nodes.retain(|it| rule(it));
        let nodes = number(self.nodes.len());
        if nodes < self.wanted { Err((nodes, largest)) } else { Ok(()) }
    }
}

/// The nodes whose GPUs of that class would do for the job.
///
/// # Errors
/// The rule that leaves too few.
pub(crate) fn of_class<'a>(
    spec: &JobSpec,
    class: &GpuClass,
    nodes: &[&'a Node],
    sight: NodeView<'_>,
) -> Result<Vec<&'a Node>, UnmetRule> {
    let needs = &spec.needs;
    let count = |node: &Node| {
        let of_class = node.gpus.iter().filter(|gpu| gpu.info.class == *class);
        number(of_class.filter(|gpu| sight.has(spec, node, gpu)).count())
    };
    let counted = nodes.iter().map(|node| (*node, count(node)));
    let mut left =
        RemainingNodes { wanted: spec.nodes, nodes: counted.filter(|it| it.1 > 0).collect() };
    left.keep(|_| true, |_| 0).map_err(|(nodes, _)| UnmetRule::Class { nodes })?;
    for (name, value) in &needs.attributes {
        left.keep(|(node, _)| node.facts.attributes.get(name) == Some(value), |_| 0).map_err(
            |(nodes, _)| UnmetRule::Attribute { nodes, name: name.clone(), value: value.clone() },
        )?;
    }
    let is_plain = |node: &Node| {
        let mut others = node.gpus.iter().filter(|gpu| gpu.info.class != *class);
        !others.any(|gpu| sight.has(spec, node, gpu))
    };
    if needs.exclusive {
        left.keep(|(node, _)| is_plain(node), |_| 0)
            .map_err(|(nodes, _)| UnmetRule::OneClass { nodes })?;
    }
    let each = spec.gpus_per_node.0;
    let largest = left.nodes.iter().max_by_key(|(_, gpus)| *gpus);
    let is_mixed = largest.is_some_and(|(node, _)| !is_plain(node));
    left.keep(|(_, gpus)| *gpus >= each, |(_, gpus)| *gpus)
        .map_err(|(nodes, most)| UnmetRule::Gpus { nodes, most, is_mixed })?;
    if needs.proof.is_some() {
        let provable = |node: &Node| {
            let of_class = node.gpus.iter().filter(|gpu| gpu.info.class == *class);
            number(of_class.filter(|gpu| can_be_proven(node, gpu)).count()) >= each
        };
        left.keep(|(node, _)| provable(node), |_| 0)
            .map_err(|(nodes, _)| UnmetRule::Proof { nodes })?;
    }
    beside(spec, left, sight)
}

/// The same for all but the GPUs.
fn beside<'a>(
    spec: &JobSpec,
    mut left: RemainingNodes<'a>,
    sight: NodeView<'_>,
) -> Result<Vec<&'a Node>, UnmetRule> {
    let needs = &spec.needs;
    if needs.exclusive {
        left.keep(|(node, _)| sight.is_empty(node), |_| 0)
            .map_err(|(nodes, _)| UnmetRule::Alone { nodes })?;
    }
    let numbers = |(node, _): &NodeGpus<'a>| sight.beside(node).numbers();
    if needs.cpu_milli > 0 {
        left.keep(|it| numbers(it).0 >= needs.cpu_milli, |it| numbers(it).0)
            .map_err(|(nodes, most)| UnmetRule::CpuMilli { nodes, most })?;
    }
    if needs.memory_mib > 0 {
        left.keep(|it| numbers(it).1 >= needs.memory_mib, |it| numbers(it).1)
            .map_err(|(nodes, most)| UnmetRule::MemoryMib { nodes, most })?;
    }
    let left: Vec<&Node> = left.nodes.into_iter().map(|(node, _)| node).collect();
    stand_together(spec, &left)?;
    Ok(left)
}

/// True if the GPU has a proof, or may come to have one: nothing burns in what was only declared.
pub(crate) fn can_be_proven(node: &Node, gpu: &Gpu) -> bool {
    node.source != Some(InventorySource::Declared) || gpu.proven.is_some()
}

/// Tests that so many of the nodes stand together as the job requires it.
fn stand_together(spec: &JobSpec, nodes: &[&Node]) -> Result<(), UnmetRule> {
    let Some(together) = spec.needs.together.as_ref().filter(|it| it.required) else {
        return Ok(());
    };
    let asked = if together.group_nodes == 0 { spec.nodes } else { together.group_nodes };
    let wanted = asked.min(spec.nodes);
    if wanted <= 1 {
        return Ok(());
    }
    let mut places: BTreeMap<(&str, &str), u32> = BTreeMap::new();
    for place in nodes.iter().filter_map(|node| fits::place_of(&node.facts, together.level)) {
        *places.entry(place).or_default() += 1;
    }
    let groups: u32 = places.values().map(|nodes| nodes / wanted).sum();
    // The last group is smaller if the nodes do not divide evenly.
    let whole = spec.nodes / wanted;
    let rest = spec.nodes % wanted;
    let has_rest = groups > whole || places.values().any(|nodes| nodes % wanted >= rest);
    if groups >= whole && has_rest {
        return Ok(());
    }
    let nodes = places.values().copied().max().unwrap_or(0);
    Err(UnmetRule::Group { nodes, wanted, level: together.level })
}

/// Nodes that have told what they have, whether they are in use or not.
pub(crate) fn told(state: &State) -> Vec<&Node> {
    state.nodes.values().filter(|node| node.incarnation != Incarnation(0)).collect()
}

/// The leader's memory of which jobs its own nodes could never hold: a refusal walks through all nodes
/// once, however often it is asked for.
#[derive(Debug, Clone, Default)]
pub(crate) struct Inventory {
    /// The nodes that the answers follow from.
    seen: Table<NodeId, Node>,
    known: BTreeMap<Vec<u8>, Option<UnmetRule>>,
}

impl Inventory {
    /// The rule that keeps the job from the site's nodes even if all were in use and empty. Silent
    /// and drained nodes count as they last reported.
    pub(crate) fn lack(&mut self, state: &State, spec: &JobSpec) -> Option<UnmetRule> {
        let mut has_changed = false;
        state.nodes.changed_since(&self.seen, |id| {
            has_changed |= !are_alike(state.nodes.get(id), self.seen.get(id));
        });
        self.seen = state.nodes.clone();
        if has_changed || self.known.len() >= KNOWN_MAX {
            self.known.clear();
        }
        let lack = || able(spec, &told(state), NodeView::Whole).err();
        self.known.entry(ask(spec)).or_insert_with(lack).clone()
    }
}

/// True if both have the same, empty.
fn are_alike(one: Option<&Node>, other: Option<&Node>) -> bool {
    let (Some(one), Some(other)) = (one, other) else { return false };
    let gpu = |gpu: &Gpu| (gpu.info.class.clone(), gpu.proven.is_some());
    one.facts == other.facts
        && one.source == other.source
        && one.gpus.iter().map(gpu).eq(other.gpus.iter().map(gpu))
}
