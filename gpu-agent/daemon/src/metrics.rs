//! An agent's metrics.

pub(crate) mod node_health;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use fabric_daemon::collection_gauge::CollectionGauge;
use fabric_daemon::metrics_port;
use fabric_quic::env::Env;
use gpu_agent_attempts::cache::input_metrics::InputMetrics;
use gpu_agent_gpu::inventory::Gpus;
use gpu_agent_gpu::metrics::GpuMetrics;
use gpu_agent_machine::credentials::SharedCredentials;
use prometheus::process_collector::ProcessCollector;
use prometheus::{Gauge, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry, TextEncoder};
use specs::collection_sizes::Collections;
use specs::fault::{Fault, FaultCode};
use specs::id::{Incarnation, NodeId};
use specs::unit::Instant;

use crate::metrics::node_health::NodeHealthMetrics;

/// The agent's metrics. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Metrics {
    registry: Registry,
    incarnation: IntGauge,
    pub(crate) attempts_running: IntGauge,
    pub(crate) attempts_ended: IntCounterVec,
    orders_age: Gauge,
    /// When the report was sent that the latest orders answered, in the clock's milliseconds; zero
    /// for never.
    orders_requested_at: Arc<AtomicU64>,
    pub(crate) reports: IntCounterVec,
    pub(crate) disk_free: IntGauge,
    pub(crate) unsound: IntGauge,
    certificate_until: IntGauge,
    credentials: Arc<OnceLock<SharedCredentials>>,
    collections: CollectionGauge,
    /// The second of the clock in which they were last measured.
    measured_in: Arc<AtomicU64>,
    pub(crate) gpus: GpuMetrics,
    pub(crate) inputs: InputMetrics,
    pub(crate) node_health: NodeHealthMetrics,
}

impl Metrics {
    pub(crate) fn new() -> Result<Self, prometheus::Error> {
        let registry = Registry::new();
        let metrics = Self {
            incarnation: IntGauge::new("spillway_agent_boot", "Which life of the agent this is.")?,
            attempts_running: IntGauge::new(
                "spillway_agent_attempts_running",
                "Attempts on this node that have not ended.",
            )?,
            attempts_ended: IntCounterVec::new(
                Opts::new("spillway_agent_attempts_ended_total", "Attempts that ended, and how."),
                &["ending"],
            )?,
            orders_age: Gauge::new(
                "spillway_agent_orders_age_seconds",
                "Span since the agent asked for the orders it last obeyed; -1 before the first.",
            )?,
            orders_requested_at: Arc::default(),
            reports: IntCounterVec::new(
                Opts::new("spillway_agent_reports_total", "Reports sent, by what came of them."),
                &["outcome"],
            )?,
            disk_free: IntGauge::new(
                "spillway_agent_disk_free_bytes",
                "Room on the disk that keeps the output of tasks.",
            )?,
            unsound: IntGauge::new(
                "spillway_agent_unsound",
                "1 while nothing new can start on the node: its disk is full, or starts fail.",
            )?,
            certificate_until: IntGauge::new(
                "spillway_agent_certificate_expires_timestamp_seconds",
                "When the agent's certificate ends; it renews itself at half of its life.",
            )?,
            credentials: Arc::default(),
            collections: CollectionGauge::register(&registry)?,
            measured_in: Arc::default(),
            gpus: GpuMetrics::register(&registry)?,
            inputs: InputMetrics::register(&registry)?,
            node_health: NodeHealthMetrics::register(&registry)?,
            registry,
        };
        metrics.register()?;
        Ok(metrics)
    }

    fn register(&self) -> Result<(), prometheus::Error> {
        let build = IntGaugeVec::new(
            Opts::new("spillway_agent_build_info", "Always 1; the label names the build."),
            &["version"],
        )?;
        build.with_label_values(&[env!("CARGO_PKG_VERSION")]).set(1);
        self.registry.register(Box::new(build))?;
        self.registry.register(Box::new(self.incarnation.clone()))?;
        self.registry.register(Box::new(self.attempts_running.clone()))?;
        self.registry.register(Box::new(self.attempts_ended.clone()))?;
        self.registry.register(Box::new(self.orders_age.clone()))?;
        self.registry.register(Box::new(self.reports.clone()))?;
        self.registry.register(Box::new(self.disk_free.clone()))?;
        self.registry.register(Box::new(self.unsound.clone()))?;
        self.registry.register(Box::new(self.certificate_until.clone()))?;
        self.registry.register(Box::new(ProcessCollector::for_self()))
    }

    /// Sets the node's name, the incarnation and the GPUs.
    pub(crate) fn set_node(&self, node: &NodeId, incarnation: Incarnation, found: &Gpus) {
        self.incarnation.set(i64::try_from(incarnation.0).unwrap_or(i64::MAX));
        self.gpus.set_node(node, found);
    }

    /// Exports the expiry of this certificate.
    pub(crate) fn watch_certificate(&self, credentials: SharedCredentials) {
        let _ = self.credentials.set(credentials);
    }

    /// Measures them once a second.
    pub(crate) fn measure_collections(&self, now: Instant, agent: &impl Collections) {
        let second = now.0 / 1_000;
        if self.measured_in.swap(second, Ordering::Relaxed) != second {
            self.collections.measure("agent", agent);
        }
    }

    /// Records when the report was sent that the latest orders answered.
    pub(crate) fn record_orders(&self, sent_at: Instant) {
        self.orders_requested_at.fetch_max(sent_at.0, Ordering::Relaxed);
    }

    /// Serves `/metrics`, and returns the bound address.
    pub(crate) async fn serve(&self, env: &Env, address: SocketAddr) -> Result<SocketAddr, Fault> {
        let listener = metrics_port::bind(address, metrics_port::AGENT).await;
        let listener = listener.map_err(|error| cannot_serve(address, &error))?;
        let local = listener.local_addr().map_err(|error| cannot_serve(address, &error))?;
        let metrics = self.clone();
        let clock = env.clock.clone();
        env.spawn(metrics_port::serve(env.clone(), listener, move || metrics.gather(clock.now())));
        Ok(local)
    }

    fn gather(&self, now: Instant) -> prometheus::Result<String> {
        self.orders_age.set(match self.orders_requested_at.load(Ordering::Relaxed) {
            0 => -1.0,
            at => Duration::from_millis(now.since(Instant(at)).0).as_secs_f64(),
        });
        if let Some(credentials) = self.credentials.get() {
            let until = credentials.get().not_after().0 / 1_000;
            self.certificate_until.set(i64::try_from(until).unwrap_or(i64::MAX));
        }
        let text = TextEncoder::new().encode_to_string(&self.registry.gather())?;
        Ok(text + &self.gpus.exporter.text())
    }
}

fn cannot_serve(address: SocketAddr, error: &std::io::Error) -> Fault {
    let message = format!("cannot serve metrics on {address}: {error}");
    Fault::new(FaultCode::Conflict, message)
        .with_hint("take another address; port 0 takes any free port")
}
