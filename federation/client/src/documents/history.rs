//! The recorded use of a site.

use schemars::JsonSchema;
use serde::Serialize;
use specs::wire::client::HistoryView;

document! {
    /// Series with one point for each interval.
    pub struct HistoryDocument(view: &HistoryView) {
        /// The beginning of the first interval, in milliseconds since 1970.
        start_ms: u64 = view.start.0,
        /// The length of each interval.
        step_ms: u64 = view.step.0,
        series: Vec<SeriesDocument> = series(view),
    }
}

#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct SeriesDocument {
    /// `gpus/own`, `gpus/lent`, `gpus/free`, `gpus/unfit`, `jobs/queued`, `lent/PEER`,
    /// `borrowed/PEER` or `account/NAME`. A series that was always zero is absent. A job has
    /// `gpu_utilization` in percent, and `gpu_memory_mib`.
    pub name: String,
    /// The mean of each interval, or the peak of memory; null if it has no sample.
    pub values: Vec<Option<f64>>,
}

fn series(view: &HistoryView) -> Vec<SeriesDocument> {
    let documents = view.series.iter().map(|series| {
        let points = series.milli.iter().zip(&view.is_sampled);
        let values = points.map(|(milli, is_sampled)| is_sampled.then(|| *milli as f64 / 1e3));
        SeriesDocument { name: series.name.clone(), values: values.collect() }
    });
    documents.collect()
}
