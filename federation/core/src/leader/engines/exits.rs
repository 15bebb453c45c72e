//! Ends the parts of leases on temporary nodes with their cluster's reason. See
//! `specs/decisions/engines.md`.
//!
//! # Invariants
//! * A part ends without its agent only if its own machine has confirmed the end of its own
//!   allocation. The phase of a request proves nothing.
//! * A result that an agent reports is never deferred or replaced.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use federation_state::command::{Command, RecordParts};
use federation_state::state::{Node, State};
use specs::id::{NodeId, NodeRequestId};
use specs::unit::{Instant, Millis, Timestamp};
use specs::wire::agent::{AttemptPhase, AttemptReport, Cause, Ending, NodeReport, Outcome};
use specs::wire::engine::{
    ALLOCATION_ATTRIBUTE, AllocationEnd, AllocationPhase, DETAIL_BYTES_MAX, MACHINE_ATTRIBUTE,
};

use crate::leader::clock::LeaderClock;
use crate::leader::nodes::Nodes;

/// An agent must be silent for this long, because its last report may be on the way.
const SILENCE_MIN: Millis = Millis(3_000);
/// An eviction waits for its reason for this long after the agent's last report.
const REASON_SPAN: Millis = Millis(12_000);
/// The same after its first report.
const REASON_SPAN_MAX: Millis = Millis(60_000);

#[derive(Debug, Clone, Default)]
pub(crate) struct Exits {
    requests: BTreeMap<NodeRequestId, EndingRequest>,
    evictions: BTreeMap<NodeId, DeferredEviction>,
}

specs::collections!(Exits: requests, evictions);

#[derive(Debug, Clone, Default)]
struct EndingRequest {
    /// By the cluster's id.
    ends: BTreeMap<String, AllocationEnd>,
    /// No further reason will come.
    has_ended: bool,
}

/// An agent cannot tell why its cluster has sent SIGTERM. It may be the job's own fault.
#[derive(Debug, Clone)]
struct DeferredEviction {
    report: AttemptReport,
    since: Instant,
    reported_at: Instant,
}

/// Whether a delivery looks for an exit that a node's agent has not reported.
pub(crate) enum ExitSearch {
    Absent,
    Running,
    Finished,
}

impl Exits {
    /// Records an engine's reasons, and takes an eviction out of the commands of a report.
    pub(crate) fn handle_report(
        &mut self,
        now: Instant,
        state: &State,
        report: &NodeReport,
        commands: &mut Vec<Command>,
    ) {
        for allocation in report.engine.iter().flat_map(|engine| &engine.allocations) {
            let request = state.node_requests.get(&allocation.request);
            let has_ended = allocation.phase == AllocationPhase::Ended;
            if request.is_some_and(|request| request.spec.engine == report.node)
                && (has_ended || !allocation.ends.is_empty())
            {
                let ends =
                    allocation.ends.iter().map(|end| (end.id.clone(), end.clone())).collect();
                self.requests.insert(allocation.request, EndingRequest { ends, has_ended });
            }
        }
        if !state.nodes.get(&report.node).is_some_and(|node| may_get_reason(state, node)) {
            return;
        }
        let Some(lease) = state.leases_of(&report.node).next() else { return };
        commands.retain_mut(|command| {
            let Command::RecordParts(parts) = command else { return true };
            let evictions =
                parts.attempts.extract_if(.., |it| it.lease == lease.id && is_eviction(it));
            if let Some(report) = evictions.last() {
                let first = DeferredEviction { report, since: now, reported_at: now };
                self.evictions.entry(parts.node.clone()).or_insert(first).reported_at = now;
            }
            !parts.attempts.is_empty() || !parts.readings.is_empty()
        });
    }

    /// Proposes the ends that are due.
    pub(crate) fn poll(
        &mut self,
        clock: LeaderClock,
        state: &State,
        nodes: &mut Nodes,
        search: impl Fn(&Node) -> ExitSearch,
        commands: &mut Vec<Command>,
    ) {
        self.requests.retain(|id, _| state.node_requests.contains(id));
        self.evictions.retain(|node, _| state.leases_of(node).next().is_some());
        for (id, eviction) in &self.evictions {
            let Some(node) = state.nodes.get(id) else { continue };
            let report = self.explained(clock.now, node, eviction);
            commands.extend(report.map(|report| record(node, report, clock.at)));
        }
        let requests = self.requests.keys().filter_map(|id| state.node_requests.get(id));
        for node in requests.flat_map(|request| state.nodes_of(request)) {
            let silence = clock.now.since(nodes.silent_since(&node.id, clock.reign));
            let may_report = match search(node) {
                ExitSearch::Absent => silence < SILENCE_MIN,
                ExitSearch::Running => true,
                ExitSearch::Finished => false,
            };
            if may_report || self.evictions.contains_key(&node.id) {
                continue;
            }
            if let Some(report) = self.proven_end(state, node, clock.at) {
                commands.extend(nodes.flush(state, &node.id, clock.at));
                commands.push(record(node, report, clock.at));
            }
        }
    }

    /// The eviction with the cluster's reason. None while a reason may still come.
    fn explained(
        &self,
        now: Instant,
        node: &Node,
        eviction: &DeferredEviction,
    ) -> Option<AttemptReport> {
        let mut report = eviction.report.clone();
        let Some(end) = self.end_of(node) else {
            let is_over = self.requests.get(&node.request?).is_some_and(|it| it.has_ended)
                || now.since(eviction.reported_at) >= REASON_SPAN
                || now.since(eviction.since) >= REASON_SPAN_MAX;
            return is_over.then_some(report);
        };
        if let Some(own) = report.outcome.as_mut().filter(|_| end.outcome.cause_number != 0) {
            *own = Outcome {
                saved_at: own.saved_at,
                lacks_output: own.lacks_output,
                ..outcome_of(end)
            };
        }
        Some(report)
    }

    fn proven_end(&self, state: &State, node: &Node, at: Timestamp) -> Option<AttemptReport> {
        let lease = state.leases_of(&node.id).next()?;
        let end = self.end_of(node).filter(|end| is_vacated(end, node))?;
        // It may have started without a report, and a job without retries must not run twice.
        let started_at = Some(lease.part(&node.id)?.started_at).filter(|it| *it != Timestamp::ZERO);
        Some(AttemptReport {
            lease: lease.id,
            phase: AttemptPhase::Ended,
            outcome: Some(outcome_of(end)),
            started_at: started_at.unwrap_or(at),
            ended_at: at,
        })
    }

    /// A request can have a duplicate allocation, whose end says nothing about this node.
    fn end_of(&self, node: &Node) -> Option<&AllocationEnd> {
        let ends = &self.requests.get(&node.request?)?.ends;
        ends.get(node.facts.attributes.get(ALLOCATION_ATTRIBUTE)?)
    }
}

fn may_get_reason(state: &State, node: &Node) -> bool {
    let engine = state.request_of(node).and_then(|request| state.nodes.get(&request.spec.engine));
    engine.is_some_and(|engine| engine.suspicion.is_none())
        && node.facts.attributes.contains_key(ALLOCATION_ATTRIBUTE)
}

fn is_eviction(report: &AttemptReport) -> bool {
    let outcome = report.outcome.as_ref();
    outcome.is_some_and(|it| it.ending == Ending::Lost && it.cause() == Some(Cause::Evicted))
}

pub(super) fn is_vacated(end: &AllocationEnd, node: &Node) -> bool {
    let machine = node.facts.attributes.get(MACHINE_ATTRIBUTE);
    machine.is_some_and(|machine| end.vacated.contains(machine))
}

fn outcome_of(end: &AllocationEnd) -> Outcome {
    let mut outcome = end.outcome.clone();
    outcome.detail.truncate(outcome.detail.floor_char_boundary(DETAIL_BYTES_MAX));
    outcome
}

fn record(node: &Node, report: AttemptReport, at: Timestamp) -> Command {
    Command::RecordParts(RecordParts {
        node: node.id.clone(),
        incarnation: node.incarnation,
        attempts: [report].into(),
        at,
        readings: Vec::new(),
    })
}
