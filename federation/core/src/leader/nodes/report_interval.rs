//! Long intervals between the reports of a large site's nodes.
//!
//! A node with nothing in progress is told to report only every few seconds. For a few such intervals
//! after a report, packets on the connection that brought it show that the agent runs. They delay a
//! suspicion and a takeover. They renew no lease and clear no suspicion.

use federation_state::rules::site_size::RENEWALS_PER_TERM;
use specs::id::HeartbeatSeq;
use specs::site::Terms;
use specs::unit::{Instant, Millis};
use specs::wire::agent::{AttemptPhase, DesiredState, NodeOrders, NodeReport, ValidityKind};

/// Packets count for this many intervals after a report. An overloaded leader refuses reports, and
/// each suspicion would cost it two commits and two further reports.
const PACKET_INTERVALS: u64 = 3;

/// How long packets count after a report: at most half a lease, unless the interval is longer.
pub(super) fn packet_span(terms: &Terms, interval: Millis) -> Millis {
    interval.times(PACKET_INTERVALS).min(Millis(terms.node_lease.0 / 2)).max(interval)
}

/// The time in which a node may be quiet, and the evidence that its agent runs meanwhile.
#[derive(Debug, Clone, Default)]
pub(crate) struct QuietPeriod {
    /// Packets count until then.
    until: Instant,
    /// Invariant: it never decreases.
    alive_at: Instant,
    /// The latest report, if it shows that answers reach the agent or is its first to this leader.
    in_step: Option<HeartbeatSeq>,
}

impl QuietPeriod {
    /// Records the node's latest report. One that is in step begins a period of that span.
    pub(super) fn handle_report(
        &mut self,
        now: Instant,
        question: HeartbeatSeq,
        is_in_step: bool,
        span: Millis,
    ) {
        self.in_step = is_in_step.then_some(question);
        if is_in_step {
            self.until = now.after(span);
            self.alive_at = now;
        }
    }

    /// Begins a long interval with the answer to a report. False if that report does not allow one.
    pub(super) fn begin(&mut self, now: Instant, question: HeartbeatSeq, interval: Millis) -> bool {
        if self.in_step != Some(question) {
            return false;
        }
        self.until = self.until.max(now.after(interval));
        self.alive_at = now;
        true
    }

    pub(super) fn handle_packet(&mut self, now: Instant) {
        self.alive_at = self.alive_at.max(now.min(self.until));
    }

    /// The node has new orders, so its report is due now.
    pub(super) fn handle_wakeup(&mut self, now: Instant) {
        self.until = self.until.min(now);
    }

    pub(super) fn alive_at(&self) -> Instant {
        self.alive_at
    }
}

/// True if neither side waits for the other, and every lease outlasts several intervals.
pub(super) fn is_settled(report: &NodeReport, orders: &NodeOrders, interval: Millis) -> bool {
    let has_other_work = orders.hold
        || orders.send_history
        || orders.pair.is_some()
        || orders.reboot.is_some()
        || !report.images.is_empty()
        || report.input_cache.iter().flat_map(|it| &it.fills).any(|fill| !fill.has_failed)
        || report.activity.iter().any(|it| it.setup.is_some())
        || !report.pending_files.is_empty()
        || !report.awaiting_output.is_empty();
    let mut unended = report.attempts.iter().filter(|it| it.phase != AttemptPhase::Ended);
    if has_other_work || unended.clone().count() != orders.leases.len() {
        return false;
    }
    unended.all(|attempt| {
        let Some(order) = orders.leases.iter().find(|order| order.lease == attempt.lease) else {
            return false;
        };
        let is_lasting = match order.validity.kind {
            ValidityKind::NodeLease | ValidityKind::Open => true,
            ValidityKind::Until => order.validity.remaining >= interval.times(RENEWALS_PER_TERM),
            ValidityKind::AsBefore => false,
        };
        is_lasting && attempt.phase == AttemptPhase::Running && order.want == DesiredState::Run
    })
}
