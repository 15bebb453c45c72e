//! The metrics of a node's GPUs and of their burn-ins.

mod exporter;

use std::time::Duration;

use gpu_agent_core::health::Evidence;
use gpu_agent_core::xid::Source;
use prometheus::{HistogramOpts, HistogramVec, IntCounterVec, IntGaugeVec, Opts, Registry};
use specs::gpu::BurnInTier;
use specs::id::NodeId;
use specs::unit::Millis;

use crate::inventory::Gpus;
use exporter::Exporter;

/// Histogram buckets, from a read of a GPU's counters to a soak of hours.
const BURN_IN_SECONDS: [f64; 10] =
    [1.0, 3.0, 10.0, 30.0, 60.0, 120.0, 300.0, 900.0, 3_600.0, 14_400.0];

/// Cheap to clone.
#[derive(Clone)]
pub struct GpuMetrics {
    gpus: IntGaugeVec,
    burn_ins: IntCounterVec,
    burn_in_seconds: HistogramVec,
    events: IntCounterVec,
    pub exporter: Exporter,
}

impl GpuMetrics {
    pub fn register(registry: &Registry) -> Result<Self, prometheus::Error> {
        let metrics = Self {
            gpus: IntGaugeVec::new(
                Opts::new("spillway_agent_gpus", "GPUs of this node."),
                &["class", "source"],
            )?,
            burn_ins: IntCounterVec::new(
                Opts::new("spillway_agent_burn_ins_total", "Burn-ins, by what came of them."),
                &["tier", "outcome"],
            )?,
            burn_in_seconds: HistogramVec::new(
                HistogramOpts::new(
                    "spillway_agent_burn_in_seconds",
                    "How long burn-ins took that came to an end.",
                )
                .buckets(BURN_IN_SECONDS.to_vec()),
                &["tier"],
            )?,
            events: IntCounterVec::new(
                Opts::new(
                    "spillway_agent_gpu_events_total",
                    "Events of the driver (Xid), by who told of them; both may tell of one.",
                ),
                &["source"],
            )?,
            exporter: Exporter::default(),
        };
        registry.register(Box::new(metrics.gpus.clone()))?;
        registry.register(Box::new(metrics.burn_ins.clone()))?;
        registry.register(Box::new(metrics.burn_in_seconds.clone()))?;
        registry.register(Box::new(metrics.events.clone()))?;
        Ok(metrics)
    }

    /// Sets the node's name and its GPUs.
    pub fn set_node(&self, node: &NodeId, found: &Gpus) {
        let source = found.source;
        let gpus = &found.gpus;
        self.exporter.set_node(node, gpus);
        self.gpus.reset();
        for gpu in gpus {
            let labels = [gpu.class.as_str(), &source.to_string()];
            self.gpus.with_label_values(&labels).inc();
        }
    }

    /// Counts a burn-in. There is no evidence if it was stopped.
    pub(crate) fn count_burn_in(&self, tier: BurnInTier, found: Option<(&Evidence, Millis)>) {
        let outcome = match found {
            None => "stopped",
            Some((Evidence::Passed { .. }, _)) => "passed",
            Some((Evidence::Fault(_), _)) => "fault",
            Some(_) => "unknown",
        };
        if let Some((_, took)) = found {
            let seconds = Duration::from_millis(took.0).as_secs_f64();
            self.burn_in_seconds.with_label_values(&[tier.as_str()]).observe(seconds);
        }
        self.burn_ins.with_label_values(&[tier.as_str(), outcome]).inc();
    }

    /// Counts a driver event from one source.
    pub(crate) fn count_event(&self, source: Source) {
        self.events.with_label_values(&[source.as_str()]).inc();
    }
}
