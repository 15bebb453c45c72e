//! Feeds the burn-in results from agents' reports into the comparison, and cordons the GPUs that it
//! finds faulty, as an operator would.
//!
//! Everything here is derived from reports, so the next leader reaches the same findings. Each poll
//! does a bounded amount of work, even if all agents report at once.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use federation_state::command::Command;
use federation_state::rules;
use federation_state::state::State;
use specs::gpu::measure::OutlierSeverity;
use specs::gpu::{BurnInResult, QUARANTINES_SPAN, RESULTS_MAX};
use specs::id::{GpuIndex, Incarnation, NodeId, Revision};
use specs::unit::{Instant, Millis};
use specs::wire::agent::NodeReport;

use super::cordon::{self, CordonCandidate};
use super::{Comparison, GpuResults};
use crate::leader::alarm::Alarm;
use crate::leader::nodes::tracked_node::TrackedNodes;

/// Most nodes whose results are imported in one poll.
const IMPORTED_MAX: usize = 16;
/// Most nodes that are evaluated again in one poll.
const REEVALUATED_MAX: usize = 16;
/// Interval between two decisions on cordons.
const CORDON_INTERVAL: Millis = Millis(1_000);
/// A cordon that is not committed after this long is proposed again.
const CORDON_RETRY: Millis = Millis(30_000);

/// Most nodes whose burn-in history is requested or waits to be imported. This spreads the load
/// after a failover.
const HISTORY_REQUESTS_MAX: usize = 64;
/// An unanswered request for a history stops counting towards that limit after this long.
const HISTORY_TIMEOUT: Millis = Millis(10_000);

/// The numbers of GPUs that are compared with others.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ComparedCounts {
    pub all: usize,
    /// GPUs with a slow metric: warnings, and faults.
    pub behind: (usize, usize),
    /// GPUs with a digest that differs: warnings, and faults.
    pub differing: (usize, usize),
}

/// The comparison, its pending input, and the cordons that followed from it.
#[derive(Debug, Clone, Default)]
pub(crate) struct OutlierWatch {
    comparison: Comparison,
    /// Nodes with results that are not imported yet.
    pending: BTreeSet<NodeId>,
    /// The earlier burn-ins that pending nodes reported.
    histories: BTreeMap<NodeId, BTreeMap<GpuIndex, Vec<BurnInResult>>>,
    /// Nodes whose history is requested, and since when.
    history_requested: BTreeMap<NodeId, Instant>,
    /// The incarnations that have reported their history.
    history_received: BTreeMap<NodeId, Incarnation>,
    /// When a node last reported whose history is missing.
    lacked_history_at: Option<Instant>,
    decided_at: Option<Instant>,
    /// The GPUs that this leader cordoned recently.
    cordoned: BTreeMap<(NodeId, GpuIndex), ProposedCordon>,
}

specs::collections! {
    OutlierWatch: comparison, pending, histories, history_requested, history_received, cordoned
}

#[derive(Debug, Clone, Copy)]
struct ProposedCordon {
    /// The GPU's latest burn-in at that time.
    burn_in: Revision,
    at: Instant,
}

impl OutlierWatch {
    pub(crate) fn forget(&mut self, node: &NodeId) {
        self.comparison.import(node, &[]);
        self.pending.remove(node);
        self.histories.remove(node);
        self.history_requested.remove(node);
        self.history_received.remove(node);
        self.cordoned.retain(|(cordoned, _), _| cordoned != node);
    }

    /// Queues the node if it reports new results, and requests its history if that is missing.
    pub(crate) fn handle_report(&mut self, now: Instant, report: &NodeReport) {
        let node = &report.node;
        let gpus = &report.health;
        let mut results = gpus.iter().filter_map(|it| Some((it.health.index, it.last.as_ref()?)));
        if results.any(|(index, last)| self.comparison.lacks(node, index, last)) {
            self.pending.insert(node.clone());
        }
        if gpus.is_empty() || !self.lacks_history(report) {
            return;
        }
        if gpus.iter().all(|gpu| gpu.earlier.is_some()) {
            let history = gpus.iter().filter_map(|gpu| {
                let results = gpu.earlier.clone()?.results;
                Some((gpu.health.index, results.into_iter().take(RESULTS_MAX).collect()))
            });
            self.histories.insert(node.clone(), history.collect());
            self.history_received.insert(node.clone(), report.incarnation);
            self.history_requested.remove(node);
            self.pending.insert(node.clone());
            return;
        }
        self.lacked_history_at = Some(now);
        self.history_requested.retain(|_, at| now.since(*at) < HISTORY_TIMEOUT);
        if self.history_requested.len() + self.histories.len() < HISTORY_REQUESTS_MAX {
            self.history_requested.entry(node.clone()).or_insert(now);
        }
    }

    pub(crate) fn lacks_history(&self, report: &NodeReport) -> bool {
        self.history_received.get(&report.node) != Some(&report.incarnation)
    }

    pub(crate) fn lacked_history_at(&self) -> Option<Instant> {
        self.lacked_history_at
    }

    /// True if the node has results that are not imported yet.
    pub(crate) fn is_pending(&self, node: &NodeId) -> bool {
        self.pending.contains(node)
    }

    /// True if the node should report its earlier burn-ins.
    pub(crate) fn requests_history(&self, node: &NodeId) -> bool {
        self.history_requested.contains_key(node)
    }

    /// Continues the comparison.
    pub(crate) fn compare(&mut self, state: &State, nodes: &mut TrackedNodes) {
        self.import_pending(state, nodes);
        self.comparison.advance(REEVALUATED_MAX, |node, index, uuid| {
            let mut gpus = state.nodes.get(node).into_iter().flat_map(|node| &node.gpus);
            gpus.any(|gpu| gpu.info.index == index && gpu.info.uuid == uuid)
        });
    }

    /// Cordons the faulty GPUs, once all reported results are compared.
    pub(crate) fn poll_cordons(
        &mut self,
        now: Instant,
        state: &State,
        commands: &mut Vec<Command>,
        alarms: &mut Vec<Alarm>,
    ) {
        let is_due = self.decided_at.is_none_or(|at| now.since(at) >= CORDON_INTERVAL);
        if !is_due || !self.pending.is_empty() || !rules::health::asks_for_proofs(state) {
            return;
        }
        self.decided_at = Some(now);
        self.cordoned.retain(|_, cordon| now.since(cordon.at) < QUARANTINES_SPAN);
        let plan = cordon::plan(state, self.candidates(now), self.cordoned.len());
        for change in plan.changes {
            if change.why.is_some() {
                let burn_in = self.comparison.latest(&change.node, change.index);
                let cordon = ProposedCordon { burn_in: burn_in.unwrap_or_default(), at: now };
                self.cordoned.insert((change.node.clone(), change.index), cordon);
            }
            commands.push(Command::CordonGpu(change));
        }
        if plan.spared > 0 {
            alarms.push(Alarm::GpusBehind { gpus: plan.spared });
        }
        let severities = self.comparison.all_findings().map(|(.., it)| it.digest_severity());
        let undecided = severities.filter(|it| *it == Some(OutlierSeverity::Warning)).count();
        if undecided > 0 {
            alarms.push(Alarm::DigestsDiffer { gpus: undecided });
        }
    }

    /// Imports the results of a few pending nodes into the comparison.
    fn import_pending(&mut self, state: &State, nodes: &mut TrackedNodes) {
        for _ in 0..IMPORTED_MAX {
            let Some(id) = self.pending.pop_first() else { return };
            let history = self.histories.remove(&id).unwrap_or_default();
            let Some(node) = state.nodes.get(&id) else { continue };
            let Some(tracked) = nodes.get_mut(&id) else { continue };
            // This incarnation's GPUs are not registered yet. Its history is requested again.
            if tracked.incarnation != node.incarnation {
                self.history_received.remove(&id);
                continue;
            }
            let gpus = node.gpus.iter().map(|gpu| {
                let index = gpu.info.index;
                let earlier = history.get(&index).into_iter().flatten();
                let results =
                    earlier.chain(tracked.burn_ins.get(&index).map(AsRef::as_ref)).collect();
                GpuResults { index, uuid: &gpu.info.uuid, results }
            });
            self.comparison.import(&id, &gpus.collect::<Vec<_>>());
            tracked.drop_burn_in_details();
        }
    }

    /// The faulty GPUs for which no cordon was proposed recently.
    fn candidates(&self, now: Instant) -> impl Iterator<Item = CordonCandidate<'_>> {
        self.comparison.all_findings().filter_map(move |(node, index, findings)| {
            let fault = findings.fault()?;
            let latest = self.comparison.latest(node, index)?;
            let cordon = self.cordoned.get(&(node.clone(), index));
            let is_proposed =
                cordon.is_some_and(|it| it.burn_in == latest && now.since(it.at) < CORDON_RETRY);
            (!is_proposed).then_some(CordonCandidate { node, index, fault })
        })
    }

    pub(crate) fn comparison(&self) -> &Comparison {
        &self.comparison
    }

    pub(crate) fn counts(&self) -> ComparedCounts {
        let mut counts = ComparedCounts { all: self.comparison.gpus(), ..Default::default() };
        for (_, _, findings) in self.comparison.all_findings() {
            count(&mut counts.behind, findings.metric_severity());
            count(&mut counts.differing, findings.digest_severity());
        }
        counts
    }
}

fn count(counts: &mut (usize, usize), severity: Option<OutlierSeverity>) {
    let (warnings, faults) = counts;
    match severity {
        None => {}
        Some(OutlierSeverity::Warning) => *warnings += 1,
        Some(OutlierSeverity::Fault) => *faults += 1,
    }
}
