//! The rest of the grants at a peer, while a plan draws loans on them.
//!
//! # Invariants
//! * Where the host tells which GPUs there are, a loan names its own: no two name the same.
//! * Where proofs are required, or demanded by a job, only GPUs are named whose proofs were verified
//!   and will do a while longer, so that they still do when the host looks.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cmp::Reverse;

use specs::gpu::ProofNeed;
use specs::id::{GpuClass, GpuIndex, GrantId, NodeId, SiteId};
use specs::job::JobSpec;
use specs::unit::{GpuCount, Timestamp};
use specs::wire::agent::NodeFacts;
use specs::wire::peer::{LoanSlot, Slot};

use super::grant_slots::{Counts, Gang, Slots};
use crate::rules::{fits, peer_proofs, resources};
use crate::state::cpu_memory::CpuMemory;
use crate::state::index::{DrawKey, NamedKey};
use crate::state::{BorrowedGrant, State, VerifiedProof};

/// By so much a proof must outlast the plan.
const AHEAD: u64 = 10_000;

/// A GPU that no loan names.
#[derive(Debug, Clone)]
struct UnnamedGpu<'a> {
    index: GpuIndex,
    proof: Option<&'a VerifiedProof>,
}

/// The rest of a node's GPUs of one class in a grant.
#[derive(Debug, Clone)]
enum SlotRemainder<'a> {
    /// So many; the host chooses.
    Some(GpuCount),
    /// These GPUs; those with the least proof first, so that others are left for jobs that demand
    /// more.
    Of(Vec<UnnamedGpu<'a>>),
}

/// A plan's demand for proofs of a peer's GPUs.
#[derive(Debug, Clone, Copy)]
struct ProofDemand<'a> {
    at: Timestamp,
    is_required: bool,
    need: Option<&'a ProofNeed>,
}

impl ProofDemand<'_> {
    fn will_do(&self, gpu: &UnnamedGpu<'_>) -> bool {
        let is_free_of_it = !self.is_required && self.need.is_none();
        is_free_of_it || gpu.proof.is_some_and(|proof| proof.will_do(self.need, self.at))
    }
}

impl SlotRemainder<'_> {
    fn count(&self, asked: ProofDemand<'_>) -> GpuCount {
        match self {
            Self::Some(_) if asked.is_required || asked.need.is_some() => GpuCount::ZERO,
            Self::Some(count) => *count,
            Self::Of(gpus) => {
                let fitting = gpus.iter().filter(|gpu| asked.will_do(gpu)).count();
                GpuCount(u32::try_from(fitting).unwrap_or(u32::MAX))
            }
        }
    }

    /// Takes as many as there are, and no more than are wanted.
    fn take(&mut self, asked: ProofDemand<'_>, want: GpuCount) -> (GpuCount, Vec<GpuIndex>) {
        let gpus = self.count(asked).min(want);
        match self {
            Self::Some(count) => {
                *count = count.minus(gpus);
                (gpus, Vec::new())
            }
            Self::Of(left) => {
                let most = usize::try_from(gpus.0).unwrap_or(usize::MAX);
                let fitting = left.iter().filter(|gpu| asked.will_do(gpu));
                let mut which: Vec<GpuIndex> = fitting.map(|gpu| gpu.index).take(most).collect();
                which.sort_unstable();
                left.retain(|gpu| !which.contains(&gpu.index));
                (gpus, which)
            }
        }
    }
}

/// A node with the GPUs that are free on it, those with most first.
type HostNode = (Reverse<GpuCount>, NodeId);

/// The rest of the grants at one peer.
#[derive(Debug, Clone)]
pub(crate) struct BorrowedGpus<'a> {
    at: Timestamp,
    is_required: bool,
    /// By class, node and grant.
    grants: BTreeMap<(GpuClass, NodeId), BTreeMap<GrantId, SlotRemainder<'a>>>,
    /// How many GPUs are granted, drawn on or not.
    totals: BTreeMap<(GpuClass, NodeId), GpuCount>,
    /// Where their nodes stand.
    places: BTreeMap<&'a NodeId, &'a NodeFacts>,
    /// CPU and memory left on nodes, and how many GPUs they have in all.
    pools: BTreeMap<&'a NodeId, (CpuMemory, u32)>,
    /// CPU and memory that come with the GPUs of a node in all.
    carried: BTreeMap<&'a NodeId, CpuMemory>,
    /// How many there are for a demand. Age is in no index: it changes with every moment.
    slots: Option<(Option<ProofNeed>, Slots)>,
}

impl<'a> BorrowedGpus<'a> {
    pub(crate) fn of(state: &'a State, peer: &SiteId, at: Timestamp) -> Self {
        let mut map = Self {
            at: Timestamp(at.0.saturating_add(AHEAD)),
            is_required: peer_proofs::are_required(state, peer),
            grants: BTreeMap::new(),
            totals: BTreeMap::new(),
            places: BTreeMap::new(),
            pools: BTreeMap::new(),
            carried: BTreeMap::new(),
            slots: None,
        };
        for (grant, held) in state.held_at(peer).filter(|(_, it)| !it.recalled && !it.returned) {
            for slot in &held.slots {
                let (pool, machine) = map.pools.entry(&slot.node).or_default();
                (*pool, *machine) = (pool.plus(CpuMemory::told(slot)), slot.node_gpus.0);
                map.places.extend(slot.facts.as_deref().map(|facts| (&slot.node, facts)));
                let left = rest(state, peer, grant, (held, slot));
                let key = (slot.class.clone(), slot.node.clone());
                let total = map.totals.entry(key.clone()).or_default();
                *total = total.plus(slot.gpus);
                map.grants.entry(key).or_default().insert(grant, left);
            }
        }
        map.carried = map.pools.iter().map(|(node, (pool, _))| (*node, *pool)).collect();
        for (node, (pool, _)) in &mut map.pools {
            *pool = pool.minus(resources::drawn(state, peer, node));
        }
        map
    }

    /// How many GPUs there are for the demand.
    fn index(&self, need: Option<&ProofNeed>) -> Slots {
        let asked = ProofDemand { at: self.at, is_required: self.is_required, need };
        let sum = |all: &BTreeMap<GrantId, SlotRemainder<'_>>| {
            all.values().fold(GpuCount::ZERO, |sum, rest| sum.plus(rest.count(asked)))
        };
        let counts: Counts = self.grants.iter().map(|(key, all)| (key.clone(), sum(all))).collect();
        let left = |node: &NodeId| self.pools.get(node).copied().unwrap_or_default();
        Slots::of(&counts, |node| self.places.get(node).copied(), left)
    }

    pub(crate) fn take(
        &mut self,
        spec: &JobSpec,
        class: &GpuClass,
    ) -> Option<(GpuClass, Vec<LoanSlot>)> {
        let classes = core::slice::from_ref(class);
        let closed = &[][..];
        let needs = &*spec.needs;
        let gang = Gang { classes, closed, nodes: spec.nodes, gpus: spec.gpus_per_node, needs };
        let known = self.slots.take().filter(|(need, _)| *need == needs.proof);
        let mut slots = known.map_or_else(|| self.index(needs.proof.as_ref()), |(_, slots)| slots);
        let taken = slots.take(&gang);
        self.slots = Some((needs.proof, slots));
        let (class, mut nodes) = taken?;
        if let Some(together) = &needs.together {
            // Neighbours by rank are neighbours in the hall.
            let place = |node: &NodeId| {
                self.places.get(node).and_then(|facts| fits::place_of(facts, together.level))
            };
            nodes.sort_by(|one, other| (place(one), one).cmp(&(place(other), other)));
        }
        let mut drawn = Vec::new();
        for node in nodes {
            if let Some((pool, _)) = self.pools.get_mut(&node) {
                *pool = pool.minus(CpuMemory::asked(needs));
            }
            self.draw((class.clone(), node), spec, &mut drawn);
        }
        Some((class, drawn))
    }

    /// Hides as many nodes as the job needs from all that come after, if so many are granted that could
    /// hold it once they are free: those that have most free already, so that the next plan chooses the
    /// same.
    pub(crate) fn keep(&mut self, spec: &JobSpec, class: &GpuClass) -> bool {
        let needs = &*spec.needs;
        // Which proofs will do is a matter of time.
        if needs.proof.is_some() {
            return false;
        }
        let together = needs.together.as_ref().filter(|it| it.required);
        let could_hold = |node: &NodeId, total: GpuCount| {
            let carried = self.carried.get(node).copied().unwrap_or_default();
            let machine = self.pools.get(node).map_or(0, |(_, machine)| *machine);
            let is_whole = machine == total.0 && total == spec.gpus_per_node;
            total >= spec.gpus_per_node
                && carried.covers(CpuMemory::asked(needs))
                && (!needs.exclusive || is_whole)
        };
        let asked = ProofDemand { at: self.at, is_required: self.is_required, need: None };
        let mut places: BTreeMap<Option<(&str, &str)>, Vec<HostNode>> = BTreeMap::new();
        let of_class = self.totals.iter().filter(|((it, _), _)| it == class);
        for (key, _) in of_class.filter(|(key, total)| could_hold(&key.1, **total)) {
            let facts = self.places.get(&key.1).copied();
            let has_all = needs.attributes.is_empty()
                || facts.is_some_and(|facts| fits::has_attributes(needs, facts));
            let place = together.and_then(|it| fits::place_of(facts?, it.level));
            if !has_all || (together.is_some() && place.is_none()) {
                continue;
            }
            let rests = self.grants.get(key).into_iter().flat_map(BTreeMap::values);
            let free = rests.fold(GpuCount::ZERO, |sum, rest| sum.plus(rest.count(asked)));
            places.entry(place).or_default().push((Reverse(free), key.1.clone()));
        }
        let nodes = usize::try_from(spec.nodes).unwrap_or(usize::MAX);
        let able = places.into_values().filter(|all| all.len() >= nodes);
        let best = able.map(|mut all| {
            all.sort();
            all.truncate(nodes);
            all
        });
        let free =
            |all: &[HostNode]| all.iter().fold(GpuCount::ZERO, |sum, (free, _)| sum.plus(free.0));
        let Some(chosen) = best.max_by_key(|all| free(all)) else { return false };
        for (_, node) in chosen {
            self.grants.remove(&(class.clone(), node));
        }
        self.slots = None;
        true
    }

    fn draw(&mut self, key: (GpuClass, NodeId), spec: &JobSpec, slots: &mut Vec<LoanSlot>) {
        let need = spec.needs.proof.as_ref();
        let asked = ProofDemand { at: self.at, is_required: self.is_required, need };
        let mut want = spec.gpus_per_node;
        for (grant, rest) in self.grants.get_mut(&key).into_iter().flatten() {
            let (gpus, which) = rest.take(asked, want);
            if gpus == GpuCount::ZERO {
                continue;
            }
            want = want.minus(gpus);
            let (class, node) = key.clone();
            slots.push(LoanSlot { grant: *grant, node, class, gpus, which });
        }
    }
}

/// The rest that loans leave of a slot.
fn rest<'a>(
    state: &State,
    peer: &SiteId,
    grant: GrantId,
    (held, slot): (&'a BorrowedGrant, &'a Slot),
) -> SlotRemainder<'a> {
    let host = peer.clone();
    let node = slot.node.clone();
    let drawn = DrawKey { host: host.clone(), grant, node: Some(node.clone()) };
    let drawn = state.drawn.get(&drawn).copied().unwrap_or_default();
    if slot.which.is_empty() {
        return SlotRemainder::Some(slot.gpus.minus(drawn));
    }
    let first = NamedKey { host, grant, node, gpu: GpuIndex(0) };
    let is_of_slot =
        |it: &NamedKey| it.host == first.host && it.grant == first.grant && it.node == first.node;
    let named = state.named.range(first.clone()..).map(|(key, ())| key);
    let named: Vec<GpuIndex> = named.take_while(|key| is_of_slot(key)).map(|it| it.gpu).collect();
    // Loans of an earlier version are on any of them.
    if named.len() as u64 != u64::from(drawn.0) {
        return SlotRemainder::Of(Vec::new());
    }
    let open = slot.which.iter().filter(|gpu| !named.contains(&gpu.index));
    let mut left: Vec<UnnamedGpu<'_>> = open
        .map(|gpu| UnnamedGpu { index: gpu.index, proof: peer_proofs::of(held, slot, gpu) })
        .collect();
    left.sort_by_key(|it| it.proof.map(|proof| (proof.tier.rank(), proof.passed_at)));
    SlotRemainder::Of(left)
}
