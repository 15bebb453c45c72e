//! Compares the failures of all nodes: deletes old ones, excuses those of an outage, and marks the
//! repeat offenders. It is linear in the nodes, so one command covers any number of new failures.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use specs::id::{GpuClass, NodeId};
use specs::unit::{Millis, Timestamp};
use specs::wire::failure::{FAILURE_DAYS, NodeFailure, NodeFailureKind};

use crate::command::{Command, Reply, ReviewFailures};
use crate::state::maintenance::{FailureReview, Incident};
use crate::state::{Node, State};

const REVIEW_INTERVAL: Millis = Millis(3_600_000);
const FAILURE_TERM: Millis = Millis(FAILURE_DAYS * 86_400_000);
/// The failures of one outage are at most this far apart.
const OUTAGE_SPAN: Millis = Millis(300_000);
/// An outage hits most nodes, or at least this many and one more for each thousand.
const OUTAGE_NODES: usize = 4;
/// Fewer failures can be chance, however reliable the fleet is.
const OFFENDER_FAILURES_MIN: usize = 3;
/// An offender has at least this many times the mean failures of the rest of its fleet.
const OFFENDER_FACTOR: usize = 4;

/// The failures and interruptions of all nodes.
struct FailureTimeline<'a> {
    /// Sorted by kind and time.
    events: Vec<((u32, Timestamp), &'a NodeId)>,
    outage_nodes: usize,
}

/// The totals of the nodes with one class of GPUs.
#[derive(Default)]
struct FleetFailures {
    nodes: usize,
    failures: usize,
}

/// The command that the leader proposes, if a review is due.
pub fn due(state: &State, at: Timestamp) -> Option<Command> {
    let last = state.failure_review?;
    let is_due = last.is_outdated || at.0.abs_diff(last.at.0) >= REVIEW_INTERVAL.0;
    is_due.then_some(Command::ReviewFailures(ReviewFailures { at }))
}

pub(crate) fn apply(state: &mut State, at: Timestamp) -> Reply {
    if due(state, at).is_none() {
        return Reply::NoOp("the last review is current");
    }
    let before = state.nodes.clone();
    let nodes: Vec<&Node> =
        before.values().filter(|node| node.is_permanent() && node.source.is_some()).collect();
    let timeline = FailureTimeline::of(&nodes);
    let mut fleets: BTreeMap<Option<&GpuClass>, FleetFailures> = BTreeMap::new();
    for node in nodes {
        fleets.entry(class_of(node)).or_default().nodes += 1;
    }
    let mut reviewed = Vec::new();
    for node in before.values().filter(|node| !node.history.incidents.is_empty()) {
        let mut history = node.history.0.clone();
        for incident in &mut history.incidents {
            incident.is_shared |= timeline.has_outage_around(&incident.failure);
        }
        history.incidents.retain(|incident| is_current(incident, at));
        fleets.entry(class_of(node)).or_default().failures += history.failures().count();
        reviewed.push((node, history));
    }
    let has_incidents = reviewed.iter().any(|(_, history)| !history.incidents.is_empty());
    state.agreed.failure_review = has_incidents.then_some(FailureReview { at, is_outdated: false });
    for (node, mut history) in reviewed {
        history.is_offender = fleets[&class_of(node)].is_exceeded_by(history.failures().count());
        if history != node.history.0
            && let Some(node) = state.agreed.nodes.get_mut(&node.id)
        {
            node.history.0 = history;
        }
    }
    Reply::Done
}

impl<'a> FailureTimeline<'a> {
    fn of(nodes: &[&'a Node]) -> Self {
        let lost = NodeFailureKind::Lost.number();
        let mut events = Vec::new();
        for &node in nodes {
            let failures = node.history.incidents.iter().map(|it| &it.failure);
            events.extend(failures.map(|it| ((it.kind_number, it.at), &node.id)));
            events.extend(node.history.interrupted_at.map(|at| ((lost, at), &node.id)));
        }
        events.sort_unstable_by_key(|(key, _)| *key);
        let outage_nodes = (nodes.len() / 2 + 1).clamp(2, OUTAGE_NODES + nodes.len() / 1_000);
        Self { events, outage_nodes }
    }

    fn has_outage_around(&self, failure: &NodeFailure) -> bool {
        let first = (failure.kind_number, Timestamp(failure.at.0.saturating_sub(OUTAGE_SPAN.0)));
        let last = (failure.kind_number, Timestamp(failure.at.0.saturating_add(OUTAGE_SPAN.0)));
        let later = &self.events[self.events.partition_point(|(key, _)| *key < first)..];
        let mut nearby = later.iter().take_while(|(key, _)| *key <= last);
        let mut nodes = BTreeSet::new();
        nearby.any(|(_, node)| nodes.insert(*node) && nodes.len() >= self.outage_nodes)
    }
}

impl FleetFailures {
    /// True if a member with that many failures is an offender.
    fn is_exceeded_by(&self, failures: usize) -> bool {
        let others = self.nodes.saturating_sub(1);
        failures >= OFFENDER_FAILURES_MIN
            && failures * others >= OFFENDER_FACTOR * (self.failures - failures)
    }
}

/// A shared incident stays only to excuse the nodes that its outage reaches later.
fn is_current(incident: &Incident, at: Timestamp) -> bool {
    let term = if incident.is_shared { REVIEW_INTERVAL } else { FAILURE_TERM };
    at.0.abs_diff(incident.failure.at.0) < term.0
}

fn class_of(node: &Node) -> Option<&GpuClass> {
    node.gpus.first().map(|gpu| &gpu.info.class)
}
