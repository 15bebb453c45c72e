//! Decides when the next report is due, and sends it. At most one report is in flight.

use bytes::Bytes;
use fabric_quic::env::Env;
use gpu_agent_core::Runner;
use specs::backoff::Backoff;
use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::unit::{Instant, Millis, Timestamp};
use specs::wire::agent::{NodeOrders, NodeReport};
use tokio::sync::mpsc;

use crate::link::Link;
use crate::link::revocations::Revocations;
use crate::link::spread::align_report;
use crate::metrics::Metrics;

/// The default interval between reports when nothing happens.
const INTERVAL: Millis = Millis(1_000);
/// The shortest interval that a site may order, if it suspects nodes very soon.
const INTERVAL_MIN: Millis = Millis(100);
/// The interval between the reports of a node that its site does not know.
const UNKNOWN_BACKOFF: Backoff = Backoff { base: INTERVAL, cap: Millis(60_000) };
/// The shortest pause between two reports, however often one is requested.
const PAUSE_MIN: Millis = Millis(5);

/// The response to a report.
pub(crate) struct ReportResult {
    pub(crate) sent_at: Instant,
    ended_at: Instant,
    outcome: Result<Bytes, Fault>,
}

pub(crate) struct Reporter {
    link: Link,
    revocations: Revocations,
    result_sender: mpsc::Sender<ReportResult>,
    results: mpsc::Receiver<ReportResult>,
    is_in_flight: bool,
    sent_at: Instant,
    sent_at_wall: Timestamp,
    due_at: Instant,
    /// The interval if there is nothing new; longer on an idle node of a large site.
    interval: Millis,
    /// How many more controllers are tried at once after a report that brought no orders.
    retries_left: usize,
    last_fault: Option<FaultCode>,
    /// The pause before the next report while the site does not know this node; zero otherwise.
    unknown_backoff: Millis,
}

impl Reporter {
    /// The first report is due at once.
    pub(crate) fn new(link: Link, revocations: Revocations, now: Instant) -> Self {
        let (result_sender, results) = mpsc::channel(1);
        Self {
            link,
            revocations,
            result_sender,
            results,
            is_in_flight: false,
            sent_at: Instant::ZERO,
            sent_at_wall: Timestamp::ZERO,
            due_at: now,
            interval: INTERVAL,
            retries_left: 0,
            last_fault: None,
            unknown_backoff: Millis::ZERO,
        }
    }

    pub(crate) fn link(&self) -> &Link {
        &self.link
    }

    pub(crate) fn is_due(&self, now: Instant) -> bool {
        now >= self.due_at && !self.is_in_flight
    }

    /// When [`Reporter::is_due`] has to be checked next.
    pub(crate) fn poll_timeout(&self, now: Instant) -> Instant {
        if self.is_in_flight { now.after(INTERVAL) } else { self.due_at }
    }

    /// Makes the next report due as soon as the rate limit allows.
    pub(crate) fn report_soon(&mut self) {
        self.report_by(self.sent_at.after(PAUSE_MIN));
    }

    pub(crate) fn report_by(&mut self, at: Instant) {
        self.due_at = self.due_at.min(at);
    }

    /// The runner's next report.
    pub(crate) fn ask(&mut self, runner: &mut Runner, now: Instant) -> NodeReport {
        if self.revocations.follow_rotation() {
            runner.handle_key_rotation();
        }
        runner.ask(now)
    }

    /// Sends a report in the background. `now` must precede the call: the lease counts from it.
    pub(crate) fn send(&mut self, env: &Env, now: Instant, mut report: Vec<u8>) {
        self.revocations.append_trailer(&mut report);
        if now >= self.sent_at.after(self.interval.min(INTERVAL)) {
            self.retries_left = self.link.len().saturating_sub(1);
        }
        self.is_in_flight = true;
        self.sent_at = now;
        self.sent_at_wall = env.clock.wall();
        self.due_at = now.after(self.interval);
        let link = self.link.clone();
        let results = self.result_sender.clone();
        let clock = env.clock.clone();
        env.spawn(async move {
            let outcome = link.send_report(report).await;
            let result = ReportResult { sent_at: now, ended_at: clock.now(), outcome };
            // The receiver is gone once the agent has exited.
            let _ = results.send(result).await;
        });
    }

    /// Sends a report before the agent exits, and ignores the orders. Returns true if it has arrived.
    pub(crate) async fn send_last(&self, mut report: Vec<u8>) -> bool {
        self.revocations.append_trailer(&mut report);
        self.link.send_report(report).await.is_ok()
    }

    /// Waits for the response to the report in flight.
    pub(crate) async fn next_result(&mut self) -> Option<ReportResult> {
        self.results.recv().await
    }

    /// Schedules the next report, and returns the orders if the response has any.
    ///
    /// # Errors
    /// The site knows another agent of this node.
    pub(crate) fn handle_result(
        &mut self,
        result: ReportResult,
        metrics: &Metrics,
    ) -> Result<Option<NodeOrders>, Fault> {
        self.is_in_flight = false;
        let answer = result.outcome.as_ref();
        if answer.is_ok_and(|bytes| self.revocations.handle_trailer(bytes, &self.link)) {
            // The next report confirms the list.
            self.report_soon();
        }
        match result.outcome.and_then(|bytes| decode_orders(&bytes)) {
            Ok(orders) => {
                metrics.reports.with_label_values(&["answered"]).inc();
                self.handle_orders(&orders);
                Ok(Some(orders))
            }
            Err(fault) => {
                metrics.reports.with_label_values(&[fault.code.as_str()]).inc();
                if fault.code == FaultCode::Conflict {
                    return Err(fault);
                }
                self.handle_fault(result.ended_at, &fault);
                Ok(None)
            }
        }
    }

    /// True if the last response was that the site does not know this node.
    pub(crate) fn is_node_unknown(&self) -> bool {
        self.last_fault == Some(FaultCode::NotFound)
    }

    /// True if another report was requested after the last one was sent.
    fn has_news(&self) -> bool {
        self.due_at < self.sent_at.after(self.interval)
    }

    fn handle_orders(&mut self, orders: &NodeOrders) {
        if self.last_fault.take().is_some() {
            tracing::info!("a controller gives orders again");
        }
        self.unknown_backoff = Millis::ZERO;
        self.link.postpone_dials(orders.postpones_dials);
        let has_news = self.has_news();
        self.interval = match orders.report_after {
            Millis::ZERO => INTERVAL,
            span if span > INTERVAL && orders.spread > Millis::ZERO => {
                align_report(self.sent_at_wall, span)
            }
            span => span.max(INTERVAL_MIN),
        };
        if !has_news {
            self.due_at = self.sent_at.after(self.interval);
        }
    }

    fn handle_fault(&mut self, now: Instant, fault: &Fault) {
        if self.last_fault != Some(fault.code) {
            tracing::warn!(
                %fault, hint = fault.hint,
                "cannot report to the controllers; the node gets no new jobs, and its leases \
                 expire unless a retry succeeds"
            );
            self.last_fault = Some(fault.code);
        }
        // Only the leader returns this fault, and it lasts until an operator acts.
        if fault.code == FaultCode::NotFound {
            self.unknown_backoff = UNKNOWN_BACKOFF.after(self.unknown_backoff);
            self.due_at = self.sent_at.after(self.unknown_backoff);
            return;
        }
        let has_news = self.has_news();
        self.interval = self.interval.min(INTERVAL);
        if let Some(delay) = self.link.retry_delay(fault) {
            // The leader does not repeat a wakeup that arrived during the failed report.
            self.due_at = now.after(if has_news { delay.min(INTERVAL) } else { delay });
            return;
        }
        self.report_by(self.sent_at.after(INTERVAL));
        if self.retries_left > 0 {
            self.retries_left -= 1;
            self.report_soon();
        }
    }
}

fn decode_orders(bytes: &[u8]) -> Result<NodeOrders, Fault> {
    NodeOrders::decode(bytes).map_err(|error| {
        Fault::new(FaultCode::Internal, format!("the controller's orders are malformed: {error}"))
    })
}
