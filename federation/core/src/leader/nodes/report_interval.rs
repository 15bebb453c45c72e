//! Long intervals between the reports of a large site's nodes.
//!
//! A node with nothing in progress is told to report only every few seconds. For a few such intervals
//! after a report, packets on the connection that brought it show that the agent runs. They delay a
//! suspicion and a takeover. They renew no lease and clear no suspicion.

use specs::id::HeartbeatSeq;
use specs::site::Terms;
use specs::unit::{Instant, Millis};
use specs::wire::agent::{AttemptPhase, DesiredState, NodeOrders, NodeReport, ValidityKind};

use crate::state::State;

/// The nodes of a site send about this many periodic reports a second.
const REPORTS_PER_SECOND: u64 = 250;
/// A shorter interval saves too little.
const INTERVAL_MIN: Millis = Millis(3_000);
/// Bounds the delay of orders that come without a wakeup.
const INTERVAL_MAX: Millis = Millis(20_000);
/// A lease is renewed at least this often within its term.
const RENEWALS_PER_TERM: u64 = 6;
/// Packets count for this many intervals after a report. An overloaded leader refuses reports, and
/// each suspicion would cost it two commits and two further reports.
const PACKET_INTERVALS: u64 = 3;
/// Agents send a keep-alive every 3 s. A site that suspects sooner than this needs reports.
const SUSPECT_AFTER_MIN: Millis = Millis(5_000);

/// The long interval of a site with that many nodes, in whole seconds. Zero if it has none.
#[must_use]
pub fn long_report_interval(terms: &Terms, nodes: usize) -> Millis {
    let interval = interval_for_size(nodes).min(Millis(terms.node_lease.0 / RENEWALS_PER_TERM));
    if interval < INTERVAL_MIN || terms.suspect_node_after < SUSPECT_AFTER_MIN {
        return Millis::ZERO;
    }
    interval
}

fn interval_for_size(nodes: usize) -> Millis {
    let seconds = nodes as u64 / REPORTS_PER_SECOND;
    Millis(seconds.saturating_mul(1_000)).min(INTERVAL_MAX)
}

/// The interval of a node without attempts and permits, given the site's long interval. Such a node
/// has nothing to renew, but an agent that hangs is still to be suspected within a lease.
pub(super) fn idle_report_interval(long_interval: Millis, lease: Millis, nodes: usize) -> Millis {
    if long_interval == Millis::ZERO {
        return Millis::ZERO;
    }
    interval_for_size(nodes).min(Millis(lease.0 / 2)).max(long_interval)
}

/// True if the site's nodes have a long interval.
#[must_use]
pub fn is_large_site(state: &State) -> bool {
    long_report_interval(&state.terms(), state.nodes.len()) > Millis::ZERO
}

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interval_grows_with_the_site_within_the_terms() {
        let terms = Terms::of_new_site();
        let seconds =
            [700, 750, 1_250, 12_500].map(|it| long_report_interval(&terms, it).0 / 1_000);
        assert_eq!(seconds, [0, 3, 5, 20]);
        let short_lease = Terms { node_lease: Millis(30_000), ..Terms::of_new_site() };
        assert_eq!(long_report_interval(&short_lease, 12_500), Millis(5_000));
        let hasty = Terms { suspect_node_after: Millis(4_000), ..Terms::of_new_site() };
        assert_eq!(long_report_interval(&hasty, 12_500), Millis::ZERO);
    }

    #[test]
    fn idle_node_reports_at_least_twice_in_a_lease() {
        assert_eq!(idle_report_interval(Millis(5_000), Millis(30_000), 12_500), Millis(15_000));
        assert_eq!(idle_report_interval(Millis::ZERO, Millis(10_000), 12_500), Millis::ZERO);
    }
}
