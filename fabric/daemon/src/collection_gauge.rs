//! The metric `spillway_collection_entries`, which every daemon has.

use std::net::SocketAddr;
use std::sync::Arc;

use fabric_quic::env::Env;
use prometheus::process_collector::ProcessCollector;
use prometheus::{IntGaugeVec, Opts, Registry, TextEncoder};
use specs::collection_sizes::{CollectionSizes, Collections};
use specs::fault::{Fault, FaultCode};
use tokio::net::TcpListener;

use crate::metrics_port;

/// Cheap to clone.
#[derive(Clone)]
pub struct CollectionGauge(IntGaugeVec);

impl CollectionGauge {
    /// # Errors
    /// The registry has the metric already.
    pub fn register(registry: &Registry) -> prometheus::Result<Self> {
        let help = "Entries of a collection in memory. Its name may change with each release.";
        let gauge =
            IntGaugeVec::new(Opts::new("spillway_collection_entries", help), &["collection"])?;
        registry.register(Box::new(gauge.clone()))?;
        Ok(Self(gauge))
    }

    pub fn set(&self, name: &str, entries: impl TryInto<i64>) {
        self.0.with_label_values(&[name]).set(entries.try_into().unwrap_or(i64::MAX));
    }

    /// Sets the sizes of all collections in `root`.
    pub fn measure(&self, prefix: &str, root: &impl Collections) {
        for (path, entries) in CollectionSizes::of(root) {
            self.set(&format!("{prefix}.{path}"), entries);
        }
    }
}

/// Serves this metric and those of the process in the background, for a daemon without others.
///
/// # Errors
/// The address cannot be bound.
pub async fn serve(
    env: &Env,
    address: SocketAddr,
    measure: impl Fn(&CollectionGauge) + Send + Sync + 'static,
) -> Result<(), Fault> {
    serve_with(env, address, Registry::new(), measure).await
}

/// As [`serve`], with further metrics.
///
/// # Errors
/// The address cannot be bound.
pub async fn serve_with(
    env: &Env,
    address: SocketAddr,
    further: Registry,
    measure: impl Fn(&CollectionGauge) + Send + Sync + 'static,
) -> Result<(), Fault> {
    let listener = TcpListener::bind(address).await.map_err(|error| {
        Fault::new(FaultCode::Conflict, format!("cannot serve metrics on {address}: {error}"))
            .with_hint("choose another address with --metrics")
    })?;
    tracing::info!(address = %listener.local_addr().unwrap_or(address), "serving metrics");
    let measure = Arc::new(measure);
    env.spawn(metrics_port::serve(env.clone(), listener, move || {
        let registry = Registry::new();
        registry.register(Box::new(ProcessCollector::for_self()))?;
        measure(&CollectionGauge::register(&registry)?);
        TextEncoder::new().encode_to_string(&[registry.gather(), further.gather()].concat())
    }));
    Ok(())
}
