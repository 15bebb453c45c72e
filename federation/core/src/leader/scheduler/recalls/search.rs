//! One search for guests to recall. Each job's choice accounts for all earlier ones.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use federation_state::apply::effect::Effects;
use federation_state::apply::lease::{commit_plan, start_here, vacate, vacate_node};
use federation_state::apply::peering::{recall, reclaim};
use federation_state::apply::preemption::{PreemptionCase, StopsUnderWay, still_there};
use federation_state::command::{
    Command, CommitPlan, GrantPart, LeasePlan, PartPlan, RecallGuests, ReclaimGpus,
};
use federation_state::rules::quota::PlannedUse;
use federation_state::rules::recall::{
    class_of, ends_by, is_shrinking, kept_without, lost_work, remaining_nodes, spare_nodes,
};
use federation_state::state::{Lease, Recall, RecallReason, State};
use specs::id::{GpuClass, JobId, LeaseId, NodeId};
use specs::unit::{Millis, Timestamp};

use super::victims::{self, GuestSet, RecallCandidate};
use crate::leader::placement::capacity::Capacity;
use crate::leader::placement::capacity::plan_view::{AskKey, NodeFilter};
use crate::leader::placement::pending_jobs::Request;
use crate::leader::placement::plan::Planner;
use crate::leader::queue::claims::{Claim, ClaimReason};
use crate::leader::queue::fair_share::FairShareInputs;
use crate::leader::queue::preemption::{PlanResult, supports_preemption};

/// Most jobs of one search for which victims are chosen.
const CHOICES_MAX: usize = 64;

/// The capacity of the two kinds of views.
#[derive(Debug, Clone, Default)]
pub(super) struct SearchIndexes {
    trial: ViewCapacity,
    without_guests: ViewCapacity,
}

/// Each index follows the views in time linear in their differences.
#[derive(Debug, Clone)]
struct ViewCapacity {
    for_gpu_jobs: Capacity,
    for_cpu_jobs: Capacity,
}

impl Default for ViewCapacity {
    fn default() -> Self {
        Self { for_gpu_jobs: Capacity::default(), for_cpu_jobs: Capacity::for_cpu_jobs() }
    }
}

#[derive(Default)]
pub(super) struct SearchResult {
    pub commands: Vec<Command>,
    pub claims: Vec<Claim>,
}

pub(super) struct RecallSearch<'a> {
    state: &'a State,
    inputs: &'a FairShareInputs,
    indexes: &'a mut SearchIndexes,
    /// The state once the recalled guests have left and the earlier jobs have started.
    view: State,
    /// The same without all of `guests`; none until a job needs it.
    without_guests: Option<State>,
    guests: Vec<RecallCandidate<'a>>,
    /// The nodes that guests are leaving.
    vacated: BTreeSet<NodeId>,
    /// The guests that this search has stopped.
    stopped: BTreeSet<LeaseId>,
    /// Earlier jobs that still wait, and for which nodes are held.
    holders: Vec<JobId>,
    /// Requests that no recall helps.
    hopeless: BTreeSet<AskKey>,
    choices: usize,
    result: SearchResult,
}

struct Place {
    class: GpuClass,
    parts: Vec<PartPlan>,
}

/// A place for a job, and the leases that have to end for it.
struct Clearance<'a> {
    place: Place,
    leases: Vec<&'a Lease>,
}

/// One node of an elastic guest.
struct GuestNode<'a> {
    lease: &'a Lease,
    node: NodeId,
}

impl<'a> RecallSearch<'a> {
    pub(super) fn new(
        state: &'a State,
        inputs: &'a FairShareInputs,
        plan: &PlanResult<'_>,
        indexes: &'a mut SearchIndexes,
        guests: Vec<&'a Lease>,
    ) -> Self {
        let at = inputs.at;
        let mut view = state.clone();
        let assignments = plan.assignments.to_vec();
        commit_plan(
            &mut view,
            &mut Effects::default(),
            &CommitPlan { base: state.revision, assignments, at },
        );
        let mut view = reclaim::without_idle(&view);
        let mut vacated = BTreeSet::new();
        let recalled = state.recalls.keys().filter_map(|id| state.leases.get(id));
        for lease in recalled.filter(|lease| lease.stop.is_some()) {
            vacated.extend(vacate_recalled(&mut view, lease));
        }
        let guests = guests.into_iter().map(|lease| RecallCandidate {
            lease,
            lost_work: if lease.stop.is_some() {
                0
            } else {
                lost_work(lease, at, plan.checkpoints.of(lease))
            },
        });
        Self {
            state,
            inputs,
            indexes,
            view,
            without_guests: None,
            guests: guests.collect(),
            vacated,
            stopped: BTreeSet::new(),
            holders: Vec::new(),
            hopeless: BTreeSet::new(),
            choices: 0,
            result: SearchResult::default(),
        }
    }

    pub(super) fn finish(self) -> SearchResult {
        self.result
    }

    /// Finds the job a place, with recalls if necessary. Returns false if there is none.
    pub(super) fn serve(&mut self, request: Request<'_>) -> bool {
        if let Some(place) = self.place(&self.view.clone(), request) {
            self.occupy(request, place);
            return true;
        }
        // Jobs of this site are already being preempted for it.
        let is_preempting = still_there(self.state, request.job).next().is_some();
        let Some(recall) = (!is_preempting).then(|| self.find_victims(request)).flatten() else {
            if self.inputs.claims.on_whole_nodes().any(|claim| claim.job == request.job.id) {
                self.holders.push(request.job.id);
            }
            return false;
        };
        let longest_grace = recall.leases.iter().map(|lease| lease.spec.grace).max();
        let sooner = self.without_recall(request, longest_grace.unwrap_or_default());
        let stops = sooner.is_none();
        let clearance = sooner.unwrap_or(recall);
        self.propose(request, &clearance, stops);
        self.occupy(request, clearance.place);
        true
    }

    /// Recalls guests for a job that also has to preempt jobs of this site. The preemption follows
    /// once the guests have left. Returns false if no search was made.
    pub(super) fn serve_with_preemptions(&mut self, request: Request<'_>) -> bool {
        let is_repair = self.state.repairs.contains(&request.job.id);
        if self.guests.is_empty() || !supports_preemption(&request.pending.spec.needs, is_repair) {
            return false;
        }
        let preemptible = self.preemptible(request);
        let view = without(&self.view, preemptible.iter().copied());
        if preemptible.is_empty() || self.place(&view, request).is_some() {
            return true;
        }
        let bare = without(&view, self.guests.iter().map(|guest| guest.lease));
        if self.place(&bare, request).is_some()
            && let Some(clearance) = self.cheapest(&view, request)
        {
            self.propose(request, &clearance, true);
        }
        true
    }

    fn preemptible(&self, request: Request<'_>) -> Vec<&'a Lease> {
        let Self { state, inputs, .. } = *self;
        let spec = &request.pending.spec;
        let mut cases: BTreeMap<&GpuClass, Option<PreemptionCase<'_>>> = BTreeMap::new();
        let lower = state
            .leases
            .values()
            .filter(|lease| state.is_own(&lease.home) && lease.spec.priority < spec.priority);
        let allowed = lower.filter(|lease| {
            let Some(class) = class_of(state, lease) else { return false };
            let case = cases.entry(class).or_insert_with(|| {
                PreemptionCase::new(
                    state,
                    request.job,
                    spec,
                    class,
                    StopsUnderWay::default(),
                    inputs.at,
                )
            });
            lease.stop.is_some() || case.as_ref().is_some_and(|case| case.may_stop(lease))
        });
        allowed.collect()
    }

    fn find_victims(&mut self, request: Request<'_>) -> Option<Clearance<'a>> {
        let ask = &request.pending.key(Vec::new());
        if self.guests.is_empty() || self.choices >= CHOICES_MAX || self.hopeless.contains(ask) {
            return None;
        }
        let leases = self.guests.iter().map(|guest| guest.lease);
        let bare = self.without_guests.get_or_insert_with(|| without(&self.view, leases));
        let capacity = &mut self.indexes.without_guests;
        if place(capacity, bare, self.inputs, &self.holders, request).is_none() {
            // Quota and excluded nodes are not part of a request.
            if self.state.quotas.is_empty() && request.job.avoided().is_empty() {
                self.hopeless.insert(ask.clone());
            }
            return None;
        }
        self.choices += 1;
        self.cheapest(&self.view.clone(), request)
    }

    /// Shrinks elastic guests if that suffices, and otherwise stops guests.
    fn cheapest(&mut self, view: &State, request: Request<'_>) -> Option<Clearance<'a>> {
        let mut elastic = self.guests.clone();
        elastic.retain(|guest| guest.lease.spec.elastic.is_some());
        elastic.sort_by_key(|guest| guest.lost_work);
        let mut spare = Vec::new();
        for RecallCandidate { lease, .. } in elastic {
            spare
                .extend(spare_nodes(view, lease).into_iter().map(|node| GuestNode { lease, node }));
        }
        if let Some(clearance) = self.fewest_nodes(view, request, &spare) {
            return Some(clearance);
        }
        let clearance = self.cheapest_sets(view, request)?;
        Some(self.narrow(view, request, clearance))
    }

    /// The place that needs the shortest prefix of these nodes.
    fn fewest_nodes(
        &mut self,
        view: &State,
        request: Request<'_>,
        nodes: &[GuestNode<'a>],
    ) -> Option<Clearance<'a>> {
        let counts: Vec<usize> = (1..=nodes.len()).collect();
        let too_few = counts.partition_point(|count| {
            self.place(&without_nodes(view, &nodes[..*count]), request).is_none()
        });
        let enough = nodes.get(..=too_few)?;
        let place = self.place(&without_nodes(view, enough), request)?;
        let used: BTreeSet<&NodeId> = place.parts.iter().map(|part| &part.node).collect();
        let needed = enough.iter().filter(|it| used.contains(&it.node));
        let leases: BTreeMap<LeaseId, &Lease> = needed.map(|it| (it.lease.id, it.lease)).collect();
        Some(Clearance { place, leases: leases.into_values().collect() })
    }

    /// Moves the job off the nodes of elastic guests, as far as other nodes become free.
    fn narrow(
        &mut self,
        view: &State,
        request: Request<'_>,
        clearance: Clearance<'a>,
    ) -> Clearance<'a> {
        let mut rigid = Vec::new();
        let mut nodes = Vec::new();
        for &lease in &clearance.leases {
            let ranks = kept_without(view, lease, &[]);
            rigid.extend(ranks.is_empty().then_some(lease));
            let ranked = ranks.into_iter().enumerate().rev();
            let min = lease.spec.min_nodes() as usize;
            nodes.extend(ranked.map(|(rank, node)| (rank < min, GuestNode { lease, node })));
        }
        if nodes.is_empty() {
            return clearance;
        }
        nodes.sort_by_key(|(is_essential, _)| *is_essential);
        let nodes: Vec<GuestNode<'a>> = nodes.into_iter().map(|(_, node)| node).collect();
        let view = without(view, rigid.iter().copied());
        let Some(mut narrowed) = self.fewest_nodes(&view, request, &nodes) else {
            return clearance;
        };
        narrowed.leases.extend(rigid);
        narrowed.keep_relevant();
        narrowed
    }

    /// Recalls the cheapest sets until the job fits, and then spares the guests that it does not
    /// need.
    fn cheapest_sets(&mut self, view: &State, request: Request<'_>) -> Option<Clearance<'a>> {
        let sets = victims::sets(view, &request.pending.spec, &self.guests);
        let mut too_few = 0;
        let mut enough = 1;
        let mut found = loop {
            if let Some(place) = self.place_without(view, sets.get(..enough)?, request) {
                break place;
            }
            if enough == sets.len() {
                return None;
            }
            too_few = enough;
            enough = sets.len().min(enough * 2);
        };
        while enough - too_few > 1 {
            let middle = too_few.midpoint(enough);
            match self.place_without(view, &sets[..middle], request) {
                Some(place) => {
                    found = place;
                    enough = middle;
                }
                None => too_few = middle,
            }
        }
        let mut guests: Vec<_> = sets[..enough].iter().flat_map(|set| set.guests.clone()).collect();
        guests.sort_by_key(|guest| (u64::MAX - guest.lost_work, guest.lease.id));
        guests.dedup_by_key(|guest| guest.lease.id);
        let leases = guests.into_iter().map(|guest| guest.lease).collect();
        Some(self.spare(view, request, Clearance { place: found, leases }))
    }

    /// Leaves out each lease that the job can do without, in order.
    fn spare(
        &mut self,
        view: &State,
        request: Request<'_>,
        mut clearance: Clearance<'a>,
    ) -> Clearance<'a> {
        clearance.keep_relevant();
        let cleared = without(view, clearance.leases.iter().copied());
        let parts: BTreeMap<&NodeId, usize> =
            clearance.place.parts.iter().map(|part| (&part.node, part.gpus.len())).collect();
        // A trial is linear in the leases, so those whose GPUs are certainly needed get none.
        let doubtful = clearance.leases.iter().copied().filter(|lease| {
            lease.parts.iter().all(|part| {
                let free = cleared.nodes.get(&part.node).map_or(0, |node| node.free().count());
                parts.get(&part.node).is_none_or(|needed| free >= needed + part.gpus.len())
            })
        });
        for spared in doubtful.collect::<Vec<_>>() {
            let others = clearance.leases.iter().copied().filter(|lease| lease.id != spared.id);
            let leases: Vec<&Lease> = others.collect();
            if let Some(place) = self.place(&without(view, leases.iter().copied()), request) {
                clearance = Clearance { place, leases };
            }
        }
        clearance.keep_relevant();
        clearance
    }

    /// A place that becomes free by itself no later than recalled guests would have left.
    fn without_recall(&mut self, request: Request<'_>, grace: Millis) -> Option<Clearance<'a>> {
        let latest = Timestamp(self.inputs.at.0.saturating_add(grace.0));
        let ending = self.state.leases.values().filter(|lease| {
            let is_stopping = lease.stop.is_some() && lease.spec.grace <= grace;
            let is_in_time = is_stopping || ends_by(lease).is_some_and(|end| end <= latest);
            // The nodes that a shrinking guest keeps do not become free.
            is_in_time
                && !is_shrinking(&self.view, lease)
                && self.is_present(lease)
                && self.is_reachable(lease)
        });
        let leases: Vec<&Lease> = ending.collect();
        if leases.is_empty() {
            return None;
        }
        let place = self.place(&without(&self.view, leases.iter().copied()), request)?;
        let mut clearance = Clearance { place, leases };
        clearance.keep_relevant();
        Some(self.narrow(&self.view.clone(), request, clearance))
    }

    fn is_present(&self, lease: &Lease) -> bool {
        lease.parts.iter().any(|it| self.view.node_leases.contains(&(it.node.clone(), lease.id)))
    }

    fn is_reachable(&self, lease: &Lease) -> bool {
        let mut nodes = lease.parts.iter().filter_map(|part| self.state.nodes.get(&part.node));
        nodes.all(|node| node.suspicion.is_none())
    }

    /// Proposes the recall, and reclaims the idle GPUs that the job needs beside the guests' own.
    fn propose(&mut self, request: Request<'_>, clearance: &Clearance<'a>, stops: bool) {
        let state = self.state;
        let mut command = RecallGuests {
            reason: RecallReason::OwnJob,
            stopped: Vec::new(),
            ending: Vec::new(),
            job: Some(request.job.id),
            at: self.inputs.at,
            nodes: Vec::new(),
        };
        if clearance.leases.iter().any(|lease| lease.spec.elastic.is_some()) {
            command.nodes.extend(clearance.place.parts.iter().map(|part| part.node.clone()));
        }
        for &lease in &clearance.leases {
            if state.is_own(&lease.home) {
                vacate(&mut self.view, lease);
                continue;
            }
            let kept = kept_without(&self.view, lease, &command.nodes);
            self.guests.retain(|guest| guest.lease.id != lease.id);
            self.guests
                .extend((!kept.is_empty()).then_some(RecallCandidate { lease, lost_work: 0 }));
            let recall =
                Recall { reason: command.reason, job: command.job, stopped_at: None, kept };
            let is_new = recall::mark(&mut self.view, &mut Effects::default(), lease.id, recall);
            self.vacated.extend(vacate_recalled(&mut self.view, lease));
            if stops && lease.stop.is_none() && self.stopped.insert(lease.id) {
                command.stopped.push(lease.id);
            } else if is_new {
                command.ending.push(lease.id);
            }
        }
        self.without_guests.take_if(|_| !stops);
        if !command.stopped.is_empty() || !command.ending.is_empty() {
            self.result.commands.push(Command::RecallGuests(command));
        }
    }

    /// Starts the job in the views. If guests are leaving its nodes, claims their GPUs.
    fn occupy(&mut self, request: Request<'_>, place: Place) {
        let Place { class, parts } = place;
        let has_gpus = !request.pending.spec.is_cpu_only();
        let is_vacated = parts.iter().any(|part| self.vacated.contains(&part.node));
        if is_vacated {
            let nodes = parts.iter().map(|part| part.node.clone()).collect();
            self.result.claims.push(Claim::new(request.job, nodes, ClaimReason::Recall));
        }
        if is_vacated && has_gpus {
            self.reclaim_idle(request, &parts);
        }
        let plan = LeasePlan { parts };
        for view in [&mut self.view].into_iter().chain(&mut self.without_guests) {
            let job = request.job.clone();
            start_here(
                view,
                &mut Effects::default(),
                job,
                &plan,
                has_gpus.then(|| class.clone()),
                self.inputs.at,
            );
        }
    }

    /// Otherwise a new guest could start on them while the others leave.
    fn reclaim_idle(&mut self, request: Request<'_>, parts: &[PartPlan]) {
        let needs = &request.pending.spec.needs;
        let needs_all = needs.ask_beside_gpus() || needs.exclusive;
        let mut command = ReclaimGpus { parts: Vec::new() };
        for part in parts {
            let gpus = self.state.nodes.get(&part.node).into_iter().flat_map(|node| &node.gpus);
            for gpu in gpus.filter(|gpu| needs_all || part.gpus.contains(&gpu.info.index)) {
                let Some(grant) = gpu.grant.filter(|_| !gpu.is_leased()) else { continue };
                let gpus = [gpu.info.index].into();
                command.parts.push(GrantPart { grant, node: part.node.clone(), gpus });
            }
        }
        if !command.parts.is_empty() {
            self.result.commands.push(Command::ReclaimGpus(command));
        }
    }

    fn place_without(
        &mut self,
        view: &State,
        sets: &[GuestSet<'_>],
        request: Request<'_>,
    ) -> Option<Place> {
        let leases = sets.iter().flat_map(|set| &set.guests).map(|guest| guest.lease);
        self.place(&without(view, leases), request)
    }

    fn place(&mut self, view: &State, request: Request<'_>) -> Option<Place> {
        place(&mut self.indexes.trial, view, self.inputs, &self.holders, request)
    }
}

impl Clearance<'_> {
    /// Leaves out the leases that have no part on the job's nodes.
    fn keep_relevant(&mut self) {
        let nodes: BTreeSet<&NodeId> = self.place.parts.iter().map(|part| &part.node).collect();
        self.leases.retain(|lease| lease.parts.iter().any(|part| nodes.contains(&part.node)));
    }
}

/// Frees the nodes that the guest's recall takes, and returns them.
fn vacate_recalled(view: &mut State, lease: &Lease) -> Vec<NodeId> {
    let kept: BTreeSet<&NodeId> = remaining_nodes(view, lease).into_iter().collect();
    let nodes = lease.parts.iter().map(|part| &part.node);
    let taken: Vec<NodeId> = nodes.filter(|node| !kept.contains(node)).cloned().collect();
    for node in &taken {
        vacate_node(view, lease.id, node);
    }
    taken
}

fn without_nodes(view: &State, nodes: &[GuestNode<'_>]) -> State {
    let mut view = view.clone();
    for GuestNode { lease, node } in nodes {
        vacate_node(&mut view, lease.id, node);
    }
    view
}

fn without<'a>(view: &State, leases: impl Iterator<Item = &'a Lease>) -> State {
    let mut view = view.clone();
    let distinct: BTreeMap<LeaseId, &Lease> = leases.map(|lease| (lease.id, lease)).collect();
    for lease in distinct.values() {
        vacate(&mut view, lease);
    }
    view
}

/// Where the planner would start the job. A proof that is too old counts as renewed, because a GPU
/// can be tested only after its guest has left.
fn place(
    indexes: &mut ViewCapacity,
    view: &State,
    inputs: &FairShareInputs,
    holders: &[JobId],
    request: Request<'_>,
) -> Option<Place> {
    let pending = request.pending;
    let closed = PlannedUse::default().closed_to(view, &pending.charge, &pending.spec).ok()?;
    let key = pending.key(closed);
    if pending.spec.is_cpu_only() {
        indexes.for_cpu_jobs.follow(view);
        let mut capacity = indexes.for_cpu_jobs.plan_view(view);
        let mut planner = Planner::for_cpu_jobs(view, inputs, &mut capacity);
        return planner.place_at_home(request, &key).map(|(class, parts)| Place { class, parts });
    }
    indexes.for_gpu_jobs.follow(view);
    let mut capacity = indexes.for_gpu_jobs.plan_view(view);
    let mut planner = Planner::new(view, inputs, &mut capacity);
    for holder in holders {
        planner.hold_nodes(*holder);
    }
    if let Some((class, parts)) = planner.place_at_home(request, &key) {
        return Some(Place { class, parts });
    }
    pending.spec.needs.proof?;
    let filter = NodeFilter { closed: &key.closed, excluded: &pending.excluded };
    let parts = capacity.take_unproven(&pending.spec, filter, inputs.at)?;
    let mut gpus =
        parts.iter().filter_map(|part| view.nodes.get(&part.node)).flat_map(|it| &it.gpus);
    let class = federation_state::apply::quota::class_of(view, &parts)?;
    gpus.any(|gpu| gpu.proven.is_some()).then(|| Place { class, parts: parts.clone() })
}
