//! The metrics of the inputs of jobs.

use prometheus::{IntCounter, IntCounterVec, IntGauge, Opts, Registry};

/// Cheap to clone.
#[derive(Clone)]
pub struct InputMetrics {
    pub(crate) fetched_bytes: IntCounter,
    lookups: IntCounterVec,
    cached_bytes: IntGauge,
}

/// How an attempt has got a data set or an upload.
#[derive(Debug, Clone, Copy)]
pub(crate) enum CacheLookup {
    Hit,
    Miss,
    /// The cache is too small, or does not work.
    Bypass,
}

impl InputMetrics {
    pub fn register(registry: &Registry) -> prometheus::Result<Self> {
        let fetched_bytes = IntCounter::new(
            "spillway_agent_input_fetched_bytes_total",
            "Bytes of inputs and their listings that the node has read from stores.",
        )?;
        let lookups = Opts::new(
            "spillway_agent_input_cache_lookups_total",
            "Data sets and uploads that attempts have requested from the input cache.",
        );
        let lookups = IntCounterVec::new(lookups, &["result"])?;
        let cached_bytes = IntGauge::new(
            "spillway_agent_input_cache_bytes",
            "Size of the cached inputs, and of mounted data sets that exceed the cache.",
        )?;
        registry.register(Box::new(fetched_bytes.clone()))?;
        registry.register(Box::new(lookups.clone()))?;
        registry.register(Box::new(cached_bytes.clone()))?;
        Ok(Self { fetched_bytes, lookups, cached_bytes })
    }

    pub(crate) fn count(&self, lookup: CacheLookup) {
        let result = match lookup {
            CacheLookup::Hit => "hit",
            CacheLookup::Miss => "miss",
            CacheLookup::Bypass => "bypass",
        };
        self.lookups.with_label_values(&[result]).inc();
    }

    /// Records that one of the node's caches has changed its size.
    pub(crate) fn resize(&self, from_bytes: u64, to_bytes: u64) {
        self.cached_bytes.add(to_bytes.wrapping_sub(from_bytes).cast_signed());
    }
}
