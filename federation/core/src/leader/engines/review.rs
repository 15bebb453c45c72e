//! Decides the next step of each existing request: place its attempt, close it, or delete it.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use federation_state::command::{
    Assignment, AssignmentPlace, CloseRequest, Command, CommitPlan, CreateGrant, EndAllocation,
    LeasePlan, PartPlan,
};
use federation_state::rules::held_gpus::of_request;
use federation_state::rules::quota::PlannedUse;
use federation_state::rules::{engines, fits, lend};
use federation_state::state::charge::Charge;
use federation_state::state::{Gpu, GrantSlot, Job, Node, NodeRequest, RequestedAttempt, State};
use specs::id::NodeRequestId;
use specs::unit::{Instant, Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::engine::{AllocationPhase, DETAIL_BYTES_MAX, ExcludedMachine, MACHINE_ATTRIBUTE};

use super::failures::{FailureKind, RequestFailure, RequestGroup};
use super::obstacles::Obstacles;
use super::{Engines, TrackedRequest, startup};
use crate::leader::clock::LeaderClock;
use crate::leader::nodes::Nodes;
use crate::leader::peers::Peers;

/// How long a request may hold resources of the cluster before its attempt is placed.
const START_SPAN: Millis = Millis(30 * 60_000);
/// The same with the full burn-in, which tests one GPU after the other.
const PROVEN_START_SPAN: Millis = Millis(60 * 60_000);
/// An enrolled node has a node lease for its first report, and at least this long.
const FIRST_REPORT_SPAN_MIN: Millis = Millis(60_000);
/// A request keeps its room for this long after an obstacle has appeared, which may pass at once.
const YIELD_AFTER: Millis = Millis(2_000);
/// How long a home may omit an attempt from its demand, as it does after a change of leader.
const UNWANTED_SPAN: Millis = Millis(10_000);

/// What the existing requests mean for new ones.
#[derive(Default)]
pub(crate) struct ReviewedRequests {
    /// The quota that the open requests of this site's jobs will use.
    pub(super) quota: PlannedUse,
    /// The same without the requests that have an obstacle.
    pub(super) unblocked_quota: PlannedUse,
    pub(super) obstacles: Obstacles,
    /// The requests that yield their room to other jobs, and their obstacles.
    pub(super) blocked: BTreeMap<NodeRequestId, String>,
    /// The requests that this review closes.
    pub(super) closing: BTreeSet<NodeRequestId>,
}

/// The inputs of one review.
struct Review<'a> {
    clock: LeaderClock,
    state: &'a State,
    nodes: &'a Nodes,
    peers: &'a Peers,
    result: ReviewedRequests,
}

/// The next step of an open request.
enum RequestStep {
    Wait,
    /// Places the attempt, or grants the nodes to its home.
    Use(Box<Command>),
    Withdraw,
    Fail(RequestFailure),
}

impl Engines {
    /// Proposes the next step of each request.
    pub(crate) fn review(
        &mut self,
        clock: LeaderClock,
        state: &State,
        nodes: &Nodes,
        peers: &Peers,
        commands: &mut Vec<Command>,
    ) -> ReviewedRequests {
        self.requests.retain(|id, _| state.node_requests.contains(id));
        self.advice.retain(|engine, _| state.engines.contains(engine));
        self.failures.sweep(clock.now, state, demanded_attempts(state, peers));
        self.blocked_groups.clear();
        let mut obstacles = Obstacles::new(clock.now, &self.failures);
        let mut unblocked = Vec::new();
        let mut blocked = Vec::new();
        for request in state.node_requests.values() {
            let tracked = self.requests.entry(request.id).or_default();
            if request.is_closed {
                commands.extend(end_allocation(state, request, tracked));
                continue;
            }
            let allocation = tracked.allocation.as_ref();
            if let Some(record) = allocation.and_then(|it| startup::poll(request, it, clock.at)) {
                let has_failed = record.failure.is_some();
                commands.push(Command::RecordStartup(record));
                if has_failed {
                    continue;
                }
            }
            let blocked_for = tracked.blocked_for(clock.now);
            obstacles.add(request, tracked.allocation.as_ref(), blocked_for);
            match tracked.blocked() {
                Some(_) => blocked.push(request),
                None => unblocked.push(request),
            }
        }
        let result = ReviewedRequests { obstacles, ..ReviewedRequests::default() };
        let mut review = Review { clock, state, nodes, peers, result };
        // A request with an obstacle gets only the quota that the others leave.
        commands.extend(unblocked.into_iter().filter_map(|it| self.advance(&mut review, it)));
        review.result.unblocked_quota = review.result.quota.clone();
        commands.extend(blocked.into_iter().filter_map(|it| self.advance(&mut review, it)));
        review.result
    }

    fn advance(&mut self, review: &mut Review<'_>, request: &NodeRequest) -> Option<Command> {
        let Review { clock, state, .. } = *review;
        let tracked = self.requests.get_mut(&request.id)?;
        let step = review.next_step(request, tracked);
        let obstacle = tracked.blocked().map(|allocation| allocation.detail.clone());
        let failure = match step {
            RequestStep::Wait => {
                let why = obstacle?;
                self.blocked_groups.insert(RequestGroup::of(&request.spec), why.clone());
                if tracked.blocked_for(clock.now) >= YIELD_AFTER {
                    review.result.blocked.insert(request.id, why);
                }
                return None;
            }
            RequestStep::Use(command) => {
                self.failures.record_success(&request.spec);
                return Some(*command);
            }
            RequestStep::Withdraw => obstacle.map(|it| RequestFailure::new(FailureKind::Wait, it)),
            RequestStep::Fail(failure) => Some(failure),
        };
        if let Some(failure) = failure {
            self.failures.record(clock.now, state, request, failure);
        }
        review.result.closing.insert(request.id);
        let faulty = state.nodes_of(request).filter_map(|node| exclusion(node, clock.at));
        Some(close(request.id, faulty.collect()))
    }
}

impl Review<'_> {
    fn next_step(&mut self, request: &NodeRequest, tracked: &mut TrackedRequest) -> RequestStep {
        let state = self.state;
        let job = engines::waiting_job(state, &request.spec.attempt);
        let is_wanted = match job {
            Some(job) => self.take_quota(request, job),
            None if state.is_own(&request.spec.attempt.home) => false,
            None => self.is_wanted_by_home(request, tracked),
        };
        if !is_wanted || self.is_engine_out_of_service(request) {
            return RequestStep::Withdraw;
        }
        let ready = state.nodes_of(request).filter(|node| is_ready(node));
        let is_complete = ready.count() >= request.spec.shape.nodes as usize;
        if let Some(step) = self.meet_obstacle(request, tracked).filter(|_| !is_complete) {
            return step;
        }
        if let Some(why) = self.failure(request, tracked) {
            return RequestStep::Fail(self.classify(request, tracked, why));
        }
        if !is_complete {
            return RequestStep::Wait;
        }
        match job {
            Some(job) => self.place(request, job),
            None if tracked.unwanted_since.is_some() => RequestStep::Wait,
            None => self.grant(request),
        }
    }

    /// None if no obstacle closes the request.
    fn meet_obstacle(
        &self,
        request: &NodeRequest,
        tracked: &mut TrackedRequest,
    ) -> Option<RequestStep> {
        let obstacles = &self.result.obstacles;
        let span = tracked.blocked_for(self.clock.now);
        if let Some(failure) = tracked.blocked().and_then(|it| obstacles.failure(request, it, span))
        {
            return Some(RequestStep::Fail(failure));
        }
        let is_pending =
            tracked.allocation.as_ref().is_none_or(|it| it.phase == AllocationPhase::Pending);
        let is_stuck = tracked.blocked().is_some() || (is_pending && request.enrolled.is_empty());
        (is_stuck && obstacles.must_leave_cluster(&request.spec)).then_some(RequestStep::Withdraw)
    }

    /// The failure of a request without an obstacle.
    fn classify(
        &self,
        request: &NodeRequest,
        tracked: &TrackedRequest,
        why: String,
    ) -> RequestFailure {
        let state = self.state;
        if state.nodes_of(request).any(|node| gpu_fault(node).is_some()) {
            return RequestFailure::new(FailureKind::Gpu, why);
        }
        let mut machines =
            tracked.allocation.as_ref().map(|it| it.machines.clone()).unwrap_or_default();
        if machines.is_empty() && tracked.running_since.is_none() {
            return RequestFailure::new(FailureKind::Unknown, why);
        }
        let sound = state
            .nodes_of(request)
            .filter(|it| is_ready(it) && node_failure(request, it).is_none());
        let sound: BTreeSet<&str> = sound.map(machine).collect();
        machines.retain(|name| !sound.contains(name.as_str()));
        RequestFailure { machines, ..RequestFailure::new(FailureKind::Start, why) }
    }

    /// False if the job has changed, or if its quota has no room for the request.
    fn take_quota(&mut self, request: &NodeRequest, job: &Job) -> bool {
        let spec = job.spec().at_full_size();
        let shape = request.spec.shape;
        let is_resized = spec.nodes != shape.nodes || spec.gpus_per_node != shape.gpus_per_node;
        if is_resized || spec.time_limit != shape.time_limit || self.state.is_blocked(job) {
            return false;
        }
        let charge = Charge::new(job, &spec, request.spec.class.clone())
            .holding(of_request(self.state, &request.spec));
        if self.result.quota.check(self.state, &charge).is_err() {
            return false;
        }
        self.result.quota.take(&charge);
        true
    }

    /// While the home has the nodes in a grant, its loan may be on the way.
    fn is_wanted_by_home(&self, request: &NodeRequest, tracked: &mut TrackedRequest) -> bool {
        let attempt = &request.spec.attempt;
        let Some(home) = self.state.peers.get(&attempt.home) else { return false };
        if self.state.peering(&home.site).is_paused() {
            return false;
        }
        let shape = request.spec.shape;
        let mut demanded = self
            .peers
            .demand_of(&home.site)
            .iter()
            .filter(|it| it.nodes == shape.nodes && it.gpus_per_node == shape.gpus_per_node)
            .flat_map(|it| &it.attempts);
        let is_demanded = demanded.any(|it| it.job == attempt.job && it.epoch == attempt.epoch);
        if is_demanded && home.suspicion.is_none() {
            tracked.unwanted_since = None;
            return true;
        }
        let now = self.clock.now;
        let unwanted_for = now.since(*tracked.unwanted_since.get_or_insert(now));
        unwanted_for < UNWANTED_SPAN || self.is_granted(request)
    }

    fn is_granted(&self, request: &NodeRequest) -> bool {
        self.state.nodes_of(request).flat_map(|node| &node.gpus).any(|gpu| gpu.grant.is_some())
    }

    /// Nodes that have enrolled do not need their engine.
    fn is_engine_out_of_service(&self, request: &NodeRequest) -> bool {
        let Some(engine) = self.state.nodes.get(&request.spec.engine) else { return true };
        let is_lost = self.silence(engine) >= self.state.terms().node_lease;
        engine.draining || (is_lost && request.enrolled.is_empty())
    }

    /// Zero unless the node is suspected. A node that has never reported is never suspected.
    fn silence(&self, node: &Node) -> Millis {
        if node.suspicion.is_none() {
            return Millis::ZERO;
        }
        self.clock.now.since(self.nodes.silent_since(&node.id, self.clock.reign))
    }

    /// Why the request cannot lead to an attempt any more.
    fn failure(&self, request: &NodeRequest, tracked: &mut TrackedRequest) -> Option<String> {
        let state = self.state;
        if let Some(why) = state.nodes_of(request).find_map(|node| node_failure(request, node)) {
            return Some(why);
        }
        let allocation = tracked.allocation.as_ref();
        if let Some(ended) = allocation.filter(|it| it.phase == AllocationPhase::Ended) {
            return Some(ended.detail.clone());
        }
        let lease = state.terms().node_lease;
        if let Some(node) = state.nodes_of(request).find(|node| self.silence(node) >= lease) {
            return Some(format!("the node {} has stopped reporting", node.id));
        }
        // Its agent may have died with a duplicate allocation, and no other can enrol in its name.
        for node in state.nodes_of(request).filter(|node| node.source.is_none()) {
            let enrolled_at = *tracked.enrolled_at.entry(node.id.clone()).or_insert(self.clock.now);
            if self.clock.now.since(enrolled_at) >= lease.max(FIRST_REPORT_SPAN_MIN) {
                return Some(format!("the node {} has enrolled, but never reported", node.id));
            }
        }
        if state.nodes_of(request).count() < request.enrolled.len() {
            return Some("one of its nodes was removed".into());
        }
        // The job's time limit bounds its init containers.
        if allocation.and_then(|it| it.startup.as_ref()).is_some_and(|it| it.is_running) {
            tracked.running_since = None;
            return None;
        }
        let is_running = allocation.is_some_and(|it| it.phase == AllocationPhase::Running);
        if !is_running && request.enrolled.is_empty() {
            // A queueing system may suspend an allocation again.
            tracked.running_since = None;
            return None;
        }
        let span = if request.spec.needs_proof { PROVEN_START_SPAN } else { START_SPAN };
        (running_for(tracked, self.clock.now) >= span)
            .then(|| format!("its nodes were not ready within {} minutes", span.0 / 60_000))
    }

    fn place(&self, request: &NodeRequest, job: &Job) -> RequestStep {
        let LeaderClock { at, .. } = self.clock;
        let mut parts: Vec<PartPlan> = self.state.nodes_of(request).map(whole_node).collect();
        // The names end in the ranks that the cluster has given.
        parts.sort_by_key(|part| (part.node.as_str().len(), part.node.clone()));
        let plan = LeasePlan { parts };
        if !fits::lease_fits(self.state, &job.placement_spec().at_full_size(), &plan, at) {
            let why = "its nodes do not meet the job's requirements".into();
            return RequestStep::Fail(RequestFailure::new(FailureKind::Stall, why));
        }
        let place = AssignmentPlace::Here(plan);
        let assignments = [Assignment { job: job.id, after: job.epoch, place }].into();
        RequestStep::Use(Box::new(Command::CommitPlan(CommitPlan {
            base: self.state.revision,
            assignments,
            at,
        })))
    }

    fn grant(&self, request: &NodeRequest) -> RequestStep {
        if self.is_granted(request) {
            return RequestStep::Wait;
        }
        let slots = self.state.nodes_of(request).filter_map(|node| {
            let class = node.gpus.first()?.info.class.clone();
            Some(GrantSlot { node: node.id.clone(), class, gpus: whole_node(node).gpus })
        });
        let slots: Vec<GrantSlot> = slots.collect();
        let home = request.spec.attempt.home.clone();
        if !lend::allows(self.state, &home, &slots) {
            let why = "the lend rules do not allow its GPUs".into();
            return RequestStep::Fail(RequestFailure::new(FailureKind::Wait, why));
        }
        RequestStep::Use(Box::new(Command::CreateGrant(CreateGrant { home, slots })))
    }
}

fn end_allocation(
    state: &State,
    request: &NodeRequest,
    tracked: &TrackedRequest,
) -> Option<Command> {
    let is_due = tracked.allocation.as_ref()?.phase == AllocationPhase::Ended
        && !request.has_ended
        && state.version >= ClusterVersion::SHARED_ENGINES;
    is_due.then_some(Command::EndAllocation(EndAllocation { request: request.id }))
}

fn demanded_attempts(state: &State, peers: &Peers) -> impl Iterator<Item = RequestedAttempt> {
    state.peers.keys().flat_map(|home| {
        let attempts = peers.demand_of(home).iter().flat_map(|demand| &demand.attempts);
        attempts.map(|it| RequestedAttempt { home: home.clone(), job: it.job, epoch: it.epoch })
    })
}

fn running_for(tracked: &mut TrackedRequest, now: Instant) -> Millis {
    now.since(*tracked.running_since.get_or_insert(now))
}

fn is_ready(node: &Node) -> bool {
    // The isolation is recorded last among the commands of a first report.
    node.is_ready() && node.isolation.is_some() && node.gpus.iter().all(Gpu::is_fit)
}

fn whole_node(node: &Node) -> PartPlan {
    PartPlan { node: node.id.clone(), gpus: node.gpus.iter().map(|gpu| gpu.info.index).collect() }
}

fn close(request: NodeRequestId, excluded: Vec<ExcludedMachine>) -> Command {
    Command::CloseRequest(CloseRequest { request, excluded })
}

/// Why the attempt can never start on this node.
fn node_failure(request: &NodeRequest, node: &Node) -> Option<String> {
    node.source?;
    let machine = machine(node);
    if let Some(fault) = gpu_fault(node) {
        return Some(format!("on {machine}, {fault}"));
    }
    if let Some(trouble) = node.trouble.as_ref().filter(|trouble| trouble.leaves) {
        return Some(format!("on {machine}, {}", trouble.why));
    }
    if node.draining {
        return Some(format!("the node {} was drained", node.id));
    }
    let declared = request.spec.class.as_ref();
    let mut classes = node.gpus.iter().map(|gpu| &gpu.info.class);
    if let Some(class) = classes.find(|class| declared.is_some_and(|it| !it.covers(class))) {
        return Some(format!("{machine} has GPUs of {class}, which the engine does not declare"));
    }
    let wanted = request.spec.shape.gpus_per_node;
    let found = node.gpus.len();
    (found != wanted.0 as usize).then(|| format!("{machine} has {found} of the {wanted} GPUs"))
}

fn gpu_fault(node: &Node) -> Option<String> {
    let gpu = node.gpus.iter().find(|gpu| gpu.has_failed())?;
    let why = gpu.condition.as_ref().map_or("", |condition| &condition.why);
    let mut text = format!("GPU {} ({}) failed: {why}", gpu.info.index, gpu.info.uuid);
    text.truncate(text.floor_char_boundary(DETAIL_BYTES_MAX));
    Some(text)
}

fn exclusion(node: &Node, at: Timestamp) -> Option<ExcludedMachine> {
    Some(ExcludedMachine { machine: machine(node).into(), why: gpu_fault(node)?, at })
}

/// The cluster's name of a temporary node.
fn machine(node: &Node) -> &str {
    node.facts.attributes.get(MACHINE_ATTRIBUTE).map_or(node.id.as_str(), String::as_str)
}
