//! The gateway's metrics. They name no endpoint, because tenants choose those names.

use prometheus::{IntCounterVec, IntGauge, Opts, Registry};

#[derive(Clone)]
pub(super) struct GatewayMetrics {
    pub(super) registry: Registry,
    ended: IntCounterVec,
    open: IntGauge,
}

#[derive(Clone, Copy)]
pub(super) enum RequestOutcome {
    /// A job has answered, with any status.
    Complete,
    /// The gateway has answered itself: with a refusal, or with a step of the sign-in.
    NotAdmitted,
    /// No replica was ready.
    Unavailable,
    /// The replica or the way to it has failed after the request was sent.
    Broken,
    /// The visitor has left, has stopped reading, or has lost its access.
    Abandoned,
}

/// Counts a request as open, and by its outcome when it is dropped.
pub(super) struct CountedRequest {
    metrics: GatewayMetrics,
    outcome: RequestOutcome,
}

impl GatewayMetrics {
    pub(super) fn new() -> prometheus::Result<Self> {
        let help = "Requests to endpoints that have ended.";
        let ended =
            IntCounterVec::new(Opts::new("spillway_endpoint_requests_total", help), &["outcome"])?;
        let help = "Open requests and WebSockets to endpoints.";
        let open = IntGauge::new("spillway_endpoint_requests_open", help)?;
        // A rate would miss the first failure of a series that does not begin at zero.
        for outcome in [RequestOutcome::Unavailable, RequestOutcome::Broken] {
            ended.with_label_values(&[outcome.as_str()]).reset();
        }
        let registry = Registry::new();
        registry.register(Box::new(ended.clone()))?;
        registry.register(Box::new(open.clone()))?;
        Ok(Self { registry, ended, open })
    }

    pub(super) fn begin_request(&self) -> CountedRequest {
        self.open.inc();
        CountedRequest { metrics: self.clone(), outcome: RequestOutcome::Abandoned }
    }
}

impl RequestOutcome {
    fn as_str(self) -> &'static str {
        match self {
            Self::Complete => "complete",
            Self::NotAdmitted => "not-admitted",
            Self::Unavailable => "unavailable",
            Self::Broken => "broken",
            Self::Abandoned => "abandoned",
        }
    }
}

impl CountedRequest {
    pub(super) fn end(mut self, outcome: RequestOutcome) {
        self.outcome = outcome;
        drop(self);
    }
}

impl Drop for CountedRequest {
    fn drop(&mut self) {
        self.metrics.open.dec();
        self.metrics.ended.with_label_values(&[self.outcome.as_str()]).inc();
    }
}
