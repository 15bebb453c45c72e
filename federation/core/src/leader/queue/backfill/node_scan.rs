//! Forecasts when each node could hold a waiting job, and picks the nodes that could soonest.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Bound::{Excluded, Unbounded};

use federation_state::apply::preemption::yields_to_priority;
use federation_state::rules::cpu_jobs::{self, CpuJobCapacity};
use federation_state::rules::quota::PlannedUse;
use federation_state::rules::{self, fits, host_network};
use federation_state::state::cpu_memory::CpuMemory;
use federation_state::state::{Gpu, Job, Lease, Node, State};
use specs::id::{GpuClass, LeaseId, NodeId};
use specs::job::{GPU_MILLI, JobSpec};
use specs::unit::Timestamp;

use crate::leader::queue::claims::{Claim, ClaimReason, RepairClaim};
use crate::leader::queue::lease_ends::{NEVER, UNKNOWN, end_of, latest_end_of};
use crate::leader::queue::preemption::supports_preemption;

/// The node's hall, and its hall, rack or domain; none if the job does not require colocation.
type NodePlace = Option<(String, String)>;

/// The time from which a node could hold the job, and the node.
type ReadyNode = (u64, NodeId);

/// The nodes on which a job could start first.
struct SoonestNodes {
    class: Option<GpuClass>,
    nodes: Vec<NodeId>,
    ready_at: u64,
}

/// How a forecast counts the GPUs that lack only a current proof.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UntestedGpus {
    Fit,
    Unfit,
}

/// A resumable scan of the nodes that finds when each is free for a job.
#[derive(Debug, Clone)]
pub(crate) struct NodeScan {
    spec: Arc<JobSpec>,
    nodes: usize,
    /// GPUs per node.
    gpus: usize,
    /// The classes that the job's quota excludes, or that it may not claim.
    closed: Vec<GpuClass>,
    /// The nodes that the job must not use.
    excluded: BTreeSet<NodeId>,
    /// The last node that was scanned.
    last: Option<NodeId>,
    /// False if only time limits end jobs.
    uses_estimates: bool,
    /// A cache of forecast ends.
    ends: BTreeMap<LeaseId, u64>,
    /// The class is none for a job without GPUs.
    ready: BTreeMap<(Option<GpuClass>, NodePlace), Vec<ReadyNode>>,
}

impl NodeScan {
    /// None if the job cannot hold nodes, as when it is over its quota.
    pub(super) fn new(
        state: &State,
        job: &Job,
        excluded: BTreeSet<NodeId>,
        taken_classes: &[GpuClass],
    ) -> Option<Self> {
        let spec = job.placement_spec();
        let mut closed = PlannedUse::default().closed(state, job, &spec).ok()?;
        closed.extend_from_slice(taken_classes);
        let nodes = usize::try_from(spec.nodes).ok()?;
        let gpus = usize::try_from(spec.gpus_per_node.0).ok()?;
        let ends = BTreeMap::new();
        let ready = BTreeMap::new();
        Some(Self {
            spec,
            nodes,
            gpus,
            closed,
            excluded,
            last: None,
            uses_estimates: true,
            ends,
            ready,
        })
    }

    /// For [`Self::ready_times`]. The GPUs of the failing attempt count as free.
    pub(crate) fn for_repair(claim: &RepairClaim, at: Timestamp) -> Self {
        Self {
            spec: claim.spec.clone(),
            nodes: claim.nodes.len(),
            gpus: claim.spec.gpus_per_node.0 as usize,
            closed: Vec::new(),
            excluded: BTreeSet::new(),
            last: None,
            uses_estimates: false,
            ends: claim.lease.iter().map(|lease| (*lease, at.0)).collect(),
            ready: BTreeMap::new(),
        }
    }

    /// Scans up to `budget` nodes and subtracts them from it. Returns true when all are scanned.
    pub(super) fn resume(&mut self, state: &State, at: Timestamp, budget: &mut usize) -> bool {
        let last = self.last.clone();
        let from = last.as_ref().map_or(Unbounded, Excluded);
        for (id, node) in state.nodes.range::<NodeId, _>((from, Unbounded)) {
            if *budget == 0 {
                return false;
            }
            *budget -= 1;
            self.last = Some(id.clone());
            self.scan_node(state, at, node);
        }
        true
    }

    /// True if the job will eventually fit on exactly these nodes.
    pub(super) fn fits_on(mut self, state: &State, at: Timestamp, nodes: &[NodeId]) -> bool {
        for node in nodes.iter().filter_map(|id| state.nodes.get(id)) {
            self.scan_node(state, at, node);
        }
        self.soonest().is_some()
    }

    /// The time by which time limits free exactly these nodes for the job; none if they do not.
    pub(super) fn latest_start(
        mut self,
        state: &State,
        at: Timestamp,
        nodes: &[NodeId],
    ) -> Option<Timestamp> {
        self.uses_estimates = false;
        for node in nodes.iter().filter_map(|id| state.nodes.get(id)) {
            self.scan_node(state, at, node);
        }
        let ready = self.soonest()?.ready_at;
        (ready < UNKNOWN).then_some(Timestamp(ready))
    }

    fn scan_node(&mut self, state: &State, at: Timestamp, node: &Node) {
        if self.excluded.contains(&node.id) {
            return;
        }
        // Access to reserved nodes changes with time.
        if !self.suits(node) || rules::reservation::is_reserved(state, &node.id) {
            return;
        }
        let spec = self.spec.clone();
        let needs = &spec.needs;
        let facts = &node.facts;
        let together = needs.together.as_ref().filter(|it| it.required);
        let place = match together.map(|it| fits::place_of(facts, it.level)) {
            None => None,
            Some(None) => return,
            Some(Some((hall, name))) => Some((hall.into(), name.into())),
        };
        if spec.is_cpu_only() {
            if let Some(time) = self.room_at(state, at, node).filter(|time| *time < NEVER) {
                self.ready.entry((None, place)).or_default().push((time, node.id.clone()));
            }
            return;
        }
        for (class, time) in self.ready_times(state, at, node, UntestedGpus::Unfit) {
            if fits::may_take(state, &spec, class) && !self.closed.contains(class) {
                let key = (Some(class.clone()), place.clone());
                self.ready.entry(key).or_default().push((time, node.id.clone()));
            }
        }
    }

    fn suits(&self, node: &Node) -> bool {
        let needs = &self.spec.needs;
        node.is_usable()
            && !self.spec.excludes(&node.id)
            && fits::has_attributes(needs, &node.facts)
            && !(needs.exclusive && node.gpus.iter().any(|gpu| gpu.grant.is_some()))
    }

    /// For each class, when the node has room for one rank of a job with GPUs.
    pub(crate) fn ready_times<'n>(
        &mut self,
        state: &State,
        at: Timestamp,
        node: &'n Node,
        untested: UntestedGpus,
    ) -> BTreeMap<&'n GpuClass, u64> {
        let mut ready = BTreeMap::new();
        if !self.suits(node) {
            return ready;
        }
        let Some(rest_free_at) = self.cpu_memory_free_at(state, at, node) else { return ready };
        let rest_free_at = rest_free_at.max(self.network_free_at(state, at, node));
        let mut times: BTreeMap<&GpuClass, Vec<u64>> = BTreeMap::new();
        for gpu in node.gpus.iter().filter(|gpu| gpu.grant.is_none()) {
            let counts = match untested {
                UntestedGpus::Fit => !gpu.has_failed() && gpu.withheld.is_none(),
                UntestedGpus::Unfit => {
                    gpu.is_fit() && rules::proofs::will_do(&self.spec.needs, gpu, at)
                }
            };
            if counts {
                let time = self.gpu_free_at(state, at, node, gpu).max(rest_free_at);
                times.entry(&gpu.info.class).or_default().push(time);
            }
        }
        for (class, mut times) in times {
            times.sort_unstable();
            let time = self.gpus.checked_sub(1).and_then(|nth| times.get(nth));
            ready.extend(time.filter(|time| **time < NEVER).map(|time| (class, *time)));
        }
        ready
    }

    fn end(&mut self, state: &State, at: Timestamp, id: LeaseId) -> u64 {
        *self.ends.entry(id).or_insert_with(|| match state.leases.get(&id) {
            Some(lease) if self.uses_estimates => forecast_end(state, at, lease, &self.spec),
            Some(lease) => latest_end_of(lease, at).unwrap_or(UNKNOWN),
            None => NEVER,
        })
    }

    /// When no other account uses the node's network, if the job needs it.
    fn network_free_at(&mut self, state: &State, at: Timestamp, node: &Node) -> u64 {
        let blockers = host_network::blockers(state, node, &self.spec);
        blockers.iter().map(|lease| self.end(state, at, lease.id)).max().unwrap_or(0)
    }

    /// When the GPU, or the requested fraction of it, becomes free.
    fn gpu_free_at(&mut self, state: &State, at: Timestamp, node: &Node, gpu: &Gpu) -> u64 {
        let whole = gpu.lease.into_iter().chain(node.alone);
        let mut time = whole.map(|id| self.end(state, at, id)).max().unwrap_or(at.0);
        for share in &gpu.shares {
            if !fits::may_join(state, &self.spec, node, share) {
                time = time.max(self.end(state, at, share.lease));
            }
        }
        let mut shares: Vec<(u64, u32)> =
            gpu.shares.iter().map(|it| (self.end(state, at, it.lease), it.milli)).collect();
        shares.sort_unstable();
        let asked = match self.spec.needs.gpu_milli {
            0 => GPU_MILLI,
            milli => milli,
        };
        let mut used: u32 = shares.iter().map(|(_, milli)| milli).sum();
        for (end, milli) in shares {
            if used.saturating_add(asked) <= GPU_MILLI {
                break;
            }
            time = time.max(end);
            used = used.saturating_sub(milli);
        }
        time
    }

    /// When the requested CPU and memory become free, or the whole node for an exclusive job. None
    /// if they never do.
    fn cpu_memory_free_at(&mut self, state: &State, at: Timestamp, node: &Node) -> Option<u64> {
        let spec = self.spec.clone();
        let needs = &spec.needs;
        if !needs.ask_beside_gpus() && !needs.exclusive {
            return Some(at.0);
        }
        let users = self.own_leases_by_end(state, at, node);
        if needs.exclusive {
            return Some(users.last().map_or(at.0, |(end, _)| *end));
        }
        let all = CpuMemory::of_node(&node.facts);
        let asked = CpuMemory::asked(needs);
        let mut requests = fits::requests(state, &node.id);
        let mut time = at.0;
        let mut users = users.into_iter();
        loop {
            let counted = cpu_jobs::counted_against(node, &spec, requests.cpu_jobs);
            if all.covers(requests.promised.plus(counted).plus(asked)) {
                return Some(time);
            }
            let (end, lease) = users.next()?;
            time = time.max(end);
            let sum = requests.sum_for(&lease.spec);
            *sum = sum.minus(CpuMemory::asked(&lease.spec.needs));
        }
    }

    /// When the node has room for a job without GPUs, if its GPUs stay in use as they are. None if
    /// it never has.
    fn room_at(&mut self, state: &State, at: Timestamp, node: &Node) -> Option<u64> {
        let exclusive = self.spec.needs.exclusive;
        let asked = CpuMemory::asked(&self.spec.needs);
        let mut capacity = CpuJobCapacity::of(state, node);
        if !capacity.budget.covers(asked) || (exclusive && !node.gpus.is_empty()) {
            return None;
        }
        let mut time = node.alone.map_or(at.0, |lease| self.end(state, at, lease));
        for (end, lease) in self.own_leases_by_end(state, at, node) {
            if !exclusive && capacity.left().covers(asked) {
                break;
            }
            if lease.spec.is_cpu_only() {
                time = time.max(end);
                capacity.used = capacity.used.minus(CpuMemory::asked(&lease.spec.needs));
            }
        }
        Some(time.max(self.network_free_at(state, at, node)))
    }

    /// The leases of this site's jobs on the node, with their forecast ends, the earliest first.
    fn own_leases_by_end<'a>(
        &mut self,
        state: &'a State,
        at: Timestamp,
        node: &Node,
    ) -> Vec<(u64, &'a Lease)> {
        let own = state.leases_of(&node.id).filter(|lease| state.is_own(&lease.home));
        let mut leases: Vec<_> = own.map(|lease| (self.end(state, at, lease.id), lease)).collect();
        leases.sort_unstable_by_key(|(end, _)| *end);
        leases
    }

    /// Claims the nodes that become free soonest. Without a forecast, only an overdue job does.
    pub(super) fn into_claim(self, job: &Job, is_overdue: bool) -> Option<Claim> {
        let SoonestNodes { class, nodes, ready_at } = self.soonest()?;
        let ends_at = (ready_at < UNKNOWN).then_some(Timestamp(ready_at));
        let claim = Claim::new(job, nodes, ClaimReason::Backfill { class, is_overdue });
        (ends_at.is_some() || is_overdue).then_some(Claim { ends_at, ..claim })
    }

    fn soonest(self) -> Option<SoonestNodes> {
        let mut by_class: BTreeMap<Option<GpuClass>, Vec<Vec<ReadyNode>>> = BTreeMap::new();
        for ((class, _), mut ready) in self.ready {
            ready.sort_unstable();
            by_class.entry(class).or_default().push(ready);
        }
        let group = self.spec.needs.together.as_ref().map_or(0, |it| it.group_nodes);
        let group = usize::try_from(group).ok().filter(|group| *group > 0).unwrap_or(self.nodes);
        let found = by_class.into_iter().filter_map(|(class, all)| {
            let (nodes, ready_at) = soonest(all, self.nodes, group)?;
            Some(SoonestNodes { class, nodes, ready_at })
        });
        found.min_by_key(|it| it.ready_at)
    }
}

/// A lease without a forecast of its own ends when the waiting job preempts it, if that job can.
fn forecast_end(state: &State, at: Timestamp, lease: &Lease, waiting: &JobSpec) -> u64 {
    let end = end_of(state, lease, at);
    let can_preempt = end >= UNKNOWN
        && !waiting.is_cpu_only()
        && supports_preemption(&waiting.needs, false)
        && (!lease.spec.is_cpu_only() || lease.spec.uses_host_network())
        && lease.spec.needs.gpu_milli == 0
        && yields_to_priority(state, lease, waiting.priority, at);
    if can_preempt { at.0.saturating_add(lease.spec.grace.0) } else { end }
}

/// Picks `nodes` nodes in groups of `group`, each group from one of the sorted lists. Also returns
/// when the last of them is ready.
fn soonest(
    mut places: Vec<Vec<ReadyNode>>,
    mut nodes: usize,
    group: usize,
) -> Option<(Vec<NodeId>, u64)> {
    let mut chosen = Vec::new();
    let mut last = 0;
    while nodes > 0 {
        let size = group.min(nodes);
        let large_enough = places.iter_mut().filter(|ready| ready.len() >= size);
        let first = large_enough.min_by_key(|ready| ready[size - 1].0)?;
        last = last.max(first[size - 1].0);
        chosen.extend(first.drain(..size).map(|(_, node)| node));
        nodes -= size;
    }
    Some((chosen, last))
}
