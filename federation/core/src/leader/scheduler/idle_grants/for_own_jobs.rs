//! Reclaims granted GPUs for this site's own jobs. If guests block a job, nodes are chosen for it,
//! and their GPUs are reclaimed as they become idle, so that no further guest starts there.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use federation_state::apply;
use federation_state::apply::peering::reclaim::{SINCE, without_idle};
use federation_state::command::{Assignment, AssignmentPlace, PartPlan, ReclaimGpus};
use federation_state::rules::held_gpus::of_parts;
use federation_state::rules::quota::PlannedUse;
use federation_state::rules::{fits, host_network};
use federation_state::state::State;
use federation_state::state::table::Table;
use specs::id::{GpuClass, GpuIndex, JobId, LeaseId, NodeId};
use specs::job::JobSpec;
use specs::unit::{Instant, Millis};

use super::{NeededGpus, SCAN_INTERVAL, is_due, reclaim_command};
use crate::leader::placement::capacity::Capacity;
use crate::leader::placement::capacity::plan_view::{NodeFilter, PlanView, Pool};
use crate::leader::placement::pending_jobs::{PendingJob, Request};
use crate::leader::placement::plan::Planner;
use crate::leader::placement::plan::home_site::hold_nodes;
use crate::leader::queue::fair_share::FairShareInputs;
use crate::leader::queue::held_networks;
use crate::leader::queue::preemption::PlanResult;

/// Most waiting jobs that one scan considers.
const JOBS_MAX: usize = 64;
/// Most jobs for which nodes are cleared of guests.
const CHOSEN_MAX: usize = 16;
/// How long a choice of nodes lasts. After that, other nodes are tried.
const CHOICE_TERM: Millis = Millis(10_000);
/// The least interval between two rounds of choices.
const CHOICE_INTERVAL: Millis = Millis(1_000);

#[derive(Debug, Clone, Default)]
pub(crate) struct OwnJobReclaimer {
    scanned_at: Option<Instant>,
    /// The capacity as if no idle GPU were granted.
    without_idle: Capacity,
    /// The capacity as if there were no guests and no grants.
    without_guests: Capacity,
    chosen: BTreeMap<JobId, ReclaimedNodes>,
    chosen_at: Option<Instant>,
}

specs::collections!(OwnJobReclaimer: chosen);

/// The nodes that are being cleared of guests for one job.
#[derive(Debug, Clone)]
struct ReclaimedNodes {
    nodes: Vec<PartPlan>,
    since: Instant,
    /// All nodes that were chosen for the job so far.
    tried: Vec<NodeId>,
}

/// A job that idle granted GPUs alone do not help.
struct StuckJob {
    id: JobId,
    /// The classes that its quota excludes.
    closed: Vec<GpuClass>,
}

impl OwnJobReclaimer {
    /// The jobs that wait for guests to leave.
    pub(crate) fn awaiting(&self) -> impl Iterator<Item = JobId> + '_ {
        self.chosen.keys().copied()
    }

    /// Reclaims GPUs for the jobs that the plan left waiting, in queue order.
    pub(crate) fn poll(
        &mut self,
        state: &State,
        inputs: &FairShareInputs,
        result: &PlanResult<'_>,
    ) -> Option<ReclaimGpus> {
        let may_hold_networks = host_network::applies(state)
            && (!result.waiting_cpu_jobs.is_empty() || inputs.claims.iter().next().is_some());
        let is_any_waiting = !result.waiting.is_empty() || may_hold_networks;
        if state.version < SINCE || state.grants.is_empty() || !is_any_waiting {
            self.chosen.clear();
            return None;
        }
        if !is_due(inputs.now, self.scanned_at, SCAN_INTERVAL, state) {
            return None;
        }
        self.scanned_at = Some(inputs.now);
        let view = without_idle(state);
        let mut capacity = view_without(&mut self.without_idle, &view, result.assignments);
        let mut needed = on_held_networks(state, inputs);
        let mut stuck = Vec::new();
        let mut quota_used = PlannedUse::default();
        let mut planner = Planner::new(&view, inputs, &mut capacity);
        for &id in result.waiting.iter().take(JOBS_MAX) {
            let Some(job) = state.jobs.get(&id) else { continue };
            let Some(pending) = result.pending_jobs.get(id) else { continue };
            let spec = &*pending.spec;
            let Ok(closed) = quota_used.closed_to(state, &pending.charge, spec) else { continue };
            if !fits::may_be_here(state, spec) {
                continue;
            }
            let key = pending.key(closed);
            match planner.place_at_home(Request { job, pending }, &key) {
                Some((class, parts)) => {
                    add_needed(&mut needed, state, spec, &class, &parts);
                    quota_used
                        .take(&pending.charge.of(class).holding(of_parts(state, spec, &parts)));
                }
                None => {
                    stuck.push(StuckJob { id, closed: key.closed });
                    planner.hold_nodes(id);
                }
            }
        }
        drop(capacity);

        self.choose_nodes(state, inputs, result, &stuck);
        for job in stuck.iter().take(CHOSEN_MAX) {
            if let Some(pending) = result.pending_jobs.get(job.id)
                && let Some(chosen) = self.chosen.get(&job.id)
                && let Some(class) = apply::quota::class_of(state, &chosen.nodes)
            {
                add_needed(&mut needed, state, &pending.spec, &class, &chosen.nodes);
            }
        }
        reclaim_command(state, &needed)
    }

    /// Chooses nodes for the stuck jobs that have no current choice.
    fn choose_nodes(
        &mut self,
        state: &State,
        inputs: &FairShareInputs,
        result: &PlanResult<'_>,
        stuck: &[StuckJob],
    ) {
        let now = inputs.now;
        self.chosen.retain(|id, _| stuck.iter().any(|job| job.id == *id));
        let stuck = stuck.iter().take(CHOSEN_MAX);
        if stuck.clone().all(|job| is_current(self.chosen.get(&job.id), now))
            || !is_due(now, self.chosen_at, CHOICE_INTERVAL, state)
        {
            return;
        }
        self.chosen_at = Some(now);
        let mut capacity =
            view_without(&mut self.without_guests, &without_guests(state), result.assignments);
        for job in stuck {
            let Some(pending) = result.pending_jobs.get(job.id) else { continue };
            if is_current(self.chosen.get(&job.id), now) {
                continue;
            }
            let tried = self.chosen.remove(&job.id).map(|old| old.tried).unwrap_or_default();
            let choice = choose(inputs, &mut capacity, pending, &job.closed, tried);
            hold_nodes(state, &inputs.claims, &mut capacity, job.id);
            self.chosen.extend(choice.map(|choice| (job.id, choice)));
        }
    }
}

/// All GPUs of the nodes whose networks are held. A guest on any of them could take the network.
fn on_held_networks(state: &State, inputs: &FairShareInputs) -> NeededGpus {
    let ids = held_networks::all(state, &inputs.claims).into_iter().flat_map(|hold| hold.nodes);
    let nodes = ids.filter_map(|id| state.nodes.get(&id));
    nodes
        .map(|node| (node.id.clone(), node.gpus.iter().map(|it| it.info.index).collect()))
        .collect()
}

fn is_current(choice: Option<&ReclaimedNodes>, now: Instant) -> bool {
    choice.is_some_and(|choice| now.since(choice.since) < CHOICE_TERM)
}

/// Allocates nodes that were not tried yet. If those do not suffice, starts over with all nodes.
fn choose(
    inputs: &FairShareInputs,
    capacity: &mut PlanView<'_>,
    pending: &PendingJob,
    closed: &[GpuClass],
    mut tried: Vec<NodeId>,
) -> Option<ReclaimedNodes> {
    let excluded = [pending.excluded.as_slice(), &tried].concat();
    let filter = NodeFilter { closed, excluded: &excluded };
    let mut found = capacity.take(&pending.spec, filter, inputs.at);
    if found.is_none() && !tried.is_empty() {
        tried.clear();
        let filter = NodeFilter { closed, excluded: &pending.excluded };
        found = capacity.take(&pending.spec, filter, inputs.at);
    }
    let (_, nodes) = found?;
    tried.extend(nodes.iter().map(|part| part.node.clone()));
    Some(ReclaimedNodes { nodes, since: inputs.now, tried })
}

/// Adds the granted GPUs that a placement needs besides the free GPUs of its nodes.
fn add_needed(
    needed: &mut NeededGpus,
    state: &State,
    spec: &JobSpec,
    class: &GpuClass,
    parts: &[PartPlan],
) {
    let needs = &spec.needs;
    // CPU and memory are reclaimed with their GPUs, and an exclusive job needs the whole node.
    let needs_all = needs.ask_beside_gpus() || needs.exclusive;
    for part in parts {
        let Some(node) = state.nodes.get(&part.node) else { continue };
        let idle =
            node.gpus.iter().filter(|it| it.grant.is_some() && !it.is_leased() && it.is_fit());
        let on_node = needed.entry(part.node.clone()).or_default();
        // Further guests would keep the network in use.
        if needs_all || !host_network::blockers(state, node, spec).is_empty() {
            on_node.extend(idle.map(|gpu| gpu.info.index));
        } else if needs.proof.is_some() {
            on_node.extend(part.gpus.iter().copied());
        } else {
            let free = node.free().filter(|gpu| gpu.info.class == *class).count();
            let more: Vec<GpuIndex> = idle
                .filter(|gpu| gpu.info.class == *class && !on_node.contains(&gpu.info.index))
                .map(|gpu| gpu.info.index)
                .take(part.gpus.len().saturating_sub(free))
                .collect();
            on_node.extend(more);
        }
    }
}

/// Updates the capacity to the state, and withholds the nodes on which the plan starts jobs.
fn view_without<'a>(
    capacity: &'a mut Capacity,
    state: &State,
    assignments: &[Assignment],
) -> PlanView<'a> {
    capacity.follow(state);
    let mut view = capacity.plan_view(state);
    let assigned = assignments.iter().filter_map(|assignment| match &assignment.place {
        AssignmentPlace::Here(plan) => Some(plan.parts.iter().map(|part| part.node.clone())),
        AssignmentPlace::There(_) => None,
    });
    view.move_to(state, Pool::Withheld, &assigned.flatten().collect::<Vec<NodeId>>());
    view
}

/// The state as if there were no guests and no grants.
fn without_guests(state: &State) -> State {
    let mut view = state.clone();
    let slots = state.grants.values().flat_map(|grant| &grant.slots);
    let nodes: BTreeSet<&NodeId> = slots.map(|slot| &slot.node).collect();
    for id in nodes {
        let guests = state.leases_of(id).filter(|lease| !state.is_own(&lease.home));
        let guests: Vec<LeaseId> = guests.map(|lease| lease.id).collect();
        let Some(node) = view.agreed.nodes.get_mut(id) else { continue };
        for gpu in &mut node.gpus {
            gpu.lease = gpu.lease.filter(|lease| !guests.contains(lease));
            gpu.grant = None;
            gpu.carries = false;
        }
        if node.alone.is_some_and(|lease| guests.contains(&lease)) {
            node.alone = None;
        }
        for lease in guests {
            view.node_leases.remove(&(id.clone(), lease));
        }
    }
    view.agreed.grants = Table::default();
    view
}
