//! Tests whether a job fits a placement. Both the planner and the recheck in `apply` use this.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use specs::id::{AccountId, Country, GpuClass, GpuIndex, NodeId, SiteId};
use specs::isolation::RunAs;
use specs::job::{JobSpec, NodeRequirements, TopologyLevel};
use specs::unit::{GpuCount, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::NodeFacts;
use specs::wire::engine::ATTEMPT_ATTRIBUTE;
use specs::wire::peer::{LoanSlot, Slot, SlotGpu};

use super::cpu_jobs::{self, CpuJobCapacity};
use super::{engines, host_network, peer_proofs, proofs, residency, resources};
use crate::command::{LeasePlan, LoanPlan};
use crate::state::cpu_memory::{CpuMemory, loan_nodes};
use crate::state::index::{DrawKey, NamedKey};
use crate::state::{BorrowedGrantKey, Gpu, Job, Node, Peer, Share, State};

/// The Union's members, by ISO 3166-1: what `EU` in a residency rule stands for.
/// Source: <https://european-union.europa.eu/principles-countries-history/eu-countries_en>.
const UNION: &str =
    "AT BE BG HR CY CZ DK EE FI FR DE GR HU IE IT LV LT LU MT NL PL PT RO SK SI ES SE";

/// True if the country is a member of the Union.
pub(crate) fn is_of_union(country: Country) -> bool {
    UNION.split(' ').any(|member| member == country.as_str())
}

/// True if the job's policy, and the known residency rules of its data, allow a site in that
/// country.
pub fn may_go(state: &State, spec: &JobSpec, site: &SiteId, country: Country) -> bool {
    may_run_at(spec, site, country) && residency::forbidden(state, spec, site, country).is_none()
}

/// Like [`may_go`], for each country that the peer may be in.
pub fn may_go_to(state: &State, spec: &JobSpec, peer: &Peer) -> bool {
    peer.countries().all(|country| may_go(state, spec, &peer.site, country))
}

/// True if the job may run at this site.
pub fn may_be_here(state: &State, spec: &JobSpec) -> bool {
    state.site.as_ref().is_some_and(|site| may_go(state, spec, &site.site, site.country))
}

/// True if the job's policy allows a site in that country.
pub fn may_run_at(spec: &JobSpec, site: &SiteId, country: Country) -> bool {
    let placement = &spec.placement;
    let site_allowed = placement.sites.is_empty() || placement.sites.contains(site);
    site_allowed && residency::allows(&placement.residency, country)
}

/// True if the job accepts a GPU of that class. For estimates and explanations: placement uses
/// [`may_take`].
pub fn class_will_do(spec: &JobSpec, class: &GpuClass) -> bool {
    spec.gpu_classes.is_empty() || spec.gpu_classes.iter().any(|name| name.covers(class))
}

/// True if the log of this site accepts a GPU of that class for the job.
pub fn may_take(state: &State, spec: &JobSpec, class: &GpuClass) -> bool {
    let mut names = spec.gpu_classes.iter();
    spec.gpu_classes.is_empty() || names.any(|name| name.covers_at(state.version, class))
}

/// True if the lease can be granted on the current state, at that time. `spec` is the job's
/// [`Job::placement_spec`].
pub fn lease_fits(state: &State, spec: &JobSpec, plan: &LeasePlan, at: Timestamp) -> bool {
    if plan.parts.len() as u64 != u64::from(spec.nodes) || !may_be_here(state, spec) {
        return false;
    }
    let mut nodes = BTreeSet::new();
    let mut class: Option<&GpuClass> = None;
    for part in &plan.parts {
        let Some(node) =
            state.nodes.get(&part.node).filter(|node| node.is_ready() && !node.is_engine)
        else {
            return false;
        };
        if !needs_fit(state, spec, node) {
            return false;
        }
        if !host_network::blockers(state, node, spec).is_empty() {
            return false;
        }
        let gpus: BTreeSet<GpuIndex> = part.gpus.iter().copied().collect();
        if !nodes.insert(&part.node)
            || gpus.len() != part.gpus.len()
            || part.gpus.len() as u64 != u64::from(spec.gpus_per_node.0)
        {
            return false;
        }
        for index in gpus {
            let Some(gpu) = node.gpus.iter().find(|gpu| gpu.info.index == index) else {
                return false;
            };
            let milli = spec.needs.gpu_milli;
            let fits = match milli {
                0 => gpu.is_free(),
                _ => gpu.milli_left() >= milli && may_share(state, spec, node, gpu),
            };
            if !fits || !proofs::will_do(&spec.needs, gpu, at) {
                return false;
            }
            let same = *class.get_or_insert(&gpu.info.class) == &gpu.info.class;
            if !same || !may_take(state, spec, &gpu.info.class) {
                return false;
            }
        }
    }
    let facts = plan.parts.iter().map(|part| state.nodes.get(&part.node).map(|node| &*node.facts));
    meets_topology(spec, facts)
}

/// True if only jobs of one account may share a GPU of the node.
pub fn separates_accounts(state: &State, node: &Node) -> bool {
    let reported = node.isolation.as_ref();
    reported.is_some_and(|it| it.effective_run_as(&state.isolation().run_as) != RunAs::Agent)
}

/// The account of the job that holds a fraction of a GPU.
pub fn sharer(state: &State, share: &Share) -> Option<AccountId> {
    state.jobs.get(&state.leases.get(&share.lease)?.job).map(Job::account)
}

/// True if the job may use a GPU beside this fraction. `spec` is its [`Job::placement_spec`].
pub fn may_join(state: &State, spec: &JobSpec, node: &Node, share: &Share) -> bool {
    !separates_accounts(state, node) || sharer(state, share) == spec.account
}

/// Like [`may_join`], for all fractions of the GPU.
pub fn may_share(state: &State, spec: &JobSpec, node: &Node, gpu: &Gpu) -> bool {
    gpu.shares.iter().all(|share| may_join(state, spec, node, share))
}

/// The requests for a node's CPU and memory.
#[derive(Debug, Clone, Copy, Default)]
pub struct NodeRequests {
    /// Allocated to local jobs with GPUs, or included in granted GPUs. Guests draw on the latter.
    pub promised: CpuMemory,
    /// Allocated to jobs without GPUs. They have their own rules: [`cpu_jobs`].
    pub cpu_jobs: CpuMemory,
}

impl NodeRequests {
    /// The sum that includes the request of such a job.
    pub fn sum_for(&mut self, spec: &JobSpec) -> &mut CpuMemory {
        if spec.is_cpu_only() { &mut self.cpu_jobs } else { &mut self.promised }
    }
}

pub fn requests(state: &State, node: &NodeId) -> NodeRequests {
    let granted = state.nodes.get(node).map(|node| resources::carried(node, |_| true));
    let mut requests =
        NodeRequests { promised: granted.unwrap_or_default(), cpu_jobs: CpuMemory::default() };
    for lease in state.leases_of(node).filter(|lease| state.is_own(&lease.home)) {
        let sum = requests.sum_for(&lease.spec);
        *sum = sum.plus(CpuMemory::asked(&lease.spec.needs));
    }
    requests
}

/// See [`NodeRequests::promised`].
pub(crate) fn promised(state: &State, node: &NodeId) -> CpuMemory {
    requests(state, node).promised
}

/// True if the node meets the job's requirements other than GPUs.
fn needs_fit(state: &State, spec: &JobSpec, node: &Node) -> bool {
    let needs = &spec.needs;
    if node.alone.is_some() {
        return false;
    }
    if needs.exclusive && node.gpus.iter().any(|gpu| gpu.is_leased() || gpu.grant.is_some()) {
        return false;
    }
    if needs.exclusive && cpu_jobs::run_on(state, node) {
        return false;
    }
    let facts = &node.facts;
    if !has_attributes(needs, facts) {
        return false;
    }
    if spec.is_cpu_only() {
        return (!needs.exclusive || node.gpus.is_empty())
            && CpuJobCapacity::of(state, node).left().covers(CpuMemory::asked(needs));
    }
    if !needs.ask_beside_gpus() {
        return true;
    }
    let NodeRequests { promised, cpu_jobs } = requests(state, &node.id);
    let taken = promised.plus(cpu_jobs::counted_against(node, spec, cpu_jobs));
    CpuMemory::of_node(facts).minus(taken).covers(CpuMemory::asked(needs))
}

/// True if a node of the job's home has its attributes, and a platform on which it can start.
pub fn has_attributes(needs: &NodeRequirements, facts: &NodeFacts) -> bool {
    let mut attributes = needs.attributes.iter();
    attributes.all(|(name, value)| facts.attributes.get(name) == Some(value))
        && needs.accept_platform(&facts.attributes)
}

/// The same for a node of another site.
pub fn has_attributes_at_peer(needs: &NodeRequirements, facts: &NodeFacts) -> bool {
    has_attributes(needs, facts) && needs.accept_platform_at_peer(&facts.attributes)
}

/// True if loans at this site's version support the requirements, provided that the other site
/// describes its nodes.
pub fn loans_carry(state: &State, needs: &NodeRequirements) -> bool {
    needs.fit_a_loan()
        || (state.version >= ClusterVersion::SITES && needs.fit_a_described_loan())
        || (state.version >= ClusterVersion::DEMANDS && needs.fit_a_carrying_loan())
        || (state.version >= peer_proofs::SINCE && needs.fit_a_proven_loan())
}

/// True if the job may run elsewhere than at this site, its home.
pub fn may_leave(state: &State, spec: &JobSpec) -> bool {
    spec.placement.spill && !spec.is_cpu_only() && loans_carry(state, &spec.needs)
}

/// True if another site's nodes, in rank order, have the attributes and the topology that the job
/// requires. An attribute that the host does not report counts as missing.
pub(crate) fn nodes_fit<'a>(
    spec: &JobSpec,
    nodes: impl Iterator<Item = Option<&'a NodeFacts>> + Clone,
) -> bool {
    let needs = &spec.needs;
    let unknown = NodeFacts::default();
    nodes.clone().all(|facts| has_attributes_at_peer(needs, facts.unwrap_or(&unknown)))
        && meets_topology(spec, nodes)
}

/// The name of the node's hall, rack or domain; none if it has none at that level.
pub fn place_of(facts: &NodeFacts, level: TopologyLevel) -> Option<(&str, &str)> {
    let name = match level {
        TopologyLevel::Hall if facts.hall.is_empty() => return None,
        TopologyLevel::Hall => return Some((&facts.hall, "")),
        TopologyLevel::Rack => &facts.rack,
        TopologyLevel::Domain => &facts.domain,
    };
    (!name.is_empty()).then_some((&facts.hall, name))
}

/// True if the nodes, in rank order, meet the job's required topology.
fn meets_topology<'a>(spec: &JobSpec, nodes: impl Iterator<Item = Option<&'a NodeFacts>>) -> bool {
    let Some(together) = spec.needs.together.as_ref().filter(|together| together.required) else {
        return true;
    };
    let group = if together.group_nodes == 0 { spec.nodes } else { together.group_nodes };
    if group <= 1 {
        return true;
    }
    let size = usize::try_from(group).unwrap_or(usize::MAX);
    let places: Vec<_> =
        nodes.map(|facts| facts.and_then(|facts| place_of(facts, together.level))).collect();
    places.chunks(size).all(|group| {
        let first = group.first().copied().flatten();
        first.is_some() && group.iter().all(|place| *place == first)
    })
}

/// True if the loan can be drawn on the held grants, at that time.
pub fn loan_fits(state: &State, spec: &JobSpec, plan: &LoanPlan, at: Timestamp) -> bool {
    let Some(peer) = state.peers.get(&plan.peer) else { return false };
    let may_go = may_leave(state, spec) && may_go_to(state, spec, peer);
    if peer.suspicion.is_some() || !may_go {
        return false;
    }
    if state.peering(&plan.peer).is_paused() || !super::recall::notice_of(state, plan).suits(spec) {
        return false;
    }
    if !spec.needs.accept_any_node() {
        let facts =
            loan_nodes(&plan.slots).map(|(node, _)| held_slot(state, plan, node)?.facts.as_deref());
        let facts: Vec<Option<&NodeFacts>> = facts.collect();
        if !nodes_fit(spec, facts.into_iter()) {
            return false;
        }
    }
    let mut nodes = 0u64;
    for (_, gpus) in loan_nodes(&plan.slots) {
        nodes += 1;
        if gpus != spec.gpus_per_node {
            return false;
        }
    }
    let Some(class) = plan.slots.first().map(|slot| &slot.class) else { return false };
    nodes == u64::from(spec.nodes)
        && may_take(state, spec, class)
        && plan.slots.iter().all(|slot| slot.class == *class && slot_fits(state, plan, slot))
        && are_proven(state, spec, plan, at)
        && is_carried(state, spec, plan)
        && (!spec.needs.exclusive || is_alone(state, spec, plan))
}

/// False if the loan draws on a temporary node that exists for another attempt.
pub(crate) fn is_for_attempt(state: &State, job: &Job, plan: &LoanPlan) -> bool {
    loan_nodes(&plan.slots).all(|(node, _)| {
        let facts = held_slot(state, plan, node).and_then(|slot| slot.facts.as_deref());
        engines::is_for(facts, job.id, engines::next_epoch(job))
    })
}

pub(crate) fn has_temporary_nodes(state: &State, plan: &LoanPlan) -> bool {
    let slots = loan_nodes(&plan.slots).filter_map(|(node, _)| held_slot(state, plan, node));
    let mut facts = slots.filter_map(|slot| slot.facts.as_deref());
    facts.any(|facts| facts.attributes.contains_key(ATTEMPT_ATTRIBUTE))
}

/// True if the loan has all GPUs of its nodes.
fn is_alone(state: &State, spec: &JobSpec, plan: &LoanPlan) -> bool {
    loan_nodes(&plan.slots).all(|(node, _)| {
        held_slot(state, plan, node).is_some_and(|slot| slot.node_gpus == spec.gpus_per_node)
    })
}

/// True if the held grants include the CPU and memory that the job requests.
fn is_carried(state: &State, spec: &JobSpec, plan: &LoanPlan) -> bool {
    let asked = CpuMemory::asked(&spec.needs);
    !spec.needs.ask_beside_gpus()
        || loan_nodes(&plan.slots).all(|(node, _)| {
            let held = resources::held(state, &plan.peer, node);
            held.minus(resources::drawn(state, &plan.peer, node)).covers(asked)
        })
}

/// The host's description of a node on which the loan draws.
pub(crate) fn held_slot<'a>(state: &'a State, plan: &LoanPlan, node: &NodeId) -> Option<&'a Slot> {
    let slot = plan.slots.iter().find(|slot| slot.node == *node)?;
    let held = state.held.get(&BorrowedGrantKey { host: plan.peer.clone(), grant: slot.grant })?;
    held.slots.iter().find(|slot| slot.node == *node)
}

fn slot_fits(state: &State, plan: &LoanPlan, slot: &LoanSlot) -> bool {
    let key = BorrowedGrantKey { host: plan.peer.clone(), grant: slot.grant };
    let Some(held) = state.held.get(&key) else { return false };
    if held.recalled || held.returned {
        return false;
    }
    let there = held.slots.iter().filter(|it| it.node == slot.node && it.class == slot.class);
    if there.clone().any(|it| !it.which.is_empty()) {
        return named_gpus_fit(state, plan, slot, there.flat_map(|it| &it.which));
    }
    let granted = there.fold(GpuCount::ZERO, |sum, it| sum.plus(it.gpus));
    let drawn = state.drawn.get(&DrawKey::of(&plan.peer, slot)).copied().unwrap_or_default();
    // A plan may name the same grant and node twice; together they must fit.
    let asked = plan.slots.iter().filter(|it| it.grant == slot.grant && it.node == slot.node);
    let asked = asked.fold(GpuCount::ZERO, |sum, it| sum.plus(it.gpus));
    drawn.plus(asked) <= granted && slot.which.is_empty()
}

/// True if the loan's slot names the right number of granted GPUs, and none that another slot
/// names.
fn named_gpus_fit<'a>(
    state: &State,
    plan: &LoanPlan,
    slot: &LoanSlot,
    there: impl Iterator<Item = &'a SlotGpu> + Clone,
) -> bool {
    let others = plan
        .slots
        .iter()
        .filter(|it| (it.grant, &it.node) == (slot.grant, &slot.node) && !core::ptr::eq(*it, slot));
    let is_ours_twice = others.flat_map(|it| &it.which).any(|gpu| slot.which.contains(gpu));
    let is_drawn = NamedKey::all(&plan.peer, slot).any(|key| state.named.contains(&key));
    slot.which.len() as u64 == u64::from(slot.gpus.0)
        && slot.which.is_sorted_by(|one, other| one < other)
        && slot.which.iter().all(|gpu| there.clone().any(|it| it.index == *gpu))
        && !is_ours_twice
        && !is_drawn
}

/// True if all GPUs of the loan have verified proofs that meet the job's demand, or if no proofs
/// are required.
fn are_proven(state: &State, spec: &JobSpec, plan: &LoanPlan, at: Timestamp) -> bool {
    let need = spec.needs.proof.as_ref();
    if need.is_none() && !peer_proofs::are_required(state, &plan.peer) {
        return true;
    }
    plan.slots.iter().all(|slot| {
        let key = BorrowedGrantKey { host: plan.peer.clone(), grant: slot.grant };
        let Some(held) = state.held.get(&key) else { return false };
        let there = held.slots.iter().filter(|it| it.node == slot.node && it.class == slot.class);
        let granted = there.flat_map(|held| held.which.iter().map(move |gpu| (held, gpu)));
        !slot.which.is_empty()
            && slot.which.iter().all(|index| {
                let found = granted.clone().find(|(_, gpu)| gpu.index == *index);
                let proof = found.and_then(|(slot, gpu)| peer_proofs::of(held, slot, gpu));
                proof.is_some_and(|proof| proof.will_do(need, at))
            })
    })
}
