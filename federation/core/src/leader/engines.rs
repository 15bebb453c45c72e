//! The leader's part for engines: it requests nodes for waiting jobs, places each job on the nodes
//! of its request, and removes them afterwards.
//!
//! # Invariants
//! * What an engine reports can close a request that has no lease. It ends an attempt only with
//!   proof that the attempt's processes are gone.

pub(crate) mod candidates;
mod closed;
pub(crate) mod exits;
mod failures;
pub(crate) mod new_requests;
mod obstacles;
pub(crate) mod offers;
pub(crate) mod orders;
mod refusals;
mod review;
mod room;
mod startup;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use federation_state::command::{Command, DeleteRequest, RecordEngine};
use federation_state::state::{Node, NodeRequest, RequestedAttempt, State};
use specs::fault::{Fault, FaultCode};
use specs::id::{NodeId, NodeRequestId, SiteId};
use specs::unit::{Instant, Millis};
use specs::version::ClusterVersion;
use specs::wire::agent::{NodeOrders, NodeReport};
use specs::wire::engine::{AllocationPhase, AllocationReport, DETAIL_BYTES_MAX, EngineAdvice};

use self::closed::{ClosedReview, RequestFiles};
use self::exits::ExitSearch;
use super::clock::LeaderClock;
use super::files::pending::FilesInTransit;
use super::nodes::Nodes;
use failures::{Failures, RequestGroup};

/// Most pieces of advice of one engine.
const ADVICE_MAX: usize = 32;
/// Most attempts that the agent of a temporary node may list.
const TEMPORARY_ATTEMPTS_MAX: usize = 4;
/// Longest host name, version or UUID that it may report.
const NAME_BYTES_MAX: usize = 255;

/// All that the leader knows of engines besides the replicated state.
#[derive(Debug, Clone, Default)]
pub(crate) struct Engines {
    requests: BTreeMap<NodeRequestId, TrackedRequest>,
    pub failures: Failures,
    /// The obstacle of an open request of each group.
    blocked_groups: BTreeMap<RequestGroup, String>,
    /// The hosts whose engines have refused a job of this site, and why.
    host_refusals: BTreeMap<RequestedAttempt, BTreeMap<SiteId, String>>,
    /// Since when each refused job has waited for peers that are not full.
    peer_waits: BTreeMap<RequestedAttempt, Instant>,
    pub advice: BTreeMap<NodeId, Vec<EngineAdvice>>,
}

specs::collections!(Engines: requests, failures, blocked_groups, host_refusals, peer_waits, advice);

#[derive(Debug, Clone, Default)]
struct TrackedRequest {
    /// According to the engine's last report.
    allocation: Option<AllocationReport>,
    /// Since when the request has held resources of the cluster.
    running_since: Option<Instant>,
    /// Since when it has had an obstacle in its current phase.
    blocked_since: Option<Instant>,
    /// Since when the home of a guest has not asked for it.
    unwanted_since: Option<Instant>,
    /// When this leader first saw each node that had enrolled, but not reported.
    enrolled_at: BTreeMap<NodeId, Instant>,
    files: RequestFiles,
}

impl TrackedRequest {
    /// The allocation, if it has an obstacle.
    fn blocked(&self) -> Option<&AllocationReport> {
        self.allocation.as_ref().filter(|allocation| allocation.obstacle.is_some())
    }

    fn blocked_for(&mut self, now: Instant) -> Millis {
        if self.blocked().is_none() {
            return Millis::ZERO;
        }
        now.since(*self.blocked_since.get_or_insert(now))
    }
}

impl Engines {
    /// Records the report of an engine or of a temporary node. Returns the command to commit after
    /// the node's registration.
    pub(crate) fn handle_report(
        &mut self,
        now: Instant,
        state: &State,
        report: &NodeReport,
    ) -> Option<Command> {
        let request = state.nodes.get(&report.node)?.request;
        if let Some(request) = request {
            let tracked = self.requests.entry(request).or_default();
            tracked.files.handle_report(now, report);
        }
        let engine = report.engine.as_ref()?;
        self.advice
            .insert(report.node.clone(), engine.advice.iter().take(ADVICE_MAX).cloned().collect());
        for allocation in &engine.allocations {
            let request = state.node_requests.get(&allocation.request);
            if request.is_none_or(|request| request.spec.engine != report.node) {
                continue;
            }
            let detail = &allocation.detail;
            let detail = detail[..detail.floor_char_boundary(DETAIL_BYTES_MAX)].into();
            let tracked = self.requests.entry(allocation.request).or_default();
            if tracked.blocked().is_none_or(|before| before.phase != allocation.phase) {
                tracked.blocked_since = None;
            }
            tracked.allocation = Some(AllocationReport { detail, ..allocation.clone() });
        }
        let recorded = state.engines.get(&report.node)?.description.as_ref();
        let mut description = engine.description.clone();
        description.separates_guests &= state.version >= ClusterVersion::SHARED_ENGINES;
        if let Some(pods) = &mut description.pods {
            pods.reads_entry_points &= state.version >= ClusterVersion::WORKLOADS;
        }
        if state.version < ClusterVersion::SLURM_COMMANDS {
            description.node_cpus = 0;
            description.node_memory_mib = 0;
        }
        if state.version < ClusterVersion::WORKLOADS {
            description.allowed_pod_fields.clear();
        }
        (recorded != Some(&description)).then(|| {
            Command::RecordEngine(RecordEngine {
                node: report.node.clone(),
                incarnation: report.incarnation,
                description,
            })
        })
    }

    /// Advances the closed requests, and records what can still come from their nodes.
    pub(crate) fn poll_closed(
        &mut self,
        clock: LeaderClock,
        state: &State,
        nodes: &Nodes,
        in_transit: &mut FilesInTransit,
    ) -> Vec<Command> {
        let mut commands = Vec::new();
        let mut kept = Vec::new();
        for request in state.node_requests.values().filter(|request| request.is_closed) {
            let tracked = self.requests.entry(request.id).or_default();
            let allocation = tracked.allocation.as_ref();
            let review = ClosedReview { clock, state, nodes, request, allocation };
            if review.advance(&mut tracked.files) {
                commands.push(Command::DeleteRequest(DeleteRequest {
                    request: request.id,
                    at: clock.at,
                }));
                if !tracked.files.are_delivered(request) {
                    in_transit.abandon(clock.now, request);
                }
            } else if allocation.is_none_or(|it| it.keeps_files)
                && state.lease_on(request).is_none()
                && tracked.files.has_unreported(clock.now, request)
            {
                kept.push(&request.spec.attempt);
            }
        }
        in_transit.set_at_engines(&kept);
        commands
    }

    pub(crate) fn exit_search(&self, now: Instant, node: &Node) -> ExitSearch {
        let tracked = node.request.and_then(|request| self.requests.get(&request));
        tracked.map_or(ExitSearch::Absent, |it| it.files.exit_search(now, &node.id))
    }

    pub(crate) fn add_deliveries(&self, orders: &mut NodeOrders) {
        for order in orders.engine.iter_mut().flat_map(|engine| &mut engine.requests) {
            order.delivery = self.requests.get(&order.request).and_then(|it| it.files.delivery);
        }
    }

    /// The state of an open request, for people.
    pub(crate) fn describe(&self, state: &State, request: &NodeRequest) -> String {
        let engine = &request.spec.engine;
        let Some(allocation) = self.allocation(request.id) else {
            return format!("the engine {engine} has not submitted its request yet");
        };
        let detail = &allocation.detail;
        if allocation.phase != AllocationPhase::Running {
            return format!("the engine {engine} has requested nodes: {detail}");
        }
        let wanted = request.spec.shape.nodes;
        let joined = state.nodes_of(request).filter(|node| node.source.is_some()).count();
        if joined < wanted as usize {
            return format!("{detail}, and {joined} of its {wanted} nodes have joined the site");
        }
        format!("{detail}, and its nodes are being checked")
    }

    fn allocation(&self, request: NodeRequestId) -> Option<&AllocationReport> {
        self.requests.get(&request)?.allocation.as_ref()
    }
}

/// Refuses a report that does not suit the role of its node.
pub(crate) fn check_report(state: &State, node: &Node, report: &NodeReport) -> Result<(), Fault> {
    let name = &node.id;
    if node.is_engine != report.engine.is_some() {
        let (message, hint) = if node.is_engine {
            (format!("{name} is enrolled as an engine"), "start it with `gpu-agent engine`")
        } else {
            let hint = "remove the node, and create a token with `federation node add --engine`";
            (format!("{name} is not enrolled as an engine"), hint)
        };
        return Err(Fault::new(FaultCode::Conflict, message).with_hint(hint));
    }
    let mut problems = Vec::new();
    if let Some(engine) = &report.engine {
        problems.extend(engine.description.check().err());
    }
    if node.is_engine && !report.inventory.gpus.is_empty() {
        problems.push("it lists GPUs".into());
    }
    let request = state.request_of(node);
    problems.extend(request.and_then(|it| exceeded_role(node, it, report)).map(String::from));
    let Some(why) = problems.first() else { return Ok(()) };
    Err(Fault::new(FaultCode::InvalidArgument, format!("the report of {name} is invalid: {why}")))
}

/// The agent of a temporary node runs as a tenant, who can send any report with its key.
fn exceeded_role(node: &Node, request: &NodeRequest, report: &NodeReport) -> Option<&'static str> {
    let inventory = &report.inventory;
    let attempt = &request.spec.attempt;
    if inventory.gpus.len().max(report.health.len()) > request.spec.shape.gpus_per_node.0 as usize {
        return Some("it lists more GPUs than its request has");
    }
    if node.source.is_some() && report.incarnation != node.incarnation {
        return Some("a temporary node does not restart");
    }
    let uuids = inventory.gpus.iter().map(|gpu| &gpu.uuid);
    if uuids.chain([&inventory.address, &inventory.version]).any(|it| it.len() > NAME_BYTES_MAX) {
        return Some("its inventory has an overlong text");
    }
    let has_other_files =
        report.pending_files.iter().any(|it| !attempt.is(&it.home, it.job, it.epoch));
    let has_other_output = report.awaiting_output.iter().any(|home| *home != attempt.home);
    let count = report.attempts.len().max(report.pending_files.len());
    (has_other_files || has_other_output || count > TEMPORARY_ATTEMPTS_MAX)
        .then_some("it names other attempts than that of its request")
}
