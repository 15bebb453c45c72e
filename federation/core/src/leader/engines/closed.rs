//! What follows the attempt of a request: its nodes or its engine deliver the files, and the request
//! is deleted. See `specs/decisions/engines.md`.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use federation_state::apply::eviction;
use federation_state::state::{Node, NodeRequest, State};
use specs::id::{HeartbeatSeq, NodeId};
use specs::unit::{Instant, Millis};
use specs::wire::agent::{Ending, NodeReport};
use specs::wire::engine::{ALLOCATION_ATTRIBUTE, AllocationPhase, AllocationReport, DeliveryOrder};

use super::exits::{ExitSearch, is_vacated};
use crate::leader::clock::LeaderClock;
use crate::leader::nodes::Nodes;

/// How long the files of released nodes may take to be delivered, also across a cut.
const DELIVERY_SPAN: Millis = Millis(24 * 3_600_000);
/// The same if their allocation has ended, and its engine does not keep their files.
const ENDED_DELIVERY_SPAN: Millis = Millis(3_600_000);
/// The same if their engine keeps the files. It begins again when a silent engine returns.
const KEPT_SPAN: Millis = Millis(7 * 24 * 3_600_000);
/// A silent node without files is removed after this many node leases, although its allocation runs.
const LEASES_UNTIL_ABANDONED: u64 = 3;
/// How long the next attempt waits for a delivery that does not report.
const DELIVERY_SILENCE: Millis = Millis(300_000);
/// How long the end of an attempt waits for the exit that a delivery may find.
const EXIT_SPAN: Millis = Millis(60_000);
/// A report of pending files describes its node for this long.
const REPORT_SPAN: Millis = Millis(5_000);

/// What the leader knows of the files of a request's nodes.
#[derive(Debug, Clone, Default)]
pub(super) struct RequestFiles {
    nodes: BTreeMap<NodeId, NodeFiles>,
    /// Since when the request has been closed and without a lease.
    released_since: Option<Instant>,
    /// When the engine was last suspected after that.
    engine_silent_at: Instant,
    pub delivery: Option<DeliveryOrder>,
    /// When the delivery was ordered, if the end of the attempt waits for it.
    ordered_at: Option<Instant>,
}

/// The files of a node, according to its last report.
#[derive(Debug, Clone, Copy)]
struct NodeFiles {
    at: Instant,
    are_pending: bool,
    has_left: bool,
    /// It is from a delivery whose first report was recorded.
    is_delivery: bool,
}

/// The inputs of the decisions about a closed request.
pub(super) struct ClosedReview<'a> {
    pub clock: LeaderClock,
    pub state: &'a State,
    pub nodes: &'a Nodes,
    pub request: &'a NodeRequest,
    /// None until the engine has reported it to this leader.
    pub allocation: Option<&'a AllocationReport>,
}

impl RequestFiles {
    pub(super) fn handle_report(&mut self, now: Instant, report: &NodeReport) {
        let files = NodeFiles {
            at: now,
            are_pending: !report.pending_files.is_empty(),
            has_left: report.has_left || self.has_left(&report.node),
            is_delivery: report.is_delivery && report.answered > HeartbeatSeq(0),
        };
        self.nodes.insert(report.node.clone(), files);
    }

    pub(super) fn exit_search(&self, now: Instant, node: &NodeId) -> ExitSearch {
        if self.nodes.get(node).is_some_and(|files| files.is_delivery) {
            return ExitSearch::Finished;
        }
        let is_recent = self.ordered_at.is_some_and(|at| now.since(at) < EXIT_SPAN);
        if is_recent { ExitSearch::Running } else { ExitSearch::Absent }
    }

    /// True if a node may have files that no current report names.
    pub(super) fn has_unreported(&self, now: Instant, request: &NodeRequest) -> bool {
        let released_at = self.released_since.unwrap_or(now);
        request.enrolled.iter().any(|enrolled| {
            let Some(last) = self.nodes.get(&enrolled.node) else {
                return now.since(released_at) < DELIVERY_SILENCE;
            };
            let is_reported = last.are_pending && now.since(last.at) < REPORT_SPAN;
            !last.has_left && !is_reported && now.since(last.at.max(released_at)) < DELIVERY_SILENCE
        })
    }

    /// True if each node has left with nothing to deliver.
    pub(super) fn are_delivered(&self, request: &NodeRequest) -> bool {
        let mut last = request.enrolled.iter().map(|enrolled| self.nodes.get(&enrolled.node));
        last.all(|files| files.is_some_and(|it| it.has_left && !it.are_pending))
    }

    fn has_left(&self, node: &NodeId) -> bool {
        self.nodes.get(node).is_some_and(|files| files.has_left)
    }
}

impl ClosedReview<'_> {
    /// Orders the delivery when it is due. Returns true if nothing more can come from the nodes.
    pub(super) fn advance(&self, files: &mut RequestFiles) -> bool {
        let now = self.clock.now;
        let is_released = self.state.lease_on(self.request).is_none();
        let reported = self.state.nodes_of(self.request).filter(|node| node.source.is_some());
        let remaining: Vec<&Node> = reported.filter(|node| !files.has_left(&node.id)).collect();
        let keeps_files = self.has_engine() && self.allocation.is_some_and(|it| it.keeps_files);
        if keeps_files
            && files.delivery.is_none_or(|order| order.needs_exit)
            && let Some(order) = self.due_delivery(&remaining, is_released)
        {
            files.delivery = Some(order);
            files.ordered_at = files.ordered_at.or(Some(now));
        }
        files.ordered_at = files.ordered_at.filter(|_| keeps_files && !self.has_exceeded_limit());
        if !is_released {
            return false;
        }
        let released_for = now.since(*files.released_since.get_or_insert(now));
        if remaining.is_empty() {
            return true;
        }
        let engine = self.state.nodes.get(&self.request.spec.engine);
        if engine.is_some_and(|engine| engine.suspicion.is_some()) {
            files.engine_silent_at = now;
        }
        // An engine that has not reported the allocation may keep its files.
        let is_unknown = self.has_engine() && self.allocation.is_none() && self.may_produce_files();
        if keeps_files || is_unknown {
            return released_for.min(now.since(files.engine_silent_at)) >= KEPT_SPAN;
        }
        released_for >= DELIVERY_SPAN
            || files.delivery.is_some()
            || (self.has_ended() && released_for >= ENDED_DELIVERY_SPAN)
            || remaining.iter().all(|node| self.is_abandoned(node, files))
    }

    /// A delivery reports the attempt as ended. The proof is the cluster's, the end of the lease, or
    /// the exit that a supervisor has recorded.
    fn due_delivery(&self, remaining: &[&Node], is_released: bool) -> Option<DeliveryOrder> {
        let patience = if self.has_ended() { Millis::ZERO } else { self.state.terms().node_lease };
        let are_gone = remaining.iter().all(|node| {
            self.has_exited(node)
                || ((is_released || self.has_ended()) && self.is_silent(node, patience))
        });
        let needs_exit = !is_released && remaining.iter().any(|node| !self.has_exited(node));
        let may_have_crashed =
            remaining.iter().any(|node| !self.has_exited(node) && !eviction::leaves(node));
        (are_gone && !remaining.is_empty())
            .then_some(DeliveryOrder { may_have_crashed, needs_exit })
    }

    fn is_abandoned(&self, node: &Node, files: &RequestFiles) -> bool {
        // A new leader has no report of a node that has left.
        let last = files.nodes.get(&node.id);
        let may_have_files = last.map_or_else(|| self.may_produce_files(), |it| it.are_pending);
        let patience = if self.has_ended() {
            Millis::ZERO
        } else if may_have_files && self.has_engine() {
            DELIVERY_SPAN
        } else {
            self.state.terms().node_lease.times(LEASES_UNTIL_ABANDONED)
        };
        self.has_exited(node) || self.is_silent(node, patience)
    }

    /// A suspended Job is pending again, and its pods have ended.
    fn has_ended(&self) -> bool {
        self.allocation.is_some_and(|it| match it.phase {
            AllocationPhase::Pending => !it.ends.is_empty(),
            AllocationPhase::Running => false,
            AllocationPhase::Ended => true,
        })
    }

    /// True if the cluster has killed the job for its own fault, which counts as its exit.
    fn has_exceeded_limit(&self) -> bool {
        let mut ends = self.allocation.iter().flat_map(|allocation| &allocation.ends);
        ends.any(|end| end.outcome.ending == Ending::Exited)
    }

    fn has_engine(&self) -> bool {
        self.state.engines.contains(&self.request.spec.engine)
    }

    /// True if the cluster has proved that the node's processes are gone.
    fn has_exited(&self, node: &Node) -> bool {
        let id = node.facts.attributes.get(ALLOCATION_ATTRIBUTE);
        let mut ends = self.allocation.iter().flat_map(|allocation| &allocation.ends);
        ends.any(|end| Some(&end.id) == id && is_vacated(end, node))
    }

    fn is_silent(&self, node: &Node, span: Millis) -> bool {
        let since = self.nodes.silent_since(&node.id, self.clock.reign);
        node.suspicion.is_some() && self.clock.now.since(since) >= span
    }

    /// False only for a job of this site that is known to have no files.
    fn may_produce_files(&self) -> bool {
        let attempt = &self.request.spec.attempt;
        let job = self.state.jobs.get(&attempt.job).filter(|_| self.state.is_own(&attempt.home));
        job.is_none_or(|job| job.spec().files.is_some())
    }
}
