//! Counters and histograms since the start of this controller. Only the leader counts, so that a
//! sum over a site's controllers includes each job and each commit once.

use federation_core::JobEvent;
use prometheus::proto::MetricFamily;
use prometheus::{
    Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, Opts, Registry,
};
use specs::unit::Millis;
use specs::wire::agent::Cause;
use specs::wire::client::JobState;

/// From an idle site's milliseconds to a month in the queue.
const WAIT_SECONDS: [f64; 17] = [
    0.1,
    0.3,
    1.0,
    3.0,
    10.0,
    30.0,
    60.0,
    300.0,
    900.0,
    1_800.0,
    3_600.0,
    14_400.0,
    43_200.0,
    86_400.0,
    259_200.0,
    604_800.0,
    2_592_000.0,
];
const COMMIT_SECONDS: [f64; 12] =
    [0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0];
const HANDOVER_SECONDS: [f64; 11] =
    [0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 20.0, 60.0, 300.0, 1_800.0];

pub(crate) struct Timings {
    registry: Registry,
    queue_wait: HistogramVec,
    start: HistogramVec,
    handover: HistogramVec,
    ended: IntCounterVec,
    failed: IntCounterVec,
    commit: Histogram,
    suspicions: IntCounter,
    peer_bytes: IntCounterVec,
}

fn seconds(span: Millis) -> f64 {
    std::time::Duration::from_millis(span.0).as_secs_f64()
}

fn result(succeeded: bool) -> &'static str {
    if succeeded { "success" } else { "failure" }
}

fn spans(name: &str, help: &str, bounds: &[f64]) -> HistogramOpts {
    HistogramOpts::new(name, help).buckets(bounds.to_vec())
}

impl Timings {
    pub(crate) fn new() -> prometheus::Result<Self> {
        let help = "From a job's submission until it first had a place, here or at a peer, by the class of \
                    its GPUs; counted by the leader.";
        let opts = spans("spillway_job_queue_wait_seconds", help, &WAIT_SECONDS);
        let queue_wait = HistogramVec::new(opts, &["class"])?;
        let help = "From a job's submission until it first ran, by the site that runs it; counted by the \
                    leader.";
        let opts = spans("spillway_job_start_seconds", help, &WAIT_SECONDS);
        let start = HistogramVec::new(opts, &["host"])?;
        let help =
            "From the choice of a peer for a job until the job runs there; counted by the leader.";
        let opts = spans("spillway_job_handover_seconds", help, &HANDOVER_SECONDS);
        let handover = HistogramVec::new(opts, &["peer"])?;
        let opts = Opts::new(
            "spillway_jobs_ended_total",
            "Jobs of this home that ended, by their last state, and whether their command ended with zero; \
             counted by the leader.",
        );
        let ended = IntCounterVec::new(opts, &["state", "result"])?;
        ended.with_label_values(&[JobState::Finished.as_str(), result(true)]);
        for state in JobState::ALL.iter().filter(|state| state.is_terminal()) {
            ended.with_label_values(&[state.as_str(), result(false)]);
        }
        let help = "Jobs of this home that ended without success, by cause; counted by the leader.";
        let failed = IntCounterVec::new(Opts::new("spillway_jobs_failed_total", help), &["cause"])?;
        for cause in Cause::ALL {
            failed.with_label_values(&[cause.as_str()]);
        }
        let help = "How long this controller, as the leader, took to agree on a command.";
        let commit = Histogram::with_opts(spans("spillway_commit_seconds", help, &COMMIT_SECONDS))?;
        let help = "Nodes that this controller, as the leader, has found silent.";
        let suspicions = IntCounter::new("spillway_node_suspicions_total", help)?;
        let help =
            "Bytes of this site's reports to a peer and of its orders; counted by the leader.";
        let opts = Opts::new("spillway_peer_report_bytes_total", help);
        let peer_bytes = IntCounterVec::new(opts, &["peer"])?;
        let registry = Registry::new();
        registry.register(Box::new(suspicions.clone()))?;
        registry.register(Box::new(peer_bytes.clone()))?;
        registry.register(Box::new(queue_wait.clone()))?;
        registry.register(Box::new(start.clone()))?;
        registry.register(Box::new(handover.clone()))?;
        registry.register(Box::new(ended.clone()))?;
        registry.register(Box::new(failed.clone()))?;
        registry.register(Box::new(commit.clone()))?;
        Ok(Self {
            registry,
            queue_wait,
            start,
            handover,
            ended,
            failed,
            commit,
            suspicions,
            peer_bytes,
        })
    }

    pub(crate) fn count(&self, event: &JobEvent) {
        match event {
            JobEvent::Placed { class, after } => {
                let class = class.as_ref().map_or("none", |class| class.as_str());
                self.queue_wait.with_label_values(&[class]).observe(seconds(*after));
            }
            JobEvent::Started { host, after } => {
                self.start.with_label_values(&[host.as_str()]).observe(seconds(*after));
            }
            JobEvent::HandedOver { peer, after } => {
                self.handover.with_label_values(&[peer.as_str()]).observe(seconds(*after));
            }
            JobEvent::Ended { state, succeeded } => {
                self.ended.with_label_values(&[state.as_str(), result(*succeeded)]).inc();
            }
            JobEvent::Failed { cause } => self.failed.with_label_values(&[cause.as_str()]).inc(),
        }
    }

    /// Creates the series of a class with value zero: an increase cannot be seen in a series that
    /// did not exist before.
    pub(crate) fn expect_class(&self, class: &str) {
        self.queue_wait.with_label_values(&[class]);
    }

    /// As [`Self::expect_class`].
    pub(crate) fn expect_site(&self, site: &str, is_peer: bool) {
        self.start.with_label_values(&[site]);
        if is_peer {
            self.handover.with_label_values(&[site]);
        }
    }

    pub(crate) fn count_suspicions(&self, nodes: usize) {
        self.suspicions.inc_by(nodes as u64);
    }

    pub(crate) fn count_peer_bytes(&self, peer: &str, bytes: usize) {
        self.peer_bytes.with_label_values(&[peer]).inc_by(bytes as u64);
    }

    pub(crate) fn committed(&self, took: Millis) {
        self.commit.observe(seconds(took));
    }

    pub(crate) fn gather(&self) -> Vec<MetricFamily> {
        self.registry.gather()
    }
}
