//! As a host: what is granted and idle is taken back for whoever could use it. Own jobs have it at once;
//! another home, or a larger gang of the same one, after it was idle for a moment. Where guests are in
//! the way of an own job, nodes are chosen on which none follows them.
//!
//! The planner itself judges, on the state as it would be without those grants.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use specs::id::{GpuClass, GpuIndex, GrantId, JobId, LeaseId, NodeId, SiteId};
use specs::job::JobSpec;
use specs::unit::{Instant, Millis};
use specs::wire::peer::Demand;

use crate::apply;
use crate::apply::effect::Effects;
use crate::apply::peering::reclaim::{SINCE, idle, reclaim, without_idle};
use crate::command::{Assignment, AssignmentPlace, Command, PartPlan, ReclaimGpus};
use crate::leader::clock::LeaderClock;
use crate::leader::placement;
use crate::leader::placement::capacity::Capacity;
use crate::leader::placement::capacity::plan_view::{NodeFilter, PlanView, Pool};
use crate::leader::placement::pending_jobs::Request;
use crate::leader::placement::plan::Planner;
use crate::leader::placement::plan::home_site::hold_nodes;
use crate::leader::queue::fair_share::FairShareInputs;
use crate::leader::queue::preemption::PlanResult;
use crate::rules::fits;
use crate::rules::quota::PlannedUse;
use crate::state::table::Table;
use crate::state::{Gpu, State};

/// Between two looks, and for each grant besides: a look walks all of them.
const LOOKED_EVERY: Millis = Millis(200);
const GRANTS_PER_MILLI: u64 = 20;
/// Jobs that are looked at each time, and those for which guests are not followed.
const LOOKED_AT_MAX: usize = 64;
const CHOSEN_MAX: usize = 16;
/// For so long the nodes of a choice stay the same; then others have their turn.
const CHOSEN_FOR: Millis = Millis(10_000);
/// Between two looks at the state without guests, and for each grant besides.
const CHOSEN_EVERY: Millis = Millis(1_000);
/// How long a home may leave a GPU idle that another could use. Between two jobs of its own it takes
/// a few round trips.
const IDLE_FOR: Millis = Millis(3_000);
/// A home may need longer, to verify what it got or over a slow link. Each time that something is taken from
/// it, it has twice as long the next time, up to 2^4 times; or else two jobs could take turns for ever, and
/// neither would start (the simulator's seed 7130).
const DOUBLED_MAX: u32 = 4;
/// After this long that is forgotten.
const REMEMBERED_FOR: Millis = Millis(600_000);

/// Nodes on which no guest follows another.
#[derive(Debug, Clone)]
struct ReclaimedNodes {
    nodes: Vec<PartPlan>,
    since: Instant,
    /// All that were chosen so far.
    tried: Vec<NodeId>,
}

/// The leader's memory of what might be taken back.
#[derive(Debug, Clone, Default)]
pub(crate) struct IdleGrants {
    looked_at: Option<Instant>,
    /// As if nothing were granted that is idle, and as if all guests were gone.
    without_idle: Capacity,
    without_guests: Capacity,
    chosen: BTreeMap<JobId, ReclaimedNodes>,
    chosen_at: Option<Instant>,
    lent_at: Option<Instant>,
    without_old: Capacity,
    idle_since: BTreeMap<(GrantId, NodeId, GpuIndex), Instant>,
    /// How often something was taken from a home for another, and when last.
    taken: BTreeMap<SiteId, (u32, Instant)>,
}

impl IdleGrants {
    /// How long a home may leave a GPU idle now.
    fn patience(&self, now: Instant, home: &SiteId) -> Millis {
        let known = self.taken.get(home).filter(|(_, last)| now.since(*last) < REMEMBERED_FOR);
        IDLE_FOR.times(1 << known.map_or(0, |(times, _)| (*times).min(DOUBLED_MAX)))
    }

    fn note_taken(&mut self, now: Instant, state: &State, command: &ReclaimGpus) {
        let grants = command.parts.iter().filter_map(|part| state.grants.get(&part.grant));
        let homes: BTreeSet<&SiteId> = grants.map(|grant| &grant.home).collect();
        self.taken.retain(|_, (_, last)| now.since(*last) < REMEMBERED_FOR);
        for home in homes {
            let (times, last) = self.taken.entry(home.clone()).or_insert((0, now));
            (*times, *last) = (times.saturating_add(1), now);
        }
    }

    /// Own jobs that wait for guests to leave.
    pub(crate) fn awaiting(&self) -> impl Iterator<Item = JobId> + '_ {
        self.chosen.keys().copied()
    }
}

fn is_time(now: Instant, last: Option<Instant>, every: Millis, state: &State) -> bool {
    let every = every.plus(Millis(state.grants.len() as u64 / GRANTS_PER_MILLI));
    last.is_none_or(|last| now.since(last) >= every)
}

impl IdleGrants {
    /// For jobs of this site that found no place, in the order of their turns.
    pub(crate) fn reclaim_for_own_jobs(
        &mut self,
        state: &State,
        order: &FairShareInputs,
        result: &PlanResult<'_>,
    ) -> Option<ReclaimGpus> {
        let PlanResult { waiting: jobs, assignments, .. } = *result;
        let now = order.now;
        if state.version < SINCE || state.grants.is_empty() || jobs.is_empty() {
            self.chosen.clear();
            return None;
        }
        if !is_time(now, self.looked_at, LOOKED_EVERY, state) {
            return None;
        }
        self.looked_at = Some(now);
        let view = without_idle(state);
        let mut capacity = view_without(&mut self.without_idle, &view, assignments);
        let mut wanted = ReclaimDemand::default();
        let mut stuck = Vec::new();
        let mut taken = PlannedUse::default();
        let mut planner = Planner::new(&view, order, &mut capacity);
        for id in jobs.iter().take(LOOKED_AT_MAX) {
            let (Some(job), Some(seen)) = (state.jobs.get(id), result.pending_jobs.get(*id)) else {
                continue;
            };
            let spec = &*seen.spec;
            let Ok(closed) = taken.closed_to(state, &seen.charge, spec) else { continue };
            let key = seen.key(closed);
            if !fits::may_be_here(state, spec) {
                continue;
            }
            match planner.place_at_home(Request { job, pending: seen }, &key) {
                Some((class, parts)) => {
                    wanted.add(state, spec, &class, &parts);
                    taken.take(&seen.charge.of(class));
                }
                None => {
                    stuck.push((*id, key.closed));
                    planner.hold_nodes(*id);
                }
            }
        }
        drop(capacity);
        self.choose(state, order, result, stuck, &mut wanted);
        Some(wanted.command(state))
    }

    /// Chooses nodes for jobs in whose way guests are.
    fn choose(
        &mut self,
        state: &State,
        order: &FairShareInputs,
        result: &PlanResult<'_>,
        stuck: Vec<(JobId, Vec<GpuClass>)>,
        wanted: &mut ReclaimDemand,
    ) {
        let now = order.now;
        self.chosen.retain(|id, _| stuck.iter().any(|(job, _)| job == id));
        let is_recent = |chosen: &ReclaimedNodes| now.since(chosen.since) < CHOSEN_FOR;
        let has_choice = |(id, _): &(JobId, _)| self.chosen.get(id).is_some_and(is_recent);
        let chooses = !stuck.iter().take(CHOSEN_MAX).all(has_choice)
            && is_time(now, self.chosen_at, CHOSEN_EVERY, state);
        let mut capacity = chooses.then(|| {
            self.chosen_at = Some(now);
            view_without(&mut self.without_guests, &without_guests(state), result.assignments)
        });
        for (id, closed) in stuck.into_iter().take(CHOSEN_MAX) {
            let Some(seen) = result.pending_jobs.get(id) else { continue };
            let known = self.chosen.get(&id);
            if let Some(capacity) = capacity.as_mut().filter(|_| !known.is_some_and(is_recent)) {
                let mut tried = known.map(|known| known.tried.clone()).unwrap_or_default();
                let excluded = [seen.left_out.as_slice(), &tried].concat();
                let filter = NodeFilter { closed: &closed, excluded: &excluded };
                let mut found = capacity.take(&seen.spec, filter, order.at);
                if found.is_none() && !tried.is_empty() {
                    tried.clear();
                    let filter = NodeFilter { excluded: &seen.left_out, ..filter };
                    found = capacity.take(&seen.spec, filter, order.at);
                }
                hold_nodes(state, order, capacity, id);
                let Some((_, nodes)) = found else {
                    self.chosen.remove(&id);
                    continue;
                };
                tried.extend(nodes.iter().map(|part| part.node.clone()));
                self.chosen.insert(id, ReclaimedNodes { nodes, since: now, tried });
            }
            if let Some(chosen) = self.chosen.get(&id) {
                let class = apply::quota::class_of(state, &chosen.nodes);
                class.inspect(|class| wanted.add(state, &seen.spec, class, &chosen.nodes));
            }
        }
    }

    /// For homes whose demand nothing free covers.
    pub(crate) fn reclaim_for_homes(
        &mut self,
        clock: LeaderClock,
        state: &State,
        unmet: &[(SiteId, Vec<Demand>)],
        wanted_here: &BTreeSet<GpuClass>,
    ) -> Option<Command> {
        let now = clock.now;
        if unmet.is_empty()
            || state.version < SINCE
            || !is_time(now, self.lent_at, LOOKED_EVERY, state)
        {
            return None;
        }
        self.lent_at = Some(now);
        let mut since = BTreeMap::new();
        for part in idle(state, |_, _, _| true).parts {
            for gpu in part.gpus {
                let key = (part.grant, part.node.clone(), gpu);
                let first = self.idle_since.get(&key).copied().unwrap_or(now);
                since.insert(key, first);
            }
        }
        self.idle_since = since;
        if !self.idle_since.values().any(|since| now.since(*since) >= IDLE_FOR) {
            return None;
        }
        let old: BTreeSet<(GrantId, NodeId, GpuIndex)> = self
            .idle_since
            .iter()
            .filter(|((grant, ..), since)| {
                let home = state.grants.get(grant).map(|grant| &grant.home);
                home.is_some_and(|home| now.since(**since) >= self.patience(now, home))
            })
            .map(|(key, _)| key.clone())
            .collect();
        let is_old = |grant: GrantId, node: &NodeId, gpu: GpuIndex| {
            old.contains(&(grant, node.clone(), gpu))
        };
        let mut wanted = ReclaimDemand::default();
        for (home, demand) in unmet {
            // GPUs that a home leaves idle although a job of that size waits there, it keeps for
            // another.
            let (small, large): (Vec<Demand>, Vec<Demand>) = demand
                .iter()
                .cloned()
                .partition(|it| placement::lend::fits_idle(state, home, it, clock.at));
            for (demand, takes_own) in [(large, true), (small, false)] {
                let old = idle(state, |grant, node, gpu| {
                    (takes_own || grant.home != *home) && is_old(grant.id, node, gpu.info.index)
                });
                if demand.is_empty() || old.parts.is_empty() {
                    continue;
                }
                let mut view = state.clone();
                reclaim(&mut view, &mut Effects::default(), &old);
                self.without_old.follow(&view);
                let capacity = &mut self.without_old.plan_view(&view);
                let covered =
                    placement::lend::cover(&view, home, &demand, wanted_here, capacity, clock.at);
                for slot in covered.grant.into_iter().flat_map(|grant| grant.slots) {
                    wanted.gpus.entry(slot.node).or_default().extend(slot.gpus);
                }
            }
        }
        let command = wanted.command(state);
        if command.parts.is_empty() {
            return None;
        }
        self.note_taken(now, state, &command);
        Some(Command::ReclaimGpus(command))
    }
}

/// Takes over the state, without the nodes on which the last plan starts something.
fn view_without<'a>(
    capacity: &'a mut Capacity,
    state: &State,
    assignments: &[Assignment],
) -> PlanView<'a> {
    capacity.follow(state);
    let mut view = capacity.plan_view(state);
    let given = assignments.iter().filter_map(|it| match &it.place {
        AssignmentPlace::Here(plan) => Some(plan.parts.iter().map(|part| part.node.clone())),
        AssignmentPlace::There(_) => None,
    });
    view.move_to(state, Pool::Withheld, &given.flatten().collect::<Vec<NodeId>>());
    view
}

/// The GPUs that are needed back.
#[derive(Debug, Default)]
struct ReclaimDemand {
    gpus: BTreeMap<NodeId, BTreeSet<GpuIndex>>,
}

impl ReclaimDemand {
    /// As much on each node as is not free without that.
    fn add(&mut self, state: &State, spec: &JobSpec, class: &GpuClass, parts: &[PartPlan]) {
        let needs = &spec.needs;
        // CPU and memory come back with their GPUs; a job that is alone on a node has all of it.
        let is_all = needs.ask_beside_gpus() || needs.exclusive;
        for part in parts {
            let Some(node) = state.nodes.get(&part.node) else { continue };
            let of_class = |gpu: &&Gpu| gpu.info.class == *class;
            let free = node.free().filter(of_class).count();
            let is_idle = |gpu: &&Gpu| gpu.grant.is_some() && !gpu.is_leased() && gpu.is_fit();
            let granted = node.gpus.iter().filter(is_idle);
            let known = self.gpus.entry(part.node.clone()).or_default();
            if is_all {
                known.extend(granted.map(|gpu| gpu.info.index));
            } else if needs.proof.is_some() {
                known.extend(part.gpus.iter().copied());
            } else {
                let others = granted.filter(of_class).map(|gpu| gpu.info.index);
                let others: Vec<GpuIndex> = others.filter(|gpu| !known.contains(gpu)).collect();
                let more = part.gpus.len().saturating_sub(free);
                known.extend(others.into_iter().take(more));
            }
        }
    }

    fn command(&self, state: &State) -> ReclaimGpus {
        idle(state, |_, node, gpu| {
            self.gpus.get(node).is_some_and(|gpus| gpus.contains(&gpu.info.index))
        })
    }
}

/// The state as if all guests were gone, and nothing granted.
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
            (gpu.grant, gpu.carries) = (None, false);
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
