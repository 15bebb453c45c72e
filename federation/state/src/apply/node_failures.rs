//! Records the failures for which a node is blamed (`specs/decisions/node-health.md`).
//!
//! # Invariants
//! * Below [`ClusterVersion::ELASTIC`] nothing here changes the state.
//! * Only permanent nodes have incidents, and at most [`NODE_FAILURES_MAX`] each.
//! * The outcome of a program is never evidence by itself.

pub mod review;

use alloc::vec::Vec;

use specs::id::{LeaseId, NodeId};
use specs::unit::{Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::{AttemptReport, Cause, Ending, HEALTH_CHECK_PREFIX};
use specs::wire::failure::{
    ClearNodeFailures, NODE_FAILURES_MAX, NodeFailure, NodeFailureKind, truncate_description,
};

use crate::command::{MarkNode, RecordParts, Reply};
use crate::state::maintenance::Incident;
use crate::state::{Node, State};

/// One fault shows in several ways within this time.
const INCIDENT_SPAN: Millis = Millis(600_000);

/// A sign that a node has failed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FailureEvidence<'a> {
    pub kind: NodeFailureKind,
    /// Every user of the site can read it.
    pub detail: &'a str,
    /// The lease that the failure has hit.
    pub lease: Option<LeaseId>,
    pub at: Timestamp,
}

impl FailureEvidence<'_> {
    fn belongs_to(&self, incident: &Incident) -> bool {
        self.at.0.abs_diff(incident.failure.at.0) < INCIDENT_SPAN.0
            && (!incident.is_shared || self.kind.number() == incident.failure.kind_number)
            && self.lease.is_none_or(|lease| lease <= incident.last_lease)
    }
}

/// Adds a failure to the node's history, unless it is part of a known incident or of maintenance.
pub(crate) fn record(state: &mut State, id: &NodeId, evidence: FailureEvidence<'_>) {
    let Some(node) = blameable(state, id) else { return };
    if node.history.incidents.iter().any(|it| evidence.belongs_to(it)) {
        return;
    }
    let failure = NodeFailure {
        at: evidence.at,
        kind_number: evidence.kind.number(),
        detail: truncate_description(evidence.detail),
        job: evidence.lease.and_then(|lease| state.leases.get(&lease)).map(|lease| lease.job),
    };
    let incident = Incident { failure, last_lease: state.last_lease, is_shared: false };
    let Some(node) = state.agreed.nodes.get_mut(id) else { return };
    let incidents = &mut node.history.0.incidents;
    if incidents.len() >= NODE_FAILURES_MAX {
        incidents.remove(incidents.iter().position(|it| it.is_shared).unwrap_or(0));
    }
    incidents.push(incident);
    state.agreed.failure_review.get_or_insert_default().is_outdated = true;
}

/// Blames a node that was in service until the operator's health check failed.
pub(super) fn handle_trouble(state: &mut State, id: &NodeId, detail: &str, at: Timestamp) {
    if detail.starts_with(HEALTH_CHECK_PREFIX) {
        let kind = NodeFailureKind::HealthCheck;
        record(state, id, FailureEvidence { kind, detail, lease: None, at });
    }
}

/// Remembers an announced end. The next incarnation replaces the announcement before it registers.
pub(super) fn handle_mark(state: &mut State, command: &MarkNode) {
    if state.version < ClusterVersion::ELASTIC {
        return;
    }
    let Some(node) = state.agreed.nodes.get_mut(&command.node) else { return };
    if command.incarnation > node.incarnation && has_announced_end(node) {
        node.history.0.is_restart_planned = true;
    }
}

/// Notes the start of a silence or a restart, before the node's record changes.
pub(super) fn handle_interruption(state: &mut State, id: &NodeId, at: Option<Timestamp>) {
    if !blameable(state, id).is_some_and(|it| it.source.is_some() && it.suspicion.is_none()) {
        return;
    }
    let Some(node) = state.agreed.nodes.get_mut(id) else { return };
    node.history.0.interrupted_at = at;
    outdate_review(state);
}

/// Blames the node for a lease that its last interruption has ended.
pub(super) fn handle_loss(state: &mut State, id: &NodeId, lease: LeaseId, at: Timestamp) {
    let Some(node) = state.nodes.get(id) else { return };
    let detail = match node.suspicion {
        Some(_) => "it stopped responding",
        None => "its machine or its agent restarted unexpectedly",
    };
    let at = node.history.interrupted_at.unwrap_or(at);
    let kind = NodeFailureKind::Lost;
    record(state, id, FailureEvidence { kind, detail, lease: Some(lease), at });
}

/// Examines the reported end of a part, before it is recorded.
pub(super) fn handle_end(state: &mut State, command: &RecordParts, report: &AttemptReport) {
    let Some(outcome) = &report.outcome else { return };
    if outcome.is_own() && outcome.cause() != Some(Cause::Node) {
        return;
    }
    let Some(lease) = state.leases.get(&report.lease) else { return };
    let Some(part) = lease.part(&command.node).filter(|it| it.outcome.is_none()) else { return };
    let is_lost = outcome.ending == Ending::Lost && outcome.cause() != Some(Cause::Evicted);
    if is_lost && command.incarnation > part.incarnation {
        handle_interruption(state, &command.node, Some(command.at));
        return handle_loss(state, &command.node, report.lease, command.at);
    }
    // A silence can end an attempt although the node returns before its lease is reclaimed.
    let is_cut_off = outcome.ending == Ending::Fenced || outcome.cause() == Some(Cause::Node);
    if !is_cut_off || lease.stop.is_some() {
        return;
    }
    let open = lease.parts.iter().filter(|part| part.outcome.is_none());
    let nodes = open.filter_map(|part| state.nodes.get(&part.node));
    let silent: Vec<NodeId> =
        nodes.filter(|node| node.suspicion.is_some()).map(|node| node.id.clone()).collect();
    for node in &silent {
        handle_loss(state, node, report.lease, command.at);
    }
}

pub(crate) fn clear(state: &mut State, command: &ClearNodeFailures) -> Reply {
    let node = state.agreed.nodes.get_mut(&command.node);
    let Some(node) = node.filter(|node| !node.history.incidents.is_empty()) else {
        return Reply::NoOp("there is no such node, or it has no failures");
    };
    node.history.0.incidents = Vec::new();
    node.history.0.is_offender = false;
    outdate_review(state);
    Reply::Done
}

/// The node, unless an operator is working on it or the site's records are being recovered.
fn blameable<'a>(state: &'a State, id: &NodeId) -> Option<&'a Node> {
    if state.version < ClusterVersion::ELASTIC || state.recovering.is_some() {
        return None;
    }
    let node = state.nodes.get(id)?;
    let is_planned = node.draining || has_announced_end(node) || node.history.is_restart_planned;
    (node.is_permanent() && !is_planned).then_some(node)
}

fn has_announced_end(node: &Node) -> bool {
    node.trouble.as_ref().is_some_and(|it| it.leaves || it.restarts)
}

fn outdate_review(state: &mut State) {
    if let Some(review) = &mut state.agreed.failure_review {
        review.is_outdated = true;
    }
}
