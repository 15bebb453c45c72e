//! The nodes of its home that an exclusive job's quota allows. Its charge depends on their sizes.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use specs::id::{GpuClass, NodeId};
use specs::job::{GPUS_PER_NODE_MAX, JobSpec};
use specs::unit::GpuCount;

use super::metering::reservations::open_milli;
use super::quota::{PlannedUse, QuotaExceeded};
use super::reservation::serving;
use super::{engines, held_gpus};
use crate::state::charge::Charge;
use crate::state::{Gpu, Job, State};

#[derive(Debug, Default)]
pub struct NodeQuota {
    /// Invariant: any choice among the other nodes is within the quota.
    pub too_large: Vec<NodeId>,
    /// Present if the quota allows no place at the home, and the home has one.
    pub exceeded: Option<QuotaExceeded>,
    /// Enough nodes are within the quota, and have not refused the job.
    can_avoid: bool,
}

/// The order is that in which the quota admits nodes.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SizedNode<'a> {
    gpus: GpuCount,
    is_busy: bool,
    id: &'a NodeId,
}

impl NodeQuota {
    /// No node has more GPUs than `largest`. Linear in the nodes, if the quota excludes that size.
    pub fn new(
        state: &State,
        taken: &PlannedUse,
        job: &Job,
        spec: &JobSpec,
        charge: &Charge,
        largest: GpuCount,
    ) -> Self {
        if !held_gpus::applies_to(state, spec) {
            return Self::default();
        }
        let most = charge.clone().holding(largest.times(spec.nodes));
        if !most.has_unused || taken.closed_to(state, &most, spec).is_ok_and(|it| it.is_empty()) {
            return Self::default();
        }
        let mut too_large = Vec::new();
        let mut can_avoid = false;
        let mut verdicts = Vec::new();
        for (class, mut nodes) in nodes_by_class(state, spec) {
            if charge.is_reserved && spec.reservation.is_none() {
                nodes.retain(|node| serving(state, node.id, &charge.account).is_some());
            }
            nodes.sort_unstable();
            let charge = charge.of(class.clone());
            let gangs: Vec<&[SizedNode<'_>]> = nodes.windows(spec.nodes.max(1) as usize).collect();
            let Some(smallest) = gangs.first() else { continue };
            verdicts.push(taken.check(state, &charge_on(&charge, smallest)));
            let allowed =
                gangs.partition_point(|gang| taken.check(state, &charge_on(&charge, gang)).is_ok());
            let kept = if allowed == 0 { 0 } else { allowed + smallest.len() - 1 };
            let willing = nodes.iter().take(kept).filter(|node| !job.avoided().contains(node.id));
            can_avoid |= willing.count() >= smallest.len();
            too_large.extend(nodes.iter().skip(kept).map(|node| node.id.clone()));
        }
        for engine in engines::suitable(state, spec) {
            let charge = Charge::new(job, spec, engine.class_for(spec));
            verdicts.push(
                taken.check(state, &charge.holding(held_gpus::on_engine(state, spec, engine))),
            );
        }
        let limits: Option<Vec<QuotaExceeded>> = verdicts.into_iter().map(Result::err).collect();
        Self {
            too_large,
            can_avoid,
            exceeded: limits.into_iter().flatten().min_by_key(QuotaExceeded::is_permanent),
        }
    }

    /// Adds the nodes that the job avoids, unless only they are within its quota.
    pub fn excluded_with(&self, spec: &JobSpec, avoided: &[NodeId]) -> Vec<NodeId> {
        if !self.too_large.is_empty() && !self.can_avoid {
            return [spec.excluded_nodes.as_slice(), &self.too_large].concat();
        }
        [avoided, self.too_large.as_slice()].concat()
    }

    /// Like [`Self::new`], outside a plan.
    pub fn of(state: &State, job: &Job, spec: &JobSpec) -> Self {
        let charge = Charge::new(job, spec, None);
        Self::new(state, &PlannedUse::default(), job, spec, &charge, GpuCount(GPUS_PER_NODE_MAX))
    }
}

/// The limit that keeps a queued job from starting at its home. It is assumed to start in its
/// account's reservations if they have enough unused GPUs.
pub fn binding_limit(state: &State, job: &Job, spec: &JobSpec) -> Option<QuotaExceeded> {
    let taken = PlannedUse::default();
    let mut charge = Charge::new(job, spec, None);
    charge.is_reserved |= open_milli(state, &charge.account) >= charge.milli(state.version);
    let of_request = taken.closed_to(state, &charge, spec).err();
    // The request of such a script has the size of its nodes.
    if spec.takes_all_gpus() {
        return of_request;
    }
    let largest = GpuCount(GPUS_PER_NODE_MAX);
    NodeQuota::new(state, &taken, job, spec, &charge, largest).exceeded.or(of_request)
}

/// The GPUs of the largest node that the site has, or that one of its engines provides.
pub fn largest_node(state: &State) -> GpuCount {
    let of_nodes = state.nodes.values().map(|node| super::lend::count(node.gpus.len()));
    let of_engines = engines::known(state).map(|engine| engine.description.gpus_per_node);
    of_nodes.chain(of_engines).max().unwrap_or_default()
}

fn nodes_by_class<'a>(
    state: &'a State,
    spec: &'a JobSpec,
) -> BTreeMap<&'a GpuClass, Vec<SizedNode<'a>>> {
    let mut by_class: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for node in held_gpus::suitable_nodes(state, spec).filter(|node| node.is_usable()) {
        let gpus = held_gpus::of_node(state, node);
        let first = node.gpus.iter().find(|gpu| gpu.is_fit()).or(node.gpus.first());
        let Some(first) = first.filter(|_| gpus >= spec.gpus_per_node) else { continue };
        let is_busy = node.gpus.iter().any(Gpu::is_leased);
        by_class.entry(&first.info.class).or_default().push(SizedNode {
            gpus,
            is_busy,
            id: &node.id,
        });
    }
    by_class
}

fn charge_on(charge: &Charge, nodes: &[SizedNode<'_>]) -> Charge {
    charge.clone().holding(nodes.iter().map(|node| node.gpus).fold(GpuCount::ZERO, GpuCount::plus))
}
